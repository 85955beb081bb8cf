//! What the run-time directory holds between two daemons.
use super::NodePlane;
use crate::supervisor::lost_lock_holders;
use std::path::{Path, PathBuf};

/// The last table of `shoal net`, in a cluster and without one. It is removed with the data plane.
const CLUSTER_TABLE: &str = "net/table.json";
const OWN_TABLE: &str = "net-alone/table.json";

impl NodePlane {
    /// Whether the node with this run-time directory has a data plane.
    pub fn exists_in(exec_root: &Path) -> bool {
        [CLUSTER_TABLE, OWN_TABLE].iter().any(|table| is_in_use(&exec_root.join(table)))
    }

    /// A cheap [`NodePlane::exists_in`] for polling. It is `false` for a moment after a cleaning.
    pub fn has_table_in(exec_root: &Path) -> bool {
        [CLUSTER_TABLE, OWN_TABLE].iter().any(|table| exec_root.join(table).exists())
    }

    /// Where `shoal supervisor` keeps what the leader sends while no daemon runs.
    pub fn supervisor_directory(&self) -> PathBuf {
        self.config.exec_root.join("supervisor")
    }

    /// Whether the data plane of a cluster runs, or has run since the host was started.
    pub(super) fn has_cluster_table(&self) -> bool {
        is_in_use(&self.config.exec_root.join(CLUSTER_TABLE))
    }
}

/// Whether the table exists, or a running `shoal net` is about to write it again after a cleaning.
fn is_in_use(table: &Path) -> bool {
    let has_process = |directory| lost_lock_holders(directory).is_ok_and(|all| !all.is_empty());
    // The process may restore its files during the search.
    table.exists() || table.parent().is_some_and(has_process) || table.exists()
}
