//! Which clients may connect to a service with a policy, and which sources outside are refused.
use std::{
    io::ErrorKind,
    net::{SocketAddr, TcpStream, UdpSocket},
    time::Duration,
};

use shoal_maps::{ANY_PORT, AllowedKey, DropReason, PROXY, ROUTED, SeenKey, SeenKind, Watch};
use shoal_packet_tests::{
    ACK, Bench, Cgroup, Family, Frame, Kind, Node, Port, SYN, in_both_families, isolated,
};

const APP: u64 = 1;
const INGRESS: u64 = 3;
const TCP: u8 = 6;
/// Services: one with a policy, one that the policy allows, one that it does not.
const DB: u64 = 100;
const API: u64 = 101;
const WEB: u64 = 102;

/// The task with a policy is `app(3)` in container B. Container A is `app(2)`; `app(4)` and
/// `app(5)` are on another node.
fn node(family: Family, of_a: u64) -> Node {
    let mut node = Node::new();
    let (a, b) = (node.a, node.b);
    let tables = &mut node.tables;
    for (host, ifindex, service) in [(2, a, of_a), (3, b, DB), (4, 0, API), (5, 0, WEB)] {
        tables.endpoint(family.app(host), APP, host.into(), ifindex);
        tables.set_service(family.app(host), service, service == DB);
    }
    tables.allow(DB, API);
    node
}

fn opening(from: (std::net::IpAddr, u16), to: (std::net::IpAddr, u16)) -> Frame {
    Frame::syn(from, to, 1_460)
}

/// The node is `outside(1)`; its port 8080 is port 80 of task 7 on this node.
fn uplink(family: Family) -> Bench {
    let mut bench = Bench::new("from_uplink");
    let other = bench.other;
    let tables = &mut bench.tables;
    tables.config(Family::V4.ingress(201), other, bench.ifindex);
    tables.node_address(family.outside(1));
    tables.endpoint(family.ingress(7), INGRESS, 7, other);
    tables.endpoint(family.app(4), APP, 4, 0);
    tables.vip(family.app(99), WEB, APP, &[]);
    tables.ingress_task(7, None, family.ingress(7), 7);
    tables.port(8_080, TCP, 80, DB, &[7]);
    bench
}

in_both_families! {
    fn a_task_of_an_allowed_service_connects(f) {
        let sent = opening((f.app(2), 4_000), (f.app(3), 80));
        assert_eq!(node(f, API).forward(Port::ContainerA, &sent).0, Port::ContainerB);
    }
    fn callers_of_a_watched_service_are_recorded_and_answers_are_not(f) {
        let mut node = node(f, WEB);
        node.tables.hash("ALLOWED").insert(&AllowedKey::watched(DB), &1_u8, 0).unwrap();
        node.tables.hash("WATCHES").insert(&DB, &Watch::default(), 0).unwrap();
        node.forward(Port::ContainerB, &Frame::udp((f.app(3), 4_000), (f.app(2), 53)));
        for (port, sent) in [
            (Port::ContainerA, Frame::udp((f.app(2), 53), (f.app(3), 4_000))),
            (Port::ContainerA, opening((f.app(2), 4_000), (f.app(3), 80))),
            (Port::Tunnel, Frame::ping(f.app(5), f.app(3))),
        ] {
            assert_eq!(node.forward(port, &sent).0, Port::ContainerB);
        }
        let mut seen: Vec<_> = node.tables.hash::<SeenKey, u64>("SEEN").keys().flatten().collect();
        seen.sort();
        assert_eq!(seen, [ANY_PORT, [0, 80]].map(|at| SeenKey::of_peer(DB, SeenKind::Caller, WEB, at)));
    }
    fn a_task_of_another_service_on_the_node_does_not(f) {
        let sent = opening((f.app(2), 4_000), (f.app(3), 80));
        node(f, WEB).expect_drop(Port::ContainerA, &sent, DropReason::Denied);
    }
    fn the_receivers_node_checks_packets_from_other_nodes(f) {
        let mut node = node(f, API);
        let sent = opening((f.app(4), 4_000), (f.app(3), 80));
        assert_eq!(node.forward(Port::Tunnel, &sent).0, Port::ContainerB);
        let sent = opening((f.app(5), 4_000), (f.app(3), 80));
        node.expect_drop(Port::Tunnel, &sent, DropReason::Denied);
    }
    fn a_task_with_a_policy_connects_anywhere_and_gets_replies(f) {
        let mut node = node(f, WEB);
        let sent = opening((f.app(3), 4_000), (f.app(2), 80));
        assert_eq!(node.forward(Port::ContainerB, &sent).0, Port::ContainerA);
        let answer = Frame {
            kind: Kind::Tcp { flags: SYN | ACK, options: vec![] },
            ..Frame::tcp((f.app(2), 80), (f.app(3), 4_000))
        };
        assert_eq!(node.forward(Port::ContainerA, &answer).0, Port::ContainerB);
    }
    fn a_datagram_passes_only_as_a_reply(f) {
        let mut node = node(f, WEB);
        let answer = Frame::udp((f.app(2), 53), (f.app(3), 4_000));
        node.expect_drop(Port::ContainerA, &answer, DropReason::Denied);
        let question = Frame::udp((f.app(3), 4_000), (f.app(2), 53));
        assert_eq!(node.forward(Port::ContainerB, &question).0, Port::ContainerA);
        assert_eq!(node.forward(Port::ContainerA, &answer).0, Port::ContainerB);
        let other = Frame::udp((f.app(2), 54), (f.app(3), 4_000));
        node.expect_drop(Port::ContainerA, &other, DropReason::Denied);
    }
    fn the_senders_node_accepts_replies_from_other_nodes(f) {
        let mut node = node(f, WEB);
        let question = Frame::udp((f.app(3), 4_000), (f.app(5), 53));
        assert_eq!(node.forward(Port::ContainerB, &question).0, Port::Tunnel);
        let answer = Frame::udp((f.app(5), 53), (f.app(3), 4_000));
        assert_eq!(node.forward(Port::Tunnel, &answer).0, Port::ContainerB);
    }
    fn a_port_closed_to_the_outside_accepts_no_new_connection(f) {
        let mut bench = uplink(f);
        let sent = opening((f.outside(9), 4_000), (f.outside(1), 8_080));
        bench.run(&sent).redirected();
        bench.tables.change_port(8_080, |port| port.closed = 1);
        let other = opening((f.outside(9), 4_001), (f.outside(1), 8_080));
        bench.expect_drop(&other, DropReason::Denied);
        let goes_on = Frame::tcp((f.outside(9), 4_000), (f.outside(1), 8_080));
        bench.run(&goes_on).redirected();
    }
    fn a_client_outside_cannot_use_an_address_of_the_cluster(f) {
        let mut bench = uplink(f);
        for source in [f.app(4), f.app(99), f.ingress(7), f.outside(1)] {
            let sent = opening((source, 4_000), (f.outside(1), 8_080));
            bench.expect_drop(&sent, DropReason::SpoofedSource);
        }
    }
    fn an_http_proxy_connects_to_routed_tasks_of_other_networks_and_they_only_answer(f) {
        for (port, is_here) in [(Port::ContainerA, true), (Port::Tunnel, false)] {
            let mut node = node(f, WEB);
            let (proxy, task) = ((f.ingress(9), 4_000), (f.app(3), 80));
            let ifindex = if is_here { node.a } else { 0 };
            node.tables.endpoint(proxy.0, INGRESS, 9, ifindex);
            node.tables.flag(proxy.0, PROXY);
            node.expect_drop(port, &opening(proxy, task), DropReason::OtherNetwork);
            node.tables.flag(task.0, ROUTED);
            assert_eq!(node.forward(port, &opening(proxy, task)).0, Port::ContainerB);
            assert_eq!(node.forward(Port::ContainerB, &Frame::tcp(task, proxy)).0, port);
            node.expect_drop(Port::ContainerB, &opening(task, proxy), DropReason::OtherNetwork);
            node.expect_drop(port, &Frame::udp(proxy, task), DropReason::OtherNetwork);
        }
    }
    fn a_ping_is_checked_as_well(f) {
        let sent = Frame::ping(f.app(2), f.app(3));
        node(f, WEB).expect_drop(Port::ContainerA, &sent, DropReason::Denied);
        assert_eq!(node(f, API).forward(Port::ContainerA, &sent).0, Port::ContainerB);
    }
}

