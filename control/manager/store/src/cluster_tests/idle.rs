//! An idle cluster makes few calls, and reacts as quickly as a busy one.

use super::{Cluster, addr};
use crate::{RaftCall, idle::IDLE_AFTER};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

async fn become_idle(cluster: &Cluster) {
    sleep(2 * IDLE_AFTER).await;
    assert!(cluster.running().iter().all(|store| store.0.idleness.is_idle()));
}

async fn count(cluster: &Cluster, call: RaftCall, period: Duration) -> u64 {
    let before = cluster.net.carried(call);
    sleep(period).await;
    cluster.net.carried(call) - before
}

#[tokio::test(start_paused = true)]
async fn an_idle_cluster_makes_few_calls_until_the_next_write() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    become_idle(&cluster).await;
    let heartbeats = count(&cluster, RaftCall::Append, 10 * SECOND).await;
    assert!((96..=102).contains(&heartbeats), "{heartbeats}");
    assert!(count(&cluster, RaftCall::Ping, 10 * SECOND).await <= 6);
    assert_eq!(count(&cluster, RaftCall::Heartbeat, 10 * SECOND).await, 0);
    assert_eq!(cluster.net.carried(RaftCall::PreVote), 0);

    cluster.write("change").await;
    assert!(count(&cluster, RaftCall::Ping, SECOND).await >= 6);
    assert!(count(&cluster, RaftCall::Append, SECOND).await >= 16);
}

#[tokio::test(start_paused = true)]
async fn an_idle_cluster_usually_replaces_its_leader_within_a_second() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    let mut taken = Vec::new();
    for round in 0..5 {
        become_idle(&cluster).await;
        let leader = cluster.leader().await.node_id();
        let lost = Instant::now();
        cluster.stop(&leader).await;
        cluster.write(&format!("n{round}")).await;
        taken.push(lost.elapsed());
        cluster.start(&leader).await;
    }
    taken.sort();
    assert!(taken[2] < SECOND, "{taken:?}");
}

#[tokio::test(start_paused = true)]
async fn an_idle_leader_notices_that_it_is_cut_off() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    become_idle(&cluster).await;
    cluster.net.cut_off("a", &["b", "c"]);
    sleep(2 * SECOND).await;
    assert!(!cluster.store("a").is_leader());
}

#[tokio::test(start_paused = true)]
async fn distant_managers_are_never_idle() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    become_idle(&cluster).await;
    *cluster.net.delay.lock().unwrap() = Duration::from_millis(30);
    sleep(40 * SECOND).await;
    assert!(cluster.running().iter().all(|store| !store.0.idleness.is_idle()));
    assert_eq!(cluster.net.carried(RaftCall::PreVote), 0);
}

#[tokio::test(start_paused = true)]
async fn a_single_idle_manager_resumes_heartbeats_for_a_new_member() {
    let cluster = Cluster::of(&["a"]).await;
    become_idle(&cluster).await;
    cluster.join("b").await;
    cluster.store("a").add_member("b", &addr("b")).await.unwrap();
    assert!(count(&cluster, RaftCall::Append, SECOND).await >= 8);
    assert!(cluster.net.carried(RaftCall::Ping) > 0);
}
