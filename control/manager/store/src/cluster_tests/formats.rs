//! Records, and the migration between data formats.

use super::{Cluster, addr};
use crate::{NoTransport, SealedBackup, Store};
use shoal_model::{DataFormat, RecordKind};
use std::sync::Arc;

const CERTIFICATES: RecordKind = RecordKind::new("http-certificates");
const LATER: RecordKind = RecordKind::new("of-a-later-version");

async fn write(cluster: &Cluster, kind: RecordKind, key: &str) {
    let leader = cluster.leader().await;
    let changes = leader.read(|state| kind.put_bytes(state, key, b"\xff")).unwrap();
    leader.propose(changes).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_manager_that_is_down_during_the_migration_follows_later() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    write(&cluster, CERTIFICATES, "before").await;
    cluster.stop("c").await;
    cluster.leader().await.migrate().await.unwrap();
    write(&cluster, CERTIFICATES, "after").await;
    cluster.start("c").await;
    let state = cluster.settled(0).await;
    assert_eq!(state.format(), DataFormat::V7);
    assert!(state.secrets.is_empty());
    assert_eq!(CERTIFICATES.all(&state), [("after", &b"\xff"[..]), ("before", &b"\xff"[..])]);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_kind_outlasts_a_restart_and_a_backup() {
    let cluster = Cluster::of(&["a"]).await;
    cluster.leader().await.migrate().await.unwrap();
    write(&cluster, LATER, "key").await;
    cluster.stop("a").await;
    let backup = cluster.start("a").await.backup().await.unwrap();
    let backup = SealedBackup::parse(&backup).unwrap().open(None).unwrap();
    backup.restore(cluster.store_config("new"), &addr("new")).await.unwrap();
    let restored = Store::open(cluster.store_config("new"), Arc::new(NoTransport)).await.unwrap();
    restored.read(|state| assert_eq!(LATER.all(state), [("key", &b"\xff"[..])]));
}
