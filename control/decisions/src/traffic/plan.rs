//! What happens to the traffic at one frontend. None of these types has a default, and translators
//! destructure a [`Plan`] without `..`. A new field therefore needs a decision on every path.
use shoal_model::{Canary, Limited, TableService, TableTask};
use std::collections::BTreeSet;

/// The result of [`super::Resolver::resolve`].
#[derive(Debug)]
pub struct Plan<'a> {
    /// Who may connect.
    pub access: Access<'a>,
    /// The tasks that get what the canaries leave.
    pub backends: Vec<Backend<'a>>,
    /// The tasks that callers in the service's stack get while there is no backend.
    pub starting: StartingTasks<'a>,
    /// The service's tasks on silent nodes that are no backends. Requests to them need not be awaited.
    pub silent: Vec<&'a TableTask>,
    /// IDs of the backends that come first. Empty means that all are equal.
    pub preferred: BTreeSet<String>,
    /// The services that get a share. Their own plans have their backends.
    pub canaries: Vec<CanaryShare<'a>>,
    /// Seconds for which a client keeps its task.
    pub affinity: Option<u32>,
    /// What happens while no backend accepts.
    pub when_empty: WhenEmpty,
}

/// Tasks that get traffic before they serve.
#[derive(Debug)]
pub struct StartingTasks<'a> {
    /// IDs of the networks on which they do.
    pub networks: &'a [String],
    /// The tasks.
    pub backends: Vec<Backend<'a>>,
}

impl<'a> StartingTasks<'a> {
    /// The tasks for the callers on one network.
    pub fn on(&self, network: &str) -> &[Backend<'a>] {
        if self.networks.iter().any(|own| own == network) { &self.backends } else { &[] }
    }
}

/// Who may connect.
#[derive(Debug)]
pub enum Access<'a> {
    /// Everyone who can reach the frontend.
    Open,
    /// The same, but callers are recorded.
    Watched,
    /// Only these.
    Listed {
        /// Services and guests.
        callers: Vec<Permit<'a>>,
        /// Whether clients of published ports and routes may.
        outside: bool,
    },
}

impl Access<'_> {
    /// Whether clients of published ports and routes may connect.
    pub fn admits_outside(&self) -> bool {
        match self {
            Access::Open | Access::Watched => true,
            Access::Listed { outside, .. } => *outside,
        }
    }
}

/// A caller that a policy lists.
#[derive(Debug)]
pub struct Permit<'a> {
    /// The caller.
    pub caller: &'a TableService,
    /// The only port, methods or paths that it may use.
    pub limit: Option<&'a Limited>,
}

/// A task that gets traffic.
#[derive(Clone, Copy, Debug)]
pub struct Backend<'a> {
    /// Its own service, which may be another member of a group.
    pub service: &'a TableService,
    /// The task.
    pub task: &'a TableTask,
}

/// A canary's part of the traffic.
#[derive(Clone, Copy, Debug)]
pub struct CanaryShare<'a> {
    /// The canary.
    pub service: &'a TableService,
    /// Its weight and header.
    pub canary: &'a Canary,
}

/// What happens while no backend accepts.
#[derive(Clone, Copy, Debug)]
pub struct WhenEmpty {
    /// Whether backends are to be expected.
    pub missing: Missing,
    /// Whether traffic starts a task if there is none.
    pub wakes: bool,
    /// How long a client waits for a backend.
    pub wait_seconds: Option<u8>,
}

/// Why some of the tasks are no backends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Missing {
    /// All of them are.
    None,
    /// They fail a readiness check. They keep running, and keep their connections.
    Withdrawn,
    /// They are starting or stopping.
    Changing {
        /// Whether none serves, and a task waits until another one has stopped.
        has_successor: bool,
    },
}
