//! The lookups and TCP connections of a task, which its node reports for verified updates.
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::SocketAddr};

/// Targets of one task in a report, and in the leader's memory.
pub const MAX_CALL_TARGETS: usize = 128;

/// A node's report, by task id. A task's first entry may be empty, and says that it is observed.
pub type CallReport = BTreeMap<String, Vec<OutgoingCalls>>;

/// A task's calls to one target since its node's last report.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OutgoingCalls {
    /// What the task tried to reach.
    pub target: CallTarget,
    /// The results.
    pub counts: CallCounts,
}

/// What a task tries to reach.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum CallTarget {
    /// The addresses of a name in DNS.
    Name(String),
    /// A service, by its VIP or by a task's address.
    Service {
        /// The service's name.
        name: String,
        /// The TCP port.
        port: u16,
    },
    /// Another private address.
    Address(SocketAddr),
    /// Any public address. One name often gives each task different addresses.
    Internet {
        /// The TCP port.
        port: u16,
    },
}

/// Calls by their result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CallCounts {
    /// The name exists, or the connection was established.
    pub succeeded: u64,
    /// The name does not exist, or the connection was not established.
    pub failed: u64,
    /// A policy rejected the call.
    pub denied: u64,
}

impl CallCounts {
    /// Adds further calls.
    pub fn add(&mut self, more: CallCounts) {
        self.succeeded = self.succeeded.saturating_add(more.succeeded);
        self.failed = self.failed.saturating_add(more.failed);
        self.denied = self.denied.saturating_add(more.denied);
    }

    /// The calls that failed or were rejected.
    pub fn unsuccessful(self) -> u64 {
        self.failed.saturating_add(self.denied)
    }

    /// All calls.
    pub fn total(self) -> u64 {
        self.succeeded.saturating_add(self.unsuccessful())
    }

    /// The unsuccessful share, from 0 to 1.
    pub fn failure_share(self) -> f64 {
        self.unsuccessful() as f64 / self.total().max(1) as f64
    }
}
