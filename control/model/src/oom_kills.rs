//! What a node reports of processes that its kernel has killed for lack of memory.
use crate::Timestamp;
use serde::{Deserialize, Serialize};

/// A container that still runs, and has lost processes in the last minutes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OomKilledContainer {
    /// Its name, which for a task is the task's.
    pub name: String,
    /// Name of its service; `None` for a single container.
    pub service: Option<String>,
    /// Its memory limit in bytes, if it has one.
    pub limit: Option<i64>,
    /// Number of killed processes since its start.
    pub processes: u64,
    /// The first kill.
    pub since: Timestamp,
}
