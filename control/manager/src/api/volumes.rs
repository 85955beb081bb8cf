//! Chooses the current copy of a local volume.
use crate::{
    Manager, clock, edit,
    error::{from_store, not_found, refuse},
};
use shoal_common::boxed;
use shoal_cores::choose_copy;
use shoal_model::{ControlError, ErrorKind, ObjectKind};

impl Manager {
    /// Makes the copy on the node with this id the current one, or without a node an empty volume.
    /// Returns the host name of the node that has the current copy from now on.
    #[boxed]
    pub async fn choose_volume(
        &self,
        name: &str,
        node: Option<&str>,
    ) -> Result<String, ControlError> {
        let mut outcome = Ok(String::new());
        let changed = edit::change(self.store(), |state| {
            let node = node.map(|id| state.nodes.get(id).ok_or(not_found(ObjectKind::Node, id)));
            let chosen = node.transpose().and_then(|node| {
                choose_copy(state, name, node, clock::now())
                    .map_err(|error| refuse(ErrorKind::FailedPrecondition, error.to_string()))
            });
            outcome = chosen.as_ref().map(|(_, n)| n.hostname().to_owned()).map_err(Clone::clone);
            chosen.ok().map(|(changes, _)| changes)
        });
        changed.await.map_err(from_store)?;
        if let (Ok(_), Ok(term)) = (&outcome, self.term()) {
            term.moves.mark(&[name.to_owned()]).await;
        }
        outcome.inspect(|node| tracing::warn!(name, node, "another copy of a volume was chosen"))
    }
}
