//! Reports the host paths of a task, so that the managers keep its successors on this node.
use super::{Order, RunnerContext};
use shoal_common::spawn_blocking;
use shoal_model::{TaskState, data::DataId};
use shoal_volumes::{MountTable, Volumes, within};
use std::{convert::Infallible, future::pending, path::Path, time::Duration};
use tokio::sync::watch;

/// The server of a network file system may not respond.
pub(super) const LOOK_TIMEOUT: Duration = Duration::from_secs(10);

impl RunnerContext {
    /// Follows the task's orders, because a label can give paths to a task that already runs.
    pub(super) async fn follow_host_paths(&self, mut orders: watch::Receiver<Order>) -> Infallible {
        loop {
            let names = match &*orders.borrow_and_update() {
                Order::Assigned(it) if it.task.desired <= TaskState::Running => {
                    it.own_volumes.clone()
                }
                _ => Vec::new(),
            };
            for data in names.into_iter().map(DataId::from) {
                let volumes = self.runtime.volumes().clone();
                if let DataId::HostPath(path) = data
                    && !volumes.has_host_path(&path)
                {
                    let _ = spawn_blocking(move || report(&volumes, &path)).await;
                }
            }
            if orders.changed().await.is_err() {
                pending::<!>().await;
            }
        }
    }
}

fn report(volumes: &Volumes, path: &str) {
    let is_local_data = within(Path::new(path), LOOK_TIMEOUT, |path| {
        let is_data = path.is_dir() || path.is_file();
        is_data && path.canonicalize().is_ok_and(|real| !MountTable::read().is_shared(&real))
    });
    tracing::debug!(path, ?is_local_data, "deciding whether a host path keeps its task here");
    if is_local_data == Some(true)
        && let Err(error) = volumes.add_host_path(path)
    {
        tracing::warn!(path, %error, "cannot record a host path, so its task may leave this node");
    }
}
