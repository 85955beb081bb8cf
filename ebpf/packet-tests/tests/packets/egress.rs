//! Packets that leave the cluster, and their replies, under `BPF_PROG_TEST_RUN`.
use std::{
    collections::BTreeSet,
    net::{IpAddr, TcpListener, UdpSocket},
};

use shoal_maps::{Address, ConnectionState, DropReason, Flow, FlowKey, HOST_VETH_MACS};
use shoal_packet_tests::{
    ACK, Bench, Family, Frame, Kind, RST, add_address, allow_route_lookups, in_both_families, ip,
    isolated, local_mac,
};
use shoal_test_support::eventually;

const APP: u64 = 1;
const DB: u64 = 2;
pub(crate) const FIRST: u16 = 20_000;

/// The containers are `app(2)` and `app(3)`, tasks 2 and 3. The node is `outside(1)` and has routes
/// to its own link and to that of [`far`].
pub(crate) fn bench(f: Family, ports: u16) -> Bench {
    let mut bench = Bench::new("from_container");
    let (here, uplink) = (bench.ifindex, bench.other);
    let tables = &mut bench.tables;
    tables.config(Family::V4.ingress(201), uplink, uplink);
    for host in [2, 3] {
        tables.endpoint(f.app(host), APP, host.into(), here);
        tables.outbound(f.app(host));
    }
    tables.subnet(f.db(0));
    tables.masquerade(0, FIRST, ports);
    let node = f.outside(1);
    tables.egress_interface(uplink, node);
    tables.node_address(node);
    allow_route_lookups();
    for interface in ["one", "two"] {
        ip(&format!("link set {interface} up"));
    }
    add_address(node, f.bits(), "two");
    let beyond = if f == Family::V4 { "203.0.113.0/24" } else { "2001:db8:113::/64" };
    ip(&format!("route add {beyond} via {}", f.outside(254)));
    bench
}

/// A host beyond the node's own link.
pub(crate) fn far(f: Family) -> IpAddr {
    match f {
        Family::V4 => "203.0.113.7",
        Family::V6 => "2001:db8:113::7",
    }
    .parse()
    .expect("an address")
}

fn key(from: (IpAddr, u16), to: (IpAddr, u16), protocol: u8) -> FlowKey {
    FlowKey {
        source: from.0.into(),
        destination: to.0.into(),
        source_port: from.1.to_be_bytes(),
        destination_port: to.1.to_be_bytes(),
        protocol,
        pad: [0; 3],
    }
}

/// Makes all flows as old as if no packet had arrived since the machine started.
fn age_all(bench: &mut Bench) {
    let mut flows = bench.tables.hash::<FlowKey, Flow>("FLOWS");
    let all: Vec<_> = flows.iter().map(|entry| entry.expect("an entry")).collect();
    for (key, flow) in all {
        flows.insert(&key, &Flow { seen: 0, ..flow }, 0).expect("room");
    }
}

