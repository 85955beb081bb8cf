//! Packets with fragments, IP options, extension headers, VLAN tags or without checksums.
use shoal_maps::DropReason;
use shoal_packet_tests::{Bench, Family, Frame, Kind, Node, Port, in_both_families, isolated};
use shoal_test_support::PATIENCE;

const APP: u64 = 1;
const INGRESS: u64 = 3;
const WEB: u64 = 100;
const UDP: u8 = 17;

/// 8053/udp is published for task 7 on this node or 8 on another one.
fn uplink(family: Family, task: u32) -> Bench {
    let mut bench = Bench::new("from_uplink");
    let (own, other) = (bench.ifindex, bench.other);
    let tables = &mut bench.tables;
    tables.config(Node::overlay(), other, own);
    tables.node_address(family.outside(1));
    tables.endpoint(family.ingress(7), INGRESS, 7, other);
    tables.ingress_task(7, None, family.ingress(7), 7);
    tables.ingress_task(8, Some(Node::other_node()), family.ingress(8), 8);
    tables.port(8_053, UDP, 53, WEB, &[task]);
    bench
}

fn question(family: Family) -> Frame {
    let frame = Frame::udp((family.outside(9), 40_000), (family.outside(1), 8_053));
    Frame { payload: (0..200).collect(), ..frame }
}

/// Inserts bytes behind the IP header: IPv4 options, or an extension header whose first byte is the
/// next header's type.
fn with_header(frame: &Frame, kind: u8, header: &[u8]) -> Vec<u8> {
    let mut bytes = frame.ethernet();
    if frame.source.is_ipv4() {
        bytes.splice(34..34, header.iter().copied());
        let words = (20 + header.len()) / 4;
        let old = bytes[14..34].to_vec();
        bytes[14] = 0x40 | words as u8;
        let length = (bytes.len() - 14) as u16;
        bytes[16..18].copy_from_slice(&length.to_be_bytes());
        assert_ne!(old, bytes[14..34]);
        bytes[24..26].copy_from_slice(&[0, 0]);
        let mut sum: u32 = bytes[14..34 + header.len()]
            .chunks(2)
            .map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]])))
            .sum();
        while sum > 0xffff {
            sum = (sum & 0xffff) + (sum >> 16);
        }
        bytes[24..26].copy_from_slice(&(!(sum as u16)).to_be_bytes());
    } else {
        let mut header = header.to_vec();
        header[0] = std::mem::replace(&mut bytes[20], kind);
        bytes.splice(54..54, header);
        let length = (bytes.len() - 54) as u16;
        bytes[18..20].copy_from_slice(&length.to_be_bytes());
    }
    bytes
}

