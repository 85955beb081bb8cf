//! What becomes of connections is counted on every path to a task.
use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
};

use shoal_maps::{DropReason, Reach, ResponseKey, ResponseStats};
use shoal_packet_tests::{ACK, FIN, Family, Frame, Kind, Node, Port, RST, SYN, in_both_families};
use shoal_test_support::PATIENCE;

const APP: u64 = 1;
const INGRESS: u64 = 3;
const WEB: u64 = 100;
const TCP: u8 = 6;
const UDP: u8 = 17;

fn counted(node: &mut Node, task: u64, port: u16, reach: Reach) -> Option<ResponseStats> {
    let key = ResponseKey { task, port: port.to_be_bytes(), reach: reach as u8, pad: [0; 5] };
    node.tables.hash::<ResponseKey, ResponseStats>("RESPONSES").get(&key, 0).ok()
}

/// Task 2 is in container A, and task 4 on another node, behind the VIP `app(100)`.
fn with_remote_task(f: Family) -> Node {
    let mut node = Node::new();
    node.tables.endpoint(f.app(2), APP, 2, node.a);
    node.tables.endpoint(f.app(4), APP, 4, 0);
    node.tables.vip(f.app(100), WEB, APP, &[(f.app(4), 4)]);
    node
}

fn segment(from: SocketAddr, to: SocketAddr, flags: u8, payload: &[u8]) -> Frame {
    let kind = Kind::Tcp { flags, options: vec![] };
    let frame = Frame::new((from.ip(), from.port()), (to.ip(), to.port()), kind);
    Frame { payload: payload.to_vec(), numbers: [payload.len() as u32, 0], ..frame }
}

/// Answers two requests on one connection from container B.
fn two_requests(node: &mut Node, from: Port, called: SocketAddr, task: SocketAddr) {
    node.run(Port::ContainerB, move || {
        let listener = TcpListener::bind(task).expect("a listener");
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a caller");
            while stream.read(&mut [0]).is_ok_and(|read| read == 1) {
                stream.write_all(b"!").expect("the response");
            }
        });
    });
    node.run(from, move || {
        let mut stream = TcpStream::connect_timeout(&called, PATIENCE).expect("connected");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        for _ in 0..2 {
            stream.write_all(b"?").expect("the request");
            stream.read_exact(&mut [0]).expect("the response");
        }
    });
}

fn expect_two_responses(stats: Option<ResponseStats>) {
    let stats = stats.expect("the port is measured");
    let [first, later] = [stats.first, stats.later].map(|counts| counts.iter().sum::<u64>());
    assert_eq!([stats.asked, first, later], [1, 1, 1], "{stats:?}");
    assert_eq!([stats.reset, stats.closed, stats.abandoned], [0; 3], "{stats:?}");
}

