//! Elections: loss of the leader, loss of the majority, slow and cut networks.

use super::Cluster;
use crate::{Leadership, RaftCall, Store, StoreError, tests::put};
use shoal_test_support::PATIENCE;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

async fn lost_leader(store: &Store) -> Leadership {
    let mut leadership = store.leadership();
    let lost = leadership.wait_for(|now| now.leader.is_none());
    timeout(PATIENCE, lost).await.expect("it is noticed").unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn a_lost_leader_is_usually_followed_within_a_second_and_nothing_acknowledged_is_lost() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    let mut taken = Vec::new();
    let mut written = 0;
    for _ in 0..5 {
        for _ in 0..10 {
            cluster.write(&format!("n{written}")).await;
            written += 1;
        }
        let leader = cluster.leader().await.node_id();
        let at = Instant::now();
        cluster.stop(&leader).await;
        cluster.write(&format!("n{written}")).await;
        taken.push(at.elapsed());
        written += 1;
        cluster.start(&leader).await;
        cluster.settled(written).await;
    }
    taken.sort();
    assert!(taken[taken.len() / 2] < Duration::from_secs(1), "{taken:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_knows_it_and_loses_only_what_it_never_acknowledged() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    cluster.write("before").await;
    let old = cluster.store("a");
    cluster.net.cut_off("a", &["b", "c"]);
    let at = Instant::now();
    let error =
        timeout(PATIENCE, old.propose(vec![put("lost", 0, "")])).await.unwrap().unwrap_err();
    assert!(matches!(&error, StoreError::Interrupted), "it is in the leader's log: {error}");
    let error = old.propose(vec![put("lost", 0, "")]).await.unwrap_err();
    assert!(
        error.to_string().starts_with(
            "rpc error: code = Unknown desc = The swarm does not have a leader. It's possible that"
        ),
        "{error}"
    );
    assert!(at.elapsed() < Duration::from_secs(10), "promptly: {:?}", at.elapsed());
    for result in [old.propose(vec![put("lost", 0, "")]).await.map(drop), old.barrier().await] {
        assert!(matches!(result, Err(StoreError::NoLeader)));
    }
    assert!(!old.is_leader());
    assert!(old.members().iter().all(|member| member.reachable == (member.node_id == "a")));
    cluster.write("meanwhile").await;
    let new = cluster.leader().await;
    assert_ne!(new.node_id(), "a");
    let term = new.leadership().borrow().term;
    cluster.net.heal();
    let state = cluster.settled(2).await;
    assert!(!state.nodes.contains_key("lost"));
    // The old leader follows and has caused no further election.
    let mut seen = old.leadership();
    timeout(PATIENCE, seen.wait_for(|now| now.leader.is_some())).await.unwrap().unwrap();
    assert_eq!(cluster.leader().await.leadership().borrow().term, term);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_was_cut_off_returns_without_an_election() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    let term = cluster.leader().await.leadership().borrow().term;
    cluster.net.cut_off("c", &["a", "b"]);
    lost_leader(&cluster.store("c")).await;
    sleep(Duration::from_secs(2)).await;
    assert!(cluster.net.carried(RaftCall::PreVote) == 0, "its questions are lost");
    cluster.write("meanwhile").await;
    cluster.net.heal();
    cluster.settled(1).await;
    sleep(Duration::from_secs(1)).await;
    let now = cluster.leader().await.leadership().borrow().clone();
    assert_eq!((now.term, now.leader.as_deref()), (term, Some("a")));
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_calls_fail_promptly_and_its_return_is_enough() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    cluster.write("before").await;
    cluster.settled(1).await;
    cluster.stop("a").await;
    cluster.stop("b").await;
    let left = cluster.store("c");
    lost_leader(&left).await;
    let at = Instant::now();
    for result in [left.propose(vec![put("x", 0, "")]).await.map(drop), left.barrier().await] {
        assert!(matches!(result, Err(StoreError::NoLeader)), "{result:?}");
    }
    assert!(at.elapsed() < Duration::from_secs(1));
    assert!(left.leader().is_none());
    assert_eq!(left.read(|state| state.nodes.len()), 1, "reading goes on");
    cluster.start("b").await;
    cluster.write("after").await;
    cluster.start("a").await;
    cluster.settled(2).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_network_causes_no_election() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    let term = cluster.leader().await.leadership().borrow().term;
    *cluster.net.delay.lock().unwrap() = Duration::from_millis(60);
    for i in 0..10 {
        cluster.write(&format!("n{i}")).await;
    }
    cluster.settled(10).await;
    assert_eq!(cluster.leader().await.leadership().borrow().term, term);
}

#[tokio::test(start_paused = true)]
async fn managers_whose_answers_take_longer_than_openrafts_lease_elect_write_and_read() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    *cluster.net.delay.lock().unwrap() = Duration::from_millis(230);
    cluster.stop("a").await;
    cluster.write("after").await;
    let leader = cluster.leader().await;
    leader.barrier().await.unwrap();
    assert!(leader.round_trip() >= Duration::from_millis(460), "{:?}", leader.round_trip());
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_made_after_the_majority_returns_was_not_called_refused() {
    let cluster = Cluster::of(&["a", "b"]).await;
    cluster.write("before").await;
    cluster.net.cut_off("a", &["b"]);
    let error = cluster.store("a").propose(vec![put("late", 0, "")]).await.unwrap_err();
    cluster.net.heal();
    assert!(cluster.settled(2).await.nodes.contains_key("late"));
    assert!(error.to_string().contains("may or may not have been made"), "{error}");
}
