//! The content of the maps, and the order in which it is written.
use proptest::prelude::*;
use shoal_lb::{
    BackendEntry, Caller, Change, Contents, EgressInterfaceEntry, EndpointEntry, HostPortEntry,
    IngressTaskEntry, LbTable, LocalVeth, MasqueradeSettings, NodeSettings, PortEntry, Protocol,
    TableError, VipEntry, contents, id, plan,
};
use shoal_maps::{
    Address, BACKEND_GROUP, BackendKey, CANDIDATES, CallerKey, EgressInterfaceKey, FIRST_HOST_PORT,
    GATEWAY, HOST_ROUTE, LOCAL_ROUTE, MAX_EGRESS_INTERFACES, MAX_ENDPOINTS, MAX_NODE_ADDRESSES,
    MAX_PORTS, MAX_VIPS, PortKey, PortTasksKey, port_address, subnet_id,
};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn address(text: &str) -> Address {
    ip(text).into()
}

fn endpoint(address: IpAddr, network: &str, task: &str) -> EndpointEntry {
    EndpointEntry { address, network: network.into(), task: Some(task.into()), local: None }
}

/// More tasks than fit in a VIP's own entry: `BACKENDS` has the others.
const MANY: [u8; 18] = [11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28];

/// A service on network `app` with tasks `t<n>` at 10.0.1.<n>, published on 8080.
fn web(tasks: &[u8]) -> LbTable {
    LbTable {
        node: NodeSettings {
            overlay: Some(Ipv4Addr::new(10, 0, 0, 2)),
            overlay_ifindex: 7,
            control_ifindex: 0,
            uplink_ifindex: 2,
            overlay_mtu: 1_380,
            label_key: 0,
            addresses: vec![ip("192.0.2.1")],
            masquerade: None,
        },
        endpoints: tasks
            .iter()
            .map(|n| endpoint(Ipv4Addr::new(10, 0, 1, *n).into(), "app", &format!("t{n}")))
            .collect(),
        callers: vec![Caller { netns_cookie: 77, network: "app".into(), task: "t11".into() }],
        vips: vec![VipEntry {
            service: "web".into(),
            network: "app".into(),
            address: ip("10.0.1.2"),
            backends: tasks
                .iter()
                .map(|n| BackendEntry {
                    task: format!("t{n}"),
                    address: Ipv4Addr::new(10, 0, 1, *n).into(),
                })
                .collect(),
        }],
        ports: vec![port(8_080, tasks)],
        ingress_tasks: tasks
            .iter()
            .map(|n| IngressTaskEntry {
                key: (*n).into(),
                task: format!("t{n}"),
                node: Some(Ipv4Addr::new(10, 0, 0, 3)),
                v4: Ipv4Addr::new(10, 0, 0, *n),
                v6: None,
            })
            .collect(),
        services: vec![],
        host_ports: vec![],
        subnets: vec![(ip("10.0.1.0"), 24)],
        ..LbTable::default()
    }
}

fn port(published: u16, tasks: &[u8]) -> PortEntry {
    PortEntry {
        protocol: Protocol::Tcp,
        addresses: None,
        published,
        target: 80,
        service: "web".into(),
        tasks: tasks.iter().map(|n| (*n).into()).collect(),
    }
}

fn port_key(port: u16) -> PortKey {
    PortKey::new(port.to_be_bytes(), 6)
}

fn fresh(table: &LbTable) -> Contents {
    contents(table, &Contents::default()).unwrap()
}

#[test]
fn conflicting_entries_are_left_out_and_lead_to_no_other_task() {
    let mut table = web(&[11, 12, 13]);
    table.endpoints.insert(0, endpoint(ip("10.0.1.12"), "app", "other"));
    let same_key = IngressTaskEntry { task: "other".into(), ..table.ingress_tasks[1].clone() };
    table.ingress_tasks.push(same_key);
    table.ports.push(PortEntry { service: "late".into(), ..port(8_080, &[]) });
    for taken in ["10.0.1.2", "10.0.1.11"] {
        table.vips.push(VipEntry {
            service: "late".into(),
            address: ip(taken),
            ..table.vips[0].clone()
        });
    }
    table.remove_conflicts();
    let rest = web(&[11, 13]);
    assert_eq!(table.vips, rest.vips);
    assert_eq!(table.ports, rest.ports);
    assert_eq!(fresh(&table).endpoints.len(), 3);
}

