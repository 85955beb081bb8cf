//! How a VIP's backend is chosen when its service has options.
use shoal_common::effort::short_or_long;
use std::{
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, SocketAddr, UdpSocket},
    thread,
    time::Duration,
};

use shoal_maps::{Address, Algorithm, Backend, Choice, Vip, backend_seal};
use shoal_packet_tests::{Bench, Cgroup, Family, Frame, ip, isolated, subsets};

const APP: u64 = 1;
const WEB: u64 = 100;
const CLIENT: u64 = 77;

/// A VIP with this choice of backends, tasks 1…. The backends need not exist, since connecting a
/// UDP socket sends nothing.
fn vip(cgroup: &mut Cgroup, backends: u8, choice: Choice) -> SocketAddr {
    let vip = plain_vip(cgroup, backends);
    cgroup.tables.choose(vip.ip(), choice);
    vip
}

/// The same with the default choice.
fn plain_vip(cgroup: &mut Cgroup, backends: u8) -> SocketAddr {
    let family = Family::V4;
    // Connecting needs a route, but nothing else.
    ip("route add default dev lo");
    let tasks: Vec<(IpAddr, u64)> =
        (1..=backends).map(|task| (family.app(100 + task), u64::from(task))).collect();
    for &(address, task) in &tasks {
        cgroup.tables.endpoint(address, APP, task, 0);
    }
    cgroup.tables.vip(family.app(99), WEB, APP, &tasks);
    let cookie = cgroup.cookie;
    cgroup.tables.caller_of(cookie, APP, CLIENT, 0);
    (family.app(99), 53).into()
}

fn connect(vip: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind(Family::V4.any()).expect("a socket");
    socket.connect(vip).expect("connected");
    socket
}

fn connections(cgroup: &mut Cgroup, task: u64) -> u64 {
    cgroup.tables.stats(task).expect("statistics").connections
}

fn by(algorithm: Algorithm, choice: Choice) -> Choice {
    Choice { algorithm: algorithm as u8, ..choice }
}

#[test]
fn a_canary_gets_its_share_of_connections_however_few_tasks_it_has() {
    Cgroup::run("a_canary_gets_its_share_of_connections_however_few_tasks_it_has", |cgroup| {
        let vip = vip(cgroup, 5, subsets(&[(90, 4), (10, 1)]));
        for _ in 0..10_000 {
            connect(vip);
        }
        // The tolerance is five standard deviations of 10,000 draws.
        let canary = connections(cgroup, 5);
        assert!((850..=1_150).contains(&canary), "{canary}");
        for task in 1..=4 {
            let own = connections(cgroup, task);
            assert!((2_050..=2_450).contains(&own), "task {task}: {own}");
        }
    });
}

#[test]
fn a_canary_gets_no_share_of_a_caller_that_its_policy_rejects() {
    Cgroup::run("a_canary_gets_no_share_of_a_caller_that_its_policy_rejects", |cgroup| {
        const CANARY: u64 = 101;
        const CALLER: u64 = 102;
        let vip = vip(cgroup, 2, subsets(&[(50, 1), (50, 1)]));
        let cookie = cgroup.cookie;
        cgroup.tables.caller_of(cookie, APP, CLIENT, CALLER);
        cgroup.tables.set_service(Family::V4.app(102), CANARY, true);
        for _ in 0..100 {
            connect(vip);
        }
        assert_eq!(connections(cgroup, 1), 100);
        cgroup.tables.allow(CANARY, CALLER);
        for _ in 0..100 {
            connect(vip);
        }
        assert!(connections(cgroup, 2) > 0);
    });
}

#[test]
fn round_robin_gives_each_backend_its_turn() {
    Cgroup::run("round_robin_gives_each_backend_its_turn", |cgroup| {
        let vip = vip(cgroup, 3, by(Algorithm::RoundRobin, subsets(&[(100, 3)])));
        for round in 1..=4 {
            for task in 1..=3 {
                connect(vip);
                assert_eq!(connections(cgroup, task), round);
            }
        }
    });
}

#[test]
fn random_ignores_the_load() {
    Cgroup::run("random_ignores_the_load", |cgroup| {
        let vip = vip(cgroup, 2, by(Algorithm::Random, subsets(&[(100, 2)])));
        let open: Vec<UdpSocket> = (0..200).map(|_| connect(vip)).collect();
        // The less loaded of two would give each exactly half.
        let first = connections(cgroup, 1);
        assert!((50..=150).contains(&first), "{first}");
        drop(open);
    });
}

