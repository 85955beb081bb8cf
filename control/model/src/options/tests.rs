use super::*;

fn parse(labels: &[(&str, &str)]) -> Result<ServiceOptions, OptionError> {
    let labels: BTreeMap<String, String> =
        labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    ServiceOptions::parse(&labels)
}

#[test]
fn an_algorithm_has_the_word_that_chooses_it() {
    for algorithm in Algorithm::ALL {
        let label = BTreeMap::from([(ALGORITHM.to_owned(), algorithm.as_str().to_owned())]);
        assert_eq!(ServiceOptions::parse(&label).unwrap().algorithm, algorithm);
    }
}

#[test]
fn others_labels_say_nothing_and_the_default_is_the_less_loaded_of_two() {
    let options = parse(&[("traefik.enable", "true"), ("shoal", "x")]).unwrap();
    assert_eq!(options, ServiceOptions::default());
    assert_eq!(options.algorithm, Algorithm::LeastOfTwo);
}

#[test]
fn every_option_is_read() {
    let options = parse(&[
        (ALGORITHM, "round-robin"),
        (AFFINITY, "client-ip"),
        (AFFINITY_TIMEOUT, "1h30m"),
        (PREFER_LOCAL, "true"),
        (CANARY_OF, "web"),
        (CANARY_WEIGHT, "10"),
        (TRANSPORT, "direct"),
        (ALLOW_FROM, "frontend, api,outside"),
        (STACK, "shop"),
    ]);
    let options = options.unwrap();
    assert_eq!(options.algorithm, Algorithm::RoundRobin);
    assert_eq!((options.affinity, options.prefer_local), (Some(5_400), true));
    assert_eq!(options.transport, Transport::Direct);
    assert_eq!(options.canary, Some(Canary { of: "web".into(), weight: 10, header: None }));
    assert_eq!(options.allow_from.as_deref().unwrap(), ["frontend", "api", "outside"]);
    assert_eq!(options.candidates("api").collect::<Vec<_>>(), ["shop_api", "api"]);
}

#[test]
fn affinity_lasts_as_long_as_in_kubernetes() {
    assert_eq!(parse(&[(AFFINITY, "client-ip")]).unwrap().affinity, Some(10_800));
}

#[test]
fn an_empty_policy_allows_no_caller() {
    assert_eq!(parse(&[(ALLOW_FROM, "")]).unwrap().allow_from, Some(Vec::new()));
}

#[test]
fn only_a_watch_of_both_directions_lets_all_callers_in() {
    for (watch, is_open) in [(" True", true), ("egress", false), ("false", false)] {
        let options = parse(&[(ALLOW_FROM, "web, api:80"), (WATCH, watch)]).unwrap();
        assert_eq!((options.policy().is_none(), options.watches_callers), (is_open, is_open));
        assert!(options.checks_callers());
    }
}

#[test]
fn a_list_of_destinations_is_not_sent_to_every_node() {
    let labels = BTreeMap::from([(ALLOW_TO.to_owned(), "example.com".to_owned())]);
    assert_eq!(option_labels(&labels), BTreeMap::new());
}

#[test]
fn a_refusal_names_the_label_and_what_is_allowed() {
    for (label, value, says) in [
        (ALGORITHM, "leastconn", "round-robin"),
        (AFFINITY, "cookie", "client-ip or none"),
        (AFFINITY_TIMEOUT, "25h", "1s to 24h"),
        (AFFINITY_TIMEOUT, "1.5s", "1s to 24h"),
        (AFFINITY_TIMEOUT, "10m", "without shoal.lb.affinity=client-ip"),
        (PREFER_LOCAL, "yes", "true or false"),
        (CANARY_OF, "a b", "the name of a service"),
        (CANARY_WEIGHT, "101", "0 to 100"),
        (CANARY_WEIGHT, "10", "without shoal.lb.canary-of"),
        (TRANSPORT, "ipip", "tunnel or direct"),
        (ALLOW_FROM, "a;b", "service names"),
        (PORTS, "http", "port names"),
        (PORTS, "80=80", "port names"),
        (PORTS, "http=80/sctp", "port names"),
        (PORTS, "http=0", "port names"),
        (NETWORKS, "app", "no such option"),
    ] {
        let refusal = parse(&[(label, value)]).unwrap_err().to_string();
        assert!(refusal.contains(label) && refusal.contains(says), "{refusal}");
    }
}

