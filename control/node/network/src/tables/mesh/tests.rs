use crate::tables::{
    Endpoints, NodeLinks, lb_table, net_table, public_zone,
    tests::{attached_endpoint, node, table, task},
};
use shoal_lb::{Contents, contents};
use shoal_model::{NetAddresses, NodeTable, PublishedPort, TableService, Transport};
use shoal_test_support::timing;
use std::{
    net::{IpAddr, Ipv6Addr},
    time::Instant,
};

fn on_ingress(host: u8) -> NetAddresses {
    let v6 = Some(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, host.into()));
    NetAddresses { network_id: "ing".into(), v4: [10, 0, 0, host].into(), v6, aliases: vec![] }
}

/// Two services on `ingress` alone. `web` has the VIP 10 and tasks at 11 (here) and 12, `shop` the
/// VIP 20 and tasks at 21 (here) and 22.
fn two_services() -> (NodeTable, Endpoints) {
    let (mut table, mut local) = (table(vec![]), Endpoints::new());
    let plain = std::mem::take(&mut table.services)[0].clone();
    for (name, vip) in [("web", 10), ("shop", 20)] {
        let tasks = [("n1", vip + 1), ("n2", vip + 2)].map(|(node, host)| {
            let mut task = task(&format!("t{host}"), node, true, host);
            task.networks = vec![on_ingress(host)];
            task
        });
        let mut endpoint = attached_endpoint();
        (endpoint.networks, endpoint.netns_cookie) = (tasks[0].networks.clone(), vip.into());
        local.insert(tasks[0].id.clone(), endpoint);
        table.services.push(TableService {
            id: name.into(),
            vips: vec![on_ingress(vip)],
            ports: vec![PublishedPort { protocol: 6, published: vip.into(), target: 80 }],
            tasks: tasks.into(),
            ..plain.clone()
        });
    }
    (table, local)
}

#[test]
fn a_task_shares_the_ingress_network_with_its_own_service_alone() {
    let (table, local) = two_services();
    let maps = contents(&lb_table(&table, &node(), &local), &Contents::default()).unwrap();
    let families: [fn(u8) -> IpAddr; 2] =
        [|host| on_ingress(host).v4.into(), |host| on_ingress(host).v6.unwrap().into()];
    for address in families {
        let of_task = |host| maps.endpoints[&address(host).into()].network;
        let of_vip = |host| maps.vips[&address(host).into()].network;
        let (web, shop) = (of_task(11), of_task(21));
        assert_ne!(web, shop);
        assert_eq!([of_vip(10), of_task(12), of_vip(20), of_task(22)], [web, web, shop, shop]);
        let callers = maps.callers.keys().filter(|k| k.network != shoal_lb::id(shoal_lb::INTERNAL));
        let callers: Vec<_> = callers.map(|k| (k.netns_cookie, k.network)).collect();
        assert!(
            callers.len() == 2 && callers.contains(&(10, web)) && callers.contains(&(20, shop))
        );
    }
    assert!(maps.ports.len() == 2 && maps.ports.values().all(|port| port.backends == 2));
}

#[test]
fn the_nodes_own_ports_are_in_no_map_whatever_the_managers_send() {
    let (mut table, mut local) = two_services();
    let port = |protocol, published| PublishedPort { protocol, published, target: 80 };
    table.services[0].ports = vec![port(17, 51_820), port(6, 51_820)];
    table.services[0].options.transport = Transport::Direct;
    table.services = vec![table.services[0].clone()].into();
    let binding = crate::PortBinding { protocol: 6, published: 2_377, target: 80, host_ip: None };
    local.get_mut("t11").unwrap().ports = vec![binding];
    let counts = |own_ports| {
        let lb = lb_table(&table, &NodeLinks { own_ports, ..node() }, &local);
        [lb.ports.len(), lb.direct.ports.len(), lb.host_ports.len()]
    };
    assert_eq!(counts(vec![]), [2, 2, 1]);
    assert_eq!(counts(vec![(17, 51_820), (6, 2_377)]), [1, 1, 0]);
}

#[test]
fn the_work_grows_with_the_sum_of_ports_and_tasks_and_not_with_their_product() {
    let took = |ports: u16, tasks: u8| {
        let tasks = (10..10 + tasks).map(|host| task(&format!("t{host}"), "n2", true, host));
        let mut table = table(tasks.collect());
        let port = |published| PublishedPort { protocol: 17, published, target: published };
        table.services[0].ports = (1..=ports).map(port).collect();
        table.services[0].options.networks = vec!["app".into()];
        let once = |_| {
            let (start, local) = (Instant::now(), Endpoints::new());
            contents(&lb_table(&table, &node(), &local), &Contents::default()).unwrap();
            public_zone(&table, &node(), None, &local);
            net_table(1, &table, &crate::tables::tests::links(), &local);
            start.elapsed()
        };
        (0..3).map(once).min().unwrap()
    };
    let (few, many) = (took(100, 2), took(10_000, 200));
    timing::at_most(many, few * 1_000, "100 times as many ports and tasks");
}
