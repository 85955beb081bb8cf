//! Tables made of one service, with tasks on this node and on another.

use super::*;
use shoal_model::{PublishedPort, ServiceOptions, TablePeer};

fn at(network: &str, v4: [u8; 4]) -> NetAddresses {
    NetAddresses { network_id: network.into(), v4: v4.into(), v6: None, aliases: vec![] }
}

pub(crate) fn task(id: &str, node: &str, serving: bool, host: u8) -> TableTask {
    TableTask {
        id: id.into(),
        name: format!("web.1.{id}"),
        host_names: Vec::new(),
        slot: 1,
        node_id: node.into(),
        serving,
        ended: false,
        admission: Default::default(),
        networks: vec![at("app", [10, 0, 1, host]), at("ing", [10, 0, 0, host])],
    }
}

pub(crate) fn table(tasks: Vec<TableTask>) -> NodeTable {
    let network = |id: &str, subnet: &str| TableNetwork {
        id: id.into(),
        name: id.into(),
        ingress: id == "ing",
        internal: false,
        subnet: subnet.parse().unwrap(),
        subnet6: None,
        overlays: vec![],
        multicast_rate: 0,
        trust: None,
    };
    NodeTable {
        overlay: Some([10, 0, 0, 2].into()),
        data_path_port: 51820,
        no_relay: false,
        networks: vec![network("app", "10.0.1.0/24"), network("ing", "10.0.0.0/24")].into(),
        peers: vec![TablePeer {
            node_id: "n2".into(),
            hostname: "node2".into(),
            public_key: "k".into(),
            endpoint: "192.0.2.2:51820".parse().unwrap(),
            overlay: [10, 0, 0, 3].into(),
            accepts_aes: true,
            drain_addr: None,
            other_endpoints: Vec::new(),
            control_port: None,
            no_relay: false,
            allowed_ips: vec![],
        }]
        .into(),
        services: vec![TableService {
            id: "s".into(),
            name: "web".into(),
            vips: vec![at("app", [10, 0, 1, 2])],
            ports: vec![PublishedPort { protocol: 6, published: 8080, target: 80 }],
            options: ServiceOptions::default(),
            tasks,
        }]
        .into(),
    }
}

pub(crate) fn attached_endpoint() -> LocalEndpoint {
    LocalEndpoint {
        mtu: 1_420,
        max_mtu: None,
        resolvers: vec![],
        netns: "/run/ns".into(),
        netns_cookie: 7,
        host_ifname: "v".into(),
        ifindex: 9,
        mac: [2; 6],
        host_mac: [3; 6],
        networks: vec![at("app", [10, 0, 1, 11]), at("ing", [10, 0, 0, 11])],
        ports: vec![],
        outside: vec![],
        attachments: None,
        serving: true,
        container: None,
        children: vec![],
    }
}

/// A node on which none of the table's tasks runs.
pub(crate) fn links() -> NodeLinks {
    NodeLinks { overlay_mtu: 1_420, ..NodeLinks::default() }
}

pub(crate) fn node() -> NodeLinks {
    NodeLinks { node_id: "n1".into(), ..NodeLinks::default() }
}

#[test]
fn a_network_may_ask_for_less_than_the_overlay_carries_and_gets_no_more() {
    assert_eq!(veth_mtu(1_420, None), 1_420);
    assert_eq!(veth_mtu(1_420, Some(1_400)), 1_400);
    assert_eq!(veth_mtu(1_420, Some(9_000)), 1_420);
    let at = |address: IpAddr, subnet: &str| {
        let subnet: IpNetwork = subnet.parse().unwrap();
        let reach = Reach::Gateway;
        Attachment { address, subnet, gateway: gateway(subnet), default_route: false, reach }
    };
    let v4 = at([10, 0, 1, 5].into(), "10.0.1.0/24");
    let v6 = at("fd00::5".parse().unwrap(), "fd00::/64");
    assert_eq!(usable_mtu(Some(1_200), std::slice::from_ref(&v4)), Some(1_200));
    assert_eq!(usable_mtu(Some(1_200), &[v4, v6]), Some(1_280));
}

#[test]
fn local_and_remote_tasks_become_backends_of_the_vip_and_of_the_port() {
    let table = table(vec![task("a", "n1", true, 11), task("b", "n2", true, 12)]);
    let lb = lb_table(&table, &node(), &Endpoints::from([("a".into(), attached_endpoint())]));
    let backends: Vec<_> = lb.vips[0].backends.iter().map(|b| b.task.as_str()).collect();
    assert_eq!(backends, ["a", "b"]);
    assert_eq!(*lb.ports[0].tasks, [11, 12]);
    let nodes: Vec<_> = lb.ingress_tasks.iter().map(|t| t.node).collect();
    assert_eq!(nodes, [None, Some([10, 0, 0, 3].into())]);
    let local = lb.endpoints.iter().filter(|e| e.local.is_some()).count();
    assert_eq!((local, lb.endpoints.len()), (2, 5), "two own, two remote, one peer");
}

