//! Errors and log requests of the control API.
use crate::{ErrorCode, ReceivedError, time::Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Kind of an error. It decides the HTTP status and the gRPC code.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ErrorKind {
    /// The request is invalid (400).
    InvalidArgument,
    /// The request is valid, but not in the present state (400).
    FailedPrecondition,
    /// No such object (404).
    NotFound,
    /// The object exists already (409).
    AlreadyExists,
    /// This node is no manager, or there is no leader (503).
    Unavailable,
    /// The caller's role does not allow it (403).
    PermissionDenied,
    /// The caller is not authenticated: a wrong unlock key (401).
    Unauthenticated,
    /// SwarmKit does not support it either (501).
    Unimplemented,
    /// The answer was lost: the change may have been made (503).
    Unconfirmed,
    /// Any other error, also "update out of sequence" (500).
    Unknown,
}

impl ErrorKind {
    /// The HTTP status that Docker has for such errors.
    pub fn status(self) -> u16 {
        match self {
            ErrorKind::InvalidArgument | ErrorKind::FailedPrecondition => 400,
            ErrorKind::Unauthenticated => 401,
            ErrorKind::PermissionDenied => 403,
            ErrorKind::NotFound => 404,
            ErrorKind::AlreadyExists => 409,
            ErrorKind::Unknown => 500,
            ErrorKind::Unimplemented => 501,
            ErrorKind::Unavailable | ErrorKind::Unconfirmed => 503,
        }
    }
}

/// An error with the text for the user. It is Docker's text where Docker has one.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
#[serde(from = "SentError", into = "SentError")]
pub struct ControlError {
    /// Kind. Other managers reject a kind that they do not know, so new cases get a code instead.
    pub kind: ErrorKind,
    /// What programs decide by.
    pub code: ErrorCode,
    /// Names the object, the reason and the remedy.
    pub message: String,
}

impl ControlError {
    /// An error of a kind with its text, and with that kind's general code.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> ControlError {
        ControlError { kind, code: ErrorCode::of_status(kind.status()), message: message.into() }
    }

    /// The same error with a specific code.
    pub fn with_code(self, code: ErrorCode) -> ControlError {
        ControlError { code, ..self }
    }

    /// Whether the object has changed since the caller read it.
    pub fn is_out_of_sequence(&self) -> bool {
        self.code == ErrorCode::OutOfSequence
    }
}

/// A [`ControlError`] between managers.
#[derive(Serialize, Deserialize)]
struct SentError {
    kind: ErrorKind,
    /// `None` from a leader that is too old. The user must still see its message.
    code: Option<String>,
    message: String,
}

impl From<ControlError> for SentError {
    fn from(ControlError { kind, code, message }: ControlError) -> SentError {
        SentError { kind, code: Some(code.as_str().to_owned()), message }
    }
}

impl From<SentError> for ControlError {
    fn from(SentError { kind, code, message }: SentError) -> ControlError {
        let received = ReceivedError {
            status: kind.status(),
            stated_code: code.as_deref(),
            message: &message,
        };
        ControlError { kind, code: received.code(), message }
    }
}

/// Which secrets of the cluster to replace by new ones.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Rotations {
    /// The token workers join with.
    pub worker_token: bool,
    /// The token managers join with.
    pub manager_token: bool,
    /// The key that unlocks managers.
    pub unlock_key: bool,
}

/// Selects tasks whose logs are read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogSelector {
    /// All tasks of the service with this id. A reader that follows also gets tasks that are made
    /// later.
    Service(String),
    /// These tasks, by id.
    Tasks(Vec<String>),
}

/// Selects lines of tasks' logs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogOptions {
    /// Lines of standard output.
    pub stdout: bool,
    /// Lines of standard error.
    pub stderr: bool,
    /// Continue with new lines: for a service until the reader stops, for tasks until they end.
    pub follow: bool,
    /// Only the last lines of each task, at most this number.
    pub tail: Option<u64>,
    /// Only lines from this time on.
    pub since: Option<Timestamp>,
}

/// A line of a task's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogLine {
    /// Id of the task.
    pub task_id: String,
    /// Id of its node.
    pub node_id: String,
    /// Whether it is from standard error.
    pub stderr: bool,
    /// When it was written.
    pub time: Timestamp,
    /// The line with its newline, if it has one.
    pub line: Vec<u8>,
    /// Labels, environment variables and the tag that the service's log options add to each line.
    pub attributes: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn a_code_reaches_another_manager_beside_the_fields_that_all_releases_read() {
        let error = ControlError::new(ErrorKind::Unknown, "x").with_code(ErrorCode::OutOfSequence);
        let sent = json!({ "kind": "Unknown", "code": "out-of-sequence", "message": "x" });
        assert_eq!(json!(error), sent);
        assert_eq!(from_value::<ControlError>(sent).unwrap(), error);
    }

    #[test]
    fn the_error_of_a_leader_without_codes_gets_its_code() {
        let message = "rpc error: code = Unknown desc = update out of sequence";
        let sent = json!({ "kind": "Unknown", "message": message });
        assert!(from_value::<ControlError>(sent).unwrap().is_out_of_sequence());
    }

    #[test]
    fn a_newer_leader_s_code_becomes_that_of_its_kind() {
        let sent = json!({ "kind": "NotFound", "code": "new", "message": "x" });
        assert_eq!(from_value::<ControlError>(sent).unwrap().code, ErrorCode::NotFound);
    }
}
