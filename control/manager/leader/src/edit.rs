//! Changes existing objects. If an object has changed since it was read, the change is computed
//! again from the new object.
use crate::error::from_store;
use shoal_model::{ApplyError, Change, ControlError, ErrorKind, Node, Object, RecordError, State};
use shoal_store::{Store, StoreError};
use std::collections::BTreeSet;

/// Maximum number of attempts at a change. Each failed attempt means that another change succeeded.
const MAX_ATTEMPTS: usize = 20;

/// Computes changes from the present state and proposes them. Repeats both if an object has changed
/// meanwhile. `make` returns `None` if there is nothing to change.
pub async fn change(
    store: &Store,
    mut make: impl FnMut(&State) -> Option<Vec<Change>>,
) -> Result<(), StoreError> {
    let mut attempt = 1;
    loop {
        let Some(changes) = store.read(&mut make) else { return Ok(()) };
        match store.propose(changes).await {
            Err(StoreError::Refused(ApplyError::OutOfSequence { .. }))
                if attempt < MAX_ATTEMPTS =>
            {
                attempt += 1;
            }
            result => return result.map(drop),
        }
    }
}

/// Applies a step of a core, or returns its refusal to the user. Repeats like [`change`].
pub async fn step(
    store: &Store,
    mut step: impl FnMut(&State) -> Result<Vec<Change>, String>,
) -> Result<(), ControlError> {
    let mut refusal = None;
    let changes = |state: &State| {
        step(state).map_err(|why| refusal = Some(why)).ok().filter(|all| !all.is_empty())
    };
    change(store, changes).await.map_err(from_store)?;
    refusal.map_or(Ok(()), |why| Err(ControlError::new(ErrorKind::FailedPrecondition, why)))
}

/// Writes or removes records, which must not depend on each other. Repeats like [`change`].
pub async fn records(
    store: &Store,
    mut make: impl FnMut(&State) -> Result<Vec<Change>, RecordError>,
) -> Result<(), ControlError> {
    let mut attempt = 1;
    loop {
        let changes = store.read(&mut make).map_err(|error| {
            let kind = match error {
                RecordError::EarlierFormat(_) => ErrorKind::FailedPrecondition,
                RecordError::TooLarge(_) | RecordError::Json(_) => ErrorKind::InvalidArgument,
            };
            ControlError::new(kind, error.to_string())
        })?;
        match in_batches(store, changes).await {
            Err(StoreError::Refused(ApplyError::OutOfSequence { .. }))
                if attempt < MAX_ATTEMPTS =>
            {
                attempt += 1
            }
            result => return result.map_err(from_store),
        }
    }
}

/// Maximum number of changes in one proposal (Docker's limit).
const BATCH: usize = 200;

/// Proposes changes that do not depend on each other, in batches that fit into one proposal. Stops
/// at the first batch that the state refuses.
#[shoal_common::boxed]
pub(crate) async fn in_batches(store: &Store, changes: Vec<Change>) -> Result<(), StoreError> {
    let mut rest: Vec<Vec<Change>> = changes.chunks(BATCH).rev().map(<[Change]>::to_vec).collect();
    while let Some(mut batch) = rest.pop() {
        match store.propose(batch.clone()).await {
            Ok(_) => {}
            Err(StoreError::TooLarge { .. }) if batch.len() > 1 => {
                let second = batch.split_off(batch.len() / 2);
                rest.push(second);
                rest.push(batch);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Computes changes from the present state and proposes them, until there are none left. The
/// changes must not depend on each other.
pub async fn all(
    store: &Store,
    mut make: impl FnMut(&State) -> Vec<Change>,
) -> Result<(), StoreError> {
    for attempt in 1.. {
        let changes = store.read(&mut make);
        if changes.is_empty() {
            break;
        }
        match in_batches(store, changes).await {
            Err(StoreError::Refused(ApplyError::OutOfSequence { .. }))
                if attempt < MAX_ATTEMPTS => {}
            result => result?,
        }
        if attempt == MAX_ATTEMPTS {
            break;
        }
    }
    Ok(())
}

/// Edits a node. Proposes nothing if the node was removed or `edit` leaves it as it is.
pub(crate) async fn node(
    store: &Store,
    id: &str,
    edit: impl Fn(&mut Node),
) -> Result<(), StoreError> {
    change(store, |state| {
        let present = state.nodes.get(id)?;
        let mut node = present.clone();
        edit(&mut node);
        (node != *present).then(|| vec![Change::Put(Object::Node(Box::new(node)))])
    })
    .await
}

/// As [`node`], for a node that starts a session. Its `running` tasks continue unless another task
/// has replaced them.
pub(crate) async fn registration(
    store: &Store,
    id: &str,
    edit: impl Fn(&mut Node),
    running: BTreeSet<&str>,
) -> Result<(), StoreError> {
    let with_tasks = change(store, |state| {
        let present = state.nodes.get(id)?;
        let mut node = present.clone();
        edit(&mut node);
        if node == *present {
            return None;
        }
        let mut changes = shoal_decisions::continued_tasks(state, present, &running);
        changes.push(Change::Put(Object::Node(Box::new(node))));
        Some(changes)
    });
    match with_tasks.await {
        Err(StoreError::TooLarge { bytes, .. }) => {
            tracing::warn!(node = id, bytes, "replacing the node's tasks: too large for one write");
            node(store, id, edit).await
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, new_store};
    use shoal_store::MAX_PROPOSAL_BYTES;

    fn labelled(id: &str, length: usize) -> Change {
        let labels = [("label".to_owned(), "x".repeat(length))].into();
        Change::Put(Object::Node(Box::new(Node { labels, ..testing::node(id) })))
    }

    #[tokio::test]
    async fn changes_that_are_too_large_together_are_proposed_one_after_another() {
        let (_dir, store) = new_store().await;
        let changes = ["a", "b", "c"].map(|id| labelled(id, MAX_PROPOSAL_BYTES / 2));
        in_batches(&store, changes.into()).await.unwrap();
        store.read(|state| {
            let versions: Vec<_> = state.nodes.values().map(|n| (&*n.id, n.meta.version)).collect();
            assert_eq!(versions, [("a", 1), ("b", 2), ("c", 3)]);
        });
        let too_large = in_batches(&store, vec![labelled("d", MAX_PROPOSAL_BYTES)]).await;
        assert!(matches!(too_large, Err(StoreError::TooLarge { .. })), "{too_large:?}");
    }
}
