//! Decides who holds each stack's lease, and what its holder records.
//!
//! ```text
//!  free ── acquire ─▶ held ── LEASE_TIME without a call ─▶ expired ── acquire ─▶ held by another
//!   ▲                 │  ▲                                  │   │
//!   ├──── finish ─────┘  └──────── any call of its holder ──┘   │
//!   └────────────────────────── ABANDON_TIME ───────────────────┘
//! ```
//!
//! The holder is stored, but its renewals are not. Each leader counts from when it first sees a
//! lease, so neither an election nor a wrong clock ends one early.
use crate::{
    error::HistoryError,
    packing::{pack, unpack},
    retention,
    revisions::{self, Encoded},
};
use serde::{Deserialize, Serialize};
use shoal_decisions::usage;
use shoal_model::{
    Change, Content, RecordKind, State, Timestamp,
    access::Permit,
    data::DataId,
    docker,
    stacks::{
        Acquisition, Beginning, DECLARED_CALLS, DeclaredCalls, GRANTS, HISTORIES, LEASE_TIME,
        LeaseAction, LeaseId, Origin, Outcome, Revision, RevisionNumber, StackCall,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// An expired lease that nobody else has asked for is removed after this time.
const ABANDON_TIME: Duration = Duration::from_secs(3_600);
/// The number of released leases whose holders can repeat their last call.
const MAX_RELEASED: usize = 32;

/// By the stack's name.
const LEASES: RecordKind<Lease> = RecordKind::new("stack-leases");
/// One record, with the newest first.
const RELEASED: RecordKind<Vec<LeaseId>> = RecordKind::new("stack-released");

type Step = Result<Vec<Change>, HistoryError>;

#[derive(Serialize, Deserialize)]
struct Lease {
    id: LeaseId,
    author: String,
    since: Timestamp,
    /// The revision that its holder has begun.
    revision: Option<RevisionNumber>,
    /// These take effect if the deployment completes.
    grants: Option<Vec<docker::Mount>>,
}

/// A [`Beginning`] as the leader gets it. The API encodes the content, because the leader would hold
/// the state's lock meanwhile.
#[derive(Serialize, Deserialize)]
pub(crate) struct Draft {
    origin: Origin,
    content: Encoded,
    restores: Option<RevisionNumber>,
    is_unchanged: bool,
    shared: BTreeSet<DataId>,
    calls: DeclaredCalls,
}

impl Draft {
    pub(crate) fn pack(stack: &str, beginning: Beginning) -> Result<Content, HistoryError> {
        let Beginning { origin, content, restores, is_unchanged, mut shared } = beginning;
        // A deployer's mounts have been checked, so it can name no other stack's volume here.
        shared.retain(|volume| content.mounts.iter().any(|mount| mount.data == *volume));
        let calls = DeclaredCalls::of(stack, &content);
        let content = Encoded::new(&content)?;
        Ok(pack(&Draft { origin, content, restores, is_unchanged, shared, calls })?.into())
    }
}

/// The present time on both clocks.
#[derive(Clone, Copy)]
pub(crate) struct Now {
    pub(crate) time: Timestamp,
    /// Monotonic time since the leader's term began.
    pub(crate) uptime: Duration,
}

/// The leases during one term. Apply the changes of each `handle_*` call before the next call.
#[derive(Default)]
pub(crate) struct Ledger {
    /// The uptime at which each stack's holder last called.
    renewed: BTreeMap<String, Duration>,
}

impl Ledger {
    pub(crate) fn handle_call(&mut self, state: &State, call: &StackCall, now: Now) -> Step {
        let stack = call.stack.as_str();
        let lease = match (LEASES.get(state, stack)?, &call.action) {
            (Some(lease), _) if lease.id == call.lease => lease,
            (other, LeaseAction::Acquire(author)) => {
                return self.acquire(state, call, other, author, now);
            }
            (_, LeaseAction::Finish(_)) if released(state)?.contains(&call.lease) => {
                return Ok(Vec::new());
            }
            _ => return Err(HistoryError::LeaseLost(stack.to_owned())),
        };
        let was_expired = self.silence(stack, now) >= LEASE_TIME;
        self.renewed.insert(stack.to_owned(), now.uptime);
        match &call.action {
            LeaseAction::Begin { packed, permit, grants } if lease.revision.is_none() => {
                let lease = Lease { grants: grants.clone(), ..lease };
                begin(state, stack, lease, unpack(packed.bytes())?, permit.as_deref(), now.time)
            }
            LeaseAction::Finish(outcome) => finish(state, stack, lease, *outcome, now.time),
            _ if was_expired => set_outcome(state, stack, &lease, Outcome::InProgress, None),
            _ => Ok(Vec::new()),
        }
    }

    /// Marks the revisions of silent clients as interrupted, and removes abandoned leases.
    pub(crate) fn handle_timeout(&mut self, state: &State, now: Now) -> Step {
        self.renewed.retain(|stack, _| LEASES.bytes(state, stack).is_some());
        let mut changes = Vec::new();
        for (stack, lease) in LEASES.entries(state) {
            let silence = self.silence(stack, now);
            if silence >= LEASE_TIME {
                changes.extend(set_outcome(state, stack, &lease, Outcome::Interrupted, None)?);
            }
            if silence >= ABANDON_TIME {
                tracing::debug!(stack, author = lease.author, "removing an abandoned lease");
                changes.extend(LEASES.remove(state, stack));
            }
        }
        Ok(changes)
    }

    /// Whether [`Ledger::handle_timeout`] has nothing to do until the next call.
    pub(crate) fn is_idle(&self) -> bool {
        self.renewed.is_empty()
    }

    fn silence(&mut self, stack: &str, now: Now) -> Duration {
        now.uptime.saturating_sub(*self.renewed.entry(stack.to_owned()).or_insert(now.uptime))
    }

    fn acquire(
        &mut self,
        state: &State,
        call: &StackCall,
        other: Option<Lease>,
        author: &str,
        now: Now,
    ) -> Step {
        let stack = call.stack.as_str();
        let mut changes = Vec::new();
        if let Some(other) = other {
            if self.silence(stack, now) < LEASE_TIME {
                return Ok(changes);
            }
            tracing::debug!(stack, author = other.author, "taking over an expired lease");
            changes.extend(set_outcome(state, stack, &other, Outcome::Interrupted, None)?);
        }
        changes.extend(adopt(state, stack)?);
        let lease = Lease {
            id: call.lease.clone(),
            author: author.to_owned(),
            since: now.time,
            revision: None,
            grants: None,
        };
        changes.extend(LEASES.put(state, stack, &lease)?);
        self.renewed.insert(stack.to_owned(), now.uptime);
        Ok(changes)
    }
}

/// The response to a request for a lease, once its changes are applied.
pub(crate) fn acquisition(state: &State, call: &StackCall) -> Result<Acquisition, HistoryError> {
    let lease = LEASES.get(state, &call.stack)?;
    let lease = lease.ok_or_else(|| HistoryError::LeaseLost(call.stack.clone()))?;
    if lease.id != call.lease {
        return Ok(Acquisition::Held { author: lease.author, since: lease.since });
    }
    let history = revisions::for_clients(revisions::list(state, &call.stack)?);
    Ok(Acquisition::Granted { id: lease.id, history })
}

fn adopt(state: &State, stack: &str) -> Step {
    if HISTORIES.bytes(state, stack).is_some() {
        return Ok(Vec::new());
    }
    let Some(revision) = revisions::adopted(state, stack) else { return Ok(Vec::new()) };
    match Encoded::new(&revision.content) {
        // It must stay possible to shrink or remove the stack.
        Err(HistoryError::TooLarge) => {
            tracing::warn!(stack, "the running stack is too large for a first revision");
            Ok(Vec::new())
        }
        encoded => revisions::append(state, stack, revision.with_content(encoded?), None),
    }
}

fn begin(
    state: &State,
    stack: &str,
    mut lease: Lease,
    draft: Draft,
    permit: Option<&Permit>,
    time: Timestamp,
) -> Step {
    let Draft { origin, content, restores, is_unchanged, shared, calls } = draft;
    let last = HISTORIES.get(state, stack)?.and_then(|mut history| history.revisions.pop());
    let mut changes = if let Some(last) = &last
        && is_unchanged
        && last.outcome.is_complete()
    {
        tracing::debug!(stack, "an unchanged deployment needs no revision");
        revisions::edit(state, stack, last.number, |last| {
            // An admin's rollback trusts an adopted revision, so a deployer adds nothing to it.
            if last.outcome == Outcome::Adopted && permit.is_none() {
                last.origin = origin;
            }
        })?
    } else {
        let revision = Revision {
            number: RevisionNumber(last.map_or(1, |last| last.number.0 + 1)),
            author: lease.author.clone(),
            started: time,
            finished: None,
            outcome: Outcome::InProgress,
            restores,
            origin,
            content,
        };
        tracing::debug!(stack, revision = revision.number.0, "a revision begins");
        lease.revision = Some(revision.number);
        revisions::append(state, stack, revision, permit.cloned())?
    };
    if calls.0.is_empty() {
        changes.extend(DECLARED_CALLS.remove(state, stack));
    } else {
        changes.extend(DECLARED_CALLS.put(state, stack, &calls)?);
    }
    changes.extend(usage::allow_sharing(state, stack, &shared)?);
    changes.extend(LEASES.put(state, stack, &lease)?);
    Ok(changes)
}

fn finish(state: &State, stack: &str, lease: Lease, outcome: Outcome, time: Timestamp) -> Step {
    let mut changes = set_outcome(state, stack, &lease, outcome, Some(time))?;
    if let Some(grants) = &lease.grants
        && outcome.is_complete()
    {
        changes.extend(GRANTS.put(state, stack, grants)?);
    }
    let mut released = released(state)?;
    released.insert(0, lease.id);
    released.truncate(MAX_RELEASED);
    changes.extend(RELEASED.put(state, "", &released)?);
    changes.extend(LEASES.remove(state, stack));
    changes.extend(retention::forget_removed(state, |stack| LEASES.bytes(state, stack).is_some())?);
    Ok(changes)
}

fn released(state: &State) -> Result<Vec<LeaseId>, HistoryError> {
    Ok(RELEASED.get(state, "")?.unwrap_or_default())
}

fn set_outcome(
    state: &State,
    stack: &str,
    lease: &Lease,
    outcome: Outcome,
    finished: Option<Timestamp>,
) -> Step {
    let Some(number) = lease.revision else { return Ok(Vec::new()) };
    revisions::edit(state, stack, number, |revision| {
        revision.outcome = outcome;
        revision.finished = finished;
    })
}

#[cfg(test)]
mod tests;
