//! Records, and the migration between data formats.

use super::{Cluster, addr};
use crate::{FormatError, NoTransport, SealedBackup, Store, StoreError};
use openraft::EntryPayload;
use shoal_model::{
    DataFormat::{V6, V7},
    RecordKind, State,
};
use std::{ops::Bound, sync::Arc};

const CERTIFICATES: RecordKind = RecordKind::new("http-certificates");
const LATER: RecordKind = RecordKind::new("of-a-later-version");

async fn write(cluster: &Cluster, kind: RecordKind, key: &str) {
    let leader = cluster.leader().await;
    let changes = leader.read(|state| kind.put_bytes(state, key, b"\xff")).unwrap();
    leader.propose(changes).await.unwrap();
}

/// Whether a manager of format 6 could decode the snapshot, and the log.
fn opens_as_format_6(store: &Store) -> [bool; 2] {
    let disk = store.disk().unwrap();
    let json = zstd::decode_all(&disk.snapshot().unwrap().unwrap().1[..]).unwrap();
    let entries = disk.entries((Bound::Unbounded, Bound::Unbounded), usize::MAX).unwrap();
    let transactions = entries.iter().flat_map(|entry| match &entry.payload {
        EntryPayload::Normal(batch) => batch.transactions().unwrap(),
        _ => Vec::new(),
    });
    let mut changes = transactions.flat_map(|transaction| transaction.changes);
    [serde_json::from_slice::<State>(&json).is_ok(), changes.all(|change| change.format() == V6)]
}

#[tokio::test(start_paused = true)]
async fn after_a_migration_the_files_of_all_managers_have_that_format_alone() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    write(&cluster, CERTIFICATES, "before").await;
    cluster.leader().await.set_format(V7).await.unwrap();
    write(&cluster, CERTIFICATES, "after").await;
    assert!(cluster.settled(0).await.secrets.is_empty());
    assert!(cluster.running().iter().all(|store| opens_as_format_6(store) == [false; 2]));
    cluster.leader().await.set_format(V6).await.unwrap();
    assert!(cluster.running().iter().all(|store| opens_as_format_6(store) == [true; 2]));
    assert_eq!(cluster.settled(0).await.secrets.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_earlier_or_silent_manager_prevents_a_migration_and_cannot_join_after_it() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    let migrate = async |to| cluster.leader().await.set_format(to).await;
    cluster.stop("c").await;
    assert!(matches!(migrate(V7).await, Err(StoreError::Format(FormatError::Silent(_)))));
    *cluster.net.earlier.lock().unwrap() = ["c".to_owned(), "d".to_owned()].into();
    cluster.start("c").await;
    assert!(matches!(migrate(V7).await, Err(StoreError::Format(FormatError::Earlier(_)))));
    migrate(V6).await.unwrap();
    assert_eq!(cluster.settled(0).await.version, 0, "nothing was proposed");
    cluster.net.earlier.lock().unwrap().remove("c");
    migrate(V7).await.unwrap();
    cluster.join("d").await;
    let added = cluster.leader().await.add_member("d", &addr("d")).await;
    assert!(matches!(added, Err(StoreError::Format(FormatError::Earlier(_)))));
    assert_eq!(cluster.leader().await.members().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_kind_outlasts_a_restart_a_backup_and_an_attempt_to_return() {
    let cluster = Cluster::of(&["a"]).await;
    cluster.leader().await.set_format(V7).await.unwrap();
    write(&cluster, LATER, "key").await;
    let refusal = cluster.leader().await.set_format(V6).await.unwrap_err().to_string();
    assert!(refusal.contains("of-a-later-version"), "{refusal}");
    cluster.stop("a").await;
    let backup = cluster.start("a").await.backup().await.unwrap();
    let backup = SealedBackup::parse(&backup).unwrap().open(None).unwrap();
    backup.restore(cluster.store_config("new"), &addr("new")).await.unwrap();
    let restored = Store::open(cluster.store_config("new"), Arc::new(NoTransport)).await.unwrap();
    restored.read(|state| assert_eq!(LATER.all(state), [("key", &b"\xff"[..])]));
}
