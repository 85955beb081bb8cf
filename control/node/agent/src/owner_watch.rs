//! Removes a shared network whose owner ends while no daemon runs. Otherwise the traffic of a VPN's
//! clients would leave directly until the daemon is back.
//!
//! The supervisor knows no containers. So the daemon leaves it a link for each owner, from the
//! task's id to its process in `/proc`.
use shoal_network::{NodePlane, Plane};
use std::{fs, io, os::unix::fs::symlink, path::PathBuf, sync::Arc, time::Duration};
use tokio::time::sleep;

const DIRECTORY: &str = "network-owners";
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The links, in the run-time directory. There is at most one for each assigned task.
pub(crate) struct OwnerWatch(PathBuf);

impl OwnerWatch {
    pub(crate) fn of(plane: &NodePlane) -> OwnerWatch {
        OwnerWatch(plane.supervisor_directory().with_file_name(DIRECTORY))
    }

    pub(crate) fn add(&self, task: &str, pid: i32) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        match symlink(format!("/proc/{pid}"), self.0.join(task)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            made => made,
        }
    }

    /// Whether another task has ever joined this one's network.
    pub(crate) fn has(&self, task: &str) -> bool {
        self.0.join(task).is_symlink()
    }

    pub(crate) fn remove(&self, task: &str) {
        // Most tasks have no link.
        let _ = fs::remove_file(self.0.join(task));
    }

    /// The supervisor's part. It runs until it is cancelled.
    pub(crate) async fn run(self, plane: Arc<Plane>) {
        let mut owners = plane.attached_tasks();
        owners.retain(|task| self.has(task));
        while !owners.is_empty() {
            let has_ended = |task: &String| matches!(self.0.join(task).try_exists(), Ok(false));
            while let Some(index) = owners.iter().position(has_ended) {
                let task = owners.swap_remove(index);
                tracing::info!(task, "removing the network that an ended task has shared");
                plane.detach(&task).await;
            }
            sleep(CHECK_INTERVAL).await;
        }
        std::future::pending().await
    }
}
