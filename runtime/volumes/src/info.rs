//! Parameters and results of calls.

use std::collections::BTreeMap;
use std::path::PathBuf;

use chrono::{DateTime, Utc};
use serde_json::Value;

use crate::marks::Mark;

/// A volume to create.
#[derive(Clone, Default)]
pub struct NewVolume {
    /// Empty for an anonymous volume: its name is 64 hex digits, and it gets a label.
    pub name: String,
    /// Empty: the driver of an existing volume with this name, else the local one.
    pub driver: String,
    /// Options for the driver. They may contain passwords.
    pub options: BTreeMap<String, String>,
    /// Free-form.
    pub labels: BTreeMap<String, String>,
}

/// A volume as it is shown to users.
#[derive(Debug, Clone, PartialEq)]
pub struct VolumeInfo {
    /// Its name.
    pub name: String,
    /// `local`, or a plugin's name.
    pub driver: String,
    /// Path of its content on this host; empty if its plugin does not return one.
    pub mountpoint: PathBuf,
    /// Creation time, if it is known.
    pub created: Option<DateTime<Utc>>,
    /// As given.
    pub labels: BTreeMap<String, String>,
    /// As given, without the values of passwords.
    pub options: BTreeMap<String, String>,
    /// `local`: on this host only; `global`: the same on every host that has the driver.
    pub scope: String,
    /// Status from its plugin.
    pub status: Option<Value>,
    /// Containers that use it, running or not.
    pub containers: usize,
}

/// All volumes of a node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Listing {
    /// By name.
    pub volumes: Vec<VolumeInfo>,
    /// Plugins that returned no list, with the reason.
    pub warnings: Vec<String>,
}

/// A named volume whose content may be on this host only.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldVolume {
    /// Its name.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// The host's directory that it is bound to, if it is. That may be on a file server.
    pub directory: Option<PathBuf>,
    /// Its place among the copies on other nodes.
    pub mark: Mark,
}

/// The result of a prune.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Names of the removed volumes.
    pub removed: Vec<String>,
    /// Names of the selected volumes that may be the newest copy of their data.
    pub spared: Vec<String>,
    /// Freed bytes.
    pub bytes: u64,
}