in_both_families! {
    fn tcp_leaves_with_the_nodes_address_and_its_own_port(f) {
        let mut bench = bench(f, 100);
        let sent = Frame::syn((f.app(2), 4_000), (f.outside(9), 443), 1_380);
        let got = bench.run(&sent).redirected();
        assert_eq!((got.source.ip(), got.destination), (f.outside(1), sent.destination));
        assert_eq!(got.source.port(), 4_000);
        assert_eq!((got.kind, got.numbers), (sent.kind, sent.numbers));
    }
    fn udp_and_ping_leave_too(f) {
        let mut bench = bench(f, 100);
        for sent in [
            Frame::udp((f.app(2), 4_000), (far(f), 53)),
            Frame::ping(f.app(2), far(f)),
        ] {
            let got = bench.run(&sent).redirected();
            assert_eq!((got.source.ip(), got.destination), (f.outside(1), sent.destination));
            let expected = if sent.kind == Kind::Udp { 4_000..4_001 } else { FIRST..FIRST + 100 };
            assert!(expected.contains(&got.source.port()), "{got:?}");
            assert_eq!(got.payload, sent.payload);
        }
    }
    fn a_flow_keeps_its_port(f) {
        let mut bench = bench(f, 1_000);
        for first in [
            Frame::syn((f.app(2), 4_000), (f.outside(9), 443), 1_380),
            Frame::udp((f.app(2), 4_000), (f.outside(9), 443)),
            Frame::ping(f.app(2), f.outside(9)),
        ] {
            let port = bench.run(&first).redirected().source.port();
            assert_eq!(bench.run(&first).redirected().source.port(), port, "sent again");
            if let Kind::Tcp { .. } = first.kind {
                let next = Frame::tcp((f.app(2), 4_000), (f.outside(9), 443));
                assert_eq!(bench.run(&next).redirected().source.port(), port);
            }
        }
    }
    fn a_socket_whose_port_is_not_free_has_one_other_port_for_all_destinations(f) {
        let mut bench = bench(f, 1_000);
        bench.tables.port(4_000, 17, 53, 100, &[]);
        let ports: BTreeSet<u16> = (9..40)
            .map(|host| Frame::udp((f.app(2), 4_000), (f.outside(host), host.into())))
            .map(|sent| bench.run(&sent).redirected().source.port())
            .collect();
        assert_eq!(ports.len(), 1, "{ports:?}");
    }
    fn flows_to_one_destination_never_share_a_port(f) {
        let mut bench = bench(f, 64);
        let ports: BTreeSet<u16> = (1..=32)
            .map(|port| Frame::udp((f.app(2 + port as u8 % 2), 1 + port / 2), (f.outside(9), 53)))
            .map(|sent| bench.run(&sent).redirected().source.port())
            .collect();
        assert_eq!(ports.len(), 32);
    }
    fn a_reply_reaches_the_container(f) {
        let mut bench = bench(f, 100);
        for sent in [
            Frame::syn((f.app(2), 4_000), (far(f), 443), 1_380),
            Frame::udp((f.app(2), 4_000), (far(f), 53)),
            Frame::ping(f.app(2), far(f)),
        ] {
            bench.switch("from_container");
            let left = bench.run(&sent).redirected();
            let (kind, from, to) = match sent.kind {
                Kind::Icmp { .. } => {
                    let reply = if f == Family::V4 { [0, 0] } else { [129, 0] };
                    // The identifier of a ping is the frame's source port.
                    let id = left.source.port();
                    (Kind::Icmp { kind: reply }, (far(f), id), (f.outside(1), 0))
                }
                kind => (kind, (far(f), left.destination.port()), (f.outside(1), left.source.port())),
            };
            bench.switch("from_uplink");
            let got = bench.run(&Frame::new(from, to, kind.clone())).redirected();
            let ping = matches!(kind, Kind::Icmp { .. });
            let port = if ping { got.source.port() } else { got.destination.port() };
            assert_eq!((got.destination.ip(), port), (f.app(2), sent.source.port()));
            assert_eq!((got.source.ip(), got.to), (far(f), local_mac(bench.ifindex)));
        }
    }
    fn a_reply_by_another_interface_reaches_the_container_too(f) {
        let mut bench = bench(f, 100);
        let left = bench.run(&Frame::udp((f.app(2), 4_000), (far(f), 53))).redirected();
        bench.switch("from_uplink");
        let got = bench.run(&Frame::udp((far(f), 53), (f.outside(1), left.source.port())));
        assert_eq!(got.redirected().destination, (f.app(2), 4_000).into());
        let other = Frame::udp((far(f), 54), (f.outside(1), left.source.port()));
        bench.expect_pass(&other.ethernet());
    }
    fn a_reply_without_a_flow_is_left_to_the_host(f) {
        let mut bench = bench(f, 100);
        let left = bench.run(&Frame::udp((f.app(2), 4_000), (far(f), 53))).redirected();
        bench.switch("from_uplink");
        let port = left.source.port();
        for (from, to) in [((far(f), 54), port), ((f.outside(9), 53), port), ((far(f), 53), port ^ 1)] {
            bench.expect_pass(&Frame::udp(from, (f.outside(1), to)).ethernet());
        }
        let tcp = Frame::tcp((far(f), 53), (f.outside(1), port));
        bench.expect_pass(&tcp.ethernet());
    }
    fn replies_to_a_removed_container_are_left_to_the_host(f) {
        let mut bench = bench(f, 100);
        let left = bench.run(&Frame::udp((f.app(2), 4_000), (far(f), 53))).redirected();
        let answer = Frame::udp((far(f), 53), (f.outside(1), left.source.port()));
        bench.switch("from_uplink");
        let here = bench.ifindex;
        bench.tables.endpoint(f.app(2), APP, 99, here);
        bench.expect_pass(&answer.ethernet());
        bench.tables.remove("ENDPOINTS", f.app(2));
        bench.expect_pass(&answer.ethernet());
    }
    fn the_next_container_with_the_address_inherits_no_flow(f) {
        let mut bench = bench(f, 100);
        let sent = Frame::udp((f.app(2), 4_000), (far(f), 53));
        bench.run(&sent).redirected();
        let here = bench.ifindex;
        bench.tables.endpoint(f.app(2), APP, 99, here);
        bench.expect_refusal(&sent, DropReason::Internal);
    }
    fn a_subnet_is_hidden_only_from_the_containers_on_it(f) {
        let mut bench = bench(f, 100);
        ip(&format!("route add default via {}", f.outside(254)));
        let (here, syn) = (bench.other, |to| Frame::syn((f.app(2), 4_000), (to, 80), 1_380));
        bench.expect_drop(&syn(f.app(99)), DropReason::NoEndpoint);
        bench.expect_drop(&Frame::ping(f.app(2), f.app(99)), DropReason::NoEndpoint);
        // In the routing mesh's subnet each service has a network of its own.
        bench.tables.endpoint(f.app(7), DB, 7, here);
        bench.expect_drop(&syn(f.app(7)), DropReason::OtherNetwork);
        bench.tables.endpoint(f.db(6), DB, 6, here);
        bench.tables.vip(f.db(100), 100, DB, &[(f.db(6), 6)]);
        for machine in [f.db(5), f.db(6), f.db(100)] {
            for sent in [syn(machine), Frame::ping(f.app(2), machine)] {
                let got = bench.run(&sent).redirected();
                assert_eq!((got.source.ip(), got.destination.ip(), got.to), (f.outside(1), machine, [0; 6]));
            }
        }
    }
    fn a_container_on_internal_networks_does_not_get_out(f) {
        let mut bench = bench(f, 100);
        let here = bench.ifindex;
        bench.tables.endpoint(f.app(4), APP, 4, here);
        for sent in [
            Frame::syn((f.app(4), 4_000), (f.outside(9), 443), 1_380),
            Frame::udp((f.app(4), 4_000), (f.outside(1), 53)),
        ] {
            bench.expect_refusal(&sent, DropReason::Internal);
        }
        bench.expect_drop(&Frame::ping(f.app(4), far(f)), DropReason::Internal);
    }
    fn host_local_and_multicast_addresses_are_unroutable(f) {
        let mut bench = bench(f, 100);
        ip(&format!("route add default via {}", f.outside(254)));
        let addresses = match f {
            Family::V4 => ["0.1.2.3", "224.0.0.251", "127.0.0.1", "255.255.255.255", "0.0.0.0"],
            Family::V6 => ["fe80::1", "ff02::fb", "::1", "::", "ff0e::1"],
        };
        for address in addresses {
            let sent = Frame::udp((f.app(2), 4_000), (address.parse().unwrap(), 53));
            bench.expect_drop(&sent, DropReason::Unroutable);
        }
    }
    fn addresses_of_translators_and_reserved_ones_leave_by_the_hosts_routes(f) {
        let mut bench = bench(f, 100);
        let addresses = match f {
            Family::V4 => ["240.0.0.1", "255.255.255.254"],
            // NAT64, well-known and local (RFC 6052, RFC 8215).
            Family::V6 => ["64:ff9b::198.51.100.7", "64:ff9b:1::1"],
        };
        ip(&format!("route add default via {}", f.outside(254)));
        for address in addresses {
            let sent = Frame::syn((f.app(2), 4_000), (address.parse().unwrap(), 443), 1_380);
            assert_eq!(bench.run(&sent).redirected().source.ip(), f.outside(1));
        }
    }
    fn containers_reach_nothing_without_a_route_of_the_host(f) {
        let mut bench = bench(f, 100);
        let nowhere = if f == Family::V4 { "198.18.0.1" } else { "2001:db8:999::1" };
        let sent = Frame::syn((f.app(2), 4_000), (nowhere.parse().unwrap(), 443), 1_380);
        bench.expect_refusal(&sent, DropReason::Unroutable);
    }
    fn a_node_without_an_address_of_the_family_has_no_egress(f) {
        let mut bench = bench(f, 100);
        let (uplink, version) = (bench.other, if f == Family::V4 { 4 } else { 6 });
        let key = shoal_maps::EgressInterfaceKey { ifindex: uplink, version };
        bench.tables.hash::<_, shoal_maps::EgressInterface>("EGRESS_LINKS").remove(&key).unwrap();
        bench.expect_refusal(&Frame::syn((f.app(2), 4_000), (far(f), 443), 1_380), DropReason::Unroutable);
    }
    fn containers_cannot_follow_the_hosts_routes_to_other_containers(f) {
        let mut bench = bench(f, 100);
        let syn = |port| Frame::syn((f.app(2), port), (far(f), 443), 1_380);
        bench.run(&syn(4_000)).redirected();
        let version = if f == Family::V4 { 4 } else { 6 };
        let key = shoal_maps::EgressInterfaceKey { ifindex: bench.other, version };
        let mut links = bench.tables.hash::<_, shoal_maps::EgressInterface>("EGRESS_LINKS");
        let outward = links.get(&key, 0).unwrap();
        links.insert(&key, &shoal_maps::EgressInterface { is_inward: 1, ..outward }, 0).unwrap();
        bench.expect_refusal(&syn(4_001), DropReason::Unroutable);
    }
    fn a_protocol_that_cannot_be_masqueraded_is_unroutable(f) {
        let mut bench = bench(f, 100);
        let sent = Frame::udp((f.app(2), 4_000), (far(f), 53)).ethernet();
        let at = if f == Family::V4 { 14 + 9 } else { 14 + 6 };
        for protocol in [2, 33, 51, 136] {
            let mut bytes = sent.clone();
            bytes[at] = protocol;
            bench.expect_drop_bytes(&bytes, DropReason::Unroutable);
        }
        let kind = if f == Family::V4 { [3, 3] } else { [1, 4] };
        let error = Frame::new((f.app(2), 0), (far(f), 0), Kind::Icmp { kind });
        bench.expect_drop(&error, DropReason::Unroutable);
    }
    fn without_a_free_port_to_a_destination_packets_are_dropped_as_no_port(f) {
        let mut bench = bench(f, 1);
        let first = Frame::udp((f.app(2), FIRST), (far(f), 53));
        assert_eq!(bench.run(&first).redirected().source.port(), FIRST);
        bench.expect_refusal(&Frame::udp((f.app(3), FIRST), (far(f), 53)), DropReason::NoPort);
        let elsewhere = Frame::udp((f.app(3), FIRST), (far(f), 54));
        assert_eq!(bench.run(&elsewhere).redirected().source.port(), FIRST);
        assert_eq!(bench.run(&first).redirected().source.port(), FIRST, "the first goes on");
    }
    fn the_port_of_an_ended_connection_is_reused(f) {
        let mut bench = bench(f, 1);
        // The timeout of an open connection is days, longer than the machine has run.
        bench.tables.timeout(ConnectionState::Close, 10);
        let (to, mss) = ((far(f), 443), 1_380);
        bench.run(&Frame::syn((f.app(2), FIRST), to, mss)).redirected();
        bench.run(&Frame::tcp((f.app(2), FIRST), to)).redirected();
        let other = Frame::syn((f.app(3), FIRST), to, mss);
        age_all(&mut bench);
        bench.expect_refusal(&other, DropReason::NoPort);
        let last = Kind::Tcp { flags: RST | ACK, options: vec![] };
        bench.run(&Frame::new((f.app(2), FIRST), to, last)).redirected();
        bench.expect_refusal(&other, DropReason::NoPort);
        age_all(&mut bench);
        assert_eq!(bench.run(&other).redirected().source.port(), FIRST);
    }
    fn a_published_port_is_taken_only_if_there_is_no_other(f) {
        let mut bench = bench(f, 100);
        bench.tables.port(FIRST, 17, 53, 100, &[]);
        let port = |bench: &mut Bench, sent| bench.run(&sent).redirected().source.port();
        assert_ne!(port(&mut bench, Frame::udp((f.app(2), FIRST), (far(f), 53))), FIRST);
        assert_eq!(port(&mut bench, Frame::syn((f.app(2), FIRST), (far(f), 53), 1_380)), FIRST);
        bench.tables.masquerade(0, FIRST, 1);
        assert_eq!(port(&mut bench, Frame::udp((f.app(2), 5_000), (far(f), 54))), 5_000);
        assert_eq!(port(&mut bench, Frame::udp((f.app(3), 5_000), (far(f), 54))), FIRST);
    }
    fn a_port_of_the_hosts_own_sockets_is_not_taken(f) {
        let mut bench = bench(f, 1);
        let listener = TcpListener::bind((f.any().ip(), FIRST)).unwrap();
        let socket = UdpSocket::bind((f.any().ip(), FIRST)).unwrap();
        let tcp = Frame::syn((f.app(2), FIRST), (far(f), 443), 1_380);
        let udp = Frame::udp((f.app(2), FIRST), (far(f), 53));
        bench.expect_refusal(&tcp, DropReason::NoPort);
        bench.expect_refusal(&udp, DropReason::NoPort);
        drop((listener, socket));
        // Another test's child process holds copies of the sockets until it starts its program.
        for frame in [tcp, udp] {
            eventually("the port is used", || bench.run(&frame).redirected().destination == frame.destination);
        }
    }
    fn a_server_sends_from_its_published_port_and_no_other_container_does(f) {
        let mut bench = bench(f, 100);
        bench.tables.host_port(5_060, 17, 5_060, (f.app(2), 2));
        // The daemon holds the port.
        let _socket = UdpSocket::bind((f.any().ip(), 5_060)).unwrap();
        let mut port = |host| bench.run(&Frame::udp((f.app(host), 5_060), (far(f), 5_060))).redirected().source.port();
        assert!((FIRST..FIRST + 100).contains(&port(3)));
        assert_eq!(port(2), 5_060);
    }
    fn a_container_to_which_the_host_has_a_route_keeps_its_address_there(f) {
        let mut bench = bench(f, 100);
        bench.tables.host_route(f.app(2));
        bench.tables.node_address(f.app(1));
        bench.tables.port(8_080, 6, 80, 100, &[]);
        for sent in [
            Frame::syn((f.app(2), 4_000), (f.outside(1), 22), 1_380),
            Frame::syn((f.app(2), 4_000), (f.app(1), 22), 1_380),
            // An answer to a process of the host, whose port has the number of a published one.
            Frame::tcp((f.app(2), 80), (f.app(1), 8_080)),
            Frame::udp((f.app(2), 4_000), (f.app(1), 53)),
            Frame::ping(f.app(2), f.app(1)),
        ] {
            let got = bench.run(&sent).redirected();
            assert_eq!((got.source, got.destination), (sent.source, sent.destination));
            assert_eq!([got.to, got.from], HOST_VETH_MACS);
        }
        let sent = Frame::syn((f.app(2), 4_000), (f.app(1), 8_080), 1_380);
        let got = bench.run(&sent).redirected();
        assert_eq!((got.source.ip(), got.destination), (f.app(1), sent.destination));
    }
    fn the_host_reaches_containers_to_which_it_has_a_route(f) {
        let mut bench = bench(f, 100);
        bench.switch("from_link");
        let host_veth = bench.ifindex;
        bench.tables.masquerade(host_veth, FIRST, 100);
        bench.tables.egress_interface(host_veth, f.outside(1));
        bench.tables.host_route(f.app(2));
        bench.tables.node_address(f.app(1));
        for sent in [
            Frame::syn((f.app(1), 40_000), (f.app(2), 80), 1_380),
            Frame::udp((f.outside(1), 40_000), (f.app(2), FIRST)),
            Frame::ping(f.app(1), f.app(2)),
        ] {
            let got = bench.run(&sent).redirected();
            assert_eq!((got.source, got.destination), (sent.source, sent.destination));
            assert_eq!(got.to, local_mac(host_veth));
        }
        for (from, to) in [(f.app(1), f.app(3)), (f.outside(9), f.app(2))] {
            bench.expect_drop(&Frame::tcp((from, 40_000), (to, 80)), DropReason::NoFlow);
        }
    }
    fn the_nodes_own_published_port_is_reached_as_if_from_outside(f) {
        let mut bench = bench(f, 100);
        bench.tables.port(8_080, 6, 80, 100, &[]);
        let sent = Frame::syn((f.app(2), 4_000), (f.outside(1), 8_080), 1_380);
        let got = bench.run(&sent).redirected();
        assert_eq!((got.source.ip(), got.destination), (f.outside(1), sent.destination));
    }
}

