//! Containers' packets follow the host's routes, rules and addresses.
use std::net::IpAddr;

use shoal_maps::{DropReason, NO_LINK_LOCAL, RESOLVERS};
use shoal_packet_tests::{
    ACK, Bench, Family, Frame, Kind, RST, add_address, in_both_families, ip, isolated,
};

use crate::egress::{FIRST, bench, far};

/// Runs `ip` for a family.
fn ip_of(f: Family, arguments: &str) {
    ip(&format!("{} {arguments}", if f == Family::V4 { "-4" } else { "-6" }));
}

/// Another address of the node, in a subnet of its own.
fn second(f: Family) -> IpAddr {
    if f == Family::V4 { "100.64.0.1" } else { "fd7a::1" }.parse().expect("an address")
}

/// Makes the interface `one` a VPN with the address [`second`], which table 52 leads to.
fn add_vpn(bench: &mut Bench, f: Family) {
    add_address(second(f), f.bits(), "one");
    ip("link set one mtu 1280");
    let vpn = bench.ifindex;
    bench.tables.egress_interface(vpn, second(f));
    bench.tables.node_address(second(f));
    ip_of(f, &format!("route add {} dev one src {} table 52", far(f), second(f)));
    ip_of(f, "rule add lookup 52");
}

/// The packet's bytes with another time to live.
fn with_time_to_live(frame: &Frame, time: u8) -> Vec<u8> {
    let mut bytes = frame.ethernet();
    if frame.source.is_ipv6() {
        bytes[14 + 7] = time;
        return bytes;
    }
    let old = u16::from_be_bytes([bytes[24], bytes[25]]);
    let sum = u32::from(old) + (u32::from(bytes[22] - time) << 8);
    bytes[22] = time;
    bytes[24..26].copy_from_slice(&(sum as u16 + (sum >> 16) as u16).to_be_bytes());
    bytes
}

