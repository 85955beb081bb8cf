//! Unusual and invalid packets under `BPF_PROG_TEST_RUN`. Each table is about one program and one
//! subject; each row is a packet with its expected outcome.
use parking_lot::MutexGuard;
use std::{net::IpAddr, sync::LazyLock};

use shoal_maps::{
    Address,
    DropReason::{self, *},
    IngressTask,
};
use shoal_packet_tests::{
    ACK, Bench, FIN, Family, Frame, Kind, PASS, REDIRECT, RST, SHOT, SYN, SharedBench,
    in_both_families, isolated,
};

const INGRESS: u64 = 3;
const APP: u64 = 1;
const WEB: u64 = 100;
const TCP: u8 = 6;
const UDP: u8 = 17;
/// Length of an Ethernet header.
const LINK: usize = 14;

/// Outcome of a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    /// Left to the host unchanged.
    Untouched,
    /// Dropped and counted once, for this reason.
    Dropped(DropReason),
    /// Forwarded.
    Forwarded,
}

/// A row's name, its packet from the Ethernet header on, and the expected outcome.
type Row = (&'static str, Vec<u8>, Outcome);

/// Runs all rows and lists those with another outcome.
fn check(bench: &mut Bench, rows: Vec<Row>) {
    let count = |bench: &mut Bench| {
        shoal_maps::DROP_REASONS.map(|(reason, _)| (reason, bench.tables.dropped(reason)))
    };
    let mut wrong = vec![];
    for (name, bytes, outcome) in rows {
        let before = count(bench);
        let verdict = bench.run_bytes(&bytes);
        let after = count(bench);
        let counted: Vec<_> = before.iter().zip(&after).filter(|(a, b)| a != b).collect();
        let found = match (verdict.action, &counted[..]) {
            (PASS, []) if verdict.bytes == bytes => Some(Outcome::Untouched),
            (REDIRECT, []) => Some(Outcome::Forwarded),
            (SHOT, [(a, b)]) if a.1 + 1 == b.1 => Some(Outcome::Dropped(a.0)),
            _ => None,
        };
        if found != Some(outcome) {
            wrong.push(format!(
                "{name}: {found:?} instead of {outcome:?} ({verdict:02x?}, {counted:?})"
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The sender is `app(2)`. `app(3)` is on the same node, `app(4)` on another one, and `app(100)` is
/// a VIP.
static CONTAINER: LazyLock<SharedBench> = LazyLock::new(|| {
    SharedBench::new("from_container", |bench| {
        let (here, other) = (bench.ifindex, bench.other);
        let tables = &mut bench.tables;
        tables.config(Family::V4.ingress(201), other, other);
        for (service, f) in (WEB..).zip([Family::V4, Family::V6]) {
            tables.endpoint(f.app(2), APP, 2, here);
            tables.endpoint(f.app(3), APP, 3, other);
            tables.endpoint(f.app(4), APP, 4, 0);
            tables.vip(f.app(100), service, APP, &[(f.app(3), 3)]);
        }
    })
});

/// The node is `outside(1)`; 8080/tcp and 8053/udp belong to task 7 on this node.
static UPLINK: LazyLock<SharedBench> = LazyLock::new(|| {
    SharedBench::new("from_uplink", |bench| {
        let other = bench.other;
        let tables = &mut bench.tables;
        tables.config(Family::V4.ingress(201), other, bench.ifindex);
        for f in [Family::V4, Family::V6] {
            tables.node_address(f.outside(1));
            tables.endpoint(f.ingress(7), INGRESS, 7, other);
        }
        tables.ingress_task(7, None, Family::V4.ingress(7), 7);
        let both = IngressTask {
            node: Address::NONE,
            v4: Family::V4.ingress(7).into(),
            v6: Family::V6.ingress(7).into(),
            task: 7,
            stats: 7,
            port: [0; 2],
            pad: 0,
        };
        tables.hash("INGRESS_TASKS").insert(&7_u32, &both, 0).expect("INGRESS_TASKS");
        tables.port(8_080, TCP, 80, WEB, &[7]);
        tables.port(8_053, UDP, 53, WEB, &[7]);
    })
});

fn container() -> MutexGuard<'static, Bench> {
    CONTAINER.take()
}

fn uplink() -> MutexGuard<'static, Bench> {
    UPLINK.take()
}

fn to_neighbour(f: Family) -> Frame {
    Frame::tcp((f.app(2), 4_000), (f.app(3), 80))
}

fn to_vip(f: Family) -> Frame {
    Frame::tcp((f.app(2), 4_000), (f.app(100), 80))
}

fn to_port(f: Family) -> Frame {
    Frame::tcp((f.outside(9), 40_000), (f.outside(1), 8_080))
}

fn udp_to_port(f: Family) -> Frame {
    Frame::udp((f.outside(9), 40_000), (f.outside(1), 8_053))
}

/// Offset of the transport header.
fn transport(f: Family) -> usize {
    LINK + if f == Family::V4 { 20 } else { 40 }
}

/// The packet with other bytes at an offset.
fn with(frame: &Frame, at: usize, new: &[u8]) -> Vec<u8> {
    let mut bytes = frame.ethernet();
    bytes[at..at + new.len()].copy_from_slice(new);
    bytes
}

/// The IPv4 packet with options in its header and a valid checksum.
fn with_options(frame: &Frame, options: &[u8]) -> Vec<u8> {
    let mut bytes = frame.ethernet();
    bytes.splice(LINK + 20..LINK + 20, options.iter().copied());
    bytes[LINK] += options.len() as u8 / 4;
    let length = (bytes.len() - LINK) as u16;
    bytes[LINK + 2..LINK + 4].copy_from_slice(&length.to_be_bytes());
    bytes[LINK + 10..LINK + 12].fill(0);
    let sum: u32 = bytes[LINK..LINK + 20 + options.len()]
        .chunks(2)
        .map(|word| u32::from(u16::from_be_bytes([word[0], word[1]])))
        .sum();
    let sum = !((sum & 0xffff) + (sum >> 16)) as u16;
    bytes[LINK + 10..LINK + 12].copy_from_slice(&sum.to_be_bytes());
    bytes
}

/// The packet truncated to every length on which the kernel runs a program.
fn cut(frame: &Frame, f: Family, outcome: Outcome) -> Vec<Row> {
    let whole = frame.ethernet();
    (transport(f)..whole.len()).map(|end| ("cut", whole[..end].to_vec(), outcome)).collect()
}

in_both_families! {
    fn truncated_packets_are_dropped_from_containers_and_pass_from_outside(f) {
        check(&mut container(), cut(&to_neighbour(f), f, Outcome::Dropped(Malformed)));
        check(&mut container(), cut(&to_vip(f), f, Outcome::Dropped(Malformed)));
        check(&mut uplink(), cut(&to_port(f), f, Outcome::Untouched));
        check(&mut uplink(), cut(&udp_to_port(f), f, Outcome::Untouched));
    }
    fn every_combination_of_tcp_flags_reaches_the_task_and_only_a_syn_counts(f) {
        let mut bench = uplink();
        for flags in 0..=255 {
            let kind = Kind::Tcp { flags, options: vec![] };
            let sent = Frame { kind, source: (f.outside(9), 1_000 + u16::from(flags)).into(), ..to_port(f) };
            let before = bench.tables.stats(7).expect("statistics").connections;
            let got = bench.run(&sent).redirected();
            assert_eq!((got.destination, &got.kind), ((f.ingress(7), 80).into(), &sent.kind));
            let counted = bench.tables.stats(7).expect("statistics").connections - before;
            assert_eq!(counted, u64::from(flags & (SYN | ACK) == SYN), "flags {flags:#04x}");
        }
    }
    fn every_combination_of_tcp_flags_goes_through_a_vip(f) {
        let mut bench = container();
        for flags in 0..=255 {
            let kind = Kind::Tcp { flags, options: vec![] };
            let sent = Frame { kind, source: (f.app(2), 1_000 + u16::from(flags)).into(), ..to_vip(f) };
            let got = bench.run(&sent).redirected();
            assert_eq!((got.destination, got.kind), ((f.app(3), 80).into(), sent.kind));
        }
    }
    fn icmp_of_every_type_passes_from_outside_and_between_containers(f) {
        let kinds = || (0..=255).map(|kind| Kind::Icmp { kind: [kind, 0] });
        let outside = kinds().map(|kind| Frame::new((f.outside(9), 7), (f.outside(1), 0), kind));
        let rows = outside.map(|frame| ("from outside", frame.ethernet(), Outcome::Untouched));
        check(&mut uplink(), rows.collect());
        let inside = kinds().map(|kind| Frame::new((f.app(2), 7), (f.app(3), 0), kind));
        let rows = inside.map(|frame| ("to a neighbour", frame.ethernet(), Outcome::Forwarded));
        check(&mut container(), rows.collect());
    }
    fn a_vip_answers_no_icmp_but_echo_requests(f) {
        let echo = if f == Family::V4 { 8 } else { 128 };
        let rows = (0..=255).filter(|kind| *kind != echo).map(|kind| {
            let frame = Frame::new((f.app(2), 7), (f.app(100), 0), Kind::Icmp { kind: [kind, 0] });
            ("to a VIP", frame.ethernet(), Outcome::Dropped(NoEndpoint))
        });
        check(&mut container(), rows.collect());
    }
    fn protocols_without_ports_pass_from_outside_and_reach_no_backend(f) {
        let at = LINK + if f == Family::V4 { 9 } else { 6 };
        let known = [0, 1, 6, 17, 43, 44, 58, 60];
        let others = || (0..=255_u8).filter(|protocol| !known.contains(protocol));
        let rows = others().map(|p| ("from outside", with(&to_port(f), at, &[p]), Outcome::Untouched));
        check(&mut uplink(), rows.collect());
        let rows = others().map(|p| ("to a VIP", with(&to_vip(f), at, &[p]), Outcome::Dropped(NoBackend)));
        check(&mut container(), rows.collect());
        let rows = others().map(|p| ("to a neighbour", with(&to_neighbour(f), at, &[p]), Outcome::Forwarded));
        check(&mut container(), rows.collect());
    }
    fn hop_limits_are_unchanged(f) {
        let at = LINK + if f == Family::V4 { 8 } else { 7 };
        let mut bench = uplink();
        for hops in [0, 1, 2, 255] {
            let got = bench.run_bytes(&with(&to_port(f), at, &[hops]));
            assert_eq!((got.action, got.bytes[at]), (REDIRECT, hops));
        }
    }
    fn a_wrong_checksum_keeps_its_difference(f) {
        let at = transport(f) + 16;
        let stays = |mut bench: MutexGuard<'_, Bench>, sent: Frame| {
            let right = bench.run(&sent).redirected().ethernet();
            let mut bytes = sent.ethernet();
            bytes[at] ^= 1;
            let got = bench.run_bytes(&bytes);
            assert_eq!(got.action, REDIRECT);
            let differ: Vec<_> = (0..right.len()).filter(|i| right[*i] != got.bytes[*i]).collect();
            assert!(!differ.is_empty() && differ.iter().all(|i| (at..at + 2).contains(i)), "{differ:?}");
        };
        stays(uplink(), to_port(f));
        stays(container(), to_vip(f));
    }
    fn udp_lengths_are_left_to_the_receiver(f) {
        let at = transport(f) + 4;
        let lies = [0_u16, 7, 8, 9, 1_000, 65_535];
        let rows = lies.map(|lie| ("from outside", with(&udp_to_port(f), at, &lie.to_be_bytes()), Outcome::Forwarded));
        check(&mut uplink(), rows.to_vec());
        let sent = Frame::udp((f.app(2), 4_000), (f.app(100), 53));
        let rows = lies.map(|lie| ("to a VIP", with(&sent, at, &lie.to_be_bytes()), Outcome::Forwarded));
        check(&mut container(), rows.to_vec());
    }
    fn an_empty_datagram_is_forwarded(f) {
        let sent = Frame { payload: vec![], ..udp_to_port(f) };
        assert_eq!(uplink().run(&sent).redirected().payload, b"");
        let sent = Frame { payload: vec![], ..Frame::udp((f.app(2), 4_000), (f.app(100), 53)) };
        assert_eq!(container().run(&sent).redirected().payload, b"");
    }
    fn jumbo_frames_are_forwarded_whole(f) {
        let payload: Vec<u8> = (0..3_000).map(|i| (i % 251) as u8).collect();
        let sent = Frame { payload: payload.clone(), ..to_port(f) };
        assert!(uplink().run(&sent).redirected().payload == payload);
        let sent = Frame { payload: payload.clone(), ..to_vip(f) };
        assert!(container().run(&sent).redirected().payload == payload);
    }
    fn port_zero_is_an_ordinary_port(f) {
        let rows = vec![
            ("from port 0", Frame::tcp((f.outside(9), 0), (f.outside(1), 8_080)).ethernet(), Outcome::Forwarded),
            ("to port 0", Frame::tcp((f.outside(9), 9), (f.outside(1), 0)).ethernet(), Outcome::Untouched),
        ];
        check(&mut uplink(), rows);
        let rows = vec![
            ("from port 0 to a VIP", Frame::tcp((f.app(2), 0), (f.app(100), 80)).ethernet(), Outcome::Forwarded),
            ("to port 0 of a VIP", Frame::udp((f.app(2), 9), (f.app(100), 0)).ethernet(), Outcome::Forwarded),
        ];
        check(&mut container(), rows);
    }
    fn a_packet_from_its_own_destination_is_harmless(f) {
        let ends = (f.outside(1), 8_080);
        let rows = vec![
            ("SYN", Frame::syn(ends, ends, 1_460).ethernet(), Outcome::Dropped(SpoofedSource)),
            ("SYN again", Frame::syn(ends, ends, 1_460).ethernet(), Outcome::Dropped(SpoofedSource)),
            ("data", Frame::tcp(ends, ends).ethernet(), Outcome::Dropped(SpoofedSource)),
        ];
        check(&mut uplink(), rows);
        let itself = (f.app(2), 80);
        let rows = vec![
            ("a VIP's address", Frame::tcp((f.app(100), 80), (f.app(100), 80)).ethernet(), Outcome::Dropped(SpoofedSource)),
            ("its own", Frame::tcp(itself, itself).ethernet(), Outcome::Forwarded),
        ];
        check(&mut container(), rows);
    }
    fn padding_behind_a_packet_is_ignored(f) {
        let mut bench = container();
        let before = bench.tables.traffic(3).rx_bytes;
        let sent = to_neighbour(f);
        let mut bytes = sent.ethernet();
        bytes.extend([0; 20]);
        assert_eq!(bench.run_bytes(&bytes).action, REDIRECT);
        assert_eq!(bench.tables.traffic(3).rx_bytes - before, sent.ip().len() as u64);
    }
    fn broadcast_and_multicast_reach_the_host_and_no_container(f) {
        let groups = match f {
            Family::V4 => vec!["255.255.255.255", "224.0.0.1", "192.0.2.255", "0.0.0.0"],
            Family::V6 => vec!["ff02::1", "ff0e::1", "::"],
        };
        let addresses = || groups.iter().map(|text| text.parse().expect("an address"));
        let rows = addresses().map(|to| ("from outside", Frame::udp((f.outside(9), 68), (to, 8_053)).ethernet(), Outcome::Untouched));
        check(&mut uplink(), rows.collect());
        // For a container, the broadcast address of a subnet outside is an ordinary one.
        let beyond = addresses().filter(|to| *to != f.outside(255));
        let rows = beyond.map(|to| ("from a container", Frame::udp((f.app(2), 68), (to, 53)).ethernet(), Outcome::Dropped(Internal)));
        check(&mut container(), rows.collect());
        let rows = addresses().map(|from| ("from a group address", Frame::udp((from, 68), (f.app(3), 53)).ethernet(), Outcome::Dropped(SpoofedSource)));
        check(&mut container(), rows.collect());
    }
    fn a_reset_of_an_unknown_connection_is_forwarded_without_a_flow(f) {
        let mut bench = uplink();
        let before = bench.tables.stats(7);
        for flags in [RST, RST | ACK, FIN | ACK] {
            let kind = Kind::Tcp { flags, options: vec![] };
            let sent = Frame { kind, source: (f.outside(9), 50_000).into(), ..to_port(f) };
            bench.run(&sent).redirected();
        }
        assert_eq!(bench.tables.stats(7), before);
    }
}

#[test]
fn ipv4_options_are_kept() {
    isolated(|| {
        let f = Family::V4;
        // Router alert, record route, no operation, loose source route (RFC 791, 2113).
        let options: [&[u8]; 4] =
            [&[0x94, 4, 0, 0], &[7, 7, 4, 0, 0, 0, 0, 0], &[1; 40], &[0x83, 7, 4, 192, 0, 2, 5, 0]];
        let mut bench = uplink();
        for options in options {
            let got = bench.run_bytes(&with_options(&to_port(f), options));
            assert_eq!(got.action, REDIRECT);
            assert_eq!(got.bytes[LINK + 20..LINK + 20 + options.len()], *options);
            // Without the options it must again be a valid packet for the task.
            let mut bytes = got.bytes;
            bytes.drain(LINK + 20..LINK + 20 + options.len());
            let ports = &bytes[LINK + 20..LINK + 24];
            assert_eq!((&bytes[LINK + 16..LINK + 20], ports[3]), (&[10, 0, 0, 7][..], 80));
        }
        drop(bench);
        let rows = vec![("to a VIP", with_options(&to_vip(f), &[1; 4]), Outcome::Forwarded)];
        check(&mut container(), rows);
    });
}

#[test]
fn a_wrong_checksum_of_the_ipv4_header_stays_wrong() {
    isolated(|| {
        let f = Family::V4;
        let mut bench = uplink();
        let right = bench.run(&to_port(f)).redirected().ethernet();
        let mut bytes = to_port(f).ethernet();
        bytes[LINK + 10] ^= 1;
        let got = bench.run_bytes(&bytes);
        assert_eq!(got.action, REDIRECT);
        assert_ne!(got.bytes[LINK + 10..LINK + 12], right[LINK + 10..LINK + 12]);
    });
}

#[test]
fn contradictory_ipv4_headers() {
    isolated(|| {
        let f = Family::V4;
        let change = |frame: &Frame| {
            vec![
                ("header of 0 bytes", with(frame, LINK, &[0x40])),
                ("header of 16 bytes", with(frame, LINK, &[0x44])),
                ("header longer than the packet", with(frame, LINK, &[0x4f])),
                ("total length 0", with(frame, LINK + 2, &[0, 0])),
                ("total length below the header's", with(frame, LINK + 2, &[0, 19])),
                ("total length of the header alone", with(frame, LINK + 2, &[0, 20])),
                ("total length within the transport header", with(frame, LINK + 2, &[0, 39])),
                ("total length above what is there", with(frame, LINK + 2, &[0x10, 0])),
            ]
        };
        let malformed = Outcome::Dropped(Malformed);
        let rows = change(&to_neighbour(f)).into_iter().map(|(n, b)| (n, b, malformed));
        check(&mut container(), rows.collect());
        let rows = change(&to_port(f)).into_iter().map(|(n, b)| (n, b, Outcome::Untouched));
        check(&mut uplink(), rows.collect());
        let unknown = [("version 0", 0x05), ("version 5", 0x55), ("version 15", 0xf5)];
        let rows = unknown.map(|(name, version)| {
            (name, with(&to_neighbour(f), LINK, &[version]), Outcome::Dropped(NotIp))
        });
        check(&mut container(), rows.to_vec());
    });
}

#[test]
fn an_ipv4_address_inside_ipv6_reaches_nothing() {
    isolated(|| {
        // The tables store IPv4 addresses in this form, so such a packet could be mistaken for an
        // IPv4 one.
        let mapped = |address: IpAddr| match address {
            IpAddr::V4(v4) => v4.to_ipv6_mapped().into(),
            v6 => v6,
        };
        let f = Family::V4;
        // SYNs, because other TCP packets of unknown connections are answered with a reset.
        let frame =
            |from, to| Frame::syn((mapped(from), 4_000), (mapped(to), 80), 1_400).ethernet();
        let rows = vec![
            ("from a neighbour's", frame(f.app(3), f.app(2)), Outcome::Dropped(Malformed)),
            ("to an unknown address", frame(f.app(2), f.app(99)), Outcome::Dropped(Malformed)),
            ("to a VIP", frame(f.app(2), f.app(100)), Outcome::Dropped(Malformed)),
            ("out", frame(f.app(2), Family::V6.outside(9)), Outcome::Dropped(Malformed)),
            ("from IPv6", frame(Family::V6.app(2), f.app(3)), Outcome::Dropped(Malformed)),
        ];
        check(&mut container(), rows);
        // Else a client could pass for one that a service's list of addresses allows.
        let forged = with(&to_port(Family::V6), LINK + 8, &Address::from(f.outside(9)).0);
        check(&mut uplink(), vec![("to a published port", forged, Outcome::Untouched)]);
    });
}

#[test]
fn frames_that_are_not_ip() {
    isolated(|| {
        // ARP, MPLS, PPPoE, LLDP, IEEE 802.3 with a length, and zero.
        let types = [0x0806_u16, 0x8847, 0x8864, 0x88cc, 0x0040, 0];
        let rows = |outcome| {
            let frames = types.map(|ethertype| {
                (with(&to_port(Family::V4), LINK - 2, &ethertype.to_be_bytes()), outcome)
            });
            frames.map(|(bytes, outcome)| ("not IP", bytes, outcome)).to_vec()
        };
        check(&mut uplink(), rows(Outcome::Untouched));
        check(&mut container(), rows(Outcome::Dropped(NotIp)));
    });
}
