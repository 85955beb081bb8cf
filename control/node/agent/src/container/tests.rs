use super::*;
use shoal_containers::Ulimit;

#[test]
fn generic_resources_are_variables_one_for_each_kind() {
    let named =
        |value: &str| GenericResource::Named { kind: "gpu".to_owned(), value: value.to_owned() };
    let given = [
        named("UUID1"),
        GenericResource::Discrete { kind: "ssd".to_owned(), value: 2 },
        named("UUID2"),
    ];
    assert_eq!(
        environment(vec!["A=b".to_owned()], &given),
        ["A=b", "DOCKER_RESOURCE_GPU=UUID1,UUID2", "DOCKER_RESOURCE_SSD=2"]
    );
    assert_eq!(environment(Vec::new(), &[]), Vec::<String>::new());
}

#[test]
fn a_container_asks_the_node_for_names_with_its_own_options() {
    const HOST: &str = "nameserver 192.0.2.9\ndomain old\nsearch corp.example lab\n\
                        options edns0 trust-ad\noptions timeout:2\n";
    let conf_of = |search: &[&str], options: &[&str], host: &str| {
        let own = |words: &[&str]| Some(words.iter().map(|w| (*w).to_owned()).collect());
        let dns = docker::TaskSpecContainerSpecDnsConfig {
            nameservers: own(&["192.0.2.1"]),
            search: own(search),
            options: own(options),
        };
        let spec = serde_json::json!({ "ContainerSpec": { "Image": "web:1", "DNSConfig": dns } });
        container_of(&spec, host).resolv_conf.unwrap()
    };
    let conf = |search: &[&str], options: &[&str]| conf_of(search, options, "");
    let plain = "nameserver 127.0.0.11\noptions ndots:0\n";
    assert_eq!(conf(&[], &[]), plain);
    assert_eq!(conf(&["."], &[]), plain);
    assert_eq!(
        conf(&["a.example", "b"], &[]),
        "nameserver 127.0.0.11\nsearch a.example b\noptions ndots:0\n"
    );
    assert_eq!(
        conf(&[], &["ndots:1", "timeout:1", "ndots:2"]),
        "nameserver 127.0.0.11\noptions timeout:1 ndots:2\n"
    );
    let of_host = "options edns0 trust-ad timeout:2 ndots:0\n";
    let expected = format!("nameserver 127.0.0.11\nsearch corp.example lab\n{of_host}");
    assert_eq!(conf_of(&[], &[], HOST), expected);
    assert_eq!(conf_of(&["."], &["ndots:1"], HOST), "nameserver 127.0.0.11\noptions ndots:1\n");
}

#[test]
fn a_container_finds_itself_with_and_without_a_network() {
    let at = |v4: [u8; 4]| NetAddresses {
        network_id: "n".to_owned(),
        v4: v4.into(),
        v6: None,
        aliases: vec![],
    };
    let line = own_host_entry(&[at([172, 17, 0, 2]), at([10, 0, 0, 5])], None, "db.example.org");
    assert_eq!(line, [([172, 17, 0, 2].into(), "db.example.org db".to_owned())]);
    assert_eq!(own_host_entry(&[], None, "db"), [([127, 0, 0, 1].into(), "db".to_owned())]);
}

#[test]
fn a_host_name_leads_to_the_ingress_network_only_if_there_is_no_other() {
    let at = |network: &str, third| NetAddresses {
        network_id: network.to_owned(),
        v4: [10, 0, third, 5].into(),
        v6: None,
        aliases: vec![],
    };
    let address =
        |all: &[NetAddresses]| own_host_entry(all, Some("ingress"), "db")[0].0.to_string();
    assert_eq!(address(&[at("ingress", 0), at("app", 1)]), "10.0.1.5");
    assert_eq!(address(&[at("ingress", 0)]), "10.0.0.5");
}

/// The container of a task with this specification.
fn container_of(spec: &serde_json::Value, host_resolv_conf: &str) -> ContainerSpec {
    let assigned = serde_json::json!({
        "task": {
            "id": "t", "meta": { "version": 1, "created": 0, "updated": 0 },
            "service_id": "s", "slot": 1, "node_id": "n", "spec": spec, "spec_version": 1,
            "name": "web.1.t", "desired": "Running", "not_before": 0, "networks": [],
            "status":
                { "state": "Assigned", "since": 0, "message": "", "err": "", "container": null },
        },
        "service_name": "web", "service_labels": {}, "networks": [],
    });
    let assigned: AssignedTask = serde_json::from_value(assigned).unwrap();
    let node = NodeContext {
        node_id: "n",
        description: &NodeDescription::default(),
        payloads: &Payloads::default(),
        addresses: &[],
        host: &[],
        host_resolv_conf,
        defaults: &ContainerDefaults::default(),
    };
    container_spec(&assigned, "0".repeat(64), node, None).unwrap()
}

