//! What a node's traffic shows to be wrong with the services that it calls.
use crate::Timestamp;
use serde::{Deserialize, Serialize};

/// A part of [`crate::NodeHealth`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficTroubles {
    /// Tasks that the node has been avoiding for some time.
    pub avoided: Vec<AvoidedTask>,
    /// Ports at which clients give up on most tasks.
    pub overloaded: Vec<OverloadedPort>,
    /// Tasks that get no work, because the node's callers keep their connections to others.
    pub idle: Vec<IdleTasks>,
}

impl TrafficTroubles {
    /// Whether nothing is wrong.
    pub fn is_empty(&self) -> bool {
        *self == TrafficTroubles::default()
    }

    /// Removes what `present` no longer has.
    pub fn keep_only(&mut self, present: &TrafficTroubles) {
        self.avoided.retain(|one| present.avoided.iter().any(|other| other.task == one.task));
        self.overloaded.retain(|one| present.overloaded.iter().any(|o| o.service == one.service));
        self.idle.retain(|one| present.idle.iter().any(|other| other.service == one.service));
    }
}

/// A task that accepts connections, but serves them worse than its service's other tasks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AvoidedTask {
    /// Id of the task.
    pub task: String,
    /// Why it is avoided.
    pub reason: AvoidedFor,
    /// Since when.
    pub since: Timestamp,
}

/// Why a task is avoided, the worst reason first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AvoidedFor {
    /// It does not respond.
    Silence,
    /// It resets or closes connections, or returns server errors.
    Failures,
    /// Its packets are lost.
    Loss,
    /// It is slow.
    Slowness,
    /// A reason of a later version.
    #[default]
    #[serde(other)]
    Other,
}

/// A port of a service whose clients give up before they get a response.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OverloadedPort {
    /// Id of the service.
    pub service: String,
    /// The port of its tasks.
    pub port: u16,
    /// Whether these clients come through a proxy.
    pub is_proxied: bool,
    /// Since when.
    pub since: Timestamp,
}

/// Tasks of one service that get none of a node's traffic.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct IdleTasks {
    /// Id of the service.
    pub service: String,
    /// Ids of the first of them.
    pub tasks: Vec<String>,
    /// Since when.
    pub since: Timestamp,
}
