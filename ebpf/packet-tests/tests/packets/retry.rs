//! A connection through a VIP that one backend refuses is retried with another.
use std::net::SocketAddr;

use shoal_maps::DropReason;
use shoal_packet_tests::{ACK, Family, Frame, Kind, Node, Port, RST, SYN, in_both_families};

use crate::timers::extend_attempt;

const APP: u64 = 1;
const WEB: u64 = 100;

/// The client in container A is `app(2)`, task 2. The VIP `app(100)` has the backends `app(3)`,
/// task 3, in container B, and `app(4)`, task 4, on another node. `app(5)`, task 5, is on another
/// node, too.
fn node(family: Family) -> Node {
    let mut node = Node::new();
    let (a, b) = (node.a, node.b);
    let tables = &mut node.tables;
    tables.endpoint(family.app(2), APP, 2, a);
    tables.endpoint(family.app(3), APP, 3, b);
    tables.endpoint(family.app(4), APP, 4, 0);
    tables.endpoint(family.app(5), APP, 5, 0);
    tables.vip(family.app(100), WEB, APP, &[(family.app(3), 3), (family.app(4), 4)]);
    node
}

/// Sends the client's SYN to the backend that its socket got for the VIP.
fn attempt(node: &mut Node, family: Family, backend: u8) -> Frame {
    let mut syn = Frame::syn((family.app(2), 4_000), (family.app(backend), 80), 1_400);
    syn.numbers = [0xffff_ffff, 0];
    node.tables.attempt(&syn, family.app(100), backend.into());
    syn
}

/// The port by which a backend's refusal arrives.
fn port_of(backend: u8) -> Port {
    if backend == 3 { Port::ContainerB } else { Port::Tunnel }
}

/// Makes the backend refuse, and checks that the client gets an ignored reset and nothing else
/// changes.
fn expect_withheld(node: &mut Node, backend: u8, syn: &Frame) {
    let refusal = Frame::refusal(syn);
    let before = node.tables.dropped(DropReason::Retried);
    let (port, got) = node.forward(port_of(backend), &refusal);
    assert_eq!(port, Port::ContainerA);
    // It acknowledges a number that the client has not sent, so that the client ignores the reset.
    let numbers = [0, syn.numbers[0]];
    let expected = Frame { to: got.to, from: got.from, numbers, ..refusal };
    assert_eq!(got, expected);
    assert_eq!(node.tables.dropped(DropReason::Retried), before + 1);
}

/// Sends a reset from the backend that must reach the client unchanged.
fn expect_passed(node: &mut Node, backend: u8, reset: &Frame) {
    let (port, got) = node.forward(port_of(backend), reset);
    assert_eq!((port, got.ip()), (Port::ContainerA, reset.ip()));
    assert_eq!(node.tables.dropped(DropReason::Retried), 0);
}

/// Retransmits the client's SYN, which must reach another backend; returns the client's address
/// there.
fn expect_retry(node: &mut Node, syn: &Frame, backend: u8, family: Family) -> SocketAddr {
    let (port, got) = node.forward(Port::ContainerA, syn);
    assert_eq!(port, port_of(backend));
    assert_eq!(got.destination, (family.app(backend), 80).into());
    assert_eq!(
        (got.source.ip(), got.numbers, got.mss()),
        (syn.source.ip(), syn.numbers, syn.mss())
    );
    assert!(got.source.port() >= 61_000, "{got:?}");
    got.source
}

fn data(from: SocketAddr, to: SocketAddr, flags: u8) -> Frame {
    let kind = Kind::Tcp { flags, options: vec![] };
    Frame::new((from.ip(), from.port()), (to.ip(), to.port()), kind)
}

