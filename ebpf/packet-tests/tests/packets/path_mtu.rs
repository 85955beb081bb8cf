//! Packets that do not fit the tunnel are answered with its MTU.
use std::net::{SocketAddr, UdpSocket};

use shoal_maps::DropReason;
use shoal_packet_tests::{
    Bench, Family, Frame, Kind, Node, Port, SHOT, in_both_families, isolated,
};
use shoal_test_support::eventually;

const APP: u64 = 1;
const INGRESS: u64 = 3;
const WEB: u64 = 100;
const UDP: u8 = 17;
const TCP: u8 = 6;
/// The tunnel's MTU, and what Geneve leaves of it.
const MTU: usize = 1_420;
const INNER_MTU: usize = MTU - 36;

/// 8053/udp and 8080/tcp are published for another node's task.
fn uplink(family: Family) -> Bench {
    let mut bench = Bench::new("from_uplink");
    let (own, other) = (bench.ifindex, bench.other);
    let tables = &mut bench.tables;
    tables.config(Node::overlay(), other, own);
    tables.node_address(family.outside(1));
    tables.ingress_task(8, Some(Node::other_node()), family.ingress(8), 8);
    tables.port(8_053, UDP, 53, WEB, &[8]);
    tables.port(8_080, TCP, 80, WEB, &[8]);
    bench
}

pub(crate) fn headers(family: Family) -> usize {
    if family == Family::V4 { 20 } else { 40 }
}

/// A datagram of this size from the IP header on.
fn datagram(family: Family, size: usize) -> Frame {
    let frame = Frame::udp((family.outside(9), 40_000), (family.outside(1), 8_053));
    Frame { payload: vec![7; size - headers(family) - 8], ..frame }
}

/// The MTU in an ICMP error.
pub(crate) fn reported_mtu(family: Family, bytes: &[u8]) -> usize {
    let at = 14 + headers(family) + 4;
    u32::from_be_bytes(bytes[at..at + 4].try_into().expect("4")) as usize
}

pub(crate) fn kind(family: Family) -> Kind {
    Kind::Icmp { kind: if family == Family::V4 { [3, 4] } else { [2, 0] } }
}

/// The bytes of an IPv4 packet without "don't fragment".
pub(crate) fn fragmentable(frame: &Frame) -> Vec<u8> {
    let mut bytes = frame.ethernet();
    // The header's checksum increases by the amount that is cleared.
    bytes[20] = 0;
    let sum = u16::from_be_bytes([bytes[24], bytes[25]]);
    let (sum, carry) = sum.overflowing_add(0x4000);
    bytes[24..26].copy_from_slice(&(sum + u16::from(carry)).to_be_bytes());
    bytes
}

