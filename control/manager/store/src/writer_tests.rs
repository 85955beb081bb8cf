//! A leader reports entries as written before they are on its disk. These tests lose such entries.
//!
//! They run on a paused clock, and [`Latency`] delays or holds the writes.

use crate::{
    Store,
    cluster_tests::{Cluster, addr},
    disk::Disk,
    fault_tests::{FILES, Faulty, Plan},
    latency::Latency,
    pace::MIN_CONTACT_TIMEOUT,
    tests::put,
};
use shoal_test_support::{PATIENCE, until};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Long enough for a commit index to reach the other managers.
const A_WHILE: Duration = Duration::from_millis(500);

/// Three managers on disks with faults.
struct Disks {
    cluster: Cluster,
    plans: BTreeMap<&'static str, Arc<Plan>>,
    latencies: BTreeMap<&'static str, Arc<Latency>>,
}

impl Disks {
    /// An idle cluster in which every manager has the node `before`.
    async fn new() -> Disks {
        let cluster = Cluster::of(&NAMES).await;
        let mut plans = BTreeMap::new();
        let mut latencies = BTreeMap::new();
        for name in NAMES {
            cluster.stop(name).await;
        }
        for name in NAMES {
            let plan = Arc::new(Plan::default());
            let config = cluster.store_config(name);
            let wrap = |file| Faulty::recording(file, plan.clone());
            let disk = Disk::open_with(&config.dir, &config.keys, false, wrap).unwrap();
            latencies.insert(name, disk.latency.clone());
            let store = Store::run(config.clone(), cluster.end(name), disk).await.unwrap();
            let store = store.finish_opening(config.dir).await.unwrap();
            cluster.net.stores.lock().unwrap().insert(addr(name), store);
            plans.insert(name, plan);
        }
        cluster.write("before").await;
        // A rival from the first election can still cause a second one.
        sleep(2 * MIN_CONTACT_TIMEOUT).await;
        cluster.settled(1).await;
        Disks { cluster, plans, latencies }
    }

    /// Proposes at the leader while its disk hangs, and waits until another has the entry.
    async fn propose_held(&self, leader: &Store, id: &str) -> JoinHandle<bool> {
        let others: Vec<Store> = NAMES
            .into_iter()
            .filter(|name| *name != leader.node_id())
            .map(|name| self.cluster.store(name))
            .collect();
        let last = |store: &Store| store.raft().data_metrics().borrow().last_log;
        let before: Vec<_> = others.iter().map(last).collect();
        self.latency(leader).hold(true);
        let (proposer, change) = (leader.clone(), put(id, 0, ""));
        let proposed = tokio::spawn(async move { proposer.propose(vec![change]).await.is_ok() });
        let is_sent = || others.iter().zip(&before).all(|(store, before)| last(store) != *before);
        until("the followers have the entry before the leader's disk", is_sent).await;
        proposed
    }

    fn plan(&self, store: &Store) -> &Plan {
        &self.plans[store.node_id().as_str()]
    }

    fn latency(&self, store: &Store) -> &Latency {
        &self.latencies[store.node_id().as_str()]
    }

