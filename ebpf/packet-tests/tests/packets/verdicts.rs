//! VIPs and published ports follow the daemon's verdicts, and published ports the load.
use std::net::IpAddr;

use shoal_maps::{DropReason, FROM_TASK, PortKey, PublishedPort, symptom};
use shoal_packet_tests::{ACK, Family, Frame, Kind, Node, Port, RST, SYN, in_both_families};
use shoal_test_support::PATIENCE;

const APP: u64 = 1;
const INGRESS: u64 = 3;
const WEB: u64 = 100;
const TCP: u8 = 6;
const UDP: u8 = 17;
const TASKS: [u8; 2] = [6, 7];

/// Another node's tasks 6 and 7 are behind the VIP `app(100)` and the ports 8080/tcp and 8053/udp.
fn node(f: Family) -> Node {
    let mut node = Node::new();
    node.route_outside();
    let tables = &mut node.tables;
    tables.endpoint(f.app(2), APP, 2, node.a);
    tables.endpoint(Node::other_node(), INGRESS, 0, 0);
    tables.node_address(f.outside(1));
    for task in TASKS {
        tables.endpoint(f.app(task), APP, task.into(), 0);
        tables.ingress_task(task.into(), Some(Node::other_node()), f.ingress(task), task.into());
    }
    tables.vip(f.app(100), WEB, APP, &TASKS.map(|task| (f.app(task), task.into())));
    tables.port(8_080, TCP, 80, WEB, &[6, 7]);
    tables.port(8_053, UDP, 53, WEB, &[6, 7]);
    node
}

fn syn(f: Family, port: u16) -> Frame {
    Frame::syn((f.outside(9), port), (f.outside(1), 8_080), 1_300)
}

fn datagram(f: Family, port: u16) -> Frame {
    Frame::udp((f.outside(9), port), (f.outside(1), 8_053))
}

/// The task that a client's packet reaches.
fn task_of(node: &mut Node, frame: &Frame) -> u32 {
    node.send(Port::Outside, frame);
    node.watch_one().1.inner().0
}

/// A task's response to a client's packet, as it arrives from the other node.
fn response(task: u32, to: &Frame, flags: u8) -> Frame {
    let kind = Kind::Tcp { flags, options: vec![] };
    let from: (IpAddr, u16) = (to.destination.ip(), to.destination.port());
    let inner = Frame::new(from, (to.source.ip(), to.source.port()), kind);
    Frame::geneve(Node::other_node(), Node::overlay(), FROM_TASK | task, &inner)
}

/// How many of 200 new flows reach task 6, while task 7 has this load.
fn share(node: &mut Node, ports: u16, load: u32, flow: impl Fn(u16) -> (Port, Frame)) -> usize {
    let before = node.tables.stats(6).expect("statistics").connections;
    for port in ports..ports + 200 {
        node.tables.change_stats(7, |stats| stats.others = load);
        let (from, frame) = flow(port);
        node.send(from, &frame);
        node.watch_one();
    }
    (node.tables.stats(6).expect("statistics").connections - before) as usize
}

/// A client's port whose first choice is task 6, and whose second is task 7.
fn port_with_both_choices(node: &mut Node, f: Family) -> u16 {
    let mut ports = 1_000..1_100;
    let found = ports.find(|port| {
        node.tables.change_stats(6, |stats| stats.others = 0);
        let first = task_of(node, &syn(f, *port));
        node.tables.change_stats(6, |stats| stats.others = 9);
        first == 6 && task_of(node, &Frame { numbers: [77, 0], ..syn(f, *port) }) == 7
    });
    found.expect("about half of the ports")
}

