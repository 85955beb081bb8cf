//! ICMP errors reach the sender of the packet that they are about, with addresses that the sender
//! knows.
use std::{
    io::ErrorKind,
    net::{SocketAddr, UdpSocket},
};

use shoal_maps::DropReason;
use shoal_packet_tests::{Bench, Family, Frame, Node, Port, in_both_families};
use shoal_test_support::PATIENCE;

const APP: u64 = 1;
const INGRESS: u64 = 3;
const WEB: u64 = 100;
const UDP: u8 = 17;

/// Container A is task 2 on this node, task 6 is on another; 8053/udp is published for `task`.
fn node(family: Family, task: u32) -> Node {
    let mut node = Node::new();
    let (a, b) = (node.a, node.b);
    let tables = &mut node.tables;
    tables.endpoint(family.ingress(2), INGRESS, 2, a);
    tables.endpoint(family.ingress(6), INGRESS, 6, 0);
    tables.endpoint(family.app(2), APP, 2, a);
    tables.endpoint(family.app(3), APP, 3, b);
    tables.endpoint(family.app(4), APP, 4, 0);
    tables.endpoint(Node::overlay(), INGRESS, 0, 0);
    tables.endpoint(Node::other_node(), INGRESS, 0, 0);
    tables.node_address(family.outside(1));
    tables.ingress_task(2, None, family.ingress(2), 2);
    tables.ingress_task(6, Some(Node::other_node()), family.ingress(6), 6);
    tables.port(8_053, UDP, 53, WEB, &[task]);
    node
}

fn geneve(vni: u32, inner: &Frame) -> Frame {
    Frame::geneve(Node::other_node(), Node::overlay(), vni, inner)
}