#[test]
fn a_table_becomes_map_contents() {
    let mut table = web(&[11, 12]);
    table.endpoints[0].local = Some(LocalVeth {
        ifindex: 9,
        mac: [6, 0, 0, 0, 0, 1],
        host_mac: [2, 0, 0, 0, 0, 1],
        outbound: false,
        host_route: true,
    });
    table.endpoints.push(EndpointEntry {
        address: ip("10.0.0.2"),
        network: "ingress".into(),
        task: None,
        local: None,
    });
    let c = fresh(&table);
    assert_eq!((c.config.overlay, c.config.overlay_ifindex), (address("10.0.0.2"), 7));
    assert_eq!((c.config.uplink_ifindex, c.config.overlay_mtu), (2, 1_380));
    let local = c.endpoints[&address("10.0.1.11")];
    assert_eq!((local.network, local.task, local.ifindex), (id("app"), id("t11"), 9));
    assert_eq!(local.flags, HOST_ROUTE);
    assert_eq!(c.endpoints[&address("10.0.1.12")].ifindex, 0);
    assert_eq!(c.endpoints[&address("10.0.0.2")].task, 0);
    let caller = c.callers[&CallerKey { netns_cookie: 77, network: id("app") }];
    assert_eq!((caller.task, caller.service), (id("t11"), 0));
    let vip = &c.vips[&address("10.0.1.2")];
    assert_eq!((vip.service, vip.network, vip.count), (id("web"), id("app"), 2));
    assert_eq!(c.backend(vip, 0).unwrap().address, address("10.0.1.11"));
    let second = c.backend(vip, 1).unwrap();
    assert_eq!((second.task, Some(second.stats)), (id("t12"), c.stats.index(id("t12"))));
    assert!(c.backend(vip, 2).is_none() && c.stats.index(id("t11")).is_some());
    assert_eq!(c.traffic.iter().copied().collect::<Vec<_>>(), [id("t11")]);
    let published = c.ports[&port_key(8_080)];
    assert_eq!((published.backends, published.target_port), (2, [0, 80]));
    let tasks = &c.port_tasks[&PortTasksKey { service: id("web"), subset: 3, group: 0 }];
    assert_eq!((tasks.tasks[..3].to_vec(), published.subsets[3].count), (vec![11, 12, 11], 2));
    assert!(c.node_addresses.contains(&address("192.0.2.1")));
}

#[test]
fn egress_interfaces_have_a_family_and_subnets_a_gateway() {
    let mut table = web(&[11]);
    table.subnets.push((ip("fd00:1::"), 64));
    table.node.masquerade = Some(MasqueradeSettings {
        host_veth_ifindex: 5,
        first_port: 20_000,
        ports: 100,
        egress_interfaces: vec![
            EgressInterfaceEntry { ifindex: 2, address: ip("192.0.2.1"), ethernet: true },
            EgressInterfaceEntry { ifindex: 2, address: ip("2001:db8::1"), ethernet: true },
            EgressInterfaceEntry { ifindex: 3, address: ip("198.51.100.1"), ethernet: false },
        ],
        local: vec![(ip("203.0.113.0"), 24)],
        ..MasqueradeSettings::default()
    });
    let c = fresh(&table);
    let [v4, v6] = ["10.0.1.0", "fd00:1::"].map(|first| subnet_id(&address(first)));
    let expected = BTreeMap::from([
        ((120, address("10.0.1.0")), v4),
        ((128, address("10.0.1.1")), v4 | GATEWAY),
        ((120, address("203.0.113.0")), LOCAL_ROUTE),
        ((64, address("fd00:1::")), v6),
        ((128, address("fd00:1::1")), v6 | GATEWAY),
    ]);
    assert_eq!(c.routes, expected);
    let interface =
        |ifindex, version| c.egress_interfaces[&EgressInterfaceKey { ifindex, version }];
    assert_eq!((interface(2, 4).address, interface(2, 4).link_header), (address("192.0.2.1"), 14));
    assert_eq!(interface(2, 6).address, address("2001:db8::1"));
    assert_eq!((interface(3, 4).link_header, c.egress_interfaces.len()), (0, 3));
    assert_eq!((c.masquerade.host_veth_ifindex, c.masquerade.ports), (5, 100));
}

