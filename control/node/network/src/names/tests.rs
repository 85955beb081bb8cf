use super::*;
use shoal_dns::{TASK_TTL, VIP_TTL};
use shoal_model::{PortName, PublishedPort, ServiceOptions, TableNetwork, TableTask};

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
        host_names: vec![format!("Member-{slot}"), "shared".into(), "web".into()],
        slot,
        node_id: "n".into(),
        serving,
        ended: false,
        admission: Default::default(),
        networks,
    }
}

fn node_table() -> NodeTable {
    let network = |id: &str, name: &str| TableNetwork {
        id: id.into(),
        name: name.into(),
        ingress: name == "ingress",
        internal: false,
        subnet: "10.0.1.0/24".parse().unwrap(),
        subnet6: None,
        overlays: vec![],
        multicast_rate: 0,
        trust: None,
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
    NodeTable {
        networks: vec![network("a", "app"), network("b", "back"), network("i", "ingress")].into(),
        services: vec![web, rr].into(),
        ..NodeTable::default()
    }
}

fn ask(networks: &[&str], name: &str) -> Option<(Vec<IpAddr>, u32)> {
    let networks: Vec<String> = networks.iter().map(|n| (*n).into()).collect();
    name_table(&node_table(), &Default::default())
        .find(&networks, name)
        .map(|(addresses, ttl)| (addresses.to_vec(), ttl))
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
fn a_host_name_leads_to_its_task_also_before_it_serves_but_hides_no_service() {
    assert_eq!(ask(&["a"], "member-2"), found(&[[10, 0, 1, 4]], TASK_TTL));
    assert_eq!(ask(&["a"], "member-3.app"), found(&[[10, 0, 1, 5]], TASK_TTL));
    let serving = [[10, 0, 1, 3], [10, 0, 1, 4], [10, 0, 1, 20]];
    assert_eq!(ask(&["a"], "shared"), found(&serving, TASK_TTL));
    assert_eq!(ask(&["a"], "web").unwrap().1, VIP_TTL);
    assert_eq!(ask(&["b"], "member-2"), None);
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
fn ports_are_named_by_label_and_by_number_and_clients_outside_get_the_published_ones() {
    let mut web = node_table().services[0].clone();
    web.options.ports.push(PortName { name: "metrics".into(), protocol: 6, port: 9100 });
    web.options.networks = vec!["app".into()];
    let port = |name: &str, port| NamedPort { name: name.into(), protocol: 6, port };
    let inside = names_on("a", &web, &Default::default()).unwrap().ports;
    assert_eq!(inside, [port("http", 80), port("metrics", 9100), port("80", 80)]);
    let (mut zone, mut expected) = (PublicZone::default(), PublicZone::default());
    let nodes = [[192, 0, 2, 1].into()];
    publish(&mut zone, &web, &nodes);
    expected.add("web", "app", &nodes, &[port("http", 8080), port("80", 8080)]);
    assert_eq!(zone, expected);
}

#[test]
fn another_stack_cannot_take_a_name_with_dots() {
    let service = |stack: &str, host: u8, aliases: &[&str]| TableService {
        id: stack.into(),
        name: format!("{stack}_a.b"),
        vips: vec![at("a", [10, 0, 1, host], aliases)],
        ports: vec![],
        options: ServiceOptions { stack: Some(stack.into()), ..ServiceOptions::default() },
        tasks: vec![],
    };
    let names = ["bank_a.b", "bank_a.b.app"];
    let services = vec![service("bank", 2, &[]), service("shop", 3, &names)];
    let table =
        name_table(&NodeTable { services: services.into(), ..node_table() }, &Default::default());
    for name in names {
        let (addresses, _) = table.find(&["a".to_owned()], name).unwrap();
        assert_eq!(addresses, [IpAddr::from([10, 0, 1, 2])], "{name}");
    }
}

#[test]
fn a_removed_service_has_no_name_while_its_tasks_stop() {
    let mut table = node_table();
    table.services.iter_mut().for_each(|service| service.options.is_removed = true);
    let names = name_table(&table, &Default::default());
    for name in ["rr", "tasks.rr"] {
        assert_eq!(names.find(&["a".to_owned()], name), None, "{name}");
    }
}