#[test]
fn a_fragmented_datagram_leaves_once_its_first_fragment_was_seen() {
    isolated(|| {
        let f = Family::V4;
        let mut bench = bench(f, 100);
        let fragment = |field: u16| {
            let mut bytes = Frame::udp((f.app(2), 4_000), (far(f), 53)).ethernet();
            bytes[20..22].copy_from_slice(&field.to_be_bytes());
            bytes
        };
        bench.expect_drop_bytes(&fragment(0x0010), DropReason::Fragment);
        for field in [0x2000, 0x0010] {
            let got = bench.run_bytes(&fragment(field));
            assert_eq!(got.action, shoal_packet_tests::REDIRECT);
            assert_eq!(got.bytes[26..30], [192, 0, 2, 1], "the node's address");
        }
    });
}

#[test]
fn an_error_about_what_a_container_sent_reaches_it() {
    isolated(|| {
        let f = Family::V4;
        let mut bench = bench(f, 100);
        let sent = Frame::udp((f.app(2), 4_000), (far(f), 53));
        let left = bench.run(&sent).redirected();
        bench.switch("from_uplink");
        // "Fragmentation needed" from a router on the path (RFC 792).
        let kind = Kind::Icmp { kind: [3, 4] };
        let payload = left.ip()[..28].to_vec();
        let error = Frame { payload, ..Frame::new((f.outside(254), 0), (f.outside(1), 0), kind) };
        let got = bench.run(&error).redirected();
        assert_eq!((got.source.ip(), got.destination.ip()), (f.outside(254), f.app(2)));
        assert_eq!(got.payload[12..22], sent.ip()[12..22], "its own addresses and port are quoted");
    });
}

