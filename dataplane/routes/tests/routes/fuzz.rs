//! Random input, with a fixed seed unless `PROPTEST_RNG_SEED` gives another.
use crate::cluster::*;
use proptest::{prelude::*, sample::select, test_runner::RngSeed};
use shoal_routes::*;

fn config() -> ProptestConfig {
    let mut config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    config.cases *= 4;
    config
}

/// Up to `most` of the pieces, which have spaces between them, and now and then any character.
fn soup(pieces: &'static str, most: usize) -> impl Strategy<Value = String> {
    let known = select(Vec::from_iter(pieces.split(' '))).prop_map(String::from);
    let piece = prop_oneof![15 => known, 1 => any::<char>().prop_map(String::from)];
    prop::collection::vec(piece, 0..=most).prop_map(|pieces| pieces.concat())
}

fn path() -> impl Strategy<Value = String> {
    let pieces = "/ / / . .. %2e %2E %2f %5c \\ ; %3b % %25 2e a admin admin %61dmin é %c3";
    soup(pieces, 8).prop_map(|rest| format!("/{rest}"))
}

fn pattern() -> impl Strategy<Value = String> {
    soup(r"/ a é \ \Q \E \p \d \w [ ] [: :] ^ - { } {a: {a} 1 , ( ) * | = %2f % .", 8)
}

/// A rule, and the requests that it matches as bits: host a or b, path /x or /y.
fn rule() -> impl Strategy<Value = (String, u8)> {
    let leaves = vec![
        ("Host(`a.test`)", 0b0011),
        ("Host(`b.test`)", 0b1100),
        ("Host(`a.test`, `c`)", 0b0011),
        ("Host(`*.test`)", 0b1111),
        ("Path(`/x`)", 0b0101),
    ];
    let leaf = select(leaves).prop_map(|(text, bits)| (text.to_owned(), bits));
    leaf.prop_recursive(3, 8, 2, |inner| {
        (inner.clone(), inner, 0..3).prop_map(|((a, x), (b, y), operator)| match operator {
            0 => (format!("({a} && {b})"), x & y),
            1 => (format!("({a} || {b})"), x | y),
            _ => (format!("!{a}"), !x),
        })
    })
}

fn label() -> impl Strategy<Value = (String, String)> {
    let keys = "routers.r.rule routers.r.tls routers.r.middlewares routers.r.service routers.r. \
        routers.r.tls.domains[0].main routers.r.tls.certresolver routers.r.priority routers.İ.tls \
        services.s.loadbalancer.server.url services.s.loadbalancer.sticky.cookie.name \
        services.s.loadbalancer.healthcheck.interval middlewares.m.chain.middlewares \
        middlewares.m.basicauth.users middlewares.m.forwardauth.address middlewares.m.errors.status \
        middlewares.m.headers.customrequestheaders. middlewares.m.stripprefixregex.regex \
        middlewares.m.addprefix.prefix . routers";
    let end = prop_oneof![5 => Just(String::new()), 1 => soup(". a [ ] é @", 3)];
    let values = "m s , true default @file http:// a : 80 / $ 1s - \r\n Host(`a`) [ é";
    (select(Vec::from_iter(keys.split(' '))), end, soup(values, 3))
        .prop_map(|(key, end, value)| (format!("traefik.http.{key}{end}"), value))
}

/// Compiles a service with a router, a port, and these labels, and checks what the proxy relies on.
fn compiled(labels: &[(String, String)], config: &str) -> RouteTable {
    let mut services: Vec<ServiceLabels<'_>> =
        services("[app]\n.services.s.loadbalancer.server.port=80");
    services[0].labels.extend(labels.iter().map(|(key, value)| (key.as_str(), value.as_str())));
    let table = compile(&settings(), &services, &[("config", Some(config.as_bytes()))]);
    assert!(table.problems.iter().all(|problem| !problem.what.contains(char::is_control)));
    for router in &table.routers {
        assert!(!router.entry_points.is_empty());
        assert!(router.closed.is_none() || !table.problems.is_empty());
        assert!(router.pool.iter().all(|pool| table.pools.contains_key(pool)));
        for (_, step) in &router.middlewares {
            match step {
                Middleware::Headers { request, .. } => request.iter().for_each(|(name, value)| {
                    name.parse::<http::HeaderName>().unwrap();
                    value.parse::<http::HeaderValue>().unwrap();
                }),
                Middleware::StripPrefixRegex(all) => {
                    all.iter().for_each(|text| drop(regex::Regex::new(text).unwrap()));
                }
                Middleware::ForwardAuth { pool, .. } => assert!(table.pools.contains_key(pool)),
                _ => {}
            }
        }
    }
    with_request("http://a/a?a=1", |point, tls, request| explain(&table, point, tls, request));
    table
}