#[test]
fn in_the_node_s_networks_a_service_s_dns_settings_replace_those_of_the_host() {
    const HOST: &str = "# by hand\nnameserver 192.0.2.1\nnameserver 192.0.2.2\n\
                        search corp.example\noptions edns0\n";
    let conf = |dns: serde_json::Value| {
        let spec = serde_json::json!({
            "ContainerSpec": { "Image": "web:1", "DNSConfig": dns },
            "Networks": [{ "Target": "host" }],
        });
        container_of(&spec, HOST).resolv_conf.unwrap()
    };
    let servers = "nameserver 192.0.2.1\nnameserver 192.0.2.2\n";
    let of_host = format!("{servers}search corp.example\noptions edns0\n");
    assert_eq!(conf(serde_json::json!({})), of_host);
    let own = serde_json::json!({ "Nameservers": ["192.0.2.9"], "Options": ["ndots:2", "debug"] });
    assert_eq!(conf(own), "nameserver 192.0.2.9\nsearch corp.example\noptions ndots:2 debug\n");
    assert_eq!(conf(serde_json::json!({ "Search": ["."] })), format!("{servers}options edns0\n"));
    let search = conf(serde_json::json!({ "Search": ["a.example", "b"] }));
    assert_eq!(search, format!("{servers}search a.example b\noptions edns0\n"));
}

#[test]
fn every_field_of_a_services_container_reaches_it() {
    let spec = serde_json::json!({
        "ContainerSpec": {
            "Image": "web:1", "User": "app", "Groups": ["audio", "77"], "Init": true,
            "Ulimits": [{ "Name": "nofile", "Soft": 600, "Hard": 800 }],
            "Sysctls": { "net.core.somaxconn": "1024" },
            "Privileges": {
                "NoNewPrivileges": true,
                "Seccomp": { "Mode": "unconfined" }, "AppArmor": { "Mode": "disabled" },
            },
        },
        "Resources": {
            "Limits": { "NanoCPUs": 5, "MemoryBytes": 9_000_000, "Pids": 0 },
            "SwapBytes": 0, "MemorySwappiness": 10,
        },
        "LogDriver": { "Name": "json-file", "Options": { "max-size": "1m", "max-file": "2" } },
    });
    let spec = container_of(&spec, "");
    assert_eq!(spec.groups, ["audio", "77"]);
    assert!(spec.init == Some(true) && spec.no_new_privileges && spec.no_app_armor);
    assert_eq!(spec.ulimits, [Ulimit { name: "nofile".to_owned(), soft: 600, hard: 800 }]);
    assert_eq!(spec.sysctls["net.core.somaxconn"], "1024");
    assert_eq!(spec.seccomp, Seccomp::Unconfined);
    assert_eq!((spec.memory, spec.swap, spec.swappiness), (Some(9_000_000), Some(0), Some(10)));
    assert_eq!((spec.nano_cpus, spec.pids), (Some(5), None));
    assert_eq!((spec.log.max_size, spec.log.max_file), (Some(1_000_000), 2));
}

#[test]
fn a_container_is_replaced_by_its_services_restart_policy() {
    let replaced = |policy: serde_json::Value| {
        let spec = serde_json::json!({
            "ContainerSpec": { "Image": "web:1" }, "RestartPolicy": policy,
        });
        container_of(&spec, "").replaced
    };
    for (policy, expected) in [
        (serde_json::json!({}), Replaced::Always),
        (serde_json::json!({ "Condition": "any" }), Replaced::Always),
        (serde_json::json!({ "Condition": "on-failure" }), Replaced::AfterFailure),
        (serde_json::json!({ "Condition": "none" }), Replaced::Never),
        (serde_json::json!({ "Condition": "any", "MaxAttempts": 3 }), Replaced::Never),
    ] {
        assert_eq!(replaced(policy.clone()), expected, "{policy}");
    }
}
