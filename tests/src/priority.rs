//! CPU priority for a cluster while a test measures a time. Real hosts do not share their CPUs with
//! other clusters, and a limit that allowed for those would claim little.

use crate::{Cluster, processes_of};
use rustix::process::{Pid, getpriority_process, setpriority_process};
use std::{fs, process};

/// Seven times the weight of an ordinary thread. Shoal itself gives no thread this nice value, so
/// it also marks the threads that have inherited it.
const NICE: i32 = -9;

/// Lets the nodes' processes and the test run before others, until it is dropped. Other tests wait
/// meanwhile, so drop it before work that takes much CPU time.
pub struct Priority<'a> {
    cluster: &'a Cluster,
    usual: i32,
}

impl<'a> Priority<'a> {
    /// Raises all threads that have the priority of the calling one.
    #[must_use]
    pub fn raise(cluster: &'a Cluster) -> Self {
        let usual = getpriority_process(None).unwrap_or_default();
        renice(cluster, usual, NICE);
        Priority { cluster, usual }
    }
}

impl Drop for Priority<'_> {
    fn drop(&mut self) {
        renice(self.cluster, NICE, self.usual);
    }
}

/// Raises the calling thread for good.
pub(crate) fn raise_thread() {
    // Without the right to do so, it only runs later.
    setpriority_process(None, 2 * NICE).ok();
}

/// Ignores errors, since processes and threads may end at any time.
fn renice(cluster: &Cluster, from: i32, to: i32) {
    let nodes = cluster.nodes().iter();
    let processes = nodes.flat_map(|node| processes_of(node.holder(), None).unwrap_or_default());
    for process in processes.chain([process::id()]) {
        for thread in fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten()
        {
            let id = thread.file_name().to_string_lossy().parse().ok().and_then(Pid::from_raw);
            if id.is_some() && getpriority_process(id) == Ok(from) {
                setpriority_process(id, to).ok();
            }
        }
    }
}
