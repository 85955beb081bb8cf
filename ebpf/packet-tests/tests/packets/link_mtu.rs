//! Packets fit the interface by which they leave, even if it is narrower than the containers.
use shoal_maps::{DropReason, EgressInterface};
use shoal_packet_tests::{
    ACK, Bench, Family, Frame, Kind, Node, Port, SYN, in_both_families, ip, isolated,
};

use crate::{
    egress::{bench, far},
    path_mtu::{fragmentable, headers, kind, reported_mtu},
};

const INGRESS: u64 = 3;
const WEB: u64 = 100;
const TCP: u8 = 6;
const UDP: u8 = 17;
const NARROW: usize = 1_300;

fn narrow(f: Family) -> EgressInterface {
    EgressInterface {
        address: f.outside(1).into(),
        link_header: 14,
        is_inward: 0,
        mtu: NARROW as u32,
    }
}

/// The largest segment that fits.
fn segment(f: Family) -> Option<u16> {
    Some((NARROW - headers(f) - 20) as u16)
}

/// Gives a datagram or a ping this size from the IP header on.
pub(crate) fn sized(f: Family, frame: &Frame, size: usize) -> Frame {
    Frame { payload: vec![7; size - headers(f) - 8], ..frame.clone() }
}

fn syn_ack(syn: Frame) -> Frame {
    let Kind::Tcp { options, .. } = syn.kind else { panic!("not TCP") };
    Frame { kind: Kind::Tcp { flags: SYN | ACK, options }, ..syn }
}

/// 8080/tcp and 8053/udp are published at a narrow uplink. Task 2 is container A, and task 6 runs on
/// the other node.
fn publishing(f: Family, task: u32) -> Node {
    let mut node = Node::new();
    let tables = &mut node.tables;
    tables.node_address(f.outside(1));
    tables.narrow_interface(node.uplink, narrow(f));
    tables.endpoint(f.ingress(2), INGRESS, 2, node.a);
    tables.endpoint(Node::other_node(), INGRESS, 0, 0);
    tables.ingress_task(2, None, f.ingress(2), 2);
    tables.ingress_task(6, Some(Node::other_node()), f.ingress(6), 6);
    tables.port(8_080, TCP, 80, WEB, &[task]);
    tables.port(8_053, UDP, 53, WEB, &[task]);
    node
}

/// Containers leave by a narrow uplink.
fn leaving(f: Family, interface: EgressInterface) -> Bench {
    let mut bench = bench(f, 100);
    ip(&format!("link set two mtu {NARROW}"));
    bench.tables.narrow_interface(bench.other, interface);
    bench
}

fn from_other_node(reply: &Frame) -> Frame {
    Frame::geneve(Node::other_node(), Node::overlay(), 0, reply)
}