#[test]
fn a_host_with_more_interfaces_than_the_programs_know_uses_the_first_ones() {
    let mut table = web(&[11]);
    let interface = |ifindex| EgressInterfaceEntry {
        ifindex,
        address: Ipv4Addr::from_bits(0xc612_0000 + ifindex).into(),
        ethernet: true,
    };
    table.node.masquerade = Some(MasqueradeSettings {
        egress_interfaces: (1..=MAX_EGRESS_INTERFACES + 9).rev().map(interface).collect(),
        ..MasqueradeSettings::default()
    });
    let used: Vec<u32> = fresh(&table).egress_interfaces.keys().map(|key| key.ifindex).collect();
    assert_eq!(used, Vec::from_iter(10..=MAX_EGRESS_INTERFACES + 9));
}

#[test]
fn a_port_published_on_this_node_only_keeps_its_task() {
    let host = |published, task: &str| HostPortEntry {
        protocol: Protocol::Tcp,
        published,
        address: None,
        target: 80,
        task: task.into(),
        v4: Some(Ipv4Addr::new(10, 0, 1, 11)),
        v6: Some("fd00::11".parse().unwrap()),
    };
    let mut table = web(&[11, 12]);
    table.host_ports = vec![host(9_000, "t11")];
    let before = fresh(&table);
    let port = before.ports[&port_key(9_000)];
    let task = before.ingress_tasks[&port.host_task];
    assert!(port.host_task >= FIRST_HOST_PORT);
    assert_eq!((task.task, task.v4), (id("t11"), address("10.0.1.11")));
    assert_eq!((task.v6, task.node), (address("fd00::11"), Address::NONE));
    table.host_ports.insert(0, host(8_999, "t12"));
    let after = contents(&table, &before).unwrap();
    assert_eq!(after.ports[&port_key(9_000)], port);
    assert_eq!(after.ingress_tasks[&port.host_task], task);
    // The routing mesh has this port, and keeps it at the other addresses and for other nodes.
    table.host_ports.push(HostPortEntry { address: Some(ip("127.0.0.1")), ..host(8_080, "t12") });
    let (shared, of_mesh) = (fresh(&table).ports, before.ports[&port_key(8_080)]);
    let at = |on| shared[&PortKey { address: port_address(&address(on)), ..port_key(8_080) }];
    assert_eq!((at("127.0.0.1").service, at("0.0.0.0"), at("::")), (id("t12"), of_mesh, of_mesh));
    assert_eq!(shared[&port_key(8_080)].service, of_mesh.service);
    table.host_ports.extend([host(8_080, "t11"), host(8_080, "t12")]);
    let message = contents(&table, &before).unwrap_err().to_string();
    assert_eq!(message, "port 8080/tcp is published by both another service and task t12");
}

#[test]
fn a_port_can_be_published_on_single_addresses_for_different_tasks() {
    let host = |address: Option<&str>, task: &str| HostPortEntry {
        protocol: Protocol::Tcp,
        published: 9_000,
        address: address.map(ip),
        target: 80,
        task: task.into(),
        v4: Some(Ipv4Addr::new(10, 0, 1, 11)),
        v6: Some("fd00::11".parse().unwrap()),
    };
    let mut table = web(&[11, 12]);
    let task_at = |c: &Contents, at: &str| {
        let key = PortKey { address: port_address(&address(at)), ..port_key(9_000) };
        c.ports.get(&key).map(|port| c.ingress_tasks[&port.host_task].task)
    };
    table.host_ports = vec![host(Some("127.0.0.1"), "t11"), host(Some("192.0.2.1"), "t12")];
    let before = fresh(&table);
    assert_eq!(before.ports[&port_key(9_000)].by_address, 1);
    assert_eq!(task_at(&before, "127.0.0.1"), Some(id("t11")));
    assert_eq!(task_at(&before, "192.0.2.1"), Some(id("t12")));
    assert_eq!(task_at(&before, "192.0.2.2"), None);
    // One of them ends: the other's connections go on.
    table.host_ports.remove(0);
    let after = contents(&table, &before).unwrap();
    let of = |c: &Contents| {
        let key = PortKey { address: port_address(&address("192.0.2.1")), ..port_key(9_000) };
        c.ports[&key]
    };
    assert_eq!(of(&after), of(&before));
    table.host_ports.push(host(Some("192.0.2.1"), "t11"));
    assert!(contents(&table, &after).is_err(), "one address, two tasks");
    // All addresses of one family need no entry of their own.
    table.host_ports = vec![host(Some("0.0.0.0"), "t11")];
    let all = fresh(&table);
    let port = all.ports[&port_key(9_000)];
    assert_eq!((port.by_address, all.ports.len()), (0, before.ports.len() - 2));
    assert_eq!(all.ingress_tasks[&port.host_task].v6, Address::NONE);
}