#[test]
fn nodes_get_the_names_of_ports_and_networks() {
    let spec = serde_json::json!({
        "Labels": { PORTS: "metrics=9100, dns=53/udp", ALGORITHM: "hash" },
        "EndpointSpec": { "Ports": [
            { "Name": "Http", "Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080 },
            { "Name": "", "TargetPort": 81 },
            { "Name": "data", "Protocol": "sctp", "TargetPort": 83 },
            { "TargetPort": 82 },
        ] },
    });
    let spec = serde_json::from_value(spec).unwrap();
    let options = ServiceOptions::from_accepted_labels(&node_options(&spec, &["app", "back"]));
    let ports = options.ports.iter().map(|p| (p.name.as_str(), p.protocol, p.port));
    let expected = [("metrics", 6, 9100), ("dns", 17, 53), ("http", 6, 80)];
    assert_eq!(ports.collect::<Vec<_>>(), expected);
    assert_eq!(options.networks, ["app", "back"]);
    assert_eq!(options.algorithm, Algorithm::Hash);
    assert!(node_options(&docker::ServiceSpec::default(), &[]).is_empty());

    let port = |n: i64| serde_json::json!({ "Name": format!("p{n}"), "TargetPort": n });
    let ports: Vec<_> = (1..=100).map(port).collect();
    let spec = serde_json::json!({ "EndpointSpec": { "Ports": ports } });
    let options = node_options(&serde_json::from_value(spec).unwrap(), &[]);
    assert_eq!(ServiceOptions::from_accepted_labels(&options).ports.len(), MAX_PORT_NAMES);
}

#[test]
fn what_a_later_manager_lets_pass_does_not_hide_the_rest() {
    let labels = [("shoal.lb.later", "1"), (ALGORITHM, "warp"), (ALLOW_FROM, "api")];
    let labels = labels.map(|(k, v)| (k.to_owned(), v.to_owned()));
    let options = ServiceOptions::from_accepted_labels(&BTreeMap::from(labels));
    assert_eq!(options.allow_from.as_deref().unwrap(), ["api"]);
}

#[test]
fn nodes_get_only_the_options() {
    let labels = [("a", "b"), (STACK, "shop")].map(|(k, v)| (k.to_owned(), v.to_owned()));
    let mut labels = BTreeMap::from(labels);
    assert!(option_labels(&labels).is_empty());
    labels.insert(PREFER_LOCAL.into(), "true".into());
    assert_eq!(option_labels(&labels).len(), 2);
}

#[test]
fn a_policy_names_ports_methods_and_paths() {
    let label = "web, prometheus:9090 ,admin:80  get POST /api/ /shop.Cart/Add,,cron / /x";
    let options = parse(&[(ALLOW_FROM, label)]).unwrap();
    let entries = ["web", "prometheus:9090", "admin:80 GET POST /api /shop.Cart/Add", "cron /"];
    assert_eq!(options.policy().unwrap(), entries);
    assert_eq!(
        Vec::from_iter(options.limited.iter().map(Limited::is_by_request)),
        [false, true, true]
    );
    for (wrong, hint) in [
        ("web api", "commas between"),
        ("web:0", "from 1 to 65535"),
        ("web:http", "from 1 to 65535"),
        ("outside:80", "without a port"),
        ("web /api/*", "all that is below"),
        ("web /a/../b", "all that is below"),
        ("web //", "all that is below"),
    ] {
        let refusal = parse(&[(ALLOW_FROM, wrong)]).unwrap_err().to_string();
        assert!(refusal.contains(hint), "{wrong}: {refusal}");
    }
}

#[test]
fn nodes_read_a_policy_whole_or_with_its_limited_entries_apart() {
    let labels = serde_json::json!({"Labels": {ALLOW_FROM: "web,admin:80 GET"}});
    let whole = node_options(&serde_json::from_value(labels).unwrap(), &[]);
    let apart = serde_json::json!({ALLOW_FROM: "web", LIMITED: "admin:80 GET"});
    for sent in [whole, serde_json::from_value(apart).unwrap()] {
        let policy = ServiceOptions::from_accepted_labels(&sent).policy().unwrap();
        assert_eq!(policy, ["web", "admin:80 GET"]);
    }
}

#[test]
fn a_canarys_header_is_a_name_and_a_value() {
    let header = |text| {
        let options = parse(&[(CANARY_OF, "web"), (CANARY_HEADER, text)]);
        options.ok().and_then(|options| options.canary?.header)
    };
    for text in ["X-Canary=a=b", " x-canary: a=b "] {
        assert_eq!(header(text), Some(("x-canary".into(), "a=b".into())));
    }
    assert_eq!(["X-Canary", "X-Canary=", "=yes", "X y=1"].map(header), [None, None, None, None]);
    assert!(parse(&[(CANARY_HEADER, "a=b")]).is_err());
}

#[test]
fn words_are_read_in_any_case() {
    let options = parse(&[(PREFER_LOCAL, "True"), (ALGORITHM, " \"Random\"\r")]).unwrap();
    assert_eq!((options.prefer_local, options.algorithm), (true, Algorithm::Random));
}

#[test]
fn a_stored_list_of_clients_that_cannot_be_read_admits_nobody() {
    for label in [ALLOW_CLIENTS, DENY_CLIENTS] {
        let labels = BTreeMap::from([(label.to_owned(), "office".to_owned())]);
        assert_eq!(ServiceOptions::from_accepted_labels(&labels).clients.allow, Some(Vec::new()));
    }
}

#[test]
fn a_spill_limit_needs_the_preference_for_near_tasks() {
    assert_eq!(parse(&[(PREFER, " \"Near\"\r")]).unwrap().near_limit, Some(100));
    assert_eq!(parse(&[(PREFER, "near"), (SPILL_AT, "7")]).unwrap().near_limit, Some(7));
    assert!(parse(&[(SPILL_AT, "7")]).is_err());
    assert!(parse(&[(PREFER, "near"), (SPILL_AT, "0")]).is_err());
    assert!(parse(&[(PREFER, "nearest")]).is_err());
}

#[test]
fn connections_wait_for_whole_seconds_and_at_most_two_minutes() {
    let wait = |value: &str| {
        let labels = BTreeMap::from([("shoal.lb.wait".to_owned(), value.to_owned())]);
        ServiceOptions::parse(&labels).map(|options| options.wait_seconds)
    };
    assert_eq!(wait("2m"), Ok(Some(120)));
    for value in ["0s", "500ms", "121s", "5m", "true"] {
        assert!(wait(value).unwrap_err().to_string().contains("from 1s to 2m"), "{value}");
    }
}

#[test]
fn a_policy_may_name_a_service_with_dots_but_no_address() {
    let policy = |value: &str| ServiceOptions::parse([(&ALLOW_FROM.to_owned(), &value.to_owned())]);
    assert_eq!(policy("a.b, php8.2:80").unwrap().policy().unwrap(), ["a.b", "php8.2:80"]);
    for value in ["10.0.0.1", "a..b", "a.", "guest.a.b"] {
        assert!(policy(value).is_err(), "{value}");
    }
}