#[test]
fn a_client_with_affinity_keeps_its_backend_until_its_time_is_over() {
    Cgroup::run("a_client_with_affinity_keeps_its_backend_until_its_time_is_over", |cgroup| {
        let choice = Choice { affinity: 1, ..subsets(&[(100, 50)]) };
        let vip = vip(cgroup, 50, by(Algorithm::Random, choice));
        let all = |cgroup: &mut Cgroup| -> Vec<u64> {
            (1..=50).filter(|task| connections(cgroup, *task) > 0).collect()
        };
        let start = std::time::Instant::now();
        for _ in 0..20 {
            connect(vip);
        }
        // Each stall of a second lets the affinity expire.
        let choices = 1 + start.elapsed().as_secs() as usize;
        assert!((1..=choices).contains(&all(cgroup).len()));
        // With 50 backends, five equal random choices in a row occur once in 300 million runs.
        let has_changed = (0..5).any(|_| {
            thread::sleep(Duration::from_millis(1_100));
            connect(vip);
            all(cgroup).len() > 1
        });
        assert!(has_changed);
    });
}

#[test]
fn a_client_with_affinity_follows_its_backend_to_another_slot() {
    Cgroup::run("a_client_with_affinity_follows_its_backend_to_another_slot", |cgroup| {
        let choice = Choice { affinity: 60, ..subsets(&[(100, 2)]) };
        let vip = vip(cgroup, 2, choice);
        connect(vip);
        let kept = if connections(cgroup, 1) == 1 { 1 } else { 2 };
        // The tables after a change that moved both tasks.
        let family = Family::V4;
        let turned = [(family.app(102), 2), (family.app(101), 1)];
        cgroup.tables.vip(family.app(99), WEB, APP, &turned);
        cgroup.tables.choose(family.app(99), choice);
        for _ in 0..20 {
            connect(vip);
        }
        assert_eq!(connections(cgroup, kept), 21);
    });
}

#[test]
fn tasks_of_this_node_are_preferred() {
    Cgroup::run("tasks_of_this_node_are_preferred", |cgroup| {
        let mut choice = Choice { prefer_local: 1, ..subsets(&[(100, 5)]) };
        choice.subsets[0].local = 2;
        let vip = vip(cgroup, 5, choice);
        for _ in 0..100 {
            connect(vip);
        }
        assert_eq!(connections(cgroup, 1) + connections(cgroup, 2), 100);
    });
}

#[test]
fn a_hash_spreads_connections_by_the_weights() {
    Cgroup::run("a_hash_spreads_connections_by_the_weights", |cgroup| {
        let vip = vip(cgroup, 3, by(Algorithm::Hash, subsets(&[(80, 2), (20, 1)])));
        for _ in 0..1_000 {
            connect(vip);
        }
        // The tolerance is five standard deviations.
        for (task, expected) in [(1, 400), (2, 400), (3, 200)] {
            let found = connections(cgroup, task);
            assert!(found.abs_diff(expected) < 80, "task {task}: {found}");
        }
    });
}

#[test]
fn a_backend_that_is_busy_with_other_nodes_connections_gets_none() {
    Cgroup::run("a_backend_that_is_busy_with_other_nodes_connections_gets_none", |cgroup| {
        let vip = plain_vip(cgroup, 2);
        cgroup.tables.change_stats(1, |stats| stats.others = 100);
        for _ in 0..50 {
            connect(vip);
        }
        assert_eq!((connections(cgroup, 1), connections(cgroup, 2)), (0, 50));
    });
}

#[test]
fn a_backend_that_had_one_more_connection_once_gets_its_share() {
    Cgroup::run("a_backend_that_had_one_more_connection_once_gets_its_share", |cgroup| {
        let vip = plain_vip(cgroup, 2);
        cgroup.tables.change_stats(1, |stats| stats.others = 1);
        for _ in 0..50 {
            connect(vip);
        }
        assert_eq!((connections(cgroup, 1), connections(cgroup, 2)), (25, 25));
    });
}

#[test]
fn the_load_of_a_task_on_this_node_is_known_and_stays() {
    Cgroup::run("the_load_of_a_task_on_this_node_is_known_and_stays", |cgroup| {
        let vip = plain_vip(cgroup, 2);
        cgroup.tables.change_stats(1, |stats| (stats.accepted, stats.others) = (1, 1));
        for _ in 0..50 {
            connect(vip);
        }
        assert_eq!((connections(cgroup, 1), connections(cgroup, 2)), (0, 50));
    });
}