#[test]
fn a_packet_from_the_host_veth_without_a_flow_is_dropped() {
    isolated(|| {
        let f = Family::V4;
        let mut bench = bench(f, 100);
        bench.switch("from_link");
        let host_veth = bench.ifindex;
        bench.tables.masquerade(host_veth, FIRST, 100);
        let sent = Frame::tcp((f.outside(1), 22), ("169.254.83.104".parse().unwrap(), FIRST));
        bench.expect_drop(&sent, DropReason::NoFlow);
    });
}

#[test]
fn an_entry_of_the_table_names_the_container_and_the_interface() {
    isolated(|| {
        let f = Family::V4;
        let mut bench = bench(f, 100);
        let sent = ((f.app(2), 4_000), (far(f), 53));
        let left = bench.run(&Frame::udp(sent.0, sent.1)).redirected();
        let uplink = bench.other;
        let flows = bench.tables.hash::<FlowKey, Flow>("FLOWS");
        let out = flows.get(&key(sent.0, sent.1, 17), 0).unwrap();
        assert_eq!((out.address, out.task), (Address::from(f.outside(1)), 2));
        assert_eq!((out.ingress_task, out.port), (uplink, left.source.port().to_be_bytes()));
        let back = key(sent.1, (f.outside(1), left.source.port()), 17);
        let back = flows.get(&back, 0).unwrap();
        assert_eq!((back.address, back.port), (Address::from(f.app(2)), 4_000_u16.to_be_bytes()));
    });
}
