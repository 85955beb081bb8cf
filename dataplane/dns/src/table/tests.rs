use super::*;
use hickory_proto::rr::RecordType;

/// The network `app` has the service `Web` with a VIP, and `rr` without one.
fn table() -> NameTable {
    let task = |name: &str, host| (name.to_owned(), vec![IpAddr::from([10, 0, 1, host])]);
    let port = |name: &str| NamedPort { name: name.into(), protocol: 6, port: 80 };
    let aliases = ["www".to_owned()];
    let web = ServiceNames {
        name: "Web",
        aliases: &aliases,
        vips: vec![[10, 0, 1, 9].into(), "fd00::9".parse().unwrap()],
        tasks: vec![task("web.1.t1", 3), task("web.2.t2", 4)],
        ports: vec![port("http"), port("80")],
    };
    let tasks = vec![task("rr.1.x", 20)];
    let rr = ServiceNames { name: "rr", aliases: &aliases, tasks, ..ServiceNames::default() };
    let mut table = NameTable::default();
    table.add_network("a", "app", vec!["10.0.1.0/24".parse().unwrap()], [web, rr]);
    table
}

fn ask(networks: &[&str], name: &str) -> Option<(Vec<IpAddr>, u32)> {
    let networks: Vec<String> = networks.iter().map(|n| (*n).into()).collect();
    table().find(&networks, name).map(|(addresses, ttl)| (addresses.to_vec(), ttl))
}

fn found(addresses: &[[u8; 4]], ttl: u32) -> Option<(Vec<IpAddr>, u32)> {
    Some((addresses.iter().map(|a| (*a).into()).collect(), ttl))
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

#[test]
fn a_network_is_also_known_by_a_name_that_is_a_hosts() {
    for (network, domain) in [("Shop_default", "shop-default"), ("a_.b_", "a.b"), ("12", "net12")] {
        let vips = vec![[10, 0, 1, 9].into()];
        let mut table = NameTable::default();
        table.add_network(
            "a",
            network,
            Vec::new(),
            [ServiceNames { name: "db", vips, ..ServiceNames::default() }],
        );
        assert_eq!(search_domain(network), domain);
        assert!(table.find(&["a".to_owned()], &format!("db.{domain}")).is_some(), "{network}");
    }
}

#[test]
fn only_a_record_that_a_cluster_name_lacks_is_sought_in_search_domains() {
    let networks = ["a".to_owned()];
    let table = table();
    let is_searched = |name, kind| table.may_be_searched(&networks, name, kind);
    for name in ["rr.corp.example", "rr.lan", "tasks.web.corp.example", "rr.app.corp.example"] {
        assert!(is_searched(name, RecordType::AAAA), "{name}");
        assert!(!is_searched(name, RecordType::A), "{name}");
        assert!(!is_searched(name, RecordType::MX), "{name}");
    }
    assert!(is_searched("_grpc_config.web.corp.example", RecordType::TXT));
    assert!(is_searched("_grpclb._tcp.web.corp.example", RecordType::SRV));
    assert!(!is_searched("_grpc_config.other.corp.example", RecordType::TXT));
    assert!(!is_searched("web.corp.example", RecordType::AAAA), "web has an IPv6 address");
    for name in ["rr", "rrr.corp.example", "www2.rr.example"] {
        assert!(!is_searched(name, RecordType::AAAA), "{name}");
    }
}
