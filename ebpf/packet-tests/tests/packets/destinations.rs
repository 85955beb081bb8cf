//! What a service with a list may reach outside the cluster, and what is recorded of a watched one.
use std::net::IpAddr;

use aya::maps::LpmTrie;
use shoal_maps::{
    ANY_PORT, ClientBits, ClientKey, DropReason, EgressPolicy, EventVerdict, MAX_SEEN_OF_SERVICE,
    RESOLVED_LIFETIME, Resolved, ResolvedKey, SeenKey, SeenKind, Watch, prefix_list,
};
use shoal_packet_tests::{Bench, Family, Frame, REDIRECT, in_both_families, ip, isolated};

use crate::{
    by_address::{GRE, packet},
    egress::{FIRST, far},
};

const API: u64 = 100;
const OTHER: u64 = 101;
const NAME: u64 = 7;
const MINUTE: u64 = 60_000_000_000;

/// The container `app(2)` belongs to [`API`], which has an empty list.
fn bench(f: Family, watches: bool) -> Bench {
    let mut bench = crate::egress::bench(f, 100);
    let policy = EgressPolicy { service: API, task: 2, list: 0, watches: watches.into() };
    bench.tables.hash("EGRESS_POLICIES").insert(&bench.ifindex, &policy, 0).expect("room");
    bench.tables.hash("WATCHES").insert(&API, &Watch::default(), 0).expect("room");
    bench
}

fn resolve(bench: &mut Bench, key: ResolvedKey, until: u64) {
    bench.tables.hash("RESOLVED").insert(&key, &Resolved { until, name: NAME }, 0).expect("room");
}

fn answered(bench: &mut Bench, service: u64, address: IpAddr, port: u16) {
    let until = bench.tables.now() + MINUTE;
    resolve(bench, ResolvedKey::at(service, address.into(), port.to_be_bytes()), until);
    resolve(bench, ResolvedKey::of_name(service, address.into()), until);
}

fn list(bench: &mut Bench, prefix: (IpAddr, u8), port: u16) {
    let key = ClientKey::of_prefix(prefix_list(API, port.to_be_bytes()), prefix);
    let map = bench.tables.object.map_mut("ALLOWED_PREFIXES").expect("a map");
    let mut map: LpmTrie<_, ClientBits, u32> = map.try_into().expect("a trie");
    map.insert(&key.to_trie(), &1, 0).expect("room");
}

fn syn(f: Family, to: IpAddr, port: u16) -> Frame {
    Frame::syn((f.app(2), 4_000), (to, port), 1_380)
}

fn expect_sent(bench: &mut Bench, frame: &Frame) {
    let got = bench.run(frame).redirected();
    assert_ne!(got.destination.ip(), frame.source.ip(), "refused: {frame:?}");
}

fn seen(bench: &mut Bench) -> Vec<SeenKey> {
    let mut keys: Vec<_> = bench.tables.hash::<SeenKey, u64>("SEEN").keys().flatten().collect();
    keys.sort();
    keys
}

