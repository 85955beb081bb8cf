//! The secrets and configs of this node's tasks on its disk, for a node with `--secrets-on-disk`.
//!
//! Tasks that need them can then start after a power cut, although no manager is reachable.
use crate::files::Payloads;
use shoal_common::{Backoff, Durability, replace_file, spawn_blocking};
use shoal_model::{NodeAssignment, Payload};
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::sleep};
use zeroize::Zeroizing;

/// In the node's state directory. Only root can read it.
const FILE: &str = "secrets.json";
/// Bounds of the pause after a failed write. The disk may be full for long.
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LAST_RETRY: Duration = Duration::from_secs(60);

/// The saved secrets and configs, if they are all that the assignment's tasks need. A power cut
/// can leave the two files at different versions, and a task would be rejected for a missing one.
pub(crate) fn load(state_dir: &Path, assignment: &NodeAssignment) -> Option<Payloads> {
    let bytes = match fs::read(state_dir.join(FILE)) {
        Ok(bytes) => Zeroizing::new(bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => {
            tracing::warn!(%error, "cannot read {FILE}; tasks with secrets wait for a manager");
            return None;
        }
    };
    // The parser's message could quote a secret.
    let Ok(saved) = serde_json::from_slice::<Vec<Arc<Payload>>>(&bytes) else {
        tracing::warn!("{FILE} is damaged; tasks with secrets wait for a manager");
        return None;
    };
    let payloads = Payloads::new(&saved);
    let mut wanted = assignment.tasks.iter().filter(|assigned| assigned.task.is_wanted());
    if wanted.any(|assigned| payloads.check(&assigned.task.spec).is_err()) {
        tracing::warn!("{FILE} is out of date; tasks with secrets wait for a manager");
        return None;
    }
    Some(payloads)
}

/// Deletes the file, and the rest of a write that was interrupted.
pub(crate) fn remove(state_dir: &Path) {
    for name in [FILE, &format!("{FILE}.new")] {
        if let Err(error) = fs::remove_file(state_dir.join(name))
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::error!(%error, "cannot delete {name}, which holds secrets");
        }
    }
}

fn save(state_dir: &Path, payloads: &Payloads) -> io::Result<()> {
    let json = Zeroizing::new(serde_json::to_vec(&payloads.all())?);
    replace_file(&state_dir.join(FILE), &json, Durability::PowerCut)
}

/// Keeps the file equal to what the managers have last sent.
pub(crate) async fn follow(state_dir: PathBuf, mut received: watch::Receiver<Option<Payloads>>) {
    let mut saved: Option<Payloads> = None;
    let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
    loop {
        let payloads = received.borrow_and_update().clone();
        if let Some(payloads) = payloads
            && saved.as_ref().is_none_or(|saved| !saved.has_same_ids(&payloads))
        {
            let directory = state_dir.clone();
            let content = payloads.clone();
            let written = spawn_blocking(move || save(&directory, &content)).await;
            if let Err(error) = written.unwrap_or_else(|error| Err(io::Error::other(error))) {
                tracing::warn!(%error, "cannot write {FILE}");
                sleep(backoff.advance()).await;
                continue;
            }
            backoff.reset();
            saved = Some(payloads);
        }
        if received.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::tests::assigned;
    use serde_json::json;
    use shoal_model::{DependencyKind, TaskState};
    use std::os::unix::fs::MetadataExt as _;

    fn secrets(ids: &[&str]) -> Payloads {
        let secret = |id: &&str| {
            Arc::new(Payload {
                kind: DependencyKind::Secret,
                id: (*id).to_owned(),
                name: "word".to_owned(),
                content: b"sesame".to_vec().into(),
                template: false,
            })
        };
        Payloads::new(&Vec::from_iter(ids.iter().map(secret)))
    }

    fn needing(id: &str) -> NodeAssignment {
        let mut assigned = assigned("task", TaskState::Running, TaskState::Running);
        let reference = json!({"SecretID": id, "SecretName": "word", "File": {"Name": "word"}});
        let spec = json!({"ContainerSpec": {"Secrets": [reference]}});
        assigned.task.spec = Arc::new(serde_json::from_value(spec).unwrap());
        NodeAssignment { tasks: vec![assigned], ..NodeAssignment::default() }
    }

    #[test]
    fn saved_secrets_are_private_and_count_only_if_they_are_complete() {
        let directory = tempfile::tempdir().unwrap();
        let state_dir = directory.path();
        assert!(load(state_dir, &needing("one")).is_none());
        save(state_dir, &secrets(&["one"])).unwrap();
        assert_eq!(fs::metadata(state_dir.join(FILE)).unwrap().mode() & 0o777, 0o600);
        assert_eq!(load(state_dir, &needing("one")).unwrap().all(), secrets(&["one"]).all());
        assert!(load(state_dir, &needing("two")).is_none());

        fs::write(state_dir.join(FILE), "[{").unwrap();
        assert!(load(state_dir, &needing("one")).is_none());
        remove(state_dir);
        assert_eq!(fs::read_dir(state_dir).unwrap().count(), 0);
    }
}
