//! Decides which revisions and histories expire.
use shoal_model::{
    Change, RecordError, State,
    stacks::{
        CONTENTS, DECLARED_CALLS, GRANTS, HISTORIES, History, MAX_REVISIONS, RevisionNumber, USES,
        running_stacks, uses,
    },
};
use std::cmp::Reverse;

/// The stored size of one stack's revisions. Two of the largest fit.
pub(crate) const MAX_HISTORY_BYTES: usize = 4_000_000;
/// The number of removed stacks that keep their histories.
pub(crate) const MAX_REMOVED_STACKS: usize = 100;
/// The stored size of those histories together.
const MAX_REMOVED_BYTES: usize = 32_000_000;

/// Removes the oldest revisions until one of this size fits. The last complete revision stays, so
/// that a rollback works after any number of failures.
pub(crate) fn make_room(
    state: &State,
    stack: &str,
    history: &mut History,
    bytes: usize,
) -> Result<Vec<Change>, RecordError> {
    let mut changes = Vec::new();
    let kept = history.last_complete().map(|revision| revision.number);
    while (history.revisions.len() >= MAX_REVISIONS || size(history) + bytes > MAX_HISTORY_BYTES)
        && let Some(oldest) =
            history.revisions.iter().position(|revision| Some(revision.number) != kept)
    {
        let number = history.revisions.remove(oldest).number;
        tracing::debug!(stack, revision = number.0, "a revision expires");
        changes.extend(remove_parts(state, stack, number)?);
    }
    history.secrets.clear();
    history.configs.clear();
    for revision in &history.revisions {
        let uses = uses(state, stack, revision.number)?;
        history.secrets.extend(uses.secrets);
        history.configs.extend(uses.configs);
    }
    Ok(changes)
}

/// Forgets the removed stacks that exceed the limits, starting with the least recently deployed.
pub(crate) fn forget_removed(
    state: &State,
    is_leased: impl Fn(&str) -> bool,
) -> Result<Vec<Change>, RecordError> {
    let running = running_stacks(state);
    let mut removed = HISTORIES.entries(state);
    removed.retain(|(stack, _)| !running.contains(stack) && !is_leased(stack));
    removed.sort_by_key(|(_, history)| Reverse(history.revisions.last().map(|last| last.started)));
    let mut changes = Vec::new();
    let mut bytes = 0;
    for (newer, (stack, history)) in removed.into_iter().enumerate() {
        bytes += size(&history);
        if newer < MAX_REMOVED_STACKS && bytes <= MAX_REMOVED_BYTES {
            continue;
        }
        tracing::debug!(stack, "the history of a removed stack expires");
        changes.extend(HISTORIES.remove(state, stack));
        changes.extend(GRANTS.remove(state, stack));
        changes.extend(DECLARED_CALLS.remove(state, stack));
        for revision in &history.revisions {
            changes.extend(remove_parts(state, stack, revision.number)?);
        }
    }
    Ok(changes)
}

fn size(history: &History) -> usize {
    history.revisions.iter().map(|revision| revision.content.bytes).sum()
}

fn remove_parts(
    state: &State,
    stack: &str,
    number: RevisionNumber,
) -> Result<Vec<Change>, RecordError> {
    Ok([CONTENTS.put(state, stack, number, &[])?, USES.put(state, stack, number, &[])?].concat())
}
