//! Removes what a cluster has left on a node.

use crate::{container::task_of, http, saved::ASSIGNMENT_FILE, starts};
use shoal_common::boxed;
use shoal_containers::Runtime;
use shoal_network::NodePlane;
use std::{fs, path::Path};
use tokio::task::JoinSet;

/// Cleans up a node that leaves without an agent, because it is locked or could not resume its
/// membership. Its tasks have gone on until now.
#[boxed]
pub async fn leave_without_agent(runtime: &Runtime, plane: &NodePlane, state_dir: &Path) {
    remove_tasks(runtime).await;
    plane.leave_suspended().await;
    remove_files(state_dir);
}

pub(crate) async fn remove_tasks(runtime: &Runtime) {
    let containers = runtime.list();
    let mut removals = JoinSet::new();
    // In parallel, because each removal may take seconds.
    for container in containers.into_iter().filter(|c| task_of(c).is_some()) {
        let runtime = runtime.clone();
        removals.spawn(boxed(async move {
            if let Err(error) = runtime.remove_with_volumes(&container.id, true).await {
                tracing::error!(container = container.id, %error, "cannot remove a container");
            }
        }));
    }
    removals.join_all().await;
}

pub(crate) fn remove_files(state_dir: &Path) {
    let _ = fs::remove_file(state_dir.join(ASSIGNMENT_FILE));
    let _ = fs::remove_file(state_dir.join(starts::FILE));
    crate::saved_secrets::remove(state_dir);
    let _ = fs::remove_dir_all(state_dir.join("net"));
    let _ = fs::remove_dir_all(state_dir.join(http::DIRECTORY));
}