#[test]
fn martians_reach_no_published_port() {
    for (family, sources) in [
        (Family::V4, ["127.0.0.1", "0.0.0.0", "224.0.0.1", "255.255.255.255"]),
        (Family::V6, ["::1", "::", "ff02::1", "ff0e::1"]),
    ] {
        isolated(|| {
            let mut bench = uplink(family);
            for source in sources {
                let source = source.parse().expect("an address");
                let sent = opening((source, 4_000), (family.outside(1), 8_080));
                bench.expect_drop(&sent, DropReason::SpoofedSource);
            }
        });
    }
}

/// Linux, `include/uapi/asm-generic/errno-base.h`.
const EACCES: i32 = 13;

#[test]
fn a_socket_is_refused_at_once_through_the_vip_and_directly() {
    Cgroup::run("a_socket_is_refused_at_once_through_the_vip_and_directly", |cgroup| {
        let family = Family::V4;
        let (task, vip) = (family.app(11), family.app(100));
        let cookie = cgroup.cookie;
        let tables = &mut cgroup.tables;
        tables.endpoint(task, APP, 11, 0);
        tables.set_service(task, DB, true);
        tables.vip(vip, DB, APP, &[(task, 11)]);
        tables.set_vip_policy(vip, DB);
        tables.caller_of(cookie, APP, 2, WEB);
        tables.allow(DB, API);
        let connect = |to| {
            let to = SocketAddr::new(to, 80);
            let error = TcpStream::connect_timeout(&to, Duration::from_secs(2)).unwrap_err();
            (error.raw_os_error(), error.kind())
        };
        assert_eq!(connect(vip).0, Some(EACCES));
        assert_eq!(connect(task).0, Some(EACCES));
        let datagram = UdpSocket::bind(family.any()).expect("a socket");
        let error = datagram.send_to(b"?", (vip, 53)).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(EACCES));
        assert_eq!(cgroup.tables.dropped(DropReason::Denied), 3);
        // Without a listener an allowed client is refused by the task's own host.
        cgroup.tables.caller_of(cookie, APP, 2, API);
        assert_eq!(connect(vip).1, ErrorKind::ConnectionRefused);
        assert_eq!(connect(task).1, ErrorKind::ConnectionRefused);
    });
}
