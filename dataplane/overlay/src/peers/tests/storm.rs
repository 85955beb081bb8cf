//! A node with a thousand peers, little CPU time and late replies. All times are simulated.

mod cluster;
mod host;

use cluster::{Cluster, Conditions};
use std::ops::Range;

const PEERS: usize = 1_000;
const SEED: u64 = 1;
const HEALTHY: Conditions = Conditions { datagrams_per_second: 5_000, delay_ms: 0..20 };
const OVERLOADED: Conditions = Conditions { datagrams_per_second: 500, delay_ms: 1_000..4_000 };
/// Peers that get a request every second.
const BUSY: Range<usize> = 100..150;
/// What the budget allows in ten seconds, with its burst and its debt.
const BUDGET_OF_TEN_SECONDS: usize = 2_800;

fn most_in_ten_seconds(cluster: &Cluster) -> usize {
    cluster.own_packets.windows(10).map(|window| window.iter().sum()).max().unwrap()
}

#[test]
fn a_thousand_idle_peers_cost_no_more_than_twenty() {
    let [few, many] = [20, PEERS].map(|peers| Cluster::new(peers, HEALTHY, SEED).run(120));
    println!("own packets in two idle minutes: {few} with 20 peers, {many} with {PEERS}");
    assert!(few > 0 && many <= few * 3 / 2);
}

#[test]
fn waiting_traffic_overtakes_a_check_of_all_paths() {
    let mut cluster = Cluster::new(PEERS, HEALTHY, SEED);
    cluster.check_all_paths();
    cluster.run(3);
    cluster.request(BUSY);
    cluster.run(1);
    let unanswered = cluster.unanswered;
    cluster.run(10);
    let most = most_in_ten_seconds(&cluster);
    println!("{unanswered} requests unanswered after 1 s, at most {most} own packets in 10 s");
    assert_eq!(unanswered, 0);
    assert!(most <= BUDGET_OF_TEN_SECONDS);
}

#[test]
fn an_overloaded_node_slows_down_and_is_quiet_afterwards() {
    let mut cluster = Cluster::new(PEERS, HEALTHY, SEED);
    cluster.request(BUSY);
    cluster.run(5);

    cluster.conditions = OVERLOADED;
    cluster.request(1..PEERS + 1);
    let mut overloaded = 0;
    for _ in 0..60 {
        cluster.request(BUSY);
        overloaded += cluster.run(1);
    }
    let answered = cluster.answered;

    cluster.conditions = HEALTHY;
    cluster.run(30);
    let unanswered = cluster.unanswered;
    let afterwards = cluster.run(30);
    let most = most_in_ten_seconds(&cluster);
    println!("own packets by second: {:?}", cluster.own_packets);
    println!("overloaded: {overloaded} own packets, {answered} requests answered");
    println!("30 s later: {unanswered} unanswered, then {afterwards} own packets in 30 s");
    println!("at most {most} own packets in 10 s, {} through relays in all", cluster.relayed);
    assert!(most <= BUDGET_OF_TEN_SECONDS);
    assert!(overloaded <= 60 * 100);
    assert!(answered >= 55 * BUSY.len());
    assert_eq!(unanswered, 0);
    assert!((3..=300).contains(&afterwards), "only the anchors and the rotation remain");
    assert_eq!(cluster.troubled_peers(), 0);
}

/// Neither trouble delays the node's timers, so its searches for other paths begin.
#[test]
fn searches_stay_within_the_budget_and_end_after_a_slow_or_cut_uplink() {
    for is_cut in [false, true] {
        let mut cluster = Cluster::new(PEERS, HEALTHY, SEED);
        cluster.request(BUSY);
        cluster.run(3);

        cluster.conditions.delay_ms = OVERLOADED.delay_ms;
        cluster.is_cut = is_cut;
        cluster.request(1..300);
        for _ in 0..20 {
            cluster.request(BUSY);
            cluster.run(1);
        }
        cluster.conditions = HEALTHY;
        cluster.is_cut = false;
        cluster.run(30);
        let troubled = cluster.troubled_peers();
        let afterwards = cluster.run(30);
        println!("own packets by second: {:?}", cluster.own_packets);
        println!("cut: {is_cut}, {} through relays, {troubled} peers in trouble", cluster.relayed);
        assert!(most_in_ten_seconds(&cluster) <= BUDGET_OF_TEN_SECONDS);
        assert!(!is_cut || cluster.relayed > 0);
        assert_eq!(troubled, 0);
        assert!((3..=300).contains(&afterwards), "{afterwards}");
    }
}