#[test]
fn a_port_of_a_task_without_ipv6_leaves_ipv6_to_the_host() {
    let mut table = web(&[11]);
    table.host_ports = vec![HostPortEntry {
        protocol: Protocol::Udp,
        published: 53,
        address: None,
        target: 53,
        task: "t11".into(),
        v4: Some(Ipv4Addr::new(10, 0, 1, 11)),
        v6: None,
    }];
    let c = fresh(&table);
    let key = PortKey::new(53_u16.to_be_bytes(), 17);
    assert_eq!(c.ports[&key].by_address, 1);
    let of_family =
        |any: &str| c.ports.get(&PortKey { address: port_address(&address(any)), ..key });
    assert!(of_family("0.0.0.0").is_some_and(|port| port.backends == 1));
    assert_eq!(of_family("::"), None);
}

#[test]
fn a_services_ipv4_and_ipv6_vips_have_separate_backends() {
    let mut table = web(&[11]);
    table.endpoints.push(endpoint(ip("fd00::11"), "app", "t11"));
    table.vips.push(VipEntry {
        address: ip("fd00::2"),
        backends: vec![BackendEntry { task: "t11".into(), address: ip("fd00::11") }],
        ..table.vips[0].clone()
    });
    let c = fresh(&table);
    for (vip, backend) in [("10.0.1.2", "10.0.1.11"), ("fd00::2", "fd00::11")] {
        assert_eq!(c.backend(&c.vips[&address(vip)], 0).unwrap().address, address(backend));
    }
}

#[test]
fn a_task_that_stops_serving_keeps_its_counters_while_it_has_an_address() {
    let mut table = web(&[11, 12]);
    table.vips[0].backends.pop();
    table.ports[0].tasks = table.ports[0].tasks.split_last().unwrap().1.into();
    table.ingress_tasks.pop();
    assert!(fresh(&table).stats.index(id("t12")).is_some());
}

#[test]
fn a_contradictory_table_is_refused_with_the_names() {
    let refused = |change: fn(&mut LbTable)| {
        let mut table = web(&[11, 12]);
        change(&mut table);
        contents(&table, &Contents::default()).unwrap_err().to_string()
    };
    for (message, expected) in [
        (
            refused(|t| t.endpoints[1].address = t.endpoints[0].address),
            "address 10.0.1.11 is given to both task t11 and task t12",
        ),
        (
            refused(|t| t.vips[0].address = t.endpoints[0].address),
            "address 10.0.1.11 is given to both task t11 and service web",
        ),
        (
            refused(|t| t.endpoints[1].network = "other".into()),
            "backend 10.0.1.12 (task t12) of service web is not an endpoint of network app",
        ),
        (
            refused(|t| t.vips[0].address = ip("fd00::2")),
            "backend 10.0.1.11 of VIP fd00::2 is of the other address family",
        ),
        (
            refused(|t| {
                t.vips.push(VipEntry { address: ip("10.0.1.3"), ..t.vips[0].clone() });
            }),
            "service web has two addresses of one family on network app",
        ),
        (
            refused(|t| {
                t.ports.push(PortEntry { service: "api".into(), ..t.ports[0].clone() });
            }),
            "port 8080/tcp is published by both web and api",
        ),
        (
            refused(|t| t.ports[0].target = 0),
            "service web publishes port 8080 to 0: ports are 1 to 65535",
        ),
        (
            refused(|t| t.ports[0].tasks = [&t.ports[0].tasks[..], &[99]].concat().into()),
            "port 8080/tcp of service web names ingress task 99, which is unknown",
        ),
        (
            refused(|t| t.ingress_tasks[1].key = 1 << 23),
            "ingress task t12 has key 8388608: keys are 1 to 8388607, each once",
        ),
        (
            refused(|t| t.ingress_tasks[1].key = 11),
            "ingress task t12 has key 11: keys are 1 to 8388607, each once",
        ),
        (
            refused(|t| {
                t.endpoints[0].local = Some(LocalVeth {
                    ifindex: 0,
                    mac: [0; 6],
                    host_mac: [0; 6],
                    outbound: false,
                    host_route: false,
                });
            }),
            "endpoint 10.0.1.11 is local but has no link",
        ),
    ] {
        assert_eq!(message, expected);
    }
}

