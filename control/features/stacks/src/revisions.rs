//! Reads and appends revisions.
//!
//! A running stack without a history shows its services as revision 1. Its first lease stores that.
use crate::{
    error::HistoryError,
    packing::{pack, unpack},
    retention,
};
use serde::{Deserialize, Serialize};
use shoal_model::{
    Change, Content, State,
    access::Permit,
    stacks::{
        CONTENTS, HISTORIES, History, Outcome, Outline, Revision, RevisionContent, RevisionNumber,
        USES, Uses, running_content, services_of,
    },
};
use std::collections::BTreeSet;

/// The stored size of one revision. In base64 and with its history, it fits into one proposal.
pub(crate) const MAX_REVISION_BYTES: usize = 1_500_000;

/// A revision's content as it is stored.
#[derive(Serialize, Deserialize)]
pub(crate) struct Encoded {
    content: Content,
    uses: Content,
    services: usize,
    secrets: BTreeSet<String>,
    configs: BTreeSet<String>,
}

impl Encoded {
    pub(crate) fn new(content: &RevisionContent) -> Result<Encoded, HistoryError> {
        let uses = Uses::of(content);
        let encoded = Encoded {
            content: pack(content)?.into(),
            uses: serde_json::to_vec(&uses).map_err(|_| HistoryError::Unreadable)?.into(),
            services: content.services.len(),
            secrets: uses.secrets,
            configs: uses.configs,
        };
        if encoded.size() > MAX_REVISION_BYTES { Err(HistoryError::TooLarge) } else { Ok(encoded) }
    }

    fn size(&self) -> usize {
        self.content.bytes().len() + self.uses.bytes().len()
    }
}

/// A revision that can be decoded after the state's lock is released.
pub(crate) enum Found {
    Stored(Revision<Vec<u8>>),
    Running(Revision),
}

impl Found {
    pub(crate) fn decode(self) -> Result<Revision, HistoryError> {
        match self {
            Found::Stored(stored) => {
                unpack(&stored.content).map(|content| stored.with_content(content))
            }
            Found::Running(revision) => Ok(revision),
        }
    }
}

/// Empty for an unknown stack.
pub(crate) fn list(state: &State, stack: &str) -> Result<History, HistoryError> {
    if let Some(history) = HISTORIES.get(state, stack)? {
        return Ok(history);
    }
    let Some(revision) = adopted(state, stack) else { return Ok(History::default()) };
    let outline = Outline { services: revision.content.services.len(), ..Outline::default() };
    Ok(History {
        secrets: revision.content.secrets.clone(),
        configs: revision.content.configs.clone(),
        revisions: vec![revision.with_content(outline)],
        companions: BTreeSet::new(),
    })
}

pub(crate) fn get(
    state: &State,
    stack: &str,
    number: RevisionNumber,
) -> Result<Found, HistoryError> {
    let missing = || HistoryError::NoRevision { stack: stack.to_owned(), number };
    let Some(history) = HISTORIES.get(state, stack)? else {
        return adopted(state, stack)
            .filter(|first| first.number == number)
            .map(Found::Running)
            .ok_or_else(missing);
    };
    let revision = history.get(number).ok_or_else(missing)?.clone();
    Ok(Found::Stored(revision.with_content(CONTENTS.get(state, stack, number))))
}

/// `None` if the stack has no services.
pub(crate) fn adopted(state: &State, stack: &str) -> Option<Revision> {
    let changed = services_of(state, stack).map(|service| service.meta.updated).max()?;
    Some(Revision {
        number: RevisionNumber(1),
        started: changed,
        finished: Some(changed),
        outcome: Outcome::Adopted,
        content: running_content(state, stack),
        ..Revision::default()
    })
}

/// Stores a revision, and removes the revisions that expire because of it.
pub(crate) fn append(
    state: &State,
    stack: &str,
    revision: Revision<Encoded>,
    permit: Option<Permit>,
) -> Result<Vec<Change>, HistoryError> {
    let encoded = &revision.content;
    let outline = Outline { services: encoded.services, bytes: encoded.size(), permit };
    let mut history = HISTORIES.get(state, stack)?.unwrap_or_default();
    let mut changes = retention::make_room(state, stack, &mut history, outline.bytes)?;
    changes.extend(CONTENTS.put(state, stack, revision.number, encoded.content.bytes())?);
    changes.extend(USES.put(state, stack, revision.number, encoded.uses.bytes())?);
    history.secrets.extend(encoded.secrets.iter().cloned());
    history.configs.extend(encoded.configs.iter().cloned());
    history.push(state, stack, revision.with_content(outline));
    changes.extend(HISTORIES.put(state, stack, &history)?);
    Ok(changes)
}

/// Changes what the history says about a revision.
pub(crate) fn edit(
    state: &State,
    stack: &str,
    number: RevisionNumber,
    change: impl FnOnce(&mut Revision<Outline>),
) -> Result<Vec<Change>, HistoryError> {
    let missing = || HistoryError::NoRevision { stack: stack.to_owned(), number };
    let mut history = HISTORIES.get(state, stack)?.ok_or_else(missing)?;
    let found = history.revisions.iter_mut().find(|revision| revision.number == number);
    change(found.ok_or_else(missing)?);
    Ok(HISTORIES.put(state, stack, &history)?)
}

/// The history as clients get it.
pub(crate) fn for_clients(mut history: History) -> History {
    for revision in &mut history.revisions {
        revision.content.permit = None;
    }
    history.companions.clear();
    history
}