in_both_families! {
    fn a_task_without_a_share_gets_no_new_flow_of_any_kind(f) {
        let mut node = node(f);
        node.tables.verdict(6, 0, symptom::FAILING);
        let to_vip = |port| Frame::syn((f.app(2), port), (f.app(100), 80), 1_300);
        let udp_to_vip = |port| Frame::udp((f.app(2), port), (f.app(100), 53));
        assert_eq!(share(&mut node, 1_000, 9, |port| (Port::ContainerA, to_vip(port))), 0);
        assert_eq!(share(&mut node, 1_000, 9, |port| (Port::ContainerA, udp_to_vip(port))), 0);
        assert!(share(&mut node, 1_000, 9, |port| (Port::Outside, syn(f, port))) <= 1);
        assert!(share(&mut node, 1_000, 9, |port| (Port::Outside, datagram(f, port))) <= 1);
    }
    fn a_task_keeps_its_share_of_its_turns(f) {
        let mut node = node(f);
        node.tables.verdict(6, 4, symptom::SLOW);
        let to_vip = |port| Frame::syn((f.app(2), port), (f.app(100), 80), 1_300);
        let of_vip = share(&mut node, 1_000, 9, |port| (Port::ContainerA, to_vip(port)));
        assert!((15..=90).contains(&of_vip), "a quarter of 200: {of_vip}");
        let of_port = share(&mut node, 1_000, 9, |port| (Port::Outside, syn(f, port)));
        assert!((10..=45).contains(&of_port), "a quarter of 100: {of_port}");
    }
    fn a_hasty_task_keeps_the_flows_of_its_hash_and_gains_none_by_its_low_load(f) {
        let mut node = node(f);
        let by_hash = share(&mut node, 1_000, 0, |port| (Port::Outside, syn(f, port)));
        node.tables.verdict(6, 7, symptom::HASTY);
        // Other sequence numbers make new connections. Those that keep their task are not counted again.
        let again = |port| (Port::Outside, Frame { numbers: [77, 0], ..syn(f, port) });
        assert!(by_hash > 50);
        assert_eq!(share(&mut node, 1_000, 9, again), 0);
        assert_eq!(node.tables.stats(7).expect("statistics").connections, 200 - by_hash as u64);
    }
    fn a_published_port_leaves_its_hash_only_for_a_clearly_smaller_load(f) {
        let mut node = node(f);
        let port = port_with_both_choices(&mut node, f);
        let cases = [([1, 0], 6), ([2, 0], 7), ([5, 4], 6), ([125, 100], 6), ([126, 100], 7)];
        for (sequence, (loads, expected)) in (100..).zip(cases) {
            node.tables.change_stats(6, |stats| stats.others = loads[0]);
            node.tables.change_stats(7, |stats| stats.others = loads[1]);
            let syn = Frame { numbers: [sequence, 0], ..syn(f, port) };
            assert_eq!(task_of(&mut node, &syn), expected, "{loads:?}");
        }
        let key = PortKey::new(8_080_u16.to_be_bytes(), TCP);
        let mut ports = node.tables.hash::<PortKey, PublishedPort>("PORTS");
        let published = PublishedPort { ignores_load: 1, ..ports.get(&key, 0).expect("the port") };
        ports.insert(&key, &published, 0).expect("written");
        node.tables.change_stats(6, |stats| stats.others = 999);
        assert_eq!(task_of(&mut node, &syn(f, port)), 6);
    }
    fn a_connection_from_another_node_finds_its_second_choice_and_a_dead_one_is_reset(f) {
        let port = port_with_both_choices(&mut node(f), f);
        let mut node = node(f);
        let segment = Frame::tcp((f.outside(9), port), (f.outside(1), 8_080));
        assert_eq!([task_of(&mut node, &segment), task_of(&mut node, &segment)], [6, 6]);
        node.expect_drop(Port::Tunnel, &response(6, &segment, RST), DropReason::Retried);
        assert_eq!(task_of(&mut node, &segment), 7);
        node.expect_drop(Port::Tunnel, &response(6, &segment, RST), DropReason::Retried);
        assert_eq!(node.forward(Port::Tunnel, &response(7, &segment, ACK)).0, Port::Outside);
        assert_eq!(task_of(&mut node, &segment), 7);
        assert_eq!(node.forward(Port::Tunnel, &response(7, &segment, RST)).0, Port::Outside);
    }
    fn a_udp_flow_leaves_only_a_silent_task(f) {
        let mut node = node(f);
        let port = (1_000..1_100).find(|port| task_of(&mut node, &datagram(f, *port)) == 6);
        let datagram = datagram(f, port.expect("about half of the ports"));
        node.tables.verdict(6, 0, symptom::LOSSY);
        assert_eq!(task_of(&mut node, &datagram), 6);
        node.tables.verdict(6, 0, symptom::SILENT);
        assert_eq!(task_of(&mut node, &datagram), 7);
    }
    fn the_entry_node_learns_a_tasks_load_and_the_client_does_not(f) {
        let mut node = node(f);
        let syn = syn(f, 1_000);
        let task = task_of(&mut node, &syn);
        let mut accept = response(task, &syn, SYN | ACK).ip();
        // Behind the headers of the mesh, and the client's IP header.
        let at = 36 + if f == Family::V4 { 38 } else { 58 };
        accept[at..at + 2].copy_from_slice(&[0, 41]);
        node.send_bytes(Port::Tunnel, &accept);
        let seen = node.seen_bytes(PATIENCE);
        let [(Port::Outside, sent)] = &seen[..] else { panic!("{seen:?}") };
        let at = at - 36 + 14;
        assert_eq!(sent[at..at + 2], [0, 0]);
        assert_eq!(node.tables.stats(task.into()).expect("statistics").others, 41);
    }
}