#[test]
fn a_table_that_does_not_fit_is_refused_with_both_numbers() {
    let mut table = LbTable::default();
    for n in 0..=MAX_ENDPOINTS {
        table.endpoints.push(EndpointEntry {
            address: Ipv4Addr::from(0x0a00_0000 + n).into(),
            network: "app".into(),
            task: None,
            local: None,
        });
    }
    let error = contents(&table, &Contents::default()).unwrap_err();
    let max = MAX_ENDPOINTS as usize;
    assert!(matches!(error, TableError::TooMany { what: "endpoints", found, max: m, .. }
            if found == max + 1 && m == max));
    let message = error.to_string();
    assert!(
        message.starts_with("131073 endpoints do not fit a node's table of 131072: "),
        "{message}"
    );
}

#[test]
fn all_ports_of_both_protocols_fit() {
    let both = |n| [port(n, &[]), PortEntry { protocol: Protocol::Udp, ..port(n, &[]) }];
    let table = LbTable { ports: (1..=u16::MAX).flat_map(both).collect(), ..LbTable::default() };
    assert_eq!(fresh(&table).ports.len(), MAX_PORTS as usize);
}

#[test]
fn every_service_can_publish_ports_and_all_can_be_replaced() {
    let full = |prefix: &str| LbTable {
        ports: (1..=MAX_VIPS as u16)
            .map(|n| PortEntry { service: format!("{prefix}{n}"), ..port(n, &[11]) })
            .collect(),
        ..web(&[11])
    };
    let old = fresh(&full("old"));
    let new = contents(&full("new"), &old).unwrap();
    assert_eq!(new.port_tasks.len(), MAX_VIPS as usize);
    // There is no room for the tasks of both.
    assert_eq!(kinds(&plan(&old, &new)), ["no port tasks", "port tasks", "port"]);
}

#[test]
fn a_change_of_tasks_changes_only_their_service() {
    let api = || PortEntry { service: "api".into(), ..port(9_000, &[11]) };
    let mut table = web(&[11, 12]);
    table.ports.push(api());
    let before = fresh(&table);
    table.ports = vec![port(8_080, &[12]), api()];
    let after = contents(&table, &before).unwrap();
    let key = PortTasksKey { service: id("web"), subset: 3, group: 0 };
    let tasks = after.port_tasks[&key].clone();
    assert!(tasks.tasks.iter().all(|task| *task == 12));
    let port = port_key(8_080);
    assert_eq!(
        plan(&before, &after),
        [Change::PortTasks(key, Some(tasks)), Change::Port(port, Some(after.ports[&port]))]
    );
}

#[test]
fn equal_tables_need_no_change_whatever_their_order() {
    let mut turned = web(&[11, 12, 13]);
    let old = fresh(&turned);
    turned.vips[0].backends.reverse();
    turned.endpoints.reverse();
    turned.ports[0].tasks = turned.ports[0].tasks.iter().rev().copied().collect();
    assert_eq!(plan(&old, &contents(&turned, &old).unwrap()), []);
}