in_both_families! {
    fn a_datagram_takes_a_vpn_that_has_come_up_since_the_first_one(f) {
        let mut bench = bench(f, 100);
        let sent = Frame::udp((f.app(2), 4_000), (far(f), 53));
        assert_eq!(bench.run(&sent).redirected().source.ip(), f.outside(1));
        add_vpn(&mut bench, f);
        assert_eq!(bench.run(&sent).redirected().source, (second(f), 4_000).into());
    }
    fn a_rule_that_forbids_the_host_a_destination_forbids_it_to_open_connections_too(f) {
        let mut bench = bench(f, 100);
        let to = (far(f), 443);
        bench.run(&Frame::syn((f.app(2), 4_000), to, 1_380)).redirected();
        ip_of(f, "rule add iif lo ipproto 6 dport 443 prohibit");
        bench.expect_refusal(&Frame::tcp((f.app(2), 4_000), to), DropReason::Unroutable);
        bench.run(&Frame::udp((f.app(2), 4_000), to)).redirected();
    }
    fn a_rule_for_a_containers_address_leads_its_packets_alone_into_a_vpn(f) {
        let mut bench = bench(f, 100);
        add_vpn(&mut bench, f);
        ip_of(f, "rule del lookup 52");
        ip_of(f, &format!("rule add from {} lookup 52", f.app(3)));
        let (from, to) = ((f.app(2), 4_000), (far(f), 443));
        assert_eq!(bench.run(&Frame::syn(from, to, 1_380)).redirected().source.ip(), f.outside(1));
        ip_of(f, &format!("rule add from {} lookup 52", f.app(2)));
        let from = (f.app(2), 4_001);
        assert_eq!(bench.run(&Frame::syn(from, to, 1_380)).redirected().source.ip(), second(f));
        // Only the VPN has so small an MTU.
        let large = bench.run(&Frame { payload: vec![0; 1_300], ..Frame::tcp(from, to) });
        assert!(matches!(large.redirected().kind, Kind::Icmp { .. }));
        ip_of(f, &format!("rule add from {} prohibit", f.app(2)));
        bench.expect_refusal(&Frame::tcp(from, to), DropReason::Unroutable);
        bench.expect_refusal(&Frame::udp(from, to), DropReason::Unroutable);
    }
    fn a_packet_has_the_source_address_of_its_route(f) {
        let mut bench = bench(f, 100);
        add_address(second(f), f.bits(), "two");
        ip_of(f, &format!("route add {} via {} src {}", far(f), f.outside(254), second(f)));
        // Only kernels before 6.7 read it.
        let uplink = bench.other;
        bench.tables.source(uplink, far(f), second(f));
        for (to, source) in [(far(f), second(f)), (f.outside(9), f.outside(1))] {
            let sent = Frame::udp((f.app(2), 4_000), (to, 53));
            assert_eq!(bench.run(&sent).redirected().source.ip(), source);
        }
    }
    fn when_its_address_is_gone_udp_gets_the_new_one_and_tcp_a_reset(f) {
        let mut bench = bench(f, 100);
        let (from, to) = ((f.app(2), 4_000), (f.outside(9), 443));
        for first in [Frame::udp(from, to), Frame::syn(from, to, 1_380)] {
            bench.run(&first).redirected();
        }
        ip(&format!("address del {}/{} dev two", f.outside(1), f.bits()));
        add_address(f.outside(2), f.bits(), "two");
        let uplink = bench.other;
        bench.tables.remove("NODE_ADDRESSES", f.outside(1));
        bench.tables.egress_interface(uplink, f.outside(2));
        assert_eq!(bench.run(&Frame::udp(from, to)).redirected().source.ip(), f.outside(2));
        let reset = bench.run(&Frame::tcp(from, to)).redirected();
        assert!(matches!(reset.kind, Kind::Tcp { flags, .. } if flags & !ACK == RST), "{reset:?}");
    }
    fn a_segment_that_does_not_fit_a_vpn_is_answered_with_its_mtu(f) {
        let mut bench = bench(f, 100);
        add_vpn(&mut bench, f);
        let (from, to) = ((f.app(2), 4_000), (far(f), 443));
        bench.run(&Frame::syn(from, to, 1_380)).redirected();
        let got = bench.run(&Frame { payload: vec![0; 1_300], ..Frame::tcp(from, to) });
        let (kind, header) = if f == Family::V4 { ([3, 4], 20) } else { ([2, 0], 40) };
        assert_eq!(got.redirected().kind, Kind::Icmp { kind });
        assert_eq!(got.bytes[14 + header + 6..][..2], 1_280_u16.to_be_bytes());
    }
    fn the_time_to_live_falls_in_both_directions(f) {
        let mut bench = bench(f, 100);
        let at = if f == Family::V4 { 14 + 8 } else { 14 + 7 };
        let sent = Frame::udp((f.app(2), 4_000), (far(f), 53));
        for _ in ["a new flow", "a known one"] {
            let error = bench.run_bytes(&with_time_to_live(&sent, 1)).redirected();
            let kind = if f == Family::V4 { [11, 0] } else { [3, 0] };
            assert_eq!((error.source.ip(), error.kind), (f.outside(1), Kind::Icmp { kind }));
            let left = bench.run_bytes(&with_time_to_live(&sent, 9));
            assert_eq!((left.bytes[at], left.redirected().destination), (8, sent.destination));
        }
        bench.switch("from_uplink");
        let answer = Frame::udp((far(f), 53), (f.outside(1), 4_000));
        bench.expect_drop_bytes(&with_time_to_live(&answer, 1), DropReason::Unroutable);
        assert_eq!(bench.run_bytes(&with_time_to_live(&answer, 2)).bytes[at], 1);
    }
    fn the_gateway_stands_for_the_host_in_both_directions(f) {
        let mut bench = bench(f, 100);
        let (host_veth, seen_as) = (bench.ifindex, second(f));
        bench.tables.masquerade(host_veth, FIRST, 100);
        bench.tables.egress_interface(host_veth, seen_as);
        bench.tables.gateway(f.app(1), f.outside(1));
        let sent = Frame::udp((f.app(2), 4_000), (f.app(1), 53));
        for _ in ["a new flow", "a known one"] {
            let got = bench.run(&sent).redirected();
            assert_eq!((got.source.ip(), got.destination), (seen_as, (f.outside(1), 53).into()));
        }
        bench.switch("from_link");
        let got = bench.run(&Frame::udp((f.outside(1), 53), (seen_as, 4_000))).redirected();
        assert_eq!((got.source, got.destination), (sent.destination, sent.source));
    }
    fn a_socket_of_the_host_that_gets_a_flows_port_leaves_from_another_one(f) {
        let mut bench = bench(f, 100);
        let (own, to) = ((f.outside(1), 4_000), (far(f), 53));
        bench.run(&Frame::udp((f.app(2), 4_000), to)).redirected();
        bench.switch("to_link");
        bench.expect_pass(&Frame::udp(own, (far(f), 54)).ethernet());
        let left = Frame::from_ethernet(&bench.run(&Frame::udp(own, to)).bytes).source;
        assert!((FIRST..FIRST + 100).contains(&left.port()), "{left}");
        assert_eq!(Frame::from_ethernet(&bench.run(&Frame::udp(own, to)).bytes).source, left);
        bench.switch("from_uplink");
        let answer = bench.run(&Frame::udp(to, (own.0, left.port())));
        let passed = (answer.action, Frame::from_ethernet(&answer.bytes).destination);
        assert_eq!(passed, (shoal_packet_tests::PASS, own.into()));
        assert_eq!(bench.run(&Frame::udp(to, own)).redirected().destination.ip(), f.app(2));
    }
}