in_both_families! {
    fn with_an_empty_list_no_kind_of_packet_leaves(f) {
        let mut bench = bench(f, false);
        let datagram = Frame::udp((f.app(2), 4_000), (far(f), 53));
        for sent in [&syn(f, far(f), 443), &datagram, &syn(f, f.outside(1), 22)] {
            bench.expect_refusal(sent, DropReason::NotAllowed);
        }
        bench.expect_drop(&Frame::ping(f.app(2), far(f)), DropReason::NotAllowed);
        bench.expect_drop_bytes(&packet(GRE, f.app(2), far(f), 40), DropReason::NotAllowed);
        let before = bench.tables.dropped(DropReason::NotAllowed);
        for fragment in (Frame { payload: vec![7; 200], ..datagram }).fragments(9, 64) {
            bench.run_bytes(&fragment);
        }
        assert_eq!(bench.tables.dropped(DropReason::NotAllowed), before + 2);
        assert_eq!(bench.tables.entries("FLOWS"), 0);
    }
    fn an_answer_opens_its_address_at_the_listed_port_for_that_service(f) {
        let mut bench = bench(f, false);
        answered(&mut bench, API, far(f), 443);
        answered(&mut bench, OTHER, f.outside(9), 443);
        expect_sent(&mut bench, &syn(f, far(f), 443));
        expect_sent(&mut bench, &Frame::udp((f.app(2), 4_000), (far(f), 443)));
        bench.expect_refusal(&syn(f, far(f), 80), DropReason::NotAllowed);
        bench.expect_refusal(&syn(f, f.outside(9), 443), DropReason::NotAllowed);
        bench.expect_drop(&Frame::ping(f.app(2), far(f)), DropReason::NotAllowed);
        answered(&mut bench, API, far(f), 0);
        expect_sent(&mut bench, &Frame::ping(f.app(2), far(f)));
        assert_eq!(bench.run_bytes(&packet(GRE, f.app(2), far(f), 40)).action, REDIRECT);
    }
    fn a_connection_prolongs_an_answer_and_outlasts_it(f) {
        let mut bench = bench(f, false);
        answered(&mut bench, API, far(f), 443);
        expect_sent(&mut bench, &syn(f, far(f), 443));
        let key = ResolvedKey::at(API, far(f).into(), 443_u16.to_be_bytes());
        let prolonged: Resolved = bench.tables.hash("RESOLVED").get(&key, 0).unwrap();
        assert!(prolonged.until + MINUTE > bench.tables.now() + RESOLVED_LIFETIME);
        resolve(&mut bench, key, 1);
        expect_sent(&mut bench, &Frame::tcp((f.app(2), 4_000), (far(f), 443)));
        bench.expect_refusal(&syn(f, far(f), 443), DropReason::NotAllowed);
    }
    fn a_prefix_opens_its_addresses_and_none_of_the_other_family(f) {
        let mut bench = bench(f, false);
        let other = if f == Family::V4 { IpAddr::from([0_u8; 16]) } else { [0_u8; 4].into() };
        list(&mut bench, (other, 0), 0);
        list(&mut bench, (f.outside(0), f.bits()), 5_432);
        expect_sent(&mut bench, &syn(f, f.outside(9), 5_432));
        bench.expect_refusal(&syn(f, f.outside(9), 5_433), DropReason::NotAllowed);
        bench.expect_refusal(&syn(f, far(f), 5_432), DropReason::NotAllowed);
    }
    fn only_a_prefix_opens_the_host(f) {
        let mut bench = bench(f, false);
        let host_veth = bench.ifindex;
        bench.tables.masquerade(host_veth, FIRST, 100);
        bench.tables.egress_interface(host_veth, f.outside(2));
        bench.tables.gateway(f.app(1), f.outside(1));
        for host in [f.outside(1), f.app(1)] {
            answered(&mut bench, API, host, 22);
            bench.expect_refusal(&syn(f, host, 22), DropReason::NotAllowed);
            list(&mut bench, (host, if f == Family::V4 { 32 } else { 128 }), 22);
            expect_sent(&mut bench, &syn(f, host, 22));
        }
    }
    fn a_watched_service_is_refused_nothing_and_recorded_by_name(f) {
        let mut bench = bench(f, true);
        answered(&mut bench, API, far(f), 1);
        for sent in [syn(f, far(f), 443), syn(f, far(f), 443), Frame::ping(f.app(2), f.outside(9))] {
            expect_sent(&mut bench, &sent);
        }
        let by_name = SeenKey::of_peer(API, SeenKind::Name, NAME, 443_u16.to_be_bytes());
        let by_address = SeenKey::of_address(API, SeenKind::Address, f.outside(9).into(), ANY_PORT);
        assert_eq!(seen(&mut bench), [by_name, by_address]);
    }
}

#[test]
fn only_a_prefix_opens_a_link_local_address() {
    isolated(|| {
        let (mut bench, f, address) =
            (bench(Family::V4, false), Family::V4, [169, 254, 7, 7].into());
        ip(&format!("route add 169.254.7.0/24 via {}", f.outside(254)));
        answered(&mut bench, API, address, 80);
        bench.expect_refusal(&syn(f, address, 80), DropReason::NotAllowed);
        list(&mut bench, (address, 32), 80);
        expect_sent(&mut bench, &syn(f, address, 80));
    });
}

#[test]
fn beyond_its_bound_a_watch_counts_what_it_misses() {
    isolated(|| {
        let (mut bench, f) = (bench(Family::V4, true), Family::V4);
        let nearly_full = Watch { entries: MAX_SEEN_OF_SERVICE - 1, ..Watch::default() };
        bench.tables.hash("WATCHES").insert(&API, &nearly_full, 0).unwrap();
        for port in [1, 2, 1] {
            expect_sent(&mut bench, &syn(f, far(f), port));
        }
        let watch: Watch = bench.tables.hash("WATCHES").get(&API, 0).unwrap();
        assert_eq!((seen(&mut bench).len(), watch.missed), (1, 1));
    });
}

#[test]
fn allowed_and_refused_connections_are_events() {
    isolated(|| {
        let (mut bench, f) = (bench(Family::V4, false), Family::V4);
        answered(&mut bench, API, far(f), 443);
        bench.tables.listen();
        for port in [443, 80] {
            bench.run(&syn(f, far(f), port));
        }
        let events = bench.tables.take_events();
        let refused = (EventVerdict::Dropped as u8, DropReason::NotAllowed as u8);
        let found = Vec::from_iter(events.iter().map(|event| (event.verdict, event.reason)));
        assert_eq!(found, [(EventVerdict::Forwarded as u8, 0), refused]);
    });
}