/// The kinds of change in order, without repetitions.
fn kinds(changes: &[Change]) -> Vec<&'static str> {
    let mut kinds: Vec<_> = changes
        .iter()
        .map(|change| match change {
            Change::Config(_) => "config",
            Change::Stats(_, Some(_)) => "stats",
            Change::Stats(_, None) => "no stats",
            Change::Traffic(_, true) => "traffic",
            Change::Traffic(_, false) => "no traffic",
            Change::Endpoint(_, Some(_)) => "endpoint",
            Change::Endpoint(_, None) => "no endpoint",
            Change::Segment(_) => "segment",
            Change::Caller(_, Some(_)) => "caller",
            Change::Caller(_, None) => "no caller",
            Change::Slot(_, Some(_)) => "slot",
            Change::Slot(_, None) => "no slot",
            Change::Allowed(_, true) => "allowed",
            Change::Allowed(_, false) => "not allowed",
            Change::IngressTask(_, Some(_)) => "ingress task",
            Change::IngressTask(_, None) => "no ingress task",
            Change::Backend(_, Some(_)) => "backend",
            Change::Backend(_, None) => "no backend",
            Change::Vip(_, Some(_)) => "vip",
            Change::Vip(_, None) => "no vip",
            Change::PortTasks(_, Some(_)) => "port tasks",
            Change::PortTasks(_, None) => "no port tasks",
            Change::Port(_, Some(_)) => "port",
            Change::Port(_, None) => "no port",
            Change::NodeAddress(_, true) => "node address",
            Change::NodeAddress(_, false) => "no node address",
            Change::ControlVeth(_) => "control veth",
            Change::Masquerade(_) => "masquerade",
            Change::EgressInterface(_, Some(_)) => "egress interface",
            Change::EgressInterface(_, None) => "no egress interface",
            Change::Route(_, Some(_)) => "route",
            Change::Route(_, None) => "no route",
            Change::Source(..) => "source",
        })
        .collect();
    kinds.dedup();
    kinds
}

#[test]
fn referenced_entries_are_written_before_references() {
    let new = fresh(&web(&MANY));
    assert_eq!(
        kinds(&plan(&Contents::default(), &new)),
        [
            "config",
            "route",
            "stats",
            "endpoint",
            "caller",
            "ingress task",
            "backend",
            "vip",
            "port tasks",
            "port",
            "node address"
        ]
    );
}

#[test]
fn references_are_removed_before_referenced_entries() {
    let old = fresh(&web(&MANY));
    assert_eq!(
        kinds(&plan(&old, &Contents::default())),
        [
            "config",
            "no node address",
            "no port",
            "no port tasks",
            "no vip",
            "no backend",
            "no ingress task",
            "no caller",
            "no endpoint",
            "no route",
            "no stats"
        ]
    );
}

#[test]
fn a_growing_vip_gets_its_slots_before_its_count_and_a_shrinking_one_after() {
    // One backend more than fits in the VIP's own entry, then two more.
    let tasks: Vec<u8> = (20..).take(BACKEND_GROUP as usize + 2).collect();
    let with = |tasks| LbTable { ports: vec![], ingress_tasks: vec![], ..web(tasks) };
    let (small, large) = (fresh(&with(&tasks[1..])), fresh(&with(&tasks)));
    let vip = address("10.0.1.2");
    let group = BackendKey { service: id("web"), network: id("app"), group: 1, pad: 0 };
    let task = address("10.0.1.20");
    let index = large.stats.index(id("t20")).unwrap();
    assert_eq!(
        plan(&small, &large),
        [
            Change::Stats(index, Some(id("t20"))),
            Change::Endpoint(task, Some(large.endpoints[&task])),
            Change::Backend(group, Some(large.backends[&group].clone())),
            Change::Vip(vip, Some(large.vips[&vip].clone())),
        ]
    );
    assert_eq!(
        plan(&large, &small),
        [
            Change::Vip(vip, Some(small.vips[&vip].clone())),
            Change::Backend(group, Some(small.backends[&group].clone())),
            Change::Endpoint(task, None),
            Change::Stats(index, None),
        ]
    );
}

#[test]
fn removals_come_first_when_a_map_cannot_hold_old_and_new_entries() {
    let addresses = |from: u32| LbTable {
        node: NodeSettings {
            addresses: (from..from + MAX_NODE_ADDRESSES)
                .map(|n| Ipv4Addr::from_bits(0xc612_0000 + n).into())
                .collect(),
            ..NodeSettings::default()
        },
        ..web(&[11])
    };
    let (old, new) = (fresh(&addresses(1)), fresh(&addresses(2)));
    assert_eq!(kinds(&plan(&old, &new)), ["no node address", "node address"]);
    assert_eq!(replay(&old, &new), new);
}