in_both_families! {
    fn a_syn_refused_on_this_node_is_retried_on_another_and_replies_come_from_the_first_backend(f) {
        let mut node = node(f);
        let syn = attempt(&mut node, f, 3);
        expect_withheld(&mut node, 3, &syn);
        assert!(node.tables.ejected(3, 80).is_some() && node.tables.ejected(4, 80).is_none());
        assert_eq!(node.tables.stats(4).unwrap().connections, 1);
        // The client retransmits its SYN twice.
        let there = expect_retry(&mut node, &syn, 4, f);
        extend_attempt(&mut node.tables, &syn);
        assert_eq!(expect_retry(&mut node, &syn, 4, f), there);
        let backend = SocketAddr::from((f.app(4), 80));
        for flags in [SYN | ACK, ACK, RST, ACK] {
            let (port, got) = node.forward(Port::Tunnel, &data(backend, there, flags));
            assert_eq!((port, got.source, got.destination), (Port::ContainerA, syn.destination, syn.source));
        }
        let (port, got) = node.forward(Port::ContainerA, &data(syn.source, syn.destination, ACK));
        assert_eq!((port, got.source, got.destination), (Port::Tunnel, there, backend));
    }
    fn a_syn_refused_on_another_node_is_retried_on_this_one(f) {
        let mut node = node(f);
        let syn = attempt(&mut node, f, 4);
        expect_withheld(&mut node, 4, &syn);
        let there = expect_retry(&mut node, &syn, 3, f);
        let answer = data((f.app(3), 80).into(), there, SYN | ACK);
        let (port, got) = node.forward(Port::ContainerB, &answer);
        assert_eq!((port, got.source, got.destination), (Port::ContainerA, syn.destination, syn.source));
    }
    fn a_second_refusal_reaches_the_client_from_the_first_backends_address(f) {
        let mut node = node(f);
        let syn = attempt(&mut node, f, 3);
        expect_withheld(&mut node, 3, &syn);
        let there = expect_retry(&mut node, &syn, 4, f);
        let backend = SocketAddr::from((f.app(4), 80));
        assert!(node.tables.flow(backend, there).is_some());
        let refusal = Frame::refusal(&Frame { source: there, destination: backend, ..syn.clone() });
        let (port, got) = node.forward(Port::Tunnel, &refusal);
        assert_eq!((port, got.ip()), (Port::ContainerA, Frame::refusal(&syn).ip()));
        assert!(node.tables.flow(backend, there).is_none(), "its port is free");
        assert_eq!(node.tables.dropped(DropReason::Retried), 1);
    }
    fn a_refused_connection_to_a_task_itself_is_refused(f) {
        let mut node = node(f);
        let syn = Frame::syn((f.app(2), 4_000), (f.app(3), 80), 1_400);
        expect_passed(&mut node, 3, &Frame::refusal(&syn));
        assert!(node.tables.ejected(3, 80).is_none());
    }
    fn a_reset_of_an_open_connection_passes(f) {
        let mut node = node(f);
        let syn = attempt(&mut node, f, 3);
        let refusal = Frame::refusal(&syn);
        expect_passed(&mut node, 3, &Frame { numbers: [7, refusal.numbers[1]], ..refusal.clone() });
        let kind = Kind::Tcp { flags: RST, options: vec![] };
        expect_passed(&mut node, 3, &Frame { kind, ..refusal });
    }
    fn a_refusal_of_another_syn_passes(f) {
        let mut node = node(f);
        let syn = attempt(&mut node, f, 3);
        expect_passed(&mut node, 3, &Frame::refusal(&Frame { numbers: [5_000_000, 0], ..syn.clone() }));
        expect_passed(&mut node, 3, &Frame::refusal(&Frame { numbers: [syn.numbers[0] - 1, 0], ..syn }));
    }
    fn the_only_backends_refusal_passes(f) {
        let mut node = node(f);
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(3), 3)]);
        let syn = attempt(&mut node, f, 3);
        expect_passed(&mut node, 3, &Frame::refusal(&syn));
    }
    fn a_removed_backends_connection_moves_to_the_only_one(f) {
        let mut node = node(f);
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(4), 4)]);
        let syn = attempt(&mut node, f, 3);
        expect_withheld(&mut node, 3, &syn);
        expect_retry(&mut node, &syn, 4, f);
    }
    fn an_ejected_backend_is_not_tried(f) {
        let mut node = node(f);
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(3), 3), (f.app(4), 4), (f.app(5), 5)]);
        node.tables.eject(4, 80, u64::MAX);
        let syn = attempt(&mut node, f, 3);
        expect_withheld(&mut node, 3, &syn);
        expect_retry(&mut node, &syn, 5, f);
    }
    fn a_new_connection_from_the_same_port_keeps_its_destination(f) {
        let mut node = node(f);
        let syn = attempt(&mut node, f, 3);
        expect_withheld(&mut node, 3, &syn);
        expect_retry(&mut node, &syn, 4, f);
        let new = Frame { numbers: [9, 0], ..syn };
        for sent in [&new, &data(new.source, new.destination, ACK)] {
            let (port, got) = node.forward(Port::ContainerA, sent);
            assert_eq!((port, got.ip()), (Port::ContainerB, sent.ip()));
        }
    }
    fn a_connection_moves_only_when_its_syn_is_retransmitted(f) {
        let mut node = node(f);
        let syn = attempt(&mut node, f, 3);
        expect_withheld(&mut node, 3, &syn);
        let sent = data(syn.source, syn.destination, ACK);
        let (port, got) = node.forward(Port::ContainerA, &sent);
        assert_eq!((port, got.ip()), (Port::ContainerB, sent.ip()));
    }
    fn removing_the_refusing_backend_does_not_affect_the_other(f) {
        let mut node = node(f);
        let syn = attempt(&mut node, f, 3);
        expect_withheld(&mut node, 3, &syn);
        node.tables.remove("ENDPOINTS", f.app(3));
        expect_retry(&mut node, &syn, 4, f);
    }
    fn removing_the_second_backend_leaves_the_first(f) {
        let mut node = node(f);
        let syn = attempt(&mut node, f, 3);
        expect_withheld(&mut node, 3, &syn);
        node.tables.remove("ENDPOINTS", f.app(4));
        let (port, got) = node.forward(Port::ContainerA, &syn);
        assert_eq!((port, got.ip()), (Port::ContainerB, syn.ip()));
    }
    fn a_client_that_is_the_other_backend_connects_to_itself_from_the_first_ones_address(f) {
        let mut node = node(f);
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(3), 3), (f.app(2), 2)]);
        let syn = attempt(&mut node, f, 3);
        expect_withheld(&mut node, 3, &syn);
        let (first, itself) = (SocketAddr::from((f.app(3), 4_000)), SocketAddr::from((f.app(2), 80)));
        let (port, got) = node.forward(Port::ContainerA, &syn);
        assert_eq!((port, got.source, got.destination), (Port::ContainerA, first, itself));
        let answer = data(itself, first, SYN | ACK);
        let (port, got) = node.forward(Port::ContainerA, &answer);
        assert_eq!((port, got.source, got.destination), (Port::ContainerA, syn.destination, syn.source));
        let refusal = Frame::refusal(&Frame { source: first, destination: itself, ..syn.clone() });
        let (port, got) = node.forward(Port::ContainerA, &refusal);
        assert_eq!((port, got.ip()), (Port::ContainerA, Frame::refusal(&syn).ip()));
    }
}