in_both_families! {
    fn a_datagram_too_big_for_the_tunnel_is_answered_with_its_mtu(f) {
        let mut bench = uplink(f);
        bench.run(&datagram(f, INNER_MTU)).redirected().inner();
        let sent = datagram(f, INNER_MTU + 1);
        let verdict = bench.run(&sent);
        // Parsing it checks every checksum.
        let error = verdict.redirected();
        assert_eq!((error.source.ip(), error.destination.ip()), (f.outside(1), f.outside(9)));
        assert_eq!((error.kind.clone(), reported_mtu(f, &verdict.bytes)), (kind(f), INNER_MTU));
        assert_eq!(error.quoted(), (sent.source, sent.destination));
        assert_eq!(bench.tables.dropped(DropReason::TooBig), 1);
    }
    fn tcp_too_big_for_the_tunnel_is_answered_too(f) {
        let mut bench = uplink(f);
        let sent = Frame::tcp((f.outside(9), 40_000), (f.outside(1), 8_080));
        let sent = Frame { payload: vec![7; 1_400], ..sent };
        let error = bench.run(&sent).redirected();
        assert_eq!((error.kind.clone(), error.quoted()), (kind(f), (sent.source, sent.destination)));
    }
    fn the_size_of_a_gso_packet_is_that_of_its_segments(f) {
        let mut bench = uplink(f);
        let sent = datagram(f, 2_600);
        let fits = (INNER_MTU - headers(f) - 8) as u32;
        // A test run cannot set the type of a GSO packet, so the kernel refuses to encapsulate it.
        assert_eq!(bench.run_aggregated(&sent, fits).action, SHOT);
        assert_eq!(bench.tables.dropped(DropReason::TooBig), 0);
        let error = bench.run_aggregated(&sent, fits + 1).redirected();
        assert_eq!(error.kind, kind(f));
    }
    fn a_containers_packet_too_big_for_the_tunnel_is_answered(f) {
        let mut bench = Bench::new("from_container");
        let (own, other) = (bench.ifindex, bench.other);
        bench.tables.config(Node::overlay(), other, other);
        bench.tables.endpoint(f.app(2), APP, 2, own);
        bench.tables.endpoint(f.app(4), APP, 4, 0);
        let sent = Frame::udp((f.app(2), 4_000), (f.app(4), 80));
        let sized = |size: usize| Frame { payload: vec![7; size - headers(f) - 8], ..sent.clone() };
        assert_eq!(bench.run(&sized(MTU)).redirected().ip(), sized(MTU).ip());
        let verdict = bench.run(&sized(MTU + 1));
        let error = verdict.redirected();
        assert_eq!((error.source.ip(), error.destination.ip()), (f.app(4), f.app(2)));
        assert_eq!((error.kind.clone(), reported_mtu(f, &verdict.bytes)), (kind(f), MTU));
        assert_eq!(error.quoted(), (sent.source, sent.destination));
    }
    fn a_reply_too_big_for_the_tunnel_is_answered(f) {
        let mut node = Node::new();
        let a = node.a;
        node.tables.endpoint(f.ingress(2), INGRESS, 2, a);
        node.tables.endpoint(Node::other_node(), INGRESS, 0, 0);
        node.tables.ingress_task(2, None, f.ingress(2), 2);
        node.tables.port(8_053, UDP, 53, WEB, &[2]);
        let request = Frame::udp((f.outside(9), 40_000), (f.outside(2), 8_053));
        node.forward(Port::Tunnel, &Frame::geneve(Node::other_node(), Node::overlay(), 2, &request));
        let answer = Frame::udp((f.ingress(2), 53), (f.outside(9), 40_000));
        let answer = Frame { payload: vec![7; INNER_MTU - headers(f) - 7], ..answer };
        let (port, error) = node.forward(Port::ContainerA, &answer);
        assert_eq!((port, error.kind.clone()), (Port::ContainerA, kind(f)));
        assert_eq!(error.quoted(), (answer.source, answer.destination));
    }
    fn a_clients_kernel_learns_the_path_mtu(f) {
        let mut node = Node::new();
        node.configure(Port::Outside, f.outside(9), f.outside(1));
        node.tables.node_address(f.outside(1));
        node.tables.ingress_task(6, Some(Node::other_node()), f.ingress(6), 6);
        node.tables.port(8_053, UDP, 53, WEB, &[6]);
        let (any, published): (_, SocketAddr) = (f.any(), (f.outside(1), 8_053).into());
        let size = 1_500 - headers(f) - 8;
        node.run(Port::Outside, move || {
            let socket = UdpSocket::bind(any).expect("a socket");
            socket.connect(published).expect("connected");
            // Linux sets "don't fragment" on UDP while it fits the known path MTU.
            eventually("the sender gets an error", || socket.send(&vec![0; size]).is_err());
        });
    }
}

#[test]
fn an_ipv4_datagram_that_may_be_fragmented_goes_through() {
    isolated(|| {
        let f = Family::V4;
        let bytes = fragmentable(&datagram(f, INNER_MTU + 100));
        let verdict = uplink(f).run_bytes(&bytes);
        verdict.redirected().inner();
    });
}