#[test]
fn only_containers_on_a_network_that_leads_out_may_use_the_hosts_resolvers() {
    let mut table = table(vec![task("a", "n1", true, 11)]);
    let local = Endpoints::from([("a".into(), attached_endpoint())]);
    assert!(net_table(1, &table, &links(), &local).endpoints[0].outbound);
    table.networks[0].internal = true;
    assert!(
        !net_table(1, &table, &links(), &local).endpoints[0].outbound,
        "nor by the routing mesh"
    );
}

#[test]
fn clients_outside_find_the_nodes_where_tasks_serve() {
    let mut table = table(vec![task("a", "n1", true, 11), task("b", "n2", true, 12)]);
    table.services[0].options.networks = vec!["app".into()];
    let zone = |tasks: &[usize]| {
        let mut table = table.clone();
        let all = table.services[0].tasks.iter_mut().enumerate();
        all.for_each(|(index, task)| task.serving = tasks.contains(&index));
        let local = Endpoints::from([("a".into(), attached_endpoint())]);
        public_zone(&table, &node(), Some([192, 0, 2, 1].into()), &local)
    };
    let expected = |nodes: &[IpAddr]| {
        let mut zone = PublicZone::default();
        let port = NamedPort { name: "80".into(), protocol: 6, port: 8080 };
        zone.add("web", "app", nodes, &[port]);
        zone
    };
    let [one, two] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
    assert_eq!(zone(&[0, 1]), expected(&[one, two]));
    assert_eq!(zone(&[1]), expected(&[two]));
    assert_eq!(zone(&[]), expected(&[]));

    let [at_home, neighbour] = [10, 11].map(|host| IpAddr::from([192, 168, 1, host]));
    table.peers[0].endpoint.set_ip(at_home);
    let served_by = |own| public_zone(&table, &node(), Some(own), &Endpoints::new());
    assert_eq!(served_by(one), expected(&[one]));
    assert_eq!(served_by(neighbour), expected(&[at_home]));
}

#[test]
fn clients_packets_go_to_the_address_the_answers_come_from() {
    let table = table(vec![task("a", "n1", true, 11), task("b", "n2", true, 12)]);
    let target = |endpoint: LocalEndpoint| {
        let lb = lb_table(&table, &node(), &Endpoints::from([("a".into(), endpoint)]));
        lb.ingress_tasks.iter().map(|task| task.v4.octets()).collect::<Vec<_>>()
    };
    let outside = vec![[10, 0, 1, 11].into(), "fd00::11".parse().unwrap()];
    let endpoint = LocalEndpoint { outside, ..attached_endpoint() };
    assert_eq!(target(endpoint), [[10, 0, 1, 11], [10, 0, 0, 12]]);
    // A record of an earlier version, without the field: its connections go on.
    let record = serde_json::to_value(attached_endpoint()).unwrap();
    let mut record = record.as_object().unwrap().clone();
    record.remove("outside");
    let old = serde_json::from_value(record.into()).unwrap();
    assert_eq!(target(old), [[10, 0, 0, 11], [10, 0, 0, 12]]);
}

#[test]
fn a_living_task_has_its_address_before_an_ended_one_whose_cable_is_still_there() {
    let table = table(vec![task("b", "n2", true, 11)]);
    let ended = LocalEndpoint { serving: false, ..attached_endpoint() };
    let lb = lb_table(&table, &node(), &Endpoints::from([("a".into(), ended)]));
    let holders = lb.endpoints.iter().filter(|e| e.address == IpAddr::from([10, 0, 1, 11]));
    assert_eq!(holders.map(|e| e.task.as_deref()).collect::<Vec<_>>(), [Some("b")]);
    // Both tasks on this node.
    let new = LocalEndpoint { ifindex: 10, netns_cookie: 8, ..attached_endpoint() };
    let ended = LocalEndpoint { serving: false, ..attached_endpoint() };
    let both = Endpoints::from([("a".into(), ended), ("b".into(), new)]);
    let lb = lb_table(&table, &node(), &both);
    let holders = lb.endpoints.iter().filter(|e| e.address == IpAddr::from([10, 0, 1, 11]));
    assert_eq!(holders.map(|e| e.task.as_deref()).collect::<Vec<_>>(), [Some("b")]);
}

#[test]
fn a_new_service_or_node_has_its_address_before_an_ended_task_of_a_removed_service() {
    let ended = LocalEndpoint { serving: false, ..attached_endpoint() };
    let local = Endpoints::from([("a".into(), ended)]);
    let mut table = table(vec![]);
    table.services[0].vips = vec![at("app", [10, 0, 1, 11])];
    table.peers[0].overlay = [10, 0, 0, 11].into();
    let lb = lb_table(&table, &node(), &local);
    assert!(lb.endpoints.iter().all(|entry| entry.task.is_none()), "{:?}", lb.endpoints);
    let contents = shoal_lb::contents(&lb, &shoal_lb::Contents::default());
    assert!(contents.is_ok(), "{contents:?}");
}

