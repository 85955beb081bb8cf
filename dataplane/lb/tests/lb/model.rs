//! The explanations that the model gives. `ebpf/packet-tests` compares its outcomes with the
//! programs'.
use shoal_lb::{
    BackendEntry, Caller, Contents, EndpointEntry, IngressTaskEntry, LbTable, LocalVeth,
    NodeSettings, PortEntry, Protocol, VipEntry, contents,
    model::{
        Answer, Arrival, Call, Memory, Names, Operation, Probe, Program, RunContext, Socket, Trace,
        Verdict, call, handle,
    },
};
use shoal_maps::{Address, BackendStats, DropReason, EjectedKey, Ejection, HOST_ROUTE, id};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

const VETH: LocalVeth =
    LocalVeth { ifindex: 7, mac: [2; 6], host_mac: [4; 6], outbound: false, host_route: false };

/// Tasks `web.1` and `web.2` on other nodes and `cron.1` on this one, all on network `app`; port
/// 8080 is published by `web`.
fn node() -> (Contents, Names) {
    node_with(&[("w1", 5), ("w2", 6)])
}

/// As [`node`], but with these tasks of `web` and the last parts of their addresses.
fn node_with(web: &[(&str, u8)]) -> (Contents, Names) {
    let endpoint = |address: [u8; 4], network: &str, task: Option<&str>, local| EndpointEntry {
        address: Ipv4Addr::from(address).into(),
        network: network.into(),
        task: task.map(Into::into),
        local,
    };
    let of_web = web.iter().map(|(task, host)| endpoint([10, 0, 1, *host], "a", Some(task), None));
    let table = LbTable {
        node: NodeSettings {
            overlay: Some(Ipv4Addr::new(10, 0, 0, 2)),
            overlay_ifindex: 3,
            uplink_ifindex: 2,
            overlay_mtu: 1_380,
            label_key: 0,
            addresses: vec![Ipv4Addr::new(192, 0, 2, 1).into()],
            ..NodeSettings::default()
        },
        endpoints: vec![
            endpoint([10, 0, 0, 2], "i", None, None),
            endpoint([10, 0, 0, 3], "i", None, None),
            endpoint([10, 0, 1, 4], "a", Some("c1"), Some(VETH)),
            endpoint([10, 0, 2, 9], "d", Some("d1"), None),
        ]
        .into_iter()
        .chain(of_web)
        .collect(),
        callers: vec![
            Caller { netns_cookie: 77, task: "c1".into(), network: "a".into() },
            Caller { netns_cookie: 78, task: "c2".into(), network: shoal_lb::INTERNAL.into() },
        ],
        vips: vec![VipEntry {
            service: "web".into(),
            network: "a".into(),
            address: Ipv4Addr::new(10, 0, 1, 2).into(),
            backends: web
                .iter()
                .map(|(task, host)| BackendEntry {
                    task: (*task).into(),
                    address: Ipv4Addr::new(10, 0, 1, *host).into(),
                })
                .collect(),
        }],
        ports: vec![PortEntry {
            protocol: Protocol::Tcp,
            addresses: None,
            published: 8_080,
            target: 80,
            service: "web".into(),
            tasks: [5].into(),
        }],
        ingress_tasks: vec![IngressTaskEntry {
            key: 5,
            task: "w1".into(),
            node: Some(Ipv4Addr::new(10, 0, 0, 3)),
            v4: Ipv4Addr::new(10, 0, 0, 5),
            v6: None,
        }],
        ..LbTable::default()
    };
    let mut names = Names::default();
    names.service("web", "web");
    for (id, name) in [("i", "ingress"), ("a", "app"), ("d", "db")] {
        names.network(id, name);
    }
    for (id, name) in [("c1", "cron.1"), ("w1", "web.1"), ("w2", "web.2"), ("d1", "db.1")] {
        names.task(id, name);
    }
    (contents(&table, &Contents::default()).unwrap(), names)
}

