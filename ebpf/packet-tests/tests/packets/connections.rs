//! The connection table: how connections open, end, expire, and what a flood does to them.
use shoal_common::effort::short_or_long;
use shoal_test_support::eventually;
use std::{
    hint::spin_loop,
    net::SocketAddr,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use shoal_maps::{ConnectionState as State, DropReason, state_flags};
use shoal_packet_tests::{
    ACK, FIN, Family, Frame, Kind, Node, Port, RST, SYN, in_both_families, isolated,
};

const APP: u64 = 1;
const INGRESS: u64 = 3;
const WEB: u64 = 100;
const TCP: u8 = 6;
const UDP: u8 = 17;

/// Container A is task 2 on this node, task 6 is on another; 8080/tcp and 8053/udp are published
/// for `task`.
fn node(family: Family, task: u32) -> Node {
    let mut node = Node::new();
    let (a, b) = (node.a, node.b);
    let tables = &mut node.tables;
    tables.endpoint(family.ingress(2), INGRESS, 2, a);
    tables.endpoint(family.ingress(6), INGRESS, 6, 0);
    tables.endpoint(family.app(2), APP, 2, a);
    tables.endpoint(family.app(3), APP, 3, b);
    tables.endpoint(Node::overlay(), INGRESS, 0, 0);
    tables.endpoint(Node::other_node(), INGRESS, 0, 0);
    tables.node_address(family.outside(1));
    tables.ingress_task(2, None, family.ingress(2), 2);
    tables.ingress_task(6, Some(Node::other_node()), family.ingress(6), 6);
    tables.port(8_080, TCP, 80, WEB, &[task]);
    tables.port(8_053, UDP, 53, WEB, &[task]);
    node
}

fn tcp(from: SocketAddr, to: SocketAddr, flags: u8, numbers: [u32; 2]) -> Frame {
    let kind = Kind::Tcp { flags, options: vec![] };
    let frame = Frame::new((from.ip(), from.port()), (to.ip(), to.port()), kind);
    Frame { numbers, payload: vec![], ..frame }
}

/// A connection to the published port, as the node sees it.
struct Connection {
    client: SocketAddr,
    published: SocketAddr,
    /// Source of the replies: the task or, with Geneve, the published address.
    task: SocketAddr,
    elsewhere: bool,
}

impl Connection {
    fn new(family: Family, task: u32) -> Connection {
        let published = (family.outside(1), 8_080).into();
        let elsewhere = task != 2;
        Connection {
            client: (family.outside(9), 40_000).into(),
            published,
            task: if elsewhere { published } else { (family.ingress(2), 80).into() },
            elsewhere,
        }
    }

    fn ask(&self, node: &mut Node, flags: u8, numbers: [u32; 2]) {
        node.forward(Port::Outside, &tcp(self.client, self.published, flags, numbers));
    }

    fn answer(&self, node: &mut Node, flags: u8, numbers: [u32; 2]) {
        let answer = tcp(self.task, self.client, flags, numbers);
        let (port, got) = if self.elsewhere {
            let outer = Frame::geneve(Node::other_node(), Node::overlay(), 0, &answer);
            node.forward(Port::Tunnel, &outer)
        } else {
            node.forward(Port::ContainerA, &answer)
        };
        assert_eq!(
            (port, got.source, got.destination),
            (Port::Outside, self.published, self.client)
        );
    }

    fn open(&self, node: &mut Node) {
        self.ask(node, SYN, [100, 0]);
        self.answer(node, SYN | ACK, [900, 101]);
        self.ask(node, ACK, [101, 901]);
    }

    /// The states of the entries of both directions.
    fn states(&self, node: &mut Node) -> [Option<State>; 2] {
        let tables = &mut node.tables;
        [tables.state(self.client, self.published), tables.state(self.task, self.client)]
    }
}

/// Follows a connection through all its states, and then the next one with the same port.
fn live(f: Family, task: u32) {
    let mut node = node(f, task);
    let c = Connection::new(f, task);
    let now = |node: &mut Node, state| assert_eq!(c.states(node), [Some(state); 2], "task {task}");
    c.ask(&mut node, SYN, [100, 0]);
    now(&mut node, State::SynSent);
    c.answer(&mut node, SYN | ACK, [900, 101]);
    now(&mut node, State::SynReceived);
    assert!(node.tables.flow(c.client, c.published).is_none(), "not yet among the open ones");
    c.ask(&mut node, ACK, [101, 901]);
    now(&mut node, State::Established);
    assert!(node.tables.flow(c.client, c.published).is_some());
    assert!(node.tables.half_open(c.client, c.published).is_none());
    c.answer(&mut node, FIN | ACK, [901, 101]);
    now(&mut node, State::FinWait);
    c.ask(&mut node, ACK, [101, 902]);
    now(&mut node, State::CloseWait);
    c.ask(&mut node, FIN | ACK, [101, 902]);
    now(&mut node, State::LastAck);
    c.answer(&mut node, ACK, [902, 102]);
    now(&mut node, State::TimeWait);
    // The client uses its port again.
    c.ask(&mut node, SYN, [5_000, 0]);
    now(&mut node, State::SynSent);
    let counted = node.tables.stats(task.into()).expect("statistics").connections;
    assert_eq!(counted, 2, "the same port used again is a new connection");
}

/// Sends each packet on two CPUs at about the same moment, as a client does with the end of its
/// handshake and its first data.
fn send_twice(node: &Node, port: Port, frames: &[Frame]) {
    let to = node.mac_behind(port);
    let frames: Vec<_> = frames.iter().map(|f| Frame { to, ..f.clone() }.ethernet()).collect();
    let arrivals = AtomicUsize::new(0);
    let send = |delays: usize| {
        for (number, frame) in frames.iter().enumerate() {
            arrivals.fetch_add(1, Ordering::SeqCst);
            // The wait is bounded, since the other thread may have no CPU.
            (0..20_000).any(|_| arrivals.load(Ordering::SeqCst) >= 2 * (number + 1));
            (0..number % delays).for_each(|_| spin_loop());
            node.send_bytes(port, frame);
        }
    };
    thread::scope(|scope| {
        scope.spawn(|| send(1));
        send(32);
    });
}

#[test]
fn two_cpus_that_complete_one_handshake_leave_an_open_connection() {
    isolated(|| {
        let f = Family::V4;
        let mut node = node(f, 2);
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(3), 3)]);
        for (from, client, called, to, task) in [
            (Port::ContainerA, f.app(2), (f.app(100), 80), Port::ContainerB, f.app(3)),
            (Port::Outside, f.outside(9), (f.outside(1), 8_080), Port::ContainerA, f.ingress(2)),
        ] {
            // The tests' tables have room for a few hundred connections.
            for round in 0..short_or_long(15, 100) {
                let acknowledgements = (10_000..10_100).map(|port| {
                    let client = (client, port).into();
                    node.send(from, &tcp(client, called.into(), SYN, [round, 0]));
                    node.send(to, &tcp((task, 80).into(), client, SYN | ACK, [900, round + 1]));
                    tcp(client, called.into(), ACK, [round + 1, 901])
                });
                let acknowledgements: Vec<_> = acknowledgements.collect();
                send_twice(&node, from, &acknowledgements);
                // A busy kernel leaves packets to a thread of its own.
                let what = format!("no half-open connection from {from:?} in round {round}");
                eventually(&what, || node.tables.entries("HALF_OPEN") == 0);
                for Frame { source, destination, .. } in acknowledgements {
                    assert_eq!(node.tables.state(source, destination), Some(State::Established));
                    node.send(from, &tcp(source, destination, RST, [round + 1, 0]));
                }
            }
        }
    });
}

