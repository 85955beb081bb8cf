//! Invariants, one in each file, and the records that they need.
//!
//! [`Checks`] keeps the true state, built from the entries in the order in which they were first
//! applied. Each manager's entries are compared with it. Each [`Invariant`] checks every
//! transaction once.
mod acknowledged;
mod addresses;
mod agreement;
mod backends;
mod cached_addresses;
mod capacity;
mod certificates;
mod checks;
mod convergence;
mod enforced;
mod failures;
mod generic;
mod global;
mod held;
mod history;
mod host_ports;
mod jobs;
mod liveness;
mod needed;
mod newest;
mod overlooked;
mod ports;
mod readiness;
mod rebalance;
mod replacement;
mod restarts;
mod secrets;
mod slots;
mod step;
mod tables;
mod task_slots;
mod transitions;
mod updates;
mod verdicts;
mod versions;
mod writers;

pub(crate) use checks::Checks;
pub(crate) use newest::Lineage;
pub(crate) use step::{Step, TaskFacts};

use shoal_model::{State, Timestamp};
use std::collections::BTreeMap;
use step::present;
use task_slots::{may_be_current, may_be_lost, slot_of, starts_first, tasks_by_slot};

/// A violated invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// Name of the invariant, which is that of its file.
    pub invariant: &'static str,
    /// Description with the names of the objects.
    pub text: String,
}

pub(crate) type Verdict = Result<(), String>;

/// An invariant of the state.
pub(crate) trait Invariant {
    fn name(&self) -> &'static str;

    /// Checks an applied transaction.
    fn applied(&mut self, step: &Step<'_>) -> Verdict;

    /// Checks a state for which the leader's cores return no changes.
    fn at_rest(&mut self, _: &Rest<'_>) -> Verdict {
        Ok(())
    }
}

/// A state for which the leader's cores return no changes.
pub(crate) struct Rest<'a> {
    pub(crate) state: &'a State,
    pub(crate) tasks: &'a BTreeMap<String, TaskFacts>,
    /// The leader's clock.
    pub(crate) now: Timestamp,
}
