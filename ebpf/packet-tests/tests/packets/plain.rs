//! Plain packets to and from a peer in a trusted subnet.
mod offloads;

use std::{net::IpAddr, time::Duration};

use shoal_lb::PlainMaps;
use shoal_maps::{
    DropReason::{BadEncapsulation, Denied, OtherNetwork, SpoofedSource},
    FROM_TASK,
    plain::{ANSWER, Header, MESH, PROBE, PlainConfig, TASK, VERSION, overhead, token},
};
use shoal_packet_tests::{
    ACK, Family, Frame, Kind, Node, Port, SYN, in_both_families, ip, local_mac,
};

const TOKEN: u64 = token(0x1122_3344_5566_7788);
const PORT: u16 = 4_789;

/// The peer is host 9 outside, with the tasks 7. Task 8 is on a third node. `db` is encrypted.
struct Pair {
    node: Node,
    maps: PlainMaps,
    f: Family,
}

impl Pair {
    fn new(f: Family) -> Pair {
        let mut node = Node::new();
        node.plain_device(f);
        for inner in [Family::V4, Family::V6] {
            for (host, ifindex) in [(2, node.a), (7, 0), (8, 0)] {
                node.tables.endpoint(inner.app(host), 1, host.into(), ifindex);
                node.tables.endpoint(inner.db(host), 2, host.into(), ifindex);
            }
        }
        node.tables.endpoint(f.ingress(2), 3, 2, node.a);
        node.tables.endpoint(Node::other_node(), 3, 0, 0);
        node.tables.ingress_task(2, None, f.ingress(2), 2);
        node.tables.port(8_080, 6, 80, 100, &[2]);
        let maps = PlainMaps::take(&node.tables.object).expect("the maps work");
        let mut pair = Pair { node, maps, f };
        pair.configure(pair.node.uplink, 1_420, &[Family::app, Family::ingress]);
        pair.trust(TOKEN);
        pair
    }

    fn configure(&mut self, ifindex: u32, mtu: u16, networks: &[fn(Family, u8) -> IpAddr]) {
        let (address, port) = (self.f.outside(1).into(), PORT.to_be_bytes());
        let subnets =
            networks.iter().flat_map(|of| [Family::V4, Family::V6].map(|f| (of(f, 0), f.bits())));
        self.maps
            .configure(PlainConfig { address, ifindex, mtu, port }, &Vec::from_iter(subnets))
            .expect("the maps work");
    }

    fn trust(&mut self, token: u64) {
        let own = [Family::V4.app(7), Family::V6.app(7), self.f.db(7), Node::other_node()];
        self.maps
            .trust(self.f.outside(9), token, [10, 0, 0, 202].into(), own.into_iter())
            .expect("the maps work");
    }

    fn open(&self) {
        self.maps.set_open(self.f.outside(9), true);
    }

    /// Returns the one packet that comes out.
    #[track_caller]
    fn next(&self, at: Port) -> Vec<u8> {
        let mut seen = (0..20).flat_map(|_| self.node.seen_bytes(Duration::from_millis(100)));
        let (port, bytes) = seen.next().expect("a packet comes out");
        assert_eq!(port, at);
        bytes
    }

    #[track_caller]
    fn expect_plain(&self, kind: u8, task: u32, inner: &Frame) {
        let got = self.next(Port::Outside);
        assert_eq!(got[inner_at(self.f) - 22..], payload(kind, task, TOKEN, inner));
    }

    #[track_caller]
    fn expect_tunnel(&self, frame: &Frame) {
        self.node.send(Port::ContainerA, frame);
        self.next(Port::Tunnel);
    }
}

fn inner_at(f: Family) -> usize {
    14 + overhead(f == Family::V6) as usize
}

fn payload(kind: u8, task: u32, token: u64, inner: &Frame) -> Vec<u8> {
    let ethertype = if inner.source.is_ipv4() { [8, 0] } else { [0x86, 0xdd] };
    Header::new(kind, task, token, ethertype).datagram(&inner.ip())
}