/// Applies the changes one by one and checks after each what the programs rely on.
fn replay(old: &Contents, new: &Contents) -> Contents {
    let mut now = old.clone();
    fn put<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
    for change in plan(old, new) {
        match change {
            Change::Config(value) => now.config = value,
            Change::Stats(index, Some(task)) => now.stats.insert(index, task),
            Change::Stats(index, None) => now.stats.remove(index),
            Change::Traffic(k, true) => _ = now.traffic.insert(k),
            Change::Traffic(k, false) => _ = now.traffic.remove(&k),
            Change::Caller(k, v) => put(&mut now.callers, k, v),
            Change::Slot(k, v) => put(&mut now.slots, k, v),
            Change::Allowed(k, true) => _ = now.allowed.insert(k),
            Change::Allowed(k, false) => _ = now.allowed.remove(&k),
            Change::NodeAddress(k, true) => _ = now.node_addresses.insert(k),
            Change::NodeAddress(k, false) => _ = now.node_addresses.remove(&k),
            Change::Endpoint(k, v) => put(&mut now.endpoints, k, v),
            Change::IngressTask(k, v) => put(&mut now.ingress_tasks, k, v),
            Change::Backend(k, ref v) => put(&mut now.backends, k, v.clone()),
            Change::Vip(k, ref v) => put(&mut now.vips, k, v.clone()),
            Change::Port(k, v) => put(&mut now.ports, k, v),
            Change::PortTasks(k, ref v) => put(&mut now.port_tasks, k, v.clone()),
            Change::ControlVeth(ifindex) => now.control_veth = ifindex,
            Change::Masquerade(value) => now.masquerade = value,
            Change::EgressInterface(k, v) => put(&mut now.egress_interfaces, k, v),
            Change::Route(k, v) => put(&mut now.routes, k, v),
            Change::Source(k, v) => put(&mut now.sources, k, v),
            Change::Segment(_) => unreachable!("these tables have no segments"),
        }
        assert!(now.endpoints.is_empty() || !now.routes.is_empty(), "after {change:?}");
        assert!(now.node_addresses.len() <= MAX_NODE_ADDRESSES as usize);
        assert!(now.ports.len() <= MAX_PORTS as usize);
        for vip in now.vips.values() {
            for slot in 0..vip.count {
                let backend = now.backend(vip, slot).expect("a counted slot is written");
                assert!(now.endpoints.contains_key(&backend.address), "after {change:?}");
                let counted = now.stats.index(backend.task);
                assert_eq!(counted, Some(backend.stats), "after {change:?}");
            }
        }
        for port in now.ports.values() {
            for (subset, tasks) in (0..).zip(&port.subsets) {
                for group in 0..tasks.count.div_ceil(CANDIDATES) {
                    let key = PortTasksKey { service: port.service, subset, group };
                    let known = |task: &u32| now.ingress_tasks.contains_key(task);
                    assert!(now.port_tasks[&key].tasks.iter().all(known), "after {change:?}");
                }
            }
        }
    }
    now
}

/// A state of the cluster: the serving ones of a few tasks, and a few published ports.
fn any_table() -> impl Strategy<Value = LbTable> {
    // Few tasks, or more than fit in a VIP's own entry and sometimes in one of `PORT_TASKS`.
    let few = proptest::collection::btree_set(10_u8..20, 0..6);
    let many = proptest::collection::btree_set(10_u8..150, 10..90);
    let tasks = prop_oneof![3 => few, 1 => many];
    let ports = proptest::collection::btree_map(1_u16..5, proptest::bool::ANY, 0..4);
    (tasks, ports, any::<bool>(), 2_u8..4).prop_map(|(tasks, ports, other, vip)| {
        let tasks: Vec<u8> = tasks.into_iter().collect();
        let mut table = web(&tasks);
        table.ports = ports
            .into_iter()
            .map(|(p, serving)| match serving {
                true => port(p, &tasks),
                false => PortEntry { service: "idle".into(), ..port(p, &[]) },
            })
            .collect();
        table.vips[0].address = Ipv4Addr::new(10, 0, 1, vip).into();
        if other {
            table.vips[0].service = "api".into();
        }
        table
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn at_every_step_between_any_two_tables_programs_find_what_they_follow(
        first in any_table(), second in any_table()
    ) {
        let old = fresh(&first);
        let new = contents(&second, &old).unwrap();
        prop_assert_eq!(replay(&old, &new), new);
    }
}
