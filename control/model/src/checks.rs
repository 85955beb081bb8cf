//! Readiness checks, which withdraw a task from load balancing without stopping it.
//!
//! A task's node runs the checks, and managers relay the results from memory, so traffic follows them
//! without a quorum. The task's status also has their [`Readiness`], for the leader's decisions.
mod labels;

pub use labels::{Checks, Probe, SecondName};

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Services in one group. Each member's VIPs list the tasks of all members.
pub const MAX_MEMBERS: usize = 16;

/// The option with [`crate::ServiceOptions::second_vips`], as JSON. It is not a label.
pub const SECOND_VIPS_OPTION: &str = "second-vips";

/// The option with [`crate::ServiceOptions::group_vips`], as JSON. It is not a label.
pub const GROUP_VIPS_OPTION: &str = "group-vips";

/// The results of one node's tasks, by task ID.
pub type NodeResults = BTreeMap<String, TaskResults>;

/// Whether a task passes each of Traefik's checks, by the check's ID. Only the proxies apply them.
pub type RouteResults = BTreeMap<String, bool>;

/// Traefik's checks that a node runs for one task. The proxies run any further ones.
pub const MAX_ROUTE_CHECKS: usize = 16;

/// Orders one node's results, which arrive on several paths.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct ResultVersion(pub u64);

/// One node's results at one time.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ResultReport {
    /// Rises with each change.
    pub version: ResultVersion,
    /// The results of all its checked tasks.
    pub results: NodeResults,
}

/// One of a service's two checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckKind {
    /// The check for the service's own name, ports and routes.
    Main,
    /// The check for its second name.
    Second,
}

/// The latest results of a task's checks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskResults {
    /// Of [`CheckKind::Main`].
    pub main: CheckResult,
    /// Of [`CheckKind::Second`].
    pub second: CheckResult,
    /// Of Traefik's checks.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub routes: RouteResults,
}

/// Which names a checked task may serve.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Readiness {
    /// It passes the main check.
    Ready,
    /// It passes only the second check.
    SecondOnly,
    /// It passes no check.
    Withdrawn,
}

impl TaskResults {
    /// `None` until the main check has a result.
    pub fn readiness(&self) -> Option<Readiness> {
        match self.main {
            CheckResult::Passed => Some(Readiness::Ready),
            _ if self.second.has_passed() => Some(Readiness::SecondOnly),
            CheckResult::Unknown => None,
            _ => Some(Readiness::Withdrawn),
        }
    }

    /// The result of one check.
    pub fn of_mut(&mut self, kind: CheckKind) -> &mut CheckResult {
        match kind {
            CheckKind::Main => &mut self.main,
            CheckKind::Second => &mut self.second,
        }
    }
}

/// The result of a check. It has no output of the task, which may be secret or change each time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum CheckResult {
    /// The task may get traffic.
    Passed,
    /// The HTTP status is not a success.
    Status {
        /// The status.
        code: u16,
    },
    /// The command has failed.
    Exit {
        /// Its exit code.
        code: i32,
    },
    /// The port accepts no connection.
    NoConnection,
    /// The port does not respond with HTTP.
    NotHttp,
    /// The command could not be started.
    NotStarted,
    /// The check has exceeded its timeout.
    TimedOut,
    /// The result changes so often that the task stays withdrawn.
    Flapping,
    /// There is no result, or it is from a later version.
    #[default]
    #[serde(other)]
    Unknown,
}

impl CheckResult {
    /// Whether the task may get traffic.
    pub fn has_passed(self) -> bool {
        self == CheckResult::Passed
    }
}

impl std::fmt::Display for CheckResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CheckResult::Passed => f.write_str("passed"),
            CheckResult::Status { code } => write!(f, "HTTP status {code}"),
            CheckResult::Exit { code } => write!(f, "exit code {code}"),
            CheckResult::NoConnection => f.write_str("the port accepts no connection"),
            CheckResult::NotHttp => f.write_str("the response is not HTTP"),
            CheckResult::NotStarted => f.write_str("the command cannot be started"),
            CheckResult::TimedOut => f.write_str("timed out"),
            CheckResult::Flapping => f.write_str("the result keeps changing"),
            CheckResult::Unknown => f.write_str("no result"),
        }
    }
}

/// What the results mean for a task in one node's table.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Admission {
    /// Whether it gets no traffic through the service's VIPs, ports and routes.
    pub is_withdrawn: bool,
    /// Whether the second name leads to it.
    pub serves_second_name: bool,
    /// Its node's current results of Traefik's checks.
    pub routes: RouteResults,
}

/// A problem with a service's checks, as one node sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckProblem {
    /// ID of the service.
    pub service: String,
    /// Its name, for the node's own status. The leader does not need it.
    #[serde(skip)]
    pub name: String,
    /// One of the faults of readiness checks.
    pub fault: crate::Fault,
    /// The first few tasks concerned, by ID.
    pub tasks: BTreeMap<String, CheckResult>,
}

impl CheckProblem {
    /// Whether both are the same fault of the same service.
    pub fn is_same(&self, other: &CheckProblem) -> bool {
        self.service == other.service && self.fault == other.fault
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_of_a_later_version_does_not_pass() {
        let json = r#"{"main": {"kind": "volcano", "heat": 3}, "second": {"kind": "passed"}}"#;
        let results: TaskResults = serde_json::from_str(json).unwrap();
        assert_eq!(results.main, CheckResult::Unknown);
        assert_eq!(results.second, CheckResult::Passed);
    }
}
