//! Bans, and the lists of clients of published ports.
use std::net::IpAddr;

use aya::{
    Pod,
    maps::{Array, LpmTrie},
};
use shoal_maps::{
    ADMITTED, ANY_V6, BanEnd, ClientBits, ClientKey, DropReason, HAS_BANS, HAS_CLIENT_RULES,
    REFUSED, port_address, relay_stand_in,
};
use shoal_packet_tests::{Bench, Family, Frame, Tables, in_both_families};

const INGRESS: u64 = 3;
const TCP: u8 = 6;
const UDP: u8 = 17;
const WEB: u64 = 100;
const OTHER: u64 = 101;

/// The prefix of an address without its last `free` bits.
fn prefix(list: u64, address: IpAddr, free: u8) -> ClientKey {
    ClientKey::of_prefix(list, (address, if address.is_ipv4() { 32 } else { 128 } - free))
}

fn insert<V: Pod>(tables: &mut Tables, (name, index): (&str, u32), key: ClientKey, value: V) {
    let map = tables.object.map_mut(name).expect("a map");
    let mut map: LpmTrie<_, ClientBits, V> = map.try_into().expect("a trie");
    map.insert(&key.to_trie(), &value, 0).expect("inserted");
    let lists = tables.object.map_mut("CLIENT_LISTS").expect("a map");
    Array::try_from(lists).and_then(|mut lists| lists.set(index, &1_u32, 0)).expect("set");
}

/// Bans an address without its last `free` bits.
pub(crate) fn ban(tables: &mut Tables, address: IpAddr, free: u8, until: u64) {
    let key = prefix(0, address, free);
    insert(tables, ("BANS", HAS_BANS), key, BanEnd { until, bits: key.bits, pad: 0 });
}

pub(crate) fn rule(tables: &mut Tables, list: u64, address: IpAddr, free: u8, rule: u32) {
    insert(tables, ("CLIENT_RULES", HAS_CLIENT_RULES), prefix(list, address, free), rule);
}

/// The node is `outside(1)`. Its ports 8080 and 8053 are [`WEB`]'s, 8081 is [`OTHER`]'s.
fn uplink(family: Family) -> Bench {
    let mut bench = Bench::new("from_uplink");
    let other = bench.other;
    let tables = &mut bench.tables;
    tables.config(Family::V4.ingress(201), other, bench.ifindex);
    tables.node_address(family.outside(1));
    tables.endpoint(family.ingress(7), INGRESS, 7, other);
    tables.ingress_task(7, None, family.ingress(7), 7);
    for (port, protocol, service) in [(8_080, TCP, WEB), (8_053, UDP, WEB), (8_081, TCP, OTHER)] {
        tables.port(port, protocol, 80, service, &[7]);
    }
    bench
}

fn syn(f: Family, client: u8, port: u16) -> Frame {
    Frame::syn((f.outside(client), 4_000), (f.outside(1), port), 1_460)
}

in_both_families! {
    fn a_ban_stops_open_connections_and_datagrams_but_nothing_for_the_host(f) {
        let mut bench = uplink(f);
        bench.run(&syn(f, 9, 8_080)).redirected();
        ban(&mut bench.tables, f.outside(9), 0, u64::MAX);
        let client = (f.outside(9), 4_000);
        bench.expect_drop(&Frame::tcp(client, (f.outside(1), 8_080)), DropReason::Banned);
        bench.expect_drop(&Frame::udp(client, (f.outside(1), 8_053)), DropReason::Banned);
        bench.expect_pass(&syn(f, 9, 2_377).ethernet());
        bench.expect_pass(&Frame::udp(client, (f.outside(1), 51_820)).ethernet());
        bench.run(&syn(f, 8, 8_080)).redirected();
    }
    fn a_ban_that_has_ended_hides_no_wider_one(f) {
        let mut bench = uplink(f);
        ban(&mut bench.tables, f.outside(9), 0, 1);
        ban(&mut bench.tables, f.outside(8), 1, 1);
        bench.run(&syn(f, 9, 8_080)).redirected();
        ban(&mut bench.tables, f.outside(0), 8, u64::MAX);
        bench.expect_drop(&syn(f, 9, 8_080), DropReason::Banned);
    }
    fn a_ban_of_all_clients_of_the_other_family_keeps_none_out(f) {
        let mut bench = uplink(f);
        let (all, free) = match f {
            Family::V4 => (IpAddr::from([0_u8; 16]), 128),
            Family::V6 => (IpAddr::from([0_u8; 4]), 32),
        };
        ban(&mut bench.tables, all, free, u64::MAX);
        bench.run(&syn(f, 9, 8_080)).redirected();
    }
    fn the_longest_prefix_of_a_services_list_decides(f) {
        let mut bench = uplink(f);
        rule(&mut bench.tables, WEB, f.outside(0), 8, REFUSED);
        rule(&mut bench.tables, WEB, f.outside(8), 3, ADMITTED);
        rule(&mut bench.tables, WEB, f.outside(10), 0, REFUSED);
        bench.run(&syn(f, 9, 8_080)).redirected();
        for refused in [10, 16] {
            bench.expect_drop(&syn(f, refused, 8_080), DropReason::ClientRefused);
            bench.run(&syn(f, refused, 8_081)).redirected();
        }
    }
}

#[test]
fn a_client_is_checked_before_the_host_relays_it_to_a_container_without_ipv6() {
    shoal_packet_tests::isolated(|| {
        let (mut bench, f) = (uplink(Family::V6), Family::V6);
        ban(&mut bench.tables, f.outside(9), 0, u64::MAX);
        rule(&mut bench.tables, 2, f.outside(10), 0, REFUSED);
        let on_all = [0_u8; 4];
        let on_all_ipv6 = relay_stand_in(ANY_V6);
        let on_one = relay_stand_in(port_address(&f.outside(1).into()));
        for (port, on) in (9_000..).zip([on_all, on_all_ipv6, on_one]) {
            bench.tables.host_port_on(on.into(), port, TCP, 80, (Family::V4.app(2), 2));
            bench.expect_drop(&syn(f, 9, port), DropReason::Banned);
            bench.expect_drop(&syn(f, 10, port), DropReason::ClientRefused);
            bench.expect_pass(&syn(f, 11, port).ethernet());
        }
    });
}
