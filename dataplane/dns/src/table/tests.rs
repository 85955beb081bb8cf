use super::*;
use shoal_model::{PublishedPort, ServiceOptions, TableNetwork, TableTask};

fn at(network: &str, v4: [u8; 4], aliases: &[&str]) -> NetAddresses {
    NetAddresses {
        network_id: network.into(),
        v4: v4.into(),
        v6: (v4[3] == 9).then(|| "fd00::9".parse().unwrap()),
        aliases: aliases.iter().map(|a| (*a).into()).collect(),
    }
}

fn task(slot: u64, serving: bool, networks: Vec<NetAddresses>) -> TableTask {
    let name = format!("web.{slot}.t{slot}");
    TableTask {
        id: format!("t{slot}"),
        name,
        slot,
        node_id: "n".into(),
        serving,
        ended: false,
        networks,
    }
}

fn table() -> NameTable {
    let network = |id: &str, name: &str| TableNetwork {
        id: id.into(),
        name: name.into(),
        ingress: name == "ingress",
        internal: false,
        subnet: "10.0.1.0/24".parse().unwrap(),
        subnet6: None,
        overlays: vec![],
    };
    let web = TableService {
        id: "s".into(),
        name: "Web".into(),
        vips: vec![at("a", [10, 0, 1, 9], &["www"]), at("i", [10, 0, 0, 2], &[])],
        ports: vec![PublishedPort { protocol: 6, published: 8080, target: 80 }],
        options: ServiceOptions {
            ports: vec![PortName { name: "http".into(), protocol: 6, port: 80 }],
            ..ServiceOptions::default()
        },
        tasks: vec![
            task(1, true, vec![at("a", [10, 0, 1, 3], &[])]),
            task(2, true, vec![at("a", [10, 0, 1, 4], &[])]),
            task(3, false, vec![at("a", [10, 0, 1, 5], &[])]),
        ],
    };
    let rr = TableService {
        id: "r".into(),
        name: "rr".into(),
        vips: vec![],
        ports: vec![],
        options: Default::default(),
        tasks: vec![TableTask {
            name: "rr.1.x".into(),
            ..task(1, true, vec![at("a", [10, 0, 1, 20], &["www"])])
        }],
    };
    NameTable::new(&NodeTable {
        networks: vec![network("a", "app"), network("b", "back"), network("i", "ingress")],
        services: vec![web, rr],
        ..NodeTable::default()
    })
}

fn ask(networks: &[&str], name: &str) -> Option<(Vec<IpAddr>, u32)> {
    let networks: Vec<String> = networks.iter().map(|n| (*n).into()).collect();
    table().find(&networks, name).map(|(addresses, ttl)| (addresses.to_vec(), ttl))
}

fn found(addresses: &[[u8; 4]], ttl: u32) -> Option<(Vec<IpAddr>, u32)> {
    Some((addresses.iter().map(|a| (*a).into()).collect(), ttl))
}

#[test]
fn a_service_name_is_its_vip_and_the_network_may_follow_it() {
    let both = vec![[10, 0, 1, 9].into(), "fd00::9".parse().unwrap()];
    for (networks, name) in [(&["a"][..], "web"), (&["b", "a"], "web.app")] {
        assert_eq!(ask(networks, name), Some((both.clone(), VIP_TTL)), "{name}");
    }
}

#[test]
fn tasks_lists_serving_tasks_only() {
    let both = [[10, 0, 1, 3], [10, 0, 1, 4]];
    assert_eq!(ask(&["a"], "tasks.web"), found(&both, TASK_TTL));
    assert_eq!(ask(&["a"], "web.3.t3"), None);
    assert_eq!(ask(&["a"], "web.1.t1"), found(&[[10, 0, 1, 3]], TASK_TTL));
}

#[test]
fn another_network_does_not_know_the_name() {
    assert_eq!(ask(&["b"], "web"), None);
    assert_eq!(ask(&[], "web"), None);
    assert_eq!(ask(&["i"], "web"), None, "the ingress network has no names");
}

#[test]
fn without_a_vip_the_name_is_its_tasks() {
    assert_eq!(ask(&["a"], "rr"), found(&[[10, 0, 1, 20]], TASK_TTL));
}

#[test]
fn an_alias_of_two_services_has_the_addresses_of_both() {
    let (addresses, ttl) = ask(&["a"], "www").unwrap();
    assert_eq!((addresses.len(), ttl), (3, TASK_TTL), "{addresses:?}");
    assert!(addresses.contains(&[10, 0, 1, 20].into()));
}

#[test]
fn the_alias_of_a_link_is_known_to_one_container_and_hides_the_names_of_its_networks() {
    let mut table = table();
    table.add_link("c", "a", "RR", "Web");
    table.add_link("c", "a", "ended", "www");
    table.add_link("c", "a", "ended", "sql");
    table.add_link("c", "unknown", "rr", "sql");
    let find = |networks: &[&str], name: &str| {
        let networks: Vec<String> = networks.iter().map(|n| (*n).into()).collect();
        table.find(&networks, name).map(|(addresses, ttl)| (addresses.to_vec(), ttl))
    };
    for name in ["web", "web.app"] {
        assert_eq!(find(&["c", "a"], name), found(&[[10, 0, 1, 20]], TASK_TTL), "{name}");
        assert_eq!(find(&["a"], name), ask(&["a"], name), "{name}");
    }
    assert_eq!(find(&["c", "a"], "www"), found(&[], TASK_TTL), "it leads to no other container");
    assert_eq!(find(&["c", "a"], "sql"), None, "resolvers may know it");
}

#[test]
fn ports_have_names_or_numbers_and_lead_to_the_vip_or_to_each_task() {
    let (networks, table) = (["a".to_owned()], table());
    let find = |name: &str| {
        let (all, ttl) = table.locations(&networks, name)?;
        let all = all.iter().map(|at| (at.host.to_ascii(), at.port, at.addresses.len()));
        Some((all.collect::<Vec<_>>(), ttl))
    };
    let vip = ("Web.app.".to_owned(), 80, 2);
    for name in ["_http._tcp.web", "_80._tcp.web.app", "_http._tcp.web.app"] {
        assert_eq!(find(name), Some((vec![vip.clone()], VIP_TTL)), "{name}");
    }
    let tasks = ["web.1.t1.app", "web.2.t2.app"].map(|task| (format!("{task}."), 80, 1));
    assert_eq!(find("_http._tcp.tasks.web"), Some((tasks.to_vec(), TASK_TTL)));
    assert_eq!(find("_http._udp.web"), Some((vec![], VIP_TTL)));
    assert_eq!(find("_http._tcp.example"), None);
}

#[test]
fn addresses_have_names_and_networks() {
    let (networks, table) = (["a".to_owned()], table());
    let name = |a: [u8; 4]| table.name(&networks, a.into());
    assert_eq!(name([10, 0, 1, 9]).as_deref(), Some("Web.app"));
    assert_eq!(name([10, 0, 1, 3]).as_deref(), Some("web.1.t1.app"));
    assert_eq!(name([10, 0, 1, 200]), None);
    assert!(table.has_address(&networks, [10, 0, 1, 200].into()));
    assert!(!table.has_address(&networks, [10, 0, 2, 1].into()));
}

#[test]
fn names_without_a_dot_and_below_a_network_may_appear_later() {
    let (networks, table) = (["a".to_owned()], table());
    for (name, may) in [("db", true), ("db.app", true), ("app.example", false), ("xapp.b", false)] {
        assert_eq!(table.may_have(&networks, name), may, "{name}");
    }
}