/// Connections begin one after another. Each lasts for a random number of further ones, 60 on
/// average, and ten times as long at the slow backend.
#[test]
fn a_backend_ten_times_slower_gets_less_than_a_fifth_of_an_even_share() {
    Cgroup::run("a_backend_ten_times_slower_gets_less_than_a_fifth_of_an_even_share", |cgroup| {
        const SLOW: u64 = 10;
        let count: u64 = short_or_long(20_000, 100_000);
        let vip = plain_vip(cgroup, 10);
        let mut random = 1_u64;
        let mut ends: BTreeMap<u64, VecDeque<UdpSocket>> = BTreeMap::new();
        let mut slow = 0;
        for now in 0..count {
            ends.remove(&now);
            let socket = connect(vip);
            let taken = connections(cgroup, SLOW);
            // Knuth's 64-bit generator with a fixed seed.
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let mut length = (random >> 40) % 120;
            if taken > slow {
                (slow, length) = (taken, length * 10);
            }
            ends.entry(now + 1 + length).or_default().push_back(socket);
        }
        let share = slow as f64 / (count as f64 / 10.0);
        println!("the slow backend got {share:.3} of an even share");
        assert!(share < 0.2, "{share}");
    });
}

#[test]
fn packets_without_the_socket_programs_are_distributed_in_the_same_way() {
    isolated(|| {
        let mut bench = Bench::new("from_container");
        let (here, other) = (bench.ifindex, bench.other);
        let family = Family::V4;
        let tables = &mut bench.tables;
        tables.config(family.ingress(201), other, other);
        tables.endpoint(family.app(2), APP, 2, here);
        let tasks: Vec<(IpAddr, u64)> =
            (11..=13).map(|host| (family.app(host), u64::from(host))).collect();
        for &(address, task) in &tasks {
            tables.endpoint(address, APP, task, 0);
        }
        tables.vip(family.app(99), WEB, APP, &tasks);
        tables.choose(family.app(99), subsets(&[(75, 2), (25, 1)]));
        let canary = family.app(13);
        let mut send = |port: u16| {
            let frame = Frame::syn((family.app(2), port), (family.app(99), 80), 1_460);
            bench.run(&frame).redirected().destination.ip()
        };
        let hits = (1..=2_000).filter(|port| send(*port) == canary).count();
        assert!((400..=600).contains(&hits), "{hits}");
    });
}

#[test]
fn a_backend_of_another_vip_in_reused_memory_gets_no_connection() {
    Cgroup::run("a_backend_of_another_vip_in_reused_memory_gets_no_connection", |cgroup| {
        let vip = plain_vip(cgroup, 2);
        // What a program finds while the kernel writes another VIP's entry to the same memory.
        let mut vips = cgroup.tables.hash::<Address, Vip>("VIPS");
        let value = vips.get(&vip.ip().into(), 0).unwrap();
        let other = Address::from(Family::V4.app(98));
        let mut foreign = value;
        for backend in &mut foreign.backends {
            backend.seal = backend_seal(&other, &backend.address, backend.task);
        }
        vips.insert(&Address::from(vip.ip()), &foreign, 0).unwrap();
        connect(vip);
        UdpSocket::bind(Family::V4.any()).unwrap().send_to(b"x", vip).expect("sent to the VIP");
        assert_eq!(connections(cgroup, 1) + connections(cgroup, 2), 0);
        cgroup.tables.hash("VIPS").insert(&Address::from(vip.ip()), &value, 0).unwrap();
        connect(vip);
        assert_eq!(connections(cgroup, 1) + connections(cgroup, 2), 1);
    });
}

#[test]
fn a_subset_without_backends_in_its_slots_loses_no_connections() {
    Cgroup::run("a_subset_without_backends_in_its_slots_loses_no_connections", |cgroup| {
        let vip = vip(cgroup, 3, subsets(&[(50, 2), (50, 1)]));
        // The state between two writes of user space.
        let mut vips = cgroup.tables.hash::<Address, Vip>("VIPS");
        let mut value = vips.get(&vip.ip().into(), 0).unwrap();
        value.backends[2] = Backend::default();
        vips.insert(&Address::from(vip.ip()), &value, 0).unwrap();
        for _ in 0..100 {
            connect(vip);
        }
        assert_eq!(connections(cgroup, 1) + connections(cgroup, 2), 100);
    });
}
