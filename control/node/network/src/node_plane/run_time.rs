//! What the run-time directory holds between two daemons.
use super::NodePlane;
use std::path::{Path, PathBuf};

/// The last table of `shoal net`, in a cluster and without one. It is removed with the data plane.
const CLUSTER_TABLE: &str = "net/table.json";
const OWN_TABLE: &str = "net-alone/table.json";

impl NodePlane {
    /// Whether the node with this run-time directory has a data plane.
    pub fn exists_in(exec_root: &Path) -> bool {
        [CLUSTER_TABLE, OWN_TABLE].iter().any(|table| exec_root.join(table).exists())
    }

    /// Where `shoal supervisor` keeps what the leader sends while no daemon runs.
    pub fn supervisor_directory(&self) -> PathBuf {
        self.config.exec_root.join("supervisor")
    }

    /// Whether the data plane of a cluster runs, or has run since the host was started.
    pub(super) fn has_cluster_table(&self) -> bool {
        self.config.exec_root.join(CLUSTER_TABLE).exists()
    }
}