fn with_rule(rule: String) -> RouteTable {
    compiled(&[("traefik.http.routers.r.rule".into(), rule)], "")
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn a_clean_path_stays_as_it_is_and_has_no_dots_in_any_reading(raw in path()) {
        let Ok(clean) = clean_path(&raw) else { return Ok(()) };
        prop_assert_eq!(clean_path(&clean), Ok(clean.clone()));
        prop_assert!(clean.parse::<http::uri::PathAndQuery>().is_ok() && !clean.contains("//"));
        let decoded = clean.replace("%2F", "/").replace("%5C", "/").replace("%3B", ";");
        for segment in decoded.split('/').filter_map(|segment| segment.split(';').next()) {
            prop_assert!(segment != "." && segment != ".." && !segment.contains("%2E"));
        }
    }

    #[test]
    fn a_server_that_decodes_and_drops_parameters_gets_no_guarded_path_unguarded(raw in path()) {
        let Ok(clean) = clean_path(&raw) else { return Ok(()) };
        let decoded = clean.replace("%2F", "/").replace("%5C", "/").replace("%3B", ";");
        let mut segments = decoded.split('/').filter_map(|segment| segment.split(';').next());
        if segments.find(|segment| !segment.is_empty()) == Some("admin") {
            let table = table("[open]\nshoal.http.host=a
                [admin]\nshoal.http.host=a\nshoal.http.path=/admin\nshoal.http.allow=::1");
            let outcome = outcome(&table, &format!("https://a{clean}"));
            prop_assert_eq!(outcome, "shoal.http.allow > admin:80");
        }
    }

    #[test]
    fn the_index_finds_the_first_router_whose_rule_holds(rules in prop::collection::vec(rule(), 1..4)) {
        let routers = rules.iter().map(|(rule, _)| {
            Router { rule: rule.clone(), entry_points: vec!["web".into()], ..Router::default() }
        });
        let matcher = Matcher::new(&RouteTable { routers: routers.collect(), ..Default::default() });
        for (bit, url) in ["a.test/x", "a.test/y", "b.test/x", "b.test/y"].iter().enumerate() {
            let found = with_request(&format!("http://{url}"), |p, tls, r| matcher.http(p, tls, r));
            prop_assert_eq!(found.unwrap(), rules.iter().position(|(_, bits)| bits >> bit & 1 == 1));
        }
    }

    #[test]
    fn any_text_is_a_rule_or_a_problem(
        rule in soup("Host( Path( Host(`a`) Host(`a`) ` \" \\ a / , ( ) ! && || é", 10),
    ) {
        let table = with_rule(rule.clone());
        let is_open = table.routers[0].closed.is_none();
        prop_assert!(!is_open || rule.trim_end().ends_with(')') && rule.contains(['"', '`']));
    }

    #[test]
    fn a_guarded_host_is_closed_whatever_spoils_the_rest_of_its_rule(
        rest in soup("Host( PathRegexp( Host: `) ` ' {{ a.b / , ( ) ! && || é", 10),
    ) {
        let label = |key: &str, value: &str| (format!("traefik.http.routers.{key}"), value.into());
        let rule = label("r.rule", &format!("Host(`a`) & {rest}"));
        let table = compiled(&[rule, label("r.middlewares", "m"), label("q.rule", "Path(`/`)")], "");
        prop_assert_eq!(outcome(&table, "http://a/"), "closed");
    }

    #[test]
    fn any_pattern_is_compiled_or_closes_its_router(
        name in select(vec!["PathRegexp", "PathPrefix", "HostRegexp", "Query"]),
        pattern in pattern(),
    ) {
        let table = with_rule(format!("{name}(`/{pattern}`)"));
        prop_assert_eq!(table.routers[0].closed.is_some(), !table.problems.is_empty());
    }

    #[test]
    fn any_labels_give_a_table_that_the_proxy_can_rely_on(
        mut labels in prop::collection::vec(label(), 0..4),
    ) {
        labels.push(("traefik.http.routers.q.middlewares".into(), "m".into()));
        let table = compiled(&labels, "");
        let router = table.routers.iter().find(|router| router.name == "q").unwrap();
        prop_assert!(router.closed.is_some() || !router.middlewares.is_empty());
    }

    #[test]
    fn any_config_gives_such_a_table(
        config in soup("http: routers: middlewares: m: [ ] { } , \n \n\t - &a *a = [http] . 1", 12),
    ) {
        compiled(&[], &config);
    }
}
