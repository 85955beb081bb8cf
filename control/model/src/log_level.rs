//! The log filter of one node, as `shoal log-level` shows and changes it.
use serde::{Deserialize, Serialize};

/// What to do with the filter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogLevelRequest {
    /// Change nothing.
    Show,
    /// Use a filter such as `info,shoal_agent=debug` until the daemon restarts.
    Set(String),
    /// Return to the daemon's configuration.
    Reset,
}

/// The filter, and which processes use it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct LogLevels {
    /// The filter in use.
    pub filter: String,
    /// The filter that a reset returns to.
    pub configured: String,
    /// The node's running processes.
    pub processes: Vec<ProcessLog>,
}

/// The log of one process.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ProcessLog {
    /// `daemon`, `net`, `http`, `mesh` or `supervisor`.
    pub name: String,
    /// Its log file on the node. `None` for the daemon, which logs to standard error.
    pub file: Option<String>,
    /// Why it does not use the filter. `None` if it does.
    pub error: Option<String>,
}