fn at(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn ask(memory: &mut Memory, program: Program, ifindex: u32, probe: Probe) -> Trace {
    let (contents, names) = node();
    let context = RunContext { now: 0, random: &mut |_| 0, route: &|_, _| None, names: &names };
    let bytes = probe.ethernet().unwrap();
    let arrival = Arrival { program, ifindex, bytes, vlan: None, socket: None };
    handle(&contents, memory, context, arrival)
}

fn from_container(memory: &mut Memory, to: &str) -> Trace {
    ask(memory, Program::FromContainer, 7, Probe::TcpSyn(at("10.0.1.4:4000"), at(to)))
}

#[test]
fn a_packet_to_a_vip_is_explained_from_its_source_to_its_task() {
    let mut memory = Memory::default();
    memory
        .stats
        .insert(id("w1"), BackendStats { connections: 9, active: 5, ..BackendStats::default() });
    memory
        .stats
        .insert(id("w2"), BackendStats { connections: 9, active: 2, ..BackendStats::default() });
    let trace = from_container(&mut memory, "10.0.1.2:80");
    assert_eq!(trace.verdict, Verdict::Tunnel);
    assert_eq!(
        trace.steps,
        [
            "source 10.0.1.4 belongs to task cron.1, on network app",
            "destination 10.0.1.2 is the VIP of service web, on network app",
            "task web.2 at 10.0.1.6 chosen of 2: 2 open connections, task web.1 has 5",
            "destination 10.0.1.6 is task web.2, on another node",
            "into the tunnel",
        ]
    );
    let again = ask(
        &mut memory,
        Program::FromContainer,
        7,
        Probe::TcpAck(at("10.0.1.4:4000"), at("10.0.1.2:80")),
    );
    assert_eq!(again.steps[2], "known flow: keeps task web.2");
}

#[test]
fn the_least_loaded_backend_replaces_two_ejected_candidates() {
    let (contents, mut names) = node_with(&[("w1", 5), ("w2", 6), ("w3", 7), ("w4", 8)]);
    names.task("w4", "web.4");
    let mut memory = Memory { ejected_until: u64::MAX, ..Memory::default() };
    for task in ["w1", "w2"] {
        let key = EjectedKey::of_port(id(task), 80_u16.to_be_bytes());
        memory.ejected.insert(key, Ejection { until: u64::MAX, ..Ejection::default() });
    }
    memory
        .stats
        .insert(id("w3"), BackendStats { connections: 9, active: 5, ..BackendStats::default() });
    memory
        .stats
        .insert(id("w4"), BackendStats { connections: 9, active: 2, ..BackendStats::default() });
    let context = RunContext { now: 0, random: &mut |_| 0, route: &|_, _| None, names: &names };
    let bytes = Probe::TcpSyn(at("10.0.1.4:4000"), at("10.0.1.2:80")).ethernet().unwrap();
    let arrival =
        Arrival { program: Program::FromContainer, ifindex: 7, bytes, vlan: None, socket: None };
    let trace = handle(&contents, &mut memory, context, arrival);
    assert_eq!(trace.steps[2], "task web.1 is avoided: its port is ejected");
    assert_eq!(
        trace.steps[4],
        "task web.4 at 10.0.1.8 chosen of 4: the first candidates are ejected"
    );
}

#[test]
fn a_task_catches_up_a_few_connections_but_not_the_time_in_which_it_was_away() {
    for (lead, expected) in [(32, "w2"), (33, "w1")] {
        let (contents, names) = node_with(&[("w1", 5), ("w2", 6)]);
        let mut memory = Memory::default();
        memory.stats.insert(id("w1"), BackendStats { connections: lead, ..Default::default() });
        memory.stats.insert(id("w2"), BackendStats::default());
        let before = memory.stats[&id(expected)].connections;
        let context = RunContext { now: 0, random: &mut |_| 0, route: &|_, _| None, names: &names };
        let bytes = Probe::TcpSyn(at("10.0.1.4:4000"), at("10.0.1.2:80")).ethernet().unwrap();
        let arrival = Arrival {
            program: Program::FromContainer,
            ifindex: 7,
            bytes,
            vlan: None,
            socket: None,
        };
        handle(&contents, &mut memory, context, arrival);
        assert_eq!(memory.stats[&id(expected)].connections, before + 1, "{lead}");
    }
}

#[test]
fn a_drop_is_explained_with_its_reason_and_cause() {
    let trace = from_container(&mut Memory::default(), "10.0.2.9:5432");
    assert_eq!(trace.verdict, Verdict::Drop(DropReason::OtherNetwork));
    assert_eq!(
        trace.steps[1],
        "dropped: other_network: 10.0.2.9 is on network db, the sender on network app"
    );
}

#[test]
fn the_host_gets_packets_of_a_container_to_which_it_has_a_route_but_for_published_ports() {
    let (mut contents, names) = node();
    let container = Address::from(at("10.0.1.4:0").ip());
    contents.endpoints.get_mut(&container).unwrap().flags = HOST_ROUTE;
    let ask = |probe: Probe| {
        let context = RunContext { now: 0, random: &mut |_| 0, route: &|_, _| None, names: &names };
        let bytes = probe.ethernet().unwrap();
        let (program, ifindex) = (Program::FromContainer, 7);
        let arrival = Arrival { program, ifindex, bytes, vlan: None, socket: None };
        handle(&contents, &mut Memory::default(), context, arrival)
    };
    let from = at("10.0.1.4:4000");
    let trace = ask(Probe::TcpSyn(from, at("192.0.2.1:22")));
    assert_eq!(trace.verdict, Verdict::Host);
    assert_eq!(trace.steps[1], "192.0.2.1 is this node, which has a route to the sender");
    // An answer to a process of the host whose port has the number of a published one.
    assert_eq!(ask(Probe::TcpAck(from, at("192.0.2.1:8080"))).verdict, Verdict::Host);
    assert_eq!(ask(Probe::Ping(from.ip(), at("192.0.2.1:0").ip())).verdict, Verdict::Host);
    assert_ne!(ask(Probe::TcpSyn(from, at("192.0.2.1:8080"))).verdict, Verdict::Host);
    assert_ne!(ask(Probe::TcpSyn(from, at("192.0.2.2:22"))).verdict, Verdict::Host);
}

#[test]
fn a_published_port_is_explained_to_the_tasks_node() {
    let probe = Probe::TcpSyn(at("198.51.100.7:40000"), at("192.0.2.1:8080"));
    let trace = ask(&mut Memory::default(), Program::FromUplink, 2, probe);
    assert_eq!(
        trace.steps,
        [
            "port 8080/tcp is published by service web",
            "task web.1 chosen of 1 by the hash of client 198.51.100.7 port 40000",
            "the task runs on node 10.0.0.3",
            "into the tunnel",
        ]
    );
    let probe = Probe::TcpSyn(at("198.51.100.7:40000"), at("192.0.2.1:22"));
    let trace = ask(&mut Memory::default(), Program::FromUplink, 2, probe);
    assert_eq!(trace.steps, ["passed to the host's own stack: port 22/tcp is not published"]);
}

#[test]
fn a_call_to_a_vip_is_explained_and_a_refused_one_names_its_error() {
    let (contents, names) = node();
    let connect = |netns_cookie| -> Answer {
        let mut memory = Memory::default();
        let context = RunContext { now: 0, random: &mut |_| 0, route: &|_, _| None, names: &names };
        let mut socket = Socket { netns_cookie, protocol: 6, ..Socket::default() };
        let address = IpAddr::from([10, 0, 1, 2]).into();
        let port = 80_u16.to_be_bytes();
        let asked = Call { operation: Operation::Connect, address, port };
        call(&contents, &mut memory, context, &mut socket, asked)
    };
    let answer = connect(77);
    assert_eq!(answer.result.map(IpAddr::from), Ok([10, 0, 1, 5].into()));
    assert_eq!(answer.steps.last().unwrap(), "the socket goes to 10.0.1.5 port 80");
    assert_eq!(connect(79).result.map(IpAddr::from), Ok([10, 0, 1, 2].into()));
    let answer = connect(78);
    assert_eq!(
        answer.steps,
        [
            "10.0.1.2 is the VIP of service web, on network app",
            "the caller is not attached to network app",
            "the call fails with EHOSTUNREACH",
        ]
    );
}