in_both_families! {
    fn a_local_task_learns_that_its_reply_does_not_fit(f) {
        let mut node = publishing(f, 2);
        let client = (f.outside(9), 40_000);
        node.forward(Port::Outside, &Frame::udp(client, (f.outside(1), 8_053)));
        let reply = Frame::udp((f.ingress(2), 53), client);
        assert_eq!(node.forward(Port::ContainerA, &sized(f, &reply, NARROW)).0, Port::Outside);
        let (port, error) = node.forward(Port::ContainerA, &sized(f, &reply, NARROW + 1));
        assert_eq!((port, error.kind.clone()), (Port::ContainerA, kind(f)));
        assert_eq!(error.quoted(), (reply.source, reply.destination));
        assert_eq!(node.tables.dropped(DropReason::TooBig), 1);
    }
    fn a_task_on_another_node_learns_that_its_reply_does_not_fit(f) {
        let mut node = publishing(f, 6);
        let client = (f.outside(9), 40_000);
        node.forward(Port::Outside, &Frame::udp(client, (f.outside(1), 8_053)));
        let reply = Frame::udp((f.outside(1), 8_053), client);
        let fitting = from_other_node(&sized(f, &reply, NARROW));
        assert_eq!(node.forward(Port::Tunnel, &fitting).0, Port::Outside);
        let (port, outer) = node.forward(Port::Tunnel, &from_other_node(&sized(f, &reply, NARROW + 1)));
        let (key, error) = outer.inner();
        assert_eq!((port, key, error.kind.clone()), (Port::Tunnel, 6, kind(f)));
        assert_eq!(error.quoted(), (reply.source, reply.destination));
    }
    fn both_ends_of_a_published_connection_get_segments_that_fit(f) {
        let mut node = publishing(f, 2);
        let client = (f.outside(9), 40_000);
        let published = (f.outside(1), 8_080);
        let (_, syn) = node.forward(Port::Outside, &Frame::syn(client, published, 8_960));
        assert_eq!(syn.mss(), segment(f));
        let answer = syn_ack(Frame::syn((f.ingress(2), 80), client, 1_360));
        assert_eq!(node.forward(Port::ContainerA, &answer).1.mss(), segment(f));
        let modest = Frame::syn((f.outside(9), 40_001), published, 1_000);
        assert_eq!(node.forward(Port::Outside, &modest).1.mss(), Some(1_000));
    }
    fn the_entry_node_lowers_the_segment_size_for_a_task_on_another_node(f) {
        let mut node = publishing(f, 6);
        let client = (f.outside(9), 40_000);
        let published = (f.outside(1), 8_080);
        let (_, outer) = node.forward(Port::Outside, &Frame::syn(client, published, 8_960));
        assert_eq!(outer.inner().1.mss(), segment(f));
        let answer = from_other_node(&syn_ack(Frame::syn(published, client, 1_360)));
        assert_eq!(node.forward(Port::Tunnel, &answer).1.mss(), segment(f));
    }
    fn a_narrow_interface_does_not_limit_the_clients_of_a_wide_one(f) {
        let mut node = publishing(f, 2);
        node.tables.narrow_interface(node.uplink, EgressInterface { mtu: 1_500, ..narrow(f) });
        node.tables.narrow_interface(node.b, narrow(f));
        let client = (f.outside(9), 40_000);
        let syn = Frame::syn(client, (f.outside(1), 8_080), 8_960);
        assert_eq!(node.forward(Port::Outside, &syn).1.mss(), Some(8_960));
        node.forward(Port::Outside, &Frame::udp(client, (f.outside(1), 8_053)));
        let reply = sized(f, &Frame::udp((f.ingress(2), 53), client), 1_420);
        assert_eq!(node.forward(Port::ContainerA, &reply).0, Port::Outside);
    }
    fn a_reply_by_the_hosts_route_must_fit_the_interface_of_that_route(f) {
        let mut node = publishing(f, 2);
        node.route_outside();
        let wire = node.second_uplink(f.db(1), f.db(9));
        node.tables.stub(wire.ifindex, f.db(9));
        let client = (far(f), 40_000);
        wire.send(&Frame::udp(client, (f.db(1), 8_053)));
        assert_eq!(node.watch_one().0, Port::ContainerA);
        let reply = Frame::udp((f.ingress(2), 53), client);
        assert_eq!(node.forward(Port::ContainerA, &sized(f, &reply, NARROW)).0, Port::Outside);
        let (port, error) = node.forward(Port::ContainerA, &sized(f, &reply, NARROW + 1));
        assert_eq!((port, error.kind), (Port::ContainerA, kind(f)));
    }
    fn an_outbound_connection_offers_segments_that_fit(f) {
        let sent = Frame::syn((f.app(2), 4_000), (far(f), 443), 1_360);
        assert_eq!(leaving(f, narrow(f)).run(&sent).redirected().mss(), segment(f));
    }
    fn an_outbound_ping_that_does_not_fit_is_answered(f) {
        let mut bench = leaving(f, narrow(f));
        let ping = Frame::ping(f.app(2), far(f));
        assert_eq!(bench.run(&sized(f, &ping, NARROW)).redirected().kind, ping.kind);
        assert_eq!(bench.run(&sized(f, &ping, NARROW + 1)).redirected().kind, kind(f));
    }
}

#[test]
fn an_outbound_datagram_that_may_be_fragmented_is_answered_too() {
    isolated(|| {
        let f = Family::V4;
        let mut bench = leaving(f, narrow(f));
        let sent = Frame::udp((f.app(2), 4_000), (far(f), 53));
        for _ in ["a new flow", "a known one"] {
            let verdict = bench.run_bytes(&fragmentable(&sized(f, &sent, NARROW + 1)));
            assert_eq!(verdict.redirected().kind, kind(f));
            assert_eq!(reported_mtu(f, &verdict.bytes), NARROW);
            let left = bench.run_bytes(&fragmentable(&sized(f, &sent, NARROW)));
            assert_eq!(left.redirected().kind, Kind::Udp);
        }
    });
}

#[test]
fn a_datagram_that_may_be_fragmented_enters_a_tunnel_whole() {
    isolated(|| {
        let f = Family::V4;
        let mut bench = leaving(f, EgressInterface { link_header: 0, ..narrow(f) });
        let sent = sized(f, &Frame::udp((f.app(2), 4_000), (far(f), 53)), NARROW + 1);
        assert_eq!(bench.run_bytes(&fragmentable(&sent)).redirected().kind, Kind::Udp);
        assert_eq!(bench.run(&sent).redirected().kind, kind(f));
    });
}
