//! Calls that only the leader answers.

use crate::{
    ca::certificates::Request as IssueRequest,
    error::{no_leader, no_leader_after_change},
    sessions::paths::ProbePace,
};
use serde::{Deserialize, Serialize};
use shoal_model::{ControlCall, ControlError, VolumeCall, backups::BackupCall};
use std::{net::SocketAddr, time::Duration};

/// Timeout for the leader's answer. A change that takes longer means that the leader has lost the
/// other managers.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for adding a manager, which first has to receive the log.
const ADD_MANAGER_TIMEOUT: Duration = Duration::from_secs(45);

/// Timeout for signing a certificate, perhaps by an external CA. The node gives up after 20 s.
const SIGN_TIMEOUT: Duration = Duration::from_secs(13);

/// Timeout for calls that wait for a repository. restic's own timeouts come first.
const RESTIC_TIMEOUT: Duration = Duration::from_secs(400);

/// Time for a call's transfer, added to the timeout of its work.
const SPARE: Duration = Duration::from_secs(2);

/// A call that only the leader answers.
#[derive(Clone, Serialize)]
#[serde(untagged)]
pub(crate) enum Call {
    /// A user's change.
    User(ControlCall),
    /// A request of another manager.
    Manager(ManagerCall),
}

/// Requests that managers send to the leader for themselves. Managers of other versions use the
/// same names, so these must not change.
#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "method", content = "arguments", rename_all = "snake_case")]
pub(crate) enum ManagerCall {
    /// The number of the newest transaction.
    Version,
    /// Makes all nodes probe their paths to the other nodes.
    ProbePaths,
    /// Finds what is wrong with the cluster.
    Status {
        /// Whether the nodes probe their paths to each other first.
        probe: bool,
    },
    /// Explains what a service waits for.
    ExplainService { id: String },
    /// Who calls whom, in the cluster or around one service.
    Requests { service: Option<String>, history: bool },
    /// Signs a certificate.
    Issue { request: IssueRequest },
    /// Gives a new manager its vote.
    #[serde(rename = "admit")]
    AddManager {
        node_id: String,
        addr: SocketAddr,
        /// Whether its store was created for this join.
        #[serde(default, rename = "anew")]
        new_store: bool,
    },
    /// Removes the vote of a manager that leaves the cluster.
    #[serde(rename = "retire")]
    RemoveManager { node_id: String },
}

/// How long a node may take to delete a volume with millions of files.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(600);

impl From<ManagerCall> for Call {
    fn from(call: ManagerCall) -> Call {
        Call::Manager(call)
    }
}

impl Call {
    /// Reads a call that another manager forwards.
    pub(super) fn from_json(json: &[u8]) -> Result<Call, serde_json::Error> {
        match serde_json::from_slice(json) {
            Ok(call) => Ok(Call::Manager(call)),
            Err(_) => serde_json::from_slice(json).map(Call::User),
        }
    }

    pub(super) fn timeout(&self, count_nodes: impl FnOnce() -> usize) -> Duration {
        match self {
            Call::Manager(ManagerCall::AddManager { .. }) => ADD_MANAGER_TIMEOUT,
            Call::Manager(ManagerCall::Issue { .. }) => SIGN_TIMEOUT,
            Call::Manager(ManagerCall::ProbePaths | ManagerCall::Status { probe: true }) => {
                ProbePace::for_nodes(count_nodes()).total_timeout + SPARE
            }
            Call::User(ControlCall::Volume(VolumeCall::RemoveCopy { .. })) => REMOVE_TIMEOUT,
            Call::User(ControlCall::Backup(BackupCall::Enable(_) | BackupCall::Snapshots(_))) => {
                RESTIC_TIMEOUT
            }
            _ => CALL_TIMEOUT,
        }
    }

    /// Whether the call may be sent again to the next leader when it is unknown whether the last
    /// one carried it out. The state then shows whether the change was already made.
    pub(super) fn is_recognisable(&self) -> bool {
        match self {
            // A service without a name would be created twice, under different names.
            Call::User(ControlCall::CreateService { spec, .. }) => {
                spec.name.as_deref().is_some_and(|n| !n.is_empty())
            }
            Call::Manager(ManagerCall::Issue { .. }) => false,
            _ => true,
        }
    }

    /// Whether the caller has to know if a lost leader has carried the call out. Managers just repeat
    /// their other calls.
    pub(super) fn needs_outcome(&self) -> bool {
        matches!(self, Call::User(_) | Call::Manager(ManagerCall::Issue { .. }))
    }

    /// The error when no leader answers in time. `was_received`: a leader has had the call.
    pub(super) fn without_leader(&self, was_received: bool) -> ControlError {
        if was_received && self.needs_outcome() { no_leader_after_change() } else { no_leader() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_have_the_same_json_in_all_versions() {
        for json in [
            r#"{"method":"version"}"#,
            r#"{"method":"status","arguments":{"probe":false}}"#,
            r#"{"method":"explain_service","arguments":{"id":"s"}}"#,
            r#"{"method":"retire","arguments":{"node_id":"n"}}"#,
            r#"{"method":"remove_node","arguments":{"id":"n","force":true}}"#,
            r#"{"method":"remove_dependency","arguments":{"kind":"Secret","id":"s"}}"#,
        ] {
            let call = Call::from_json(json.as_bytes()).unwrap();
            assert_eq!(serde_json::to_string(&call).unwrap(), json);
        }
        let unknown = Call::from_json(br#"{"method":"create_volume","arguments":{}}"#);
        let message = unknown.err().unwrap().to_string();
        assert!(message.contains("create_volume"), "{message}");
    }
}
