//! Chooses the current copy of a local volume.
use crate::{
    Manager, clock, edit,
    error::{from_store, not_found, refuse},
};
use shoal_common::boxed;
use shoal_decisions::{backups, choose_copy};
use shoal_model::{ControlError, ErrorKind, ObjectKind, State};
use std::time::Duration;

/// How long a node may take to report a volume that was just restored on it.
const REPORT_TIME: Duration = Duration::from_secs(3);

impl Manager {
    /// Makes the copy on the node with this id the current one, or without a node an empty volume.
    /// Returns the host name of the node that has the current copy from now on.
    #[boxed]
    pub async fn choose_volume(
        &self,
        name: &str,
        node: Option<&str>,
    ) -> Result<String, ControlError> {
        let lacks_it = |state: &State| {
            node.and_then(|id| state.nodes.get(id)).is_some_and(|node| !node.has_volume(name))
        };
        let mut changes = self.store().watch();
        let reported =
            async { while self.store().read(lacks_it) && changes.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(REPORT_TIME, reported).await;
        let mut outcome = Ok(String::new());
        let changed = edit::change(self.store(), |state| {
            let held = if node.is_none() { backups::hold(state, name, true) } else { Vec::new() };
            let node = node.map(|id| state.nodes.get(id).ok_or(not_found(ObjectKind::Node, id)));
            let chosen = node.transpose().and_then(|node| {
                choose_copy(state, name, node, clock::now())
                    .map_err(|error| refuse(ErrorKind::FailedPrecondition, error.to_string()))
            });
            outcome = chosen.as_ref().map(|(_, n)| n.hostname().to_owned()).map_err(Clone::clone);
            chosen.ok().map(|(changes, _)| [changes, held].concat())
        });
        changed.await.map_err(from_store)?;
        if let (Ok(_), Ok(term)) = (&outcome, self.term()) {
            term.moves.mark(&[name.to_owned()]).await;
        }
        outcome.inspect(|node| tracing::warn!(name, node, "another copy of a volume was chosen"))
    }
}
