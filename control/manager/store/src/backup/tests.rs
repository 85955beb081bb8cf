use super::*;
use crate::{NoTransport, tests::put};
use std::sync::Arc;

fn config(dir: &Path, node_id: &str) -> StoreConfig {
    StoreConfig::new(dir.join(node_id), node_id)
}

async fn written(dir: &Path) -> (Vec<u8>, State) {
    let store = Store::bootstrap(config(dir, "old"), "127.0.0.1:1", Arc::new(NoTransport));
    let store = store.await.unwrap();
    for name in ["a", "b"] {
        store.propose(vec![put(name, 0, "x")]).await.unwrap();
    }
    let content = store.backup().await.unwrap();
    let state = store.read(Clone::clone);
    store.shutdown().await;
    (content, state)
}

#[tokio::test]
async fn a_store_is_restored_with_the_state_and_goes_on_from_there() {
    let dir = tempfile::tempdir().unwrap();
    let (content, state) = written(dir.path()).await;
    let open = || SealedBackup::parse(&content).unwrap().open(None).unwrap();
    assert_eq!((open().node_id.as_str(), &open().state), ("old", &state));

    let new = config(dir.path(), "new");
    open().restore(new.clone(), "127.0.0.1:2").await.unwrap();
    let again = open().restore(new.clone(), "127.0.0.1:2").await.unwrap_err();
    assert!(matches!(again, StoreError::Exists { .. }), "{again}");
    for version in [state.version, state.version + 1] {
        let store = Store::open(new.clone(), Arc::new(NoTransport)).await.unwrap();
        assert!(store.is_leader());
        assert_eq!(store.read(|state| state.version), version);
        assert_eq!(store.members()[0].addr, "127.0.0.1:2");
        store.propose(vec![put(&format!("after {version}"), 0, "")]).await.unwrap();
        store.shutdown().await;
    }
}

#[tokio::test]
async fn a_damaged_backup_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (content, _) = written(dir.path()).await;
    let refusal = |content: &[u8]| {
        let parsed = SealedBackup::parse(content);
        parsed.and_then(|sealed| sealed.open(None)).err()
    };
    assert!(refusal(&content).is_none());
    assert!(matches!(refusal(b"SQLite format 3"), Some(BackupError::NoBackup)));
    for cut in 0..content.len() {
        assert!(refusal(&content[..cut]).is_some(), "cut at {cut}");
    }
    let mut flipped = content.clone();
    *flipped.last_mut().unwrap() ^= 1;
    assert!(matches!(refusal(&flipped), Some(BackupError::Damaged(_))));
}

#[test]
fn the_backup_of_a_locked_cluster_needs_its_unlock_key() {
    let unlock = UnlockKey::random();
    let state = machine::encode(&State::default().to_snapshot()).unwrap();
    let content = seal("node", &state, Some(&unlock));
    let sealed = SealedBackup::parse(&content).unwrap();
    assert!(sealed.locked());
    assert!(matches!(sealed.open(None), Err(BackupError::Key(KeyError::Locked))));
    let wrong = sealed.open(Some(&UnlockKey::random()));
    assert!(matches!(wrong, Err(BackupError::Key(KeyError::WrongKey))));
    assert_eq!(sealed.open(Some(&unlock)).unwrap().node_id, "node");
}