in_both_families! {
    fn fragments_of_a_datagram_reach_the_same_task_of_a_published_port(f) {
        let mut bench = uplink(f, 7);
        let fragments = question(f).fragments(77, 64).map(|fragment| bench.run_bytes(&fragment));
        assert_eq!(fragments.each_ref().map(|fragment| fragment.action), [shoal_packet_tests::REDIRECT; 2]);
        let whole = Frame::reassembled([&fragments[0].bytes, &fragments[1].bytes]);
        let expected = Frame { destination: (f.ingress(7), 53).into(), ..question(f) };
        assert_eq!((whole.source, whole.destination), (expected.source, expected.destination));
        assert_eq!(whole.payload, expected.payload);
        assert_eq!(bench.tables.stats(7).expect("statistics").connections, 1);
    }
    fn fragments_for_another_nodes_task_travel_in_geneve(f) {
        let mut bench = uplink(f, 8);
        for fragment in question(f).fragments(77, 64) {
            let verdict = bench.run_bytes(&fragment);
            assert_eq!(verdict.action, shoal_packet_tests::REDIRECT);
            // Behind the Ethernet, IPv4, UDP and Geneve headers.
            assert_eq!(verdict.bytes[14 + 36..], fragment[14..]);
        }
    }
    fn a_fragment_without_its_first_one_is_left_to_the_host(f) {
        let mut bench = uplink(f, 7);
        let [_, second] = question(f).fragments(78, 64);
        bench.expect_pass(&second);
    }
    fn fragments_of_other_ports_pass_unchanged(f) {
        let mut bench = uplink(f, 7);
        let own = Frame { destination: (f.outside(1), 9_999).into(), ..question(f) };
        own.fragments(79, 64).iter().for_each(|fragment| bench.expect_pass(fragment));
    }
    fn fragments_to_a_vip_reach_its_backend_and_those_of_the_reply_come_from_the_vip(f) {
        let mut bench = Bench::new("from_container");
        let (own, other) = (bench.ifindex, bench.other);
        bench.tables.config(Node::overlay(), other, other);
        bench.tables.endpoint(f.app(2), APP, 2, own);
        bench.tables.endpoint(f.app(3), APP, 3, other);
        bench.tables.vip(f.app(100), WEB, APP, &[(f.app(3), 3)]);
        let request = Frame { payload: vec![5; 200], ..Frame::udp((f.app(2), 4_000), (f.app(100), 53)) };
        let [early, late] = [request.fragments(5, 64), request.fragments(6, 64)];
        bench.expect_drop_bytes(&early[1], DropReason::Fragment);
        let fragments = late.map(|fragment| bench.run_bytes(&fragment));
        let whole = Frame::reassembled([&fragments[0].bytes, &fragments[1].bytes]);
        assert_eq!((whole.destination, whole.payload), ((f.app(3), 53).into(), request.payload.clone()));
        (bench.ifindex, bench.other) = (other, own);
        let answer = Frame { payload: vec![6; 200], ..Frame::udp((f.app(3), 53), (f.app(2), 4_000)) };
        let fragments = answer.fragments(9, 64).map(|fragment| bench.run_bytes(&fragment));
        let whole = Frame::reassembled([&fragments[0].bytes, &fragments[1].bytes]);
        assert_eq!((whole.source, whole.payload), (request.destination, answer.payload));
    }
    fn fragments_out_of_geneve_reach_the_task(f) {
        let mut node = Node::new();
        let a = node.a;
        node.tables.endpoint(f.ingress(2), INGRESS, 2, a);
        node.tables.endpoint(Node::other_node(), INGRESS, 0, 0);
        node.tables.ingress_task(2, None, f.ingress(2), 2);
        node.tables.port(8_053, UDP, 53, WEB, &[2]);
        node.configure(Port::ContainerA, f.ingress(2), f.ingress(1));
        let address = std::net::SocketAddr::new(f.ingress(2), 53);
        let socket = node.run(Port::ContainerA, move || {
            let socket = std::net::UdpSocket::bind(address).expect("a socket");
            socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
            socket
        });
        let request = Frame { destination: (f.outside(2), 8_053).into(), ..question(f) };
        for fragment in request.fragments(80, 64) {
            node.send_inside(2, &fragment[14..]);
        }
        let mut bytes = [0; 300];
        let (length, from) = socket.recv_from(&mut bytes).expect("the whole datagram");
        assert_eq!((&bytes[..length], from), (&request.payload[..], request.source));
    }
    fn options_and_extension_headers_are_kept_by_translation(f) {
        // IPv4: "no operation". IPv6: destination options and hop-by-hop options, both of padding.
        let mut bench = uplink(f, 7);
        for kind in [60, 0] {
            let header = if f == Family::V4 { &[1, 1, 1, 0][..] } else { &[0, 0, 1, 4, 0, 0, 0, 0] };
            let verdict = bench.run_bytes(&with_header(&question(f), kind, header));
            assert_eq!(verdict.action, shoal_packet_tests::REDIRECT);
            let ports = if f == Family::V4 { 14 + 24 } else { 14 + 48 };
            assert_eq!(verdict.bytes[ports + 2..ports + 4], 53_u16.to_be_bytes());
            assert_eq!(verdict.bytes[ports + 8..], question(f).payload);
        }
    }
    fn a_tag_with_only_a_priority_is_no_vlan(f) {
        let mut node = Node::new();
        let a = node.a;
        node.tables.endpoint(f.ingress(2), INGRESS, 2, a);
        node.tables.node_address(f.outside(1));
        node.tables.ingress_task(2, None, f.ingress(2), 2);
        node.tables.ingress_task(6, Some(Node::other_node()), f.ingress(6), 6);
        node.tables.port(8_053, UDP, 53, WEB, &[2]);
        let (port, got) = node.send_tagged(&question(f), 0x6000).expect("it comes out");
        assert_eq!((port, got.destination), (Port::ContainerA, (f.ingress(2), 53).into()));
        node.tables.port(8_053, UDP, 53, WEB, &[6]);
        let other = Frame { source: (f.outside(9), 40_001).into(), ..question(f) };
        let (port, outer) = node.send_tagged(&other, 0x6000).expect("it comes out");
        assert_eq!((port, outer.inner().1.ip()), (Port::Tunnel, other.ip()));
        assert_eq!(node.send_tagged(&question(f), 5), None, "of another interface");
    }
}

#[test]
fn udp_without_a_checksum_stays_without_one_through_a_published_port() {
    isolated(|| {
        let mut bench = uplink(Family::V4, 7);
        let mut sent = Frame { kind: Kind::UdpUnchecked, ..question(Family::V4) };
        assert_eq!(bench.run(&sent).redirected().kind, Kind::UdpUnchecked);
        bench.tables.port(8_053, UDP, 53, WEB, &[8]);
        sent.source.set_port(40_001);
        let (_, inner) = bench.run(&sent).redirected().inner();
        assert_eq!(inner.ip(), sent.ip());
    });
}
