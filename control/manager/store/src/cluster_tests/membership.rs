//! Managers that are added, removed, transfer their leadership, or continue alone.

use super::{Cluster, addr, fixture::names};
use crate::{RaftCall, Store, StoreConfig, StoreError, tests::put};
use shoal_test_support::{PATIENCE, until};
use std::time::Duration;
use tokio::time::{sleep, timeout};

#[tokio::test(start_paused = true)]
async fn managers_are_added_moved_and_removed() {
    let cluster = Cluster::of(&["a"]).await;
    cluster.write("first").await;
    for name in ["b", "c", "d", "e"] {
        cluster.join(name).await;
        cluster.leader().await.add_member(name, &addr(name)).await.unwrap();
    }
    cluster.settled(1).await;
    let leader = cluster.leader().await;
    assert_eq!(leader.members().len(), 5);
    leader.add_member("e", &addr("e")).await.expect("once more: nothing to do");

    // Removed while it runs: it receives nothing any more and disturbs no other manager.
    leader.remove_member("e").await.unwrap();
    leader.remove_member("e").await.expect("once more: nothing to do");
    let term = leader.leadership().borrow().term;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(leader.leadership().borrow().term, term);
    assert_eq!(names(&leader.members()).len(), 4);

    // At another address.
    let d = cluster.net.stores.lock().unwrap().remove(&addr("d")).unwrap();
    cluster.net.stores.lock().unwrap().insert("d-new:2377".into(), d);
    leader.update_addr("d", "d-new:2377").await.unwrap();
    let error = leader.update_addr("nobody", "x:1").await.unwrap_err();
    assert!(error.to_string().contains("can't find manager nobody in raft memberlist"), "{error}");
    cluster.stop("e").await;
    cluster.write("second").await;
    cluster.settled(2).await;

    let error = Store::open(cluster.store_config("e"), cluster.end("e")).await.err();
    // The entry that removed it may not have reached it; otherwise opening reports the removal.
    assert!(error.is_none_or(|e| matches!(e, StoreError::Removed { .. })));
    let follower = cluster.store("b");
    for result in [follower.add_member("x", "x:1").await, follower.remove_member("a").await] {
        assert!(matches!(result, Err(StoreError::NotLeader { .. })), "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_manager_that_ended_before_it_received_a_membership_can_still_join() {
    use crate::{types::Types, wire};
    use openraft::raft::AppendEntriesRequest;
    let cluster = Cluster::of(&["a"]).await;
    cluster.join("b").await;
    // A leader's first call, without entries.
    let vote = cluster.store("a").raft().metrics().borrow().vote;
    let (prev_log_id, entries, leader_commit) = (None, Vec::new(), None);
    let word = AppendEntriesRequest::<Types> { vote, prev_log_id, entries, leader_commit };
    let word = wire::encode(&word).unwrap();
    cluster.store("b").handle("a", RaftCall::Append, &word).await.unwrap();
    cluster.stop("b").await;
    let opened = Store::open(cluster.store_config("b"), cluster.end("b")).await;
    assert!(matches!(opened.err(), Some(StoreError::Missing { .. })), "it is no manager yet");
    cluster.join("b").await;
    cluster.store("a").add_member("b", &addr("b")).await.unwrap();
    cluster.write("both").await;
    cluster.settled(1).await;
    cluster.stop("b").await;
    let again = Store::join(cluster.store_config("b"), cluster.end("b")).await;
    assert!(matches!(again.err(), Some(StoreError::Exists { .. })), "it is one now");
}

/// The manager "b" has received only the first entry of the log, by which these managers vote.
async fn joining_by_an_old_membership(voters: &[&str]) -> Cluster {
    use crate::{
        types::{ManagerId, Peer, Types},
        wire,
    };
    use openraft::{Entry, EntryPayload, LogId, Membership, raft::AppendEntriesRequest};
    use std::collections::BTreeMap;
    let cluster = Cluster::of(&["a"]).await;
    cluster.write("first").await;
    cluster.join("b").await;
    let leader = cluster.store("a").raft().metrics().borrow().clone();
    let node =
        |name: &&str| (ManagerId::try_from((*name).to_owned()).unwrap(), Peer { addr: addr(name) });
    let nodes: BTreeMap<ManagerId, Peer> = voters.iter().map(node).collect();
    let old = Membership::new(vec![nodes.keys().copied().collect()], nodes);
    let call = AppendEntriesRequest::<Types> {
        vote: leader.vote,
        prev_log_id: None,
        entries: vec![Entry { log_id: LogId::default(), payload: EntryPayload::Membership(old) }],
        leader_commit: leader.last_applied,
    };
    cluster.store("b").handle("a", RaftCall::Append, &wire::encode(&call).unwrap()).await.unwrap();
    cluster
}

async fn assert_no_election(cluster: &Cluster) {
    let vote = |name: &str| cluster.store(name).raft().metrics().borrow().vote;
    let before = vote("a");
    sleep(Duration::from_secs(2)).await;
    assert_eq!(vote("b"), before);
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_joins_again_does_not_lead_by_the_beginning_of_the_log() {
    let cluster = joining_by_an_old_membership(&["b"]).await;
    assert_no_election(&cluster).await;
    cluster.stop("b").await;
    let opened = Store::open(cluster.store_config("b"), cluster.end("b")).await;
    assert!(matches!(opened.err(), Some(StoreError::Removed { .. })), "nor after a restart");
    let forced = Store::force_new_cluster(cluster.store_config("b"), "b:1", cluster.end("b")).await;
    assert!(forced.unwrap().is_leader(), "unless the operator gives up the other managers");
}

#[tokio::test(start_paused = true)]
async fn two_former_managers_that_join_again_do_not_elect_one_of_them() {
    let cluster = joining_by_an_old_membership(&["a", "b", "c"]).await;
    cluster.join("c").await;
    assert_no_election(&cluster).await;
    cluster.stop("b").await;
    cluster.start("b").await;
    assert_no_election(&cluster).await;
}

/// Requests a membership change until the leader uses it, and then stops waiting. Returns whether
/// the request was still unanswered then; `None` if it was answered without the change.
async fn until_members<F: Future<Output = Result<(), StoreError>> + Send + 'static>(
    store: &Store,
    count: usize,
    ask: impl FnOnce(Store) -> F,
) -> Option<bool> {
    let asking = tokio::spawn(ask(store.clone()));
    let there = async {
        loop {
            // In this order: a request that is finished now was so before the members are read.
            let answered = asking.is_finished();
            if store.members().len() == count {
                return Some(!answered);
            }
            if answered {
                return None;
            }
            sleep(Duration::from_millis(1)).await;
        }
    };
    let waits = timeout(PATIENCE, there).await.expect("the leader goes by it, or says why not");
    asking.abort();
    waits
}

#[tokio::test(start_paused = true)]
async fn a_removal_is_reported_only_when_it_is_committed() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    // A learner is removed in one step.
    let first = cluster.store("a");
    let joining = until_members(&first, 4, |s| async move { s.add_member("d", &addr("d")).await });
    assert_eq!(joining.await, Some(true), "it does not run, so it is not taken in");
    // The change is in the leader's log and no caller waits for its commit. A leader that notices
    // its isolation before the request refuses it; then the next leader is tried.
    let mut turns = 0..10;
    let old = loop {
        let turn = turns.next().expect("a leader is asked in time");
        // An uncommitted membership change prevents the next one.
        cluster.write(&format!("before {turn}")).await;
        let old = cluster.leader().await;
        let name = old.node_id();
        let others: Vec<_> = ["a", "b", "c"].into_iter().filter(|other| *other != name).collect();
        cluster.net.cut_off(&name, &others);
        let leaving = until_members(&old, 3, |s| async move { s.remove_member("d").await });
        if let Some(waits) = leaving.await {
            assert!(waits, "no manager has confirmed it");
            break old;
        }
        cluster.net.heal();
    };
    // A repeated request does not succeed either.
    for result in [old.remove_member("d").await, old.remove_member("d").await] {
        assert!(
            matches!(result, Err(StoreError::NoLeader | StoreError::NotLeader { .. })),
            "{result:?}"
        );
    }
    cluster.write("meanwhile").await;
    cluster.net.heal();
    let written = turns.start + 1;
    cluster.settled(written).await;
    assert_eq!(cluster.leader().await.members().len(), 4, "it has not happened");
}

#[tokio::test(start_paused = true)]
async fn no_manager_is_removed_that_the_majority_needs() {
    let cluster = Cluster::of(&["a"]).await;
    let only = cluster.store("a");
    let error = only.remove_member("a").await.unwrap_err();
    assert_eq!(error.to_string(), "attempting to demote the last manager of the swarm");

    let cluster = Cluster::of(&["a", "b", "c"]).await;
    let leader = cluster.store("a");
    cluster.stop("c").await;
    until("c is unreachable", || leader.members().iter().any(|member| !member.reachable)).await;
    for check in [leader.check_removal("b", &[]), leader.remove_member("b").await] {
        let text = check.unwrap_err().to_string();
        assert!(text.contains("would result in a loss of quorum"), "{text}");
        assert!(text.contains("1 of the 2 managers"), "{text}");
    }
    assert_eq!(leader.members().len(), 3);
    let others = ["a", "c"].map(str::to_owned);
    leader.check_removal("b", &others[1..]).expect("one of one would be left");
    let error = leader.check_removal("b", &others).unwrap_err();
    assert_eq!(error.to_string(), "attempting to demote the last manager of the swarm");
    // The unreachable one can be removed: two of two are left.
    leader.remove_member("c").await.unwrap();
    cluster.write("x").await;
    leader.remove_member("b").await.expect("one of one is left");
    assert_eq!(leader.members().len(), 1);
    cluster.stop("b").await;
    cluster.write("y").await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_leaves_transfers_its_leadership_first() {
    for names in [["a", "b", "c"].as_slice(), &["a", "b"]] {
        let cluster = Cluster::of(names).await;
        cluster.write("x").await;
        let old = cluster.store("a");
        let new = old.transfer_leadership().await.unwrap();
        assert!(!old.is_leader());
        let leader = cluster.leader().await;
        assert_eq!(leader.node_id(), new);
        leader.remove_member("a").await.unwrap();
        cluster.stop("a").await;
        cluster.write("y").await;
        cluster.settled(2).await;
    }
    let alone = Cluster::of(&["a"]).await;
    let error = alone.store("a").transfer_leadership().await.unwrap_err();
    assert!(matches!(error, StoreError::NoSuccessor), "{error}");
    alone.write("it leads on").await;
}

#[tokio::test(start_paused = true)]
async fn one_manager_creates_a_new_cluster_from_its_state() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    for i in 0..5 {
        cluster.write(&format!("n{i}")).await;
    }
    cluster.settled(5).await;
    for name in ["a", "b", "c"] {
        cluster.stop(name).await;
    }
    let config = cluster.store_config("b");
    let store =
        Store::force_new_cluster(config.clone(), "b-new:1", cluster.end("b")).await.unwrap();
    assert!(store.is_leader());
    assert_eq!(store.read(|state| state.nodes.len()), 5);
    let members = store.members();
    assert_eq!(names(&members), [("b", true)]);
    assert_eq!(members[0].addr, "b-new:1");
    store.propose(vec![put("n5", 0, "")]).await.unwrap();
    store.shutdown().await;
    // The new cluster survives a restart, and managers can be added.
    let store = Store::open(config, cluster.end("b")).await.unwrap();
    assert_eq!(names(&store.members()), [("b", true)]);
    cluster.net.stores.lock().unwrap().insert("b-new:1".into(), store.clone());
    cluster.join("d").await;
    store.add_member("d", &addr("d")).await.unwrap();
    cluster.settled(6).await;

    let none = StoreConfig::new(cluster.dir("nobody"), "nobody");
    let error = Store::force_new_cluster(none, "x:1", cluster.end("nobody")).await.err().unwrap();
    assert!(matches!(error, StoreError::Missing { .. }), "{error}");
}