in_both_families! {
    fn a_clients_error_reaches_the_task_that_answered_it(f) {
        let mut node = node(f, 2);
        let request = Frame::udp((f.outside(9), 40_000), (f.outside(1), 8_053));
        node.forward(Port::Outside, &request);
        let answer = Frame::udp((f.outside(1), 8_053), (f.outside(9), 40_000));
        // A router on the path may send it, too.
        for from in [9, 77] {
            let (port, got) = node.forward(Port::Outside, &Frame::unreachable(f.outside(from), &answer));
            assert_eq!((port, got.source.ip(), got.destination.ip()), (Port::ContainerA, f.outside(from), f.ingress(2)));
            assert_eq!(got.quoted(), ((f.ingress(2), 53).into(), answer.destination));
        }
    }
    fn a_clients_error_about_another_nodes_task_travels_in_geneve(f) {
        let mut node = node(f, 6);
        node.forward(Port::Outside, &Frame::udp((f.outside(9), 40_000), (f.outside(1), 8_053)));
        let answer = Frame::udp((f.outside(1), 8_053), (f.outside(9), 40_000));
        let error = Frame::unreachable(f.outside(9), &answer);
        let (port, outer) = node.forward(Port::Outside, &error);
        let (vni, inner) = outer.inner();
        assert_eq!((port, vni, inner.ip()), (Port::Tunnel, 6, error.ip()));
    }
    fn an_error_out_of_geneve_reaches_the_task(f) {
        let mut node = node(f, 2);
        let answer = Frame::udp((f.outside(2), 8_053), (f.outside(9), 40_000));
        let error = Frame::unreachable(f.outside(77), &answer);
        let (port, got) = node.forward(Port::Tunnel, &geneve(2, &error));
        assert_eq!((port, got.destination.ip()), (Port::ContainerA, f.ingress(2)));
        assert_eq!(got.quoted(), ((f.ingress(2), 53).into(), answer.destination));
    }
    fn a_tasks_error_reaches_the_client_from_the_published_address(f) {
        let mut node = node(f, 2);
        let request = Frame::udp((f.outside(9), 40_000), (f.outside(1), 8_053));
        let (_, seen) = node.forward(Port::Outside, &request);
        let (port, got) = node.forward(Port::ContainerA, &Frame::unreachable(f.ingress(2), &seen));
        assert_eq!((port, got.source.ip(), got.destination.ip()), (Port::Outside, f.outside(1), f.outside(9)));
        assert_eq!(got.quoted(), (request.source, request.destination));
    }
    fn a_tasks_error_reaches_a_client_of_another_node(f) {
        let mut node = node(f, 2);
        let request = Frame::udp((f.outside(9), 40_000), (f.outside(2), 8_053));
        let (_, seen) = node.forward(Port::Tunnel, &geneve(2, &request));
        let (port, outer) = node.forward(Port::ContainerA, &Frame::unreachable(f.ingress(2), &seen));
        let (vni, got) = outer.inner();
        assert_eq!((port, vni, got.source.ip()), (Port::Tunnel, 0, f.outside(2)));
        assert_eq!(got.quoted(), (request.source, request.destination));
    }
    fn an_error_of_another_nodes_task_reaches_the_client(f) {
        let mut node = node(f, 6);
        let request = Frame::udp((f.outside(9), 40_000), (f.outside(1), 8_053));
        node.forward(Port::Outside, &request);
        let error = Frame::unreachable(f.outside(1), &request);
        let (port, got) = node.forward(Port::Tunnel, &geneve(0, &error));
        assert_eq!((port, got.ip()), (Port::Outside, error.ip()));
        let unknown = Frame::udp((f.outside(9), 40_001), (f.outside(1), 8_053));
        let error = Frame::unreachable(f.outside(1), &unknown);
        node.expect_drop(Port::Tunnel, &geneve(0, &error), DropReason::NoFlow);
    }
    fn an_error_behind_a_vip_comes_from_the_vip(f) {
        let mut node = node(f, 2);
        for (backend, at) in [(3, Port::ContainerB), (4, Port::Tunnel)] {
            node.tables.vip(f.app(100), WEB, APP, &[(f.app(backend), backend.into())]);
            let request = Frame::udp((f.app(2), 4_000 + u16::from(backend)), (f.app(100), 53));
            let (_, seen) = node.forward(Port::ContainerA, &request);
            let (port, got) = node.forward(at, &Frame::unreachable(f.app(backend), &seen));
            assert_eq!((port, got.source.ip()), (Port::ContainerA, f.app(100)));
            assert_eq!(got.quoted(), (request.source, request.destination));
        }
    }
    fn an_error_about_a_vips_reply_reaches_the_backend(f) {
        let mut node = node(f, 2);
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(3), 3)]);
        node.forward(Port::ContainerA, &Frame::udp((f.app(2), 4_000), (f.app(100), 53)));
        let answer = Frame::udp((f.app(3), 53), (f.app(2), 4_000));
        let (_, seen) = node.forward(Port::ContainerB, &answer);
        let (port, got) = node.forward(Port::ContainerA, &Frame::unreachable(f.app(2), &seen));
        assert_eq!((port, got.destination.ip()), (Port::ContainerB, f.app(3)));
        assert_eq!(got.quoted(), (answer.source, answer.destination));
    }
    fn an_error_between_containers_stays_as_it_is(f) {
        let mut node = node(f, 2);
        let request = Frame::udp((f.app(2), 4_000), (f.app(3), 53));
        let error = Frame::unreachable(f.app(3), &request);
        let (port, got) = node.forward(Port::ContainerB, &error);
        assert_eq!((port, got.ip()), (Port::ContainerA, error.ip()));
    }
    fn an_error_about_the_hosts_own_packets_passes_untouched(f) {
        let mut bench = Bench::new("from_uplink");
        bench.tables.node_address(f.outside(1));
        bench.tables.port(8_053, UDP, 53, WEB, &[]);
        let own = Frame::udp((f.outside(1), 8_053), (f.outside(9), 53));
        bench.expect_pass(&Frame::unreachable(f.outside(9), &own).ethernet());
        let short = Frame { payload: vec![0x45, 0, 0], ..Frame::unreachable(f.outside(9), &own) };
        bench.expect_pass(&short.ethernet());
    }
    fn a_client_gets_an_error_when_a_published_port_has_no_listener(f) {
        let mut node = Node::new();
        let a = node.a;
        node.tables.endpoint(f.ingress(2), INGRESS, 2, a);
        node.configure(Port::ContainerA, f.ingress(2), f.ingress(1));
        node.configure(Port::Outside, f.outside(9), f.outside(1));
        node.tables.node_address(f.outside(1));
        node.tables.ingress_task(2, None, f.ingress(2), 2);
        node.tables.port(8_053, UDP, 53, WEB, &[2]);
        let (any, published): (_, SocketAddr) = (f.any(), (f.outside(1), 8_053).into());
        let error = node.run(Port::Outside, move || {
            let socket = UdpSocket::bind(any).expect("a socket");
            socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
            socket.connect(published).expect("connected");
            socket.send(b"?").expect("sent");
            socket.recv(&mut [0]).expect_err("no answer").kind()
        });
        assert_eq!(error, ErrorKind::ConnectionRefused);
    }
}
