//! Managers that return with a shorter log, or with none.

use super::{Cluster, addr};
use crate::{Store, StoreError, tasks, tests::put};
use shoal_test_support::until;
use std::{fs, path::Path};

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_manager_with_a_shorter_log_is_brought_up_to_date_and_stops_no_other() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    for i in 0..3 {
        cluster.write(&format!("early{i}")).await;
    }
    cluster.settled(3).await;
    let (dir, backup) = (cluster.dir("c"), cluster.dir("backup"));
    cluster.stop("c").await;
    copy(&dir, &backup);
    for from_backup in [true, false] {
        cluster.start("c").await;
        let before = cluster.leader().await.read(|state| state.nodes.len());
        for i in 0..5 {
            cluster.write(&format!("{from_backup}{i}")).await;
        }
        cluster.settled(before + 5).await;
        cluster.stop("c").await;
        fs::remove_dir_all(&dir).unwrap();
        if from_backup {
            copy(&backup, &dir);
            cluster.start("c").await;
        } else {
            cluster.join("c").await;
        }
        cluster.write(&format!("after{from_backup}")).await;
        cluster.settled(before + 6).await;
        for store in cluster.running() {
            assert_eq!(*store.failed().borrow(), None, "{}", store.node_id());
        }
        cluster.stop("c").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_manager_whose_store_has_ended_is_not_reachable_and_counts_for_no_majority() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    let leader = cluster.store("a");
    cluster.write("before").await;
    leader.check_removal("b", &[]).expect("two are left");
    // It still answers at its address.
    let ended = cluster.store("c");
    tasks::spawn(&ended.0.failed, "a test", async { panic!("on purpose") });
    let is_reachable = || leader.members().iter().any(|m| m.node_id == "c" && m.reachable);
    until("c is unreachable", || !is_reachable()).await;
    let refused = leader.remove_member("b").await.unwrap_err();
    assert!(matches!(refused, StoreError::QuorumLoss { .. }), "{refused}");
    let reason = ended.failed().borrow().clone().unwrap();
    assert_eq!(reason, "its task for a test has panicked");
    let refused = ended.propose(vec![put("x", 0, "")]).await.unwrap_err();
    assert!(matches!(refused, StoreError::Stopped(_)), "{refused}");
    // The store works after it was opened again.
    cluster.stop("c").await;
    cluster.start("c").await;
    cluster.write("after").await;
    cluster.settled(2).await;
}

#[tokio::test(start_paused = true)]
async fn the_state_with_uncommitted_entries_is_available_without_a_leader() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    for i in 0..5 {
        cluster.write(&format!("n{i}")).await;
    }
    let state = cluster.settled(5).await;
    for name in ["a", "b", "c"] {
        cluster.stop(name).await;
    }
    let alone = Store::open(cluster.store_config("b"), cluster.end("b")).await.unwrap();
    assert_eq!(alone.state_with_uncommitted().await.unwrap().nodes, state.nodes);
    assert_eq!(alone.leadership().borrow().leader, None);
    assert!(!cluster.net.stores.lock().unwrap().contains_key(&addr("b")));
    alone.shutdown().await;
}
