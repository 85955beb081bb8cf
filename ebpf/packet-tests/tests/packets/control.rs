//! Calls between nodes: what passes between the tunnel and the control veth.
use shoal_maps::{CONTROL_PORT, DropReason};
use shoal_packet_tests::{Family, Frame, Node, Port, isolated};
use std::net::IpAddr;

const INGRESS: u64 = 3;
const DAEMON: Port = Port::ContainerB;
const CLIENT_PORT: u16 = 40_000;
const MSS: u16 = 1_380;

fn local_task() -> IpAddr {
    Family::V4.ingress(2)
}

/// A guest has an endpoint like this, too.
fn remote_task() -> IpAddr {
    Family::V4.ingress(6)
}

/// Both tasks are on the network of the nodes' own addresses.
fn with_endpoints(mut node: Node) -> Node {
    node.tables.endpoint(local_task(), INGRESS, 2, node.a);
    node.tables.endpoint(remote_task(), INGRESS, 6, 0);
    node.tables.endpoint(Node::other_node(), INGRESS, 0, 0);
    node
}

fn node() -> Node {
    with_endpoints(Node::with_control_veth())
}

fn call(from: IpAddr, to: IpAddr) -> Frame {
    Frame::syn((from, CLIENT_PORT), (to, CONTROL_PORT), MSS)
}

fn answer(from: IpAddr, to: IpAddr) -> Frame {
    Frame::tcp((from, CONTROL_PORT), (to, CLIENT_PORT))
}

/// Packets that a node must not send to another's daemon.
fn others(from: IpAddr, to: IpAddr) -> [Frame; 4] {
    [
        Frame::syn((from, CLIENT_PORT), (to, 22), MSS),
        Frame::syn((from, CONTROL_PORT), (to, 22), MSS),
        Frame::tcp((from, CLIENT_PORT), (to, 22)),
        Frame::udp((from, CLIENT_PORT), (to, CONTROL_PORT)),
    ]
}

#[test]
fn calls_and_answers_pass_unchanged_between_two_nodes() {
    isolated(|| {
        let mut node = node();
        for packet in [call, answer] {
            let incoming = packet(Node::other_node(), Node::overlay());
            let (port, seen) = node.forward(Port::Tunnel, &incoming);
            assert_eq!((port, seen.ip()), (DAEMON, incoming.ip()));

            let outgoing = packet(Node::overlay(), Node::other_node());
            let (port, seen) = node.forward(DAEMON, &outgoing);
            assert_eq!((port, seen.ip()), (Port::Tunnel, outgoing.ip()));
        }
    });
}

#[test]
fn no_container_reaches_the_control_port_of_any_node() {
    isolated(|| {
        let mut node = node();
        for packet in [call, answer] {
            for sender in [remote_task(), Family::V4.ingress(99)] {
                let frame = packet(sender, Node::overlay());
                node.expect_drop(Port::Tunnel, &frame, DropReason::NoEndpoint);
            }
            let to_other = packet(local_task(), Node::other_node());
            node.expect_drop(Port::ContainerA, &to_other, DropReason::NoEndpoint);
            let forged = packet(Node::other_node(), Node::overlay());
            node.expect_drop(Port::ContainerA, &forged, DropReason::SpoofedSource);
            let to_own = packet(local_task(), Node::overlay());
            assert_ne!(node.reaches_a_container(Port::ContainerA, &to_own), Some(DAEMON));
        }
    });
}

#[test]
fn another_node_reaches_nothing_but_the_control_port() {
    isolated(|| {
        let mut node = node();
        for frame in others(Node::other_node(), Node::overlay()) {
            node.expect_drop(Port::Tunnel, &frame, DropReason::NoEndpoint);
        }
    });
}

#[test]
fn the_daemon_sends_only_calls_to_nodes_and_only_from_its_own_address() {
    isolated(|| {
        let mut node = node();
        let to_tasks = [local_task(), remote_task()].map(|task| call(Node::overlay(), task));
        for frame in others(Node::overlay(), Node::other_node()).iter().chain(&to_tasks) {
            node.expect_drop(DAEMON, frame, DropReason::NoEndpoint);
        }
        let forged = call(local_task(), Node::other_node());
        node.expect_drop(DAEMON, &forged, DropReason::SpoofedSource);
    });
}

#[test]
fn a_node_without_a_control_veth_drops_calls() {
    isolated(|| {
        let frame = call(Node::other_node(), Node::overlay());
        with_endpoints(Node::new()).expect_drop(Port::Tunnel, &frame, DropReason::NoEndpoint);
    });
}