in_both_families! {
    fn real_responses_are_counted_through_a_vip_and_at_the_tasks_own_address(f) {
        let mut node = Node::new();
        for (port, ifindex, host) in [(Port::ContainerA, node.a, 2), (Port::ContainerB, node.b, 3)] {
            node.tables.endpoint(f.app(host), APP, host.into(), ifindex);
            node.configure(port, f.app(host), f.app(1));
        }
        node.tables.vip(f.app(100), WEB, APP, &[(f.app(3), 3)]);
        for (host, port, reach) in [(100, 80, Reach::Balanced), (3, 81, Reach::Direct)] {
            let task = (f.app(3), port).into();
            two_requests(&mut node, Port::ContainerA, (f.app(host), port).into(), task);
            expect_two_responses(counted(&mut node, 3, port, reach));
        }
    }
    fn real_responses_at_a_published_port_are_counted_for_the_tasks_port(f) {
        let mut node = Node::new();
        node.tables.endpoint(f.ingress(3), INGRESS, 3, node.b);
        node.configure(Port::ContainerB, f.ingress(3), f.ingress(1));
        node.configure(Port::Outside, f.outside(9), f.outside(1));
        node.tables.node_address(f.outside(1));
        node.tables.ingress_task(3, None, f.ingress(3), 3);
        node.tables.port(8_080, TCP, 80, WEB, &[3]);
        let task = (f.ingress(3), 80).into();
        two_requests(&mut node, Port::Outside, (f.outside(1), 8_080).into(), task);
        expect_two_responses(counted(&mut node, 3, 80, Reach::Balanced));
    }
    fn another_nodes_task_that_resets_or_closes_instead_of_responding_is_counted(f) {
        let mut node = with_remote_task(f);
        let vip = (f.app(100), 80).into();
        let task = (f.app(4), 80).into();
        for (port, flags) in [(4_000, RST | ACK), (4_001, FIN | ACK), (4_002, RST)] {
            let client = (f.app(2), port).into();
            node.forward(Port::ContainerA, &segment(client, vip, SYN, b""));
            node.forward(Port::Tunnel, &segment(task, client, SYN | ACK, b""));
            node.forward(Port::ContainerA, &segment(client, vip, ACK, b"?"));
            let end = Frame { numbers: [1, 1], ..segment(task, client, flags, b"") };
            node.forward(Port::Tunnel, &end);
        }
        let stats = counted(&mut node, 4, 80, Reach::Balanced).expect("the port is measured");
        assert_eq!([stats.asked, stats.reset, stats.closed], [3, 2, 1]);
    }
    fn a_port_that_accepts_no_connection_gets_no_entry(f) {
        let mut node = with_remote_task(f);
        let syn = Frame::syn((f.app(2), 4_000), (f.app(4), 23), 1_300);
        node.forward(Port::ContainerA, &syn);
        node.forward(Port::Tunnel, &Frame::refusal(&syn));
        assert_eq!(counted(&mut node, 4, 23, Reach::Direct), None);
    }
    fn a_udp_flow_counts_once_and_a_servers_responses_are_no_requests(f) {
        let mut node = with_remote_task(f);
        for _ in 0..2 {
            node.forward(Port::ContainerA, &Frame::udp((f.app(2), 4_000), (f.app(100), 53)));
            node.forward(Port::Tunnel, &Frame::udp((f.app(4), 53), (f.app(2), 4_000)));
        }
        node.forward(Port::ContainerA, &Frame::udp((f.app(2), 4_001), (f.app(100), 53)));
        let stats = counted(&mut node, 4, 53, Reach::Datagrams).expect("the port is measured");
        assert_eq!([stats.asked, stats.first.iter().sum()], [2, 1]);
        node.forward(Port::ContainerA, &Frame::udp((f.app(2), 53), (f.app(4), 5_000)));
        assert_eq!(counted(&mut node, 4, 5_000, Reach::Datagrams), None);
    }
    fn a_datagram_to_a_published_port_of_another_nodes_task_is_counted(f) {
        let mut node = Node::new();
        node.tables.node_address(f.outside(1));
        node.tables.ingress_task(6, Some(Node::other_node()), f.ingress(6), 6);
        node.tables.port(8_053, UDP, 53, WEB, &[6]);
        node.forward(Port::Outside, &Frame::udp((f.outside(9), 4_000), (f.outside(1), 8_053)));
        assert_eq!(counted(&mut node, 6, 53, Reach::Datagrams).map(|stats| stats.asked), Some(1));
    }
    fn a_connection_to_a_vip_without_a_backend_counts_as_a_refusal(f) {
        let mut node = with_remote_task(f);
        node.tables.vip(f.app(100), WEB, APP, &[]);
        node.forward(Port::ContainerA, &Frame::syn((f.app(2), 4_000), (f.app(100), 80), 1_300));
        node.forward(Port::ContainerA, &Frame::tcp((f.app(2), 4_001), (f.app(100), 80)));
        assert_eq!(node.tables.dropped(DropReason::NoBackend), 2);
        assert_eq!(node.tables.hash::<u64, u64>("REFUSALS").get(&WEB, 0).ok(), Some(1));
    }
}