#[test]
fn a_task_that_does_not_serve_is_reached_but_not_chosen() {
    let table = table(vec![task("b", "n2", false, 12)]);
    let lb = lb_table(&table, &node(), &Endpoints::new());
    assert!(lb.vips[0].backends.is_empty() && lb.ports[0].tasks.is_empty());
    assert!(lb.endpoints.iter().any(|e| e.task.as_deref() == Some("b")));
}

#[test]
fn a_local_task_without_its_cable_is_no_backend() {
    let table = table(vec![task("a", "n1", true, 11)]);
    let lb = lb_table(&table, &node(), &Endpoints::new());
    assert!(lb.vips[0].backends.is_empty() && lb.ingress_tasks.is_empty());
}

#[test]
fn a_container_leaves_by_networks_that_are_not_internal() {
    let mut table = table(vec![]);
    let own = attached_endpoint().networks;
    let out = |table: &NodeTable, own: &[NetAddresses]| -> Vec<String> {
        outbound(table, own).into_iter().map(str::to_owned).collect()
    };
    assert_eq!(out(&table, &own), ["app", "ing"]);
    assert_eq!(out(&table, &own[1..]), ["ing"], "a published port alone");
    assert_eq!(out(&table, &[on_bridge(BRIDGE_SUBNET, &BTreeSet::new()).unwrap()]), [BRIDGE]);
    table.networks[0].internal = true;
    assert!(out(&table, &own).is_empty(), "not by the routing mesh's network either");
    let mut open = table.networks[0].clone();
    (open.id, open.internal) = ("open".into(), false);
    table.networks.push(open);
    let both = [&own[..], &[at("open", [10, 0, 2, 11])]].concat();
    assert_eq!(out(&table, &both), ["ing", "open"]);
    table.networks = Default::default();
    assert!(out(&table, &own[..1]).is_empty(), "its network was removed");
}

#[test]
fn a_host_port_leads_to_a_task_that_serves_unless_the_mesh_has_the_port() {
    let table = table(vec![]);
    let port = |published| PortBinding { protocol: 6, published, target: 80, host_ip: None };
    let mut endpoint = attached_endpoint();
    endpoint.ports = vec![port(9000), port(8080)];
    let published = |endpoint: &LocalEndpoint| {
        let lb = lb_table(&table, &node(), &Endpoints::from([("a".into(), endpoint.clone())]));
        lb.host_ports.iter().map(|p| (p.published, p.v4)).collect::<Vec<_>>()
    };
    assert_eq!(published(&endpoint), [(9000, Some([10, 0, 1, 11].into()))]);
    endpoint.serving = false;
    assert_eq!(published(&endpoint), []);
}

#[test]
fn tasks_without_networks_have_an_address_each() {
    let first = on_bridge(BRIDGE_SUBNET, &BTreeSet::new()).unwrap();
    let second = on_bridge(BRIDGE_SUBNET, &BTreeSet::from([first.v4.into()])).unwrap();
    let expected: [Ipv4Addr; 2] = [[172, 17, 0, 2].into(), [172, 17, 0, 3].into()];
    assert_eq!([first.v4, second.v4], expected);
}

#[test]
fn containers_ask_names_of_their_networks_but_not_of_the_mesh() {
    let local = Endpoints::from([("a".into(), attached_endpoint())]);
    let net = net_table(3, &table(vec![]), &links(), &local);
    assert_eq!(net.endpoints[0].networks, ["app"]);
    assert_eq!(net.peers[0].hostname, "node2");
}

#[test]
fn a_running_container_that_the_managers_have_forgotten_loses_an_address_that_is_anothers() {
    let ports = vec![PortBinding { protocol: 6, published: 9000, target: 80, host_ip: None }];
    let forgotten = LocalEndpoint { ports, ..attached_endpoint() };
    let new = LocalEndpoint { ifindex: 10, netns_cookie: 8, ..attached_endpoint() };
    for (on, new) in [("n2", None), ("n1", Some(("b".to_owned(), new)))] {
        let local = Endpoints::from_iter(new.into_iter().chain([("z".into(), forgotten.clone())]));
        let lb = lb_table(&table(vec![task("b", on, true, 11)]), &node(), &local);
        assert!(lb.endpoints.iter().all(|entry| entry.task.as_deref() != Some("z")));
        assert!(lb.host_ports.is_empty(), "its port would lead to the other task");
        shoal_lb::contents(&lb, &shoal_lb::Contents::default()).unwrap();
    }
}

#[test]
fn an_address_that_two_peers_have_leads_to_neither() {
    let mut table = table(Vec::new());
    let [own, contested] = ["10.0.1.8", "10.0.1.9"].map(|ip| ip.parse::<IpNetwork>().unwrap());
    table.peers[0].allowed_ips = vec![own, contested];
    let first = table.peers[0].clone();
    table.peers.push(TablePeer { node_id: "n3".into(), allowed_ips: vec![contested], ..first });
    let peers = net_table(1, &table, &links(), &Endpoints::new()).peers;
    assert_eq!(Vec::from_iter(peers.into_iter().flat_map(|peer| peer.allowed_ips)), [own]);
}