fn from_host(f: Family, host: u8, payload: Vec<u8>) -> Frame {
    Frame { payload, ..Frame::udp((f.outside(host), 50_000), (f.outside(1), PORT)) }
}

fn syn(from: IpAddr, to: IpAddr) -> Frame {
    Frame::syn((from, 40_000), (to, 80), 1_360)
}

/// The congestion marks of the IP header at an offset.
fn ecn(bytes: &[u8], at: usize) -> u8 {
    (if bytes[at] >> 4 == 6 { bytes[at + 1] >> 4 } else { bytes[at + 1] }) & 3
}

fn mark(bytes: &mut [u8], at: usize, ecn: u8) {
    if bytes[at] >> 4 == 6 {
        bytes[at + 1] |= ecn << 4;
        return;
    }
    bytes[at + 1] |= ecn;
    let sum = u16::from_be_bytes([bytes[at + 10], bytes[at + 11]]) - u16::from(ecn);
    bytes[at + 10..][..2].copy_from_slice(&sum.to_be_bytes());
}

in_both_families! {
    fn a_packet_leaves_plain_only_on_an_open_path_by_the_uplink_and_from_a_network_that_allows_it(f) {
        let mut pair = Pair::new(f);
        let frame = syn(f.app(2), f.app(7));
        pair.expect_tunnel(&frame);
        for inner in [Family::V4, Family::V6].map(|f| syn(f.app(2), f.app(7))) {
            pair.open();
            pair.node.send(Port::ContainerA, &inner);
            pair.expect_plain(TASK, 0, &inner);
        }
        pair.expect_tunnel(&syn(f.db(2), f.db(7)));
        pair.expect_tunnel(&syn(f.app(2), f.app(8)));

        let mut capable = Frame { to: pair.node.mac_behind(Port::ContainerA), ..frame.clone() }.ethernet();
        mark(&mut capable, 14, 2);
        pair.open();
        pair.node.send_bytes(Port::ContainerA, &capable);
        assert_eq!(ecn(&pair.next(Port::Outside), 14), 2);

        // A narrow uplink.
        pair.configure(pair.node.uplink, 1_200, &[Family::app]);
        pair.open();
        pair.node.send(Port::ContainerA, &frame);
        let mss = Frame::from_ip(&pair.next(Port::Outside)[inner_at(f)..]).mss();
        assert_eq!(mss, Some(if f == Family::V4 { 1_160 } else { 1_140 }));
        pair.expect_tunnel(&Frame { payload: vec![0; 1_200], ..Frame::udp((f.app(2), 1), (f.app(7), 1)) });

        ip(&format!("route add {} dev task-b", f.outside(9)));
        pair.open();
        pair.expect_tunnel(&frame);
        ip(&format!("route delete {} dev task-b", f.outside(9)));
        pair.open();
        pair.maps.retain(|_| false);
        pair.expect_tunnel(&frame);
    }

    fn a_reply_whose_ip_header_is_in_a_page_is_addressed_to_its_client(f) {
        let mut pair = Pair::new(f);
        ip("link set uplink mtu 9000");
        pair.node.run(Port::Outside, || ip("link set eth0 mtu 9000"));
        pair.node.tables.node_address(f.outside(1));
        pair.node.tables.ingress_task(6, Some(Node::other_node()), f.ingress(6), 6);
        pair.node.tables.port(8_080, 6, 80, 100, &[6]);
        let client = (f.outside(8), 40_000);
        let published = (f.outside(1), 8_080);
        pair.node.send(Port::Outside, &Frame::syn(client, published, 1_200));
        pair.next(Port::Tunnel);

        let accepted = Frame::new(published, client, Kind::Tcp { flags: SYN | ACK, options: vec![] });
        // Like a card's driver, a packet socket puts most of a frame of this size into pages.
        let paged = Frame { payload: vec![0; 5_000], ..Frame::tcp(published, client) };
        for reply in [accepted, paged] {
            pair.node.send(Port::Outside, &from_host(f, 9, payload(MESH, FROM_TASK | 6, TOKEN, &reply)));
            let sent = pair.next(Port::Outside);
            assert_eq!(sent[..6], local_mac(pair.node.uplink));
            assert_eq!(sent[14..], reply.ip());
        }
    }

    fn a_plain_packet_is_taken_only_from_its_peer_on_the_uplink_with_all_checks(f) {
        let mut pair = Pair::new(f);
        let plain = |inner: &Frame| from_host(f, 9, payload(TASK, 0, TOKEN, inner));
        let good = syn(f.app(7), f.app(2));
        // The one of the other family goes through the device.
        for inner in [Family::V4, Family::V6].map(|f| syn(f.app(7), f.app(2))) {
            pair.node.send(Port::Outside, &plain(&inner));
            assert_eq!(pair.next(Port::ContainerA)[14..], inner.ip());
        }
        let mut capable = payload(TASK, 0, TOKEN, &good);
        mark(&mut capable, 22, 2);
        let mut congested = Frame { to: pair.node.mac_of_uplink(), ..from_host(f, 9, capable) }.ethernet();
        mark(&mut congested, 14, 3);
        pair.node.send_bytes(Port::Outside, &congested);
        assert_eq!(ecn(&pair.next(Port::ContainerA), 14), 3);

        for (frame, reason) in [
            (from_host(f, 8, payload(TASK, 0, TOKEN, &good)), SpoofedSource),
            (from_host(f, 9, payload(TASK, 0, token(1), &good)), SpoofedSource),
            (from_host(f, 9, payload(TASK, 0, 0, &good)), SpoofedSource),
            (plain(&syn(f.app(8), f.app(2))), SpoofedSource),
            (plain(&syn(f.db(7), f.db(2))), BadEncapsulation),
            (plain(&syn(f.app(7), f.db(2))), BadEncapsulation),
            (plain(&syn(f.app(7), f.ingress(2))), OtherNetwork),
        ] {
            pair.node.expect_drop(Port::Outside, &frame, reason);
        }

        let (client, published) = ((f.outside(77), 40_000), (f.outside(9), 8_080));
        let of_mesh = from_host(f, 9, payload(MESH, 2, TOKEN, &Frame::syn(client, published, 1_200)));
        assert_eq!(pair.node.forward(Port::Outside, &of_mesh).1.source, client.into());
        pair.open();
        pair.node.send(Port::ContainerA, &Frame::tcp((f.ingress(2), 80), client));
        pair.expect_plain(MESH, FROM_TASK | 2, &Frame::tcp(published, client));

        pair.configure(pair.node.b, 1_420, &[Family::app]);
        pair.node.expect_drop(Port::Outside, &plain(&good), SpoofedSource);
        pair.configure(pair.node.uplink, 1_420, &[Family::app]);
        pair.node.expect_drop(Port::Outside, &of_mesh, BadEncapsulation);

        let probe = from_host(f, 9, payload(PROBE, 0, TOKEN, &good));
        pair.node.send(Port::Outside, &probe);
        pair.expect_plain(ANSWER, VERSION - 1, &good);
        // With a replaced token the peer's packets are still taken, but its probes get no answer.
        pair.trust(token(2));
        pair.node.send(Port::Outside, &probe);
        assert_eq!(pair.node.forward(Port::Outside, &plain(&good)).0, Port::ContainerA);

        pair.trust(TOKEN);
        pair.node.tables.set_service(f.app(2), 100, true);
        pair.node.expect_drop(Port::Outside, &plain(&good), Denied);
        pair.maps.sweep(true).expect("the maps work");
        pair.node.expect_drop(Port::Outside, &plain(&good), SpoofedSource);
    }
}