    fn have(&self, id: &str) -> BTreeSet<String> {
        let running = self.cluster.running();
        let with = running.iter().filter(|s| s.read(|state| state.nodes.contains_key(id)));
        with.map(Store::node_id).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_acknowledged_or_sent_as_committed_before_the_leader_s_disk_has_it() {
    let disks = Disks::new().await;
    let leader = disks.cluster.leader().await;
    let proposed = disks.propose_held(&leader, "held").await;
    sleep(A_WHILE).await;
    assert!(leader.is_leader(), "a slow disk costs the leadership");
    assert!(!proposed.is_finished(), "it is not on the leader's disk");
    assert_eq!(disks.have("held"), BTreeSet::new());
    disks.latency(&leader).hold(false);
    assert!(timeout(PATIENCE, proposed).await.unwrap().unwrap(), "it is acknowledged then");
    assert!(leader.is_leader());
    disks.cluster.settled(2).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_hangs_loses_its_leadership() {
    let disks = Disks::new().await;
    let leader = disks.cluster.leader().await;
    let proposed = disks.propose_held(&leader, "held").await;
    let others = || disks.cluster.running().into_iter().filter(|s| s.node_id() != leader.node_id());
    until("another leader", || others().any(|store| store.is_leader())).await;
    disks.latency(&leader).hold(false);
    drop(timeout(PATIENCE, proposed).await.unwrap());
    disks.cluster.write("after").await;
    // The other managers had the entry, so the new leader kept it.
    disks.cluster.settled(3).await;
}

#[tokio::test(start_paused = true)]
async fn managers_with_slow_disks_elect_a_leader() {
    elect_with_flushes_of(200).await;
    elect_with_flushes_of(1_000).await;
}

async fn elect_with_flushes_of(milliseconds: u64) {
    let disks = Disks::new().await;
    let leader = disks.cluster.leader().await.node_id();
    // The candidate writes its vote, then the voter: together longer than the pause between attempts.
    for latency in disks.latencies.values() {
        latency.set_delay(Duration::from_millis(milliseconds));
    }
    disks.cluster.stop(&leader).await;
    disks.cluster.write("after").await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_keeps_its_leadership_while_followers_disks_are_slow_but_not_when_they_hang() {
    let disks = Disks::new().await;
    let leader = disks.cluster.leader().await;
    let (term, ours) = (leader.leadership().borrow().term, leader.leadership());
    let hold = |hold| {
        for name in NAMES.into_iter().filter(|name| *name != leader.node_id()) {
            disks.latencies[name].hold(hold);
        }
    };
    let leads = || ours.borrow().ours && ours.borrow().term == term;
    hold(true);
    let (proposer, change) = (leader.clone(), put("slow", 0, ""));
    let proposed = tokio::spawn(async move { proposer.propose(vec![change]).await.is_ok() });
    // Twice as long as a leader keeps its leadership without answers.
    sleep(2 * MIN_CONTACT_TIMEOUT).await;
    assert!(leads(), "slow followers cost the leadership");
    assert!(!proposed.is_finished(), "one disk of three is not enough");
    hold(false);
    assert!(timeout(PATIENCE, proposed).await.unwrap().unwrap(), "acknowledged once they have it");
    assert!(leads());
    disks.cluster.settled(2).await;

    hold(true);
    let (proposer, change) = (leader.clone(), put("hung", 0, ""));
    let proposed = tokio::spawn(async move { proposer.propose(vec![change]).await.is_ok() });
    until("the leader steps down without a majority that can write", || !leads()).await;
    hold(false);
    drop(timeout(PATIENCE, proposed).await.unwrap());
    disks.cluster.write("after").await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_lost_what_it_sent_comes_back_and_all_have_the_same() {
    for round in 0..2 {
        let disks = Disks::new().await;
        let leader = disks.cluster.leader().await;
        let proposed = disks.propose_held(&leader, "lost").await;
        // A power cut: only flushed writes are left.
        let name = leader.node_id();
        let plan = disks.plan(&leader);
        let images = plan.flushed();
        plan.no_sync.store(true, Ordering::SeqCst);
        disks.latency(&leader).hold(false);
        drop(leader);
        // No manager can be elected before this one is back.
        for name in NAMES {
            disks.cluster.net.cut_off(name, &NAMES);
        }
        disks.cluster.stop(&name).await;
        assert!(!proposed.await.unwrap(), "round {round}: it was not acknowledged");
        for (file, image) in FILES.into_iter().zip(images) {
            fs::write(disks.cluster.store_config(&name).dir.join(file), image).unwrap();
        }
        let again = disks.cluster.start(&name).await;
        // This entry would get the lost one's index if the manager continued its term.
        let first = tokio::spawn(async move { again.propose(vec![put("first", 0, "x")]).await });
        sleep(A_WHILE).await;
        disks.cluster.net.heal();
        drop(first.await.unwrap());
        for id in ["first", "second", "third"] {
            disks.cluster.write(id).await;
        }
        let nodes = disks.cluster.leader().await.read(|state| state.nodes.len());
        let state = disks.cluster.settled(nodes).await;
        for id in ["before", "first", "second", "third"] {
            assert!(state.nodes.contains_key(id), "round {round}: {id} is lost");
        }
    }
}
