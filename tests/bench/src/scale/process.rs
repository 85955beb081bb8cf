//! CPU time and memory of a daemon.

use crate::usage::{cpu_seconds, mib};
use anyhow::Context as _;
use shoal_tests::Cluster;
use std::fs;

/// Usage of a daemon's process, without its `shoal net` process.
pub(super) struct Usage {
    /// CPU time since the start.
    pub(super) cpu_s: f64,
    pub(super) rss_mib: f64,
    /// Peak resident memory.
    pub(super) peak_mib: f64,
}

impl Usage {
    pub(super) fn of(cluster: &Cluster, node: usize) -> anyhow::Result<Usage> {
        let pid = cluster.node(node).daemon_pid().context("the daemon does not run")?;
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        Ok(Usage {
            cpu_s: cpu_seconds(pid)?,
            rss_mib: mib(&status, "VmRSS:")?,
            peak_mib: mib(&status, "VmHWM:")?,
        })
    }
}