#[test]
fn link_local_addresses_are_reached_unless_that_is_forbidden() {
    isolated(|| {
        let f = Family::V4;
        let mut bench = bench(f, 100);
        ip("route add 169.254.77.7 dev two");
        let sent = Frame::syn((f.app(2), 4_000), ([169, 254, 77, 7].into(), 80), 1_380);
        assert_eq!(bench.run(&sent).redirected().source.ip(), f.outside(1));
        bench.tables.change_masquerade(|masquerade| masquerade.flags = NO_LINK_LOCAL);
        bench.expect_refusal(&sent, DropReason::Internal);
    });
}

/// A test run hands the packet to the program alone, so nothing is sent to these addresses.
#[test]
fn metadata_services_are_forbidden_with_link_local_addresses_and_their_neighbours_are_not() {
    let of_v4 = [
        ("169.254.169.254", "169.255.169.254"),
        ("100.100.100.200", "100.100.100.100"),
        ("168.63.129.16", "168.63.129.17"),
    ];
    let of_v6 = [
        ("fd00:ec2::254", "fd00:ec2::253"),
        ("fd00:c1::a9fe:a9fe", "fd00:c2::a9fe:a9fe"),
        ("fd20:ce::254", "fd20:ce:1::254"),
        ("fd00:a9fe:a9fe::1", "fd00:a9fe:a9fe::2"),
        ("fd00:42::42", "fd00:42::6464:64c8"),
    ];
    for (f, rows) in [(Family::V4, &of_v4[..]), (Family::V6, &of_v6)] {
        isolated(|| {
            let mut bench = bench(f, 100);
            ip(&format!("route add default via {}", f.outside(254)));
            let syn = |to: &str| Frame::syn((f.app(2), 4_000), (to.parse().unwrap(), 80), 1_380);
            for (metadata, _) in rows {
                assert_eq!(bench.run(&syn(metadata)).redirected().source.ip(), f.outside(1));
            }
            bench.tables.change_masquerade(|masquerade| masquerade.flags = NO_LINK_LOCAL);
            for (metadata, neighbour) in rows {
                bench.expect_refusal(&syn(metadata), DropReason::Internal);
                assert_eq!(bench.run(&syn(neighbour)).redirected().source.ip(), f.outside(1));
            }
        });
    }
}

#[test]
fn a_forbidden_address_is_open_only_for_dns_and_only_if_it_is_the_hosts_resolver() {
    isolated(|| {
        let f = Family::V4;
        let mut bench = bench(f, 100);
        ip(&format!("route add default via {}", f.outside(254)));
        let resolver = IpAddr::from([169, 254, 77, 7]);
        let other = IpAddr::from([169, 254, 77, 8]);
        bench.tables.change_masquerade(|masquerade| masquerade.flags = NO_LINK_LOCAL);
        bench.tables.source(RESOLVERS, resolver, resolver);
        let from = (f.app(2), 4_000);
        for query in [Frame::udp(from, (resolver, 53)), Frame::syn(from, (resolver, 53), 1_380)] {
            assert_eq!(bench.run(&query).redirected().source.ip(), f.outside(1));
        }
        // The second port is 53 in the other byte order.
        for to in [(resolver, 80), (resolver, 13_568), (other, 53)] {
            bench.expect_refusal(&Frame::syn(from, to, 1_380), DropReason::Internal);
        }
        bench.expect_refusal(
            &Frame::syn((f.app(2), 53), (resolver, 80), 1_380),
            DropReason::Internal,
        );
    });
}
