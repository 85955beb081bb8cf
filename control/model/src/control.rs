//! Errors and log requests of the control API.
use crate::time::Timestamp;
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

/// Docker's words for a change of an object that has changed since it was read.
pub const OUT_OF_SEQUENCE: &str = "update out of sequence";

/// An error with the text for the user. It is Docker's text where Docker has one.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct ControlError {
    /// Kind.
    pub kind: ErrorKind,
    /// Names the object, the reason and the remedy.
    pub message: String,
}

impl ControlError {
    /// An error of a kind with its text.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> ControlError {
        ControlError { kind, message: message.into() }
    }

    /// Whether the object has changed since the caller read it. The managers of releases read only
    /// the kinds that they know, so this error has none of its own.
    pub fn is_out_of_sequence(&self) -> bool {
        self.kind == ErrorKind::Unknown && self.message.ends_with(OUT_OF_SEQUENCE)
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