in_both_families! {
    fn a_connection_is_followed_from_its_syn_to_its_end_in_both_directions(f) {
        live(f, 2);
    }
    fn a_connection_to_another_nodes_task_is_followed_too(f) {
        live(f, 6);
    }
    fn a_reset_of_either_side_ends_a_connection(f) {
        let mut node = node(f, 2);
        let c = Connection::new(f, 2);
        c.open(&mut node);
        c.answer(&mut node, RST, [901, 0]);
        assert_eq!(c.states(&mut node), [Some(State::Close); 2]);
        c.open(&mut node);
        assert_eq!(c.states(&mut node), [Some(State::Established); 2]);
        c.ask(&mut node, RST, [101, 0]);
        assert_eq!(c.states(&mut node), [Some(State::Close); 2]);
    }
    fn a_wrong_acknowledgement_opens_nothing(f) {
        let mut node = node(f, 6);
        let c = Connection::new(f, 6);
        c.ask(&mut node, SYN, [100, 0]);
        c.answer(&mut node, SYN | ACK, [900, 101]);
        c.ask(&mut node, ACK, [101, 70_000]);
        assert_eq!(c.states(&mut node), [Some(State::SynReceived); 2]);
        assert!(node.tables.flow(c.client, c.published).is_none());
    }
    fn a_flood_of_syns_evicts_no_open_connection(f) {
        let mut node = node(f, 6);
        let c = Connection::new(f, 6);
        c.open(&mut node);
        node.tables.port(8_080, TCP, 80, WEB, &[2]);
        // In these tests the tables have 1,024 entries.
        for number in 0..4_000_u16 {
            node.send(Port::Outside, &Frame::syn((f.outside(8), 1_000 + number), (f.outside(1), 8_080), 1_300));
        }
        node.quiet();
        let (port, outer) = node.forward(Port::Outside, &tcp(c.client, c.published, ACK, [101, 901]));
        assert_eq!((port, outer.inner().0), (Port::Tunnel, 6), "still its own task");
    }
    fn a_connection_expires_after_the_timeout_of_its_state(f) {
        let mut node = node(f, 6);
        let c = Connection::new(f, 6);
        node.tables.timeout(State::Established, 100);
        c.open(&mut node);
        node.tables.port(8_080, TCP, 80, WEB, &[2]);
        node.tables.age(90);
        let packet = tcp(c.client, c.published, ACK, [101, 901]);
        assert_eq!(node.forward(Port::Outside, &packet).0, Port::Tunnel);
        node.tables.age(101);
        // The packet goes where a new connection would, and that task's kernel resets it.
        assert_eq!(node.forward(Port::Outside, &packet).0, Port::ContainerA);
    }
    fn replies_alone_keep_a_connection(f) {
        let mut node = node(f, 2);
        let c = Connection::new(f, 2);
        node.tables.timeout(State::Established, 100);
        c.open(&mut node);
        for _ in 0..3 {
            node.tables.age(60);
            c.answer(&mut node, ACK, [901, 101]);
        }
        assert_eq!(c.states(&mut node), [Some(State::Established); 2]);
        node.tables.port(8_080, TCP, 80, WEB, &[6]);
        assert_eq!(node.forward(Port::Outside, &tcp(c.client, c.published, ACK, [101, 901])).0, Port::ContainerA);
    }
    fn an_open_connection_without_an_entry_gets_one(f) {
        let mut node = node(f, 6);
        let c = Connection::new(f, 6);
        c.ask(&mut node, ACK, [500, 7_000]);
        assert!(node.tables.flow(c.client, c.published).is_none(), "an unknown connection");
        c.answer(&mut node, ACK, [7_000, 500]);
        c.ask(&mut node, ACK, [500, 7_000]);
        assert_eq!(c.states(&mut node), [Some(State::Established); 2]);
    }
    fn a_task_whose_connection_has_expired_gets_a_reset(f) {
        let mut node = node(f, 2);
        let segment = Frame { numbers: [7_000, 500], ..Frame::tcp((f.ingress(2), 80), (f.outside(9), 40_000)) };
        let (port, reset) = node.forward(Port::ContainerA, &segment);
        assert_eq!((port, reset.source, reset.destination), (Port::ContainerA, segment.destination, segment.source));
        assert_eq!((reset.kind, reset.numbers), (Kind::Tcp { flags: RST, options: vec![] }, [500, 0]));
        assert_eq!(reset.payload, b"");
        assert_eq!(node.tables.dropped(DropReason::NoFlow), 1);
    }
    fn a_reset_is_not_answered(f) {
        let mut node = node(f, 2);
        let kind = Kind::Tcp { flags: RST, options: vec![] };
        let reset = Frame::new((f.ingress(2), 80), (f.outside(9), 40_000), kind);
        node.expect_drop(Port::ContainerA, &reset, DropReason::NoFlow);
    }
    fn a_published_port_without_a_task_refuses(f) {
        let mut node = node(f, 2);
        node.tables.port(8_080, TCP, 80, WEB, &[]);
        let syn = Frame::syn((f.outside(9), 40_000), (f.outside(1), 8_080), 1_460);
        let (port, reset) = node.forward(Port::Outside, &syn);
        assert_eq!((port, reset.numbers), (Port::Outside, [0, syn.numbers[0] + 1]));
        assert_eq!((reset.source, reset.destination), (syn.destination, syn.source));
        assert_eq!(reset.kind, Kind::Tcp { flags: RST | ACK, options: vec![] });
        let data = Frame { numbers: [3, 4], ..Frame::tcp((f.outside(9), 40_000), (f.outside(1), 8_080)) };
        assert_eq!(node.forward(Port::Outside, &data).1.numbers, [4, 0]);
        let udp = Frame::udp((f.outside(9), 40_000), (f.outside(1), 8_053));
        node.tables.port(8_053, UDP, 53, WEB, &[]);
        node.expect_drop(Port::Outside, &udp, DropReason::NoBackend);
    }
    fn datagrams_are_a_stream_once_the_client_sends_after_a_reply(f) {
        let mut node = node(f, 2);
        let request = Frame::udp((f.outside(9), 40_000), (f.outside(1), 8_053));
        let answered = Frame::udp((f.ingress(2), 53), (f.outside(9), 40_000));
        for _ in 0..2 {
            assert_eq!(node.forward(Port::Outside, &request).0, Port::ContainerA);
            let (port, got) = node.forward(Port::ContainerA, &answered);
            assert_eq!((port, got.source), (Port::Outside, request.destination));
        }
        assert_eq!(node.tables.entries("HALF_OPEN"), 0);
        assert_eq!(node.tables.entries("FLOWS"), 2);
    }
    fn a_vip_translated_per_packet_opens_and_ends(f) {
        let mut node = node(f, 2);
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(3), 3)]);
        let (client, vip) = ((f.app(2), 4_000).into(), (f.app(100), 80).into());
        let backend = (f.app(3), 80).into();
        let say = |node: &mut Node, port, from, to, flags, numbers| {
            node.forward(port, &tcp(from, to, flags, numbers)).1
        };
        say(&mut node, Port::ContainerA, client, vip, SYN, [100, 0]);
        let answer = say(&mut node, Port::ContainerB, backend, client, SYN | ACK, [900, 101]);
        assert_eq!(answer.source, vip);
        assert!(node.tables.flow(client, vip).is_none());
        say(&mut node, Port::ContainerA, client, vip, ACK, [101, 901]);
        assert_eq!(node.tables.flow(client, vip).map(|flow| flow.state_flags & state_flags::OPEN), Some(state_flags::OPEN));
        let answer = say(&mut node, Port::ContainerB, backend, client, FIN | ACK, [901, 101]);
        assert_eq!(answer.source, vip);
        assert_eq!(node.tables.state(client, vip), Some(State::FinWait));
        assert_eq!(node.tables.state(backend, client), Some(State::FinWait));
    }
    fn a_task_can_connect_to_itself(f) {
        let mut node = node(f, 2);
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(2), 2)]);
        let (own, vip) = (f.app(2), f.app(100));
        let call = |flags, numbers| tcp((own, 4_000).into(), (vip, 80).into(), flags, numbers);
        let answer = |flags, numbers| tcp((own, 80).into(), (vip, 4_000).into(), flags, numbers);
        node.forward(Port::ContainerA, &call(SYN, [100, 0]));
        let (_, got) = node.forward(Port::ContainerA, &answer(SYN | ACK, [900, 101]));
        assert_eq!((got.source, got.destination), ((vip, 80).into(), (own, 4_000).into()));
        node.forward(Port::ContainerA, &call(ACK, [101, 901]));
        let (_, got) = node.forward(Port::ContainerA, &answer(ACK, [901, 101]));
        assert_eq!((got.source, got.destination), ((vip, 80).into(), (own, 4_000).into()));
        assert_eq!(node.tables.entries("HALF_OPEN"), 0);
    }
    fn a_port_that_a_client_uses_towards_two_nodes_is_two_connections_to_the_task(f) {
        let mut node = node(f, 2);
        let first = Connection::new(f, 2);
        first.open(&mut node);
        // The same client, port and task, through the other node's address.
        let published: SocketAddr = (f.outside(2), 8_080).into();
        let by_other = |node: &mut Node, flags, numbers| {
            let inner = tcp(first.client, published, flags, numbers);
            let outer = Frame::geneve(Node::other_node(), Node::overlay(), 2, &inner);
            let (port, got) = node.forward(Port::Tunnel, &outer);
            assert_eq!((port, got.destination), (Port::ContainerA, first.task));
            got.source
        };
        let answer = |node: &mut Node, to, flags, numbers| {
            let (port, got) = node.forward(Port::ContainerA, &tcp(first.task, to, flags, numbers));
            let (_, inner) = got.inner();
            assert_eq!(port, Port::Tunnel);
            assert_eq!((inner.source, inner.destination), (published, first.client));
        };
        let seen = by_other(&mut node, SYN, [7_000, 0]);
        assert_eq!(seen.ip(), first.client.ip(), "the task sees the client");
        assert_ne!(seen.port(), first.client.port());
        assert_eq!(by_other(&mut node, SYN, [7_000, 0]), seen, "sent again");
        answer(&mut node, seen, SYN | ACK, [300, 7_001]);
        assert_eq!(by_other(&mut node, ACK, [7_001, 301]), seen);
        assert_eq!(node.tables.state(first.task, seen), Some(State::Established));
        // Both connections continue, however long either is idle, and after the other has ended.
        node.tables.age(20);
        first.ask(&mut node, ACK, [101, 901]);
        first.answer(&mut node, ACK, [901, 101]);
        answer(&mut node, seen, ACK, [301, 7_001]);
        first.answer(&mut node, RST, [901, 0]);
        assert_eq!(by_other(&mut node, ACK, [7_001, 301]), seen);
        answer(&mut node, seen, ACK, [301, 7_001]);
        // The port is free, so a third connection needs no other one.
        let third = tcp(first.client, first.published, SYN, [9_000, 0]);
        assert_eq!(node.forward(Port::Outside, &third).1.source, first.client);
    }
    fn a_connection_keeps_its_port_where_an_older_one_has_expired(f) {
        let mut node = node(f, 2);
        let first = Connection::new(f, 2);
        first.open(&mut node);
        let published: SocketAddr = (f.outside(2), 8_080).into();
        let by_other = |node: &mut Node, flags, numbers| {
            let inner = tcp(first.client, published, flags, numbers);
            let outer = Frame::geneve(Node::other_node(), Node::overlay(), 2, &inner);
            node.forward(Port::Tunnel, &outer).1.source
        };
        let answer = |node: &mut Node, to, flags, numbers| {
            node.forward(Port::ContainerA, &tcp(first.task, to, flags, numbers));
        };
        // A second connection through the other node's address gets another port at the task.
        let second = by_other(&mut node, SYN, [7_000, 0]);
        answer(&mut node, second, SYN | ACK, [300, 7_001]);
        assert_eq!(by_other(&mut node, ACK, [7_001, 301]), second);
        // Both have ended, the first one so long ago that its entry has expired.
        first.answer(&mut node, FIN | ACK, [901, 101]);
        first.ask(&mut node, FIN | ACK, [101, 902]);
        first.answer(&mut node, ACK, [902, 102]);
        node.tables.timeout(State::TimeWait, 60);
        node.tables.age(61);
        answer(&mut node, second, FIN | ACK, [301, 7_001]);
        by_other(&mut node, FIN | ACK, [7_001, 302]);
        answer(&mut node, second, ACK, [302, 7_002]);
        // The third one has the client's own port from its first packet to its last.
        assert_eq!(by_other(&mut node, SYN, [8_000, 0]), first.client);
        answer(&mut node, first.client, SYN | ACK, [500, 8_001]);
        assert_eq!(by_other(&mut node, ACK, [8_001, 501]), first.client);
        assert_eq!(by_other(&mut node, ACK, [8_001, 501]), first.client);
    }
    fn open_connections_of_one_client_are_not_taken_for_each_other(f) {
        let mut node = node(f, 2);
        // These ports differ in just the bits that a mask changes.
        for high in 128..=255_u16 {
            let client = (f.outside(9), high << 8 | 64).into();
            let syn = tcp(client, (f.outside(1), 8_080).into(), SYN, [100, 0]);
            // A second copy would be taken for the next packet, so only the last waits for one.
            let (_, seen) = if high == 255 {
                node.forward(Port::Outside, &syn)
            } else {
                node.send(Port::Outside, &syn);
                node.watch_one()
            };
            assert_eq!(seen.source, client);
        }
    }
    fn one_port_reaches_a_task_through_many_addresses_and_avoids_closed_sockets(f) {
        let mut node = node(f, 2);
        let first = Connection::new(f, 2);
        first.open(&mut node);
        first.answer(&mut node, FIN | ACK, [901, 101]);
        first.ask(&mut node, FIN | ACK, [101, 902]);
        let mut seen = vec![first.client];
        for host in 10..30 {
            let inner = tcp(first.client, (f.outside(host), 8_080).into(), SYN, [7_000, 0]);
            let outer = Frame::geneve(Node::other_node(), Node::overlay(), 2, &inner);
            let source = node.forward(Port::Tunnel, &outer).1.source;
            assert!(!seen.contains(&source), "{source} through address {host}");
            seen.push(source);
        }
        // The client may itself use a port that another of its connections was given.
        let inner = tcp(seen[1], (f.outside(10), 8_080).into(), SYN, [8_000, 0]);
        let outer = Frame::geneve(Node::other_node(), Node::overlay(), 2, &inner);
        assert!(!seen.contains(&node.forward(Port::Tunnel, &outer).1.source));
    }
    fn one_udp_socket_gets_replies_of_two_nodes(f) {
        let mut node = node(f, 2);
        let client = (f.outside(9), 40_000);
        let (own, other) = ((f.outside(1), 8_053), (f.outside(2), 8_053));
        let task = (f.ingress(2), 53);
        let (_, first) = node.forward(Port::Outside, &Frame::udp(client, own));
        let inner = Frame::udp(client, other);
        let outer = Frame::geneve(Node::other_node(), Node::overlay(), 2, &inner);
        let (_, second) = node.forward(Port::Tunnel, &outer);
        assert_eq!((first.destination, second.destination), (task.into(), task.into()));
        let back = |to: SocketAddr| Frame::udp(task, (to.ip(), to.port()));
        let (port, got) = node.forward(Port::ContainerA, &back(first.source));
        assert_eq!((port, got.source, got.destination), (Port::Outside, own.into(), client.into()));
        let (port, got) = node.forward(Port::ContainerA, &back(second.source));
        let (_, got) = got.inner();
        assert_eq!((port, got.source, got.destination), (Port::Tunnel, other.into(), client.into()));
        // An error about either reply has the port that the task has seen.
        let about = Frame::udp(other, client);
        let error = Frame::unreachable(client.0, &about);
        let outer = Frame::geneve(Node::other_node(), Node::overlay(), 2, &error);
        let (_, got) = node.forward(Port::Tunnel, &outer);
        assert_eq!(got.quoted(), (task.into(), second.source));
    }
}

#[test]
fn a_forged_syn_does_not_end_an_open_connection() {
    isolated(|| {
        let f = Family::V4;
        let mut node = node(f, 6);
        let c = Connection::new(f, 6);
        c.open(&mut node);
        c.ask(&mut node, SYN, [77, 0]);
        assert_eq!(c.states(&mut node), [Some(State::Established); 2]);
    });
}
