//! Pauses and continues containers with the freezer of cgroup version 2. All processes of a
//! container are in its version 2 cgroup, also on a hybrid host. The state is in the cgroup, so a
//! new daemon finds it there.

use shoal_common::boxed;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::error::{IoContext, RuntimeError};
use crate::runtime::{Container, Runtime, Shared, blocking, run_to_completion};

/// Time limit for freezing all processes. A process that is blocked in the kernel, for example by
/// a file server that does not respond, cannot be frozen.
const FREEZE: Duration = Duration::from_secs(10);
/// Interval at which the state is read meanwhile.
const INTERVAL: Duration = Duration::from_millis(2);

/// The requested state of a cgroup: 1 for frozen. Writable.
pub(crate) const REQUEST: &str = "cgroup.freeze";

impl Runtime {
    /// Suspends all processes of a container. Health checks rest meanwhile.
    ///
    /// # Errors
    /// An error if a process cannot be suspended within 10 s. The container then continues.
    #[boxed]
    pub async fn pause(&self, reference: &str) -> Result<(), RuntimeError> {
        let (shared, container) = (Arc::clone(&self.shared), self.shared.find(reference)?);
        run_to_completion(async move {
            let _busy = container.busy.lock().await;
            check_running(&container)?;
            if container.life.borrow().paused {
                let reason = format!("Container {} is already paused", container.id());
                return Err(RuntimeError::Conflict { reason });
            }
            let node = shared.cgroups.v2_node(&container.cgroup);
            let frozen = blocking(move || freeze(&node).at("freeze the processes in", &node)).await;
            if frozen.is_err() {
                check_running(&container)?;
            }
            frozen?;
            let paused = container.life.send_if_modified(|life| {
                life.paused = life.running();
                if life.paused {
                    shared.events.publish(&container, "pause", &[]);
                }
                life.paused
            });
            // The container may have ended meanwhile.
            if paused { Ok(()) } else { check_running(&container) }
        })
        .await
    }

    /// Continues a paused container.
    #[boxed]
    pub async fn unpause(&self, reference: &str) -> Result<(), RuntimeError> {
        let (shared, container) = (Arc::clone(&self.shared), self.shared.find(reference)?);
        run_to_completion(async move {
            let _busy = container.busy.lock().await;
            if !container.life.borrow().paused {
                let reason = format!("Container {} is not paused", container.id());
                return Err(RuntimeError::Conflict { reason });
            }
            thaw(&shared, &container).await
        })
        .await
    }
}

fn check_running(container: &Container) -> Result<(), RuntimeError> {
    container.check_restarting()?;
    match container.running() {
        true => Ok(()),
        false => Err(RuntimeError::NotRunning { id: container.id().to_owned() }),
    }
}

/// Lets a container's processes continue.
pub(crate) async fn thaw(
    shared: &Arc<Shared>,
    container: &Arc<Container>,
) -> Result<(), RuntimeError> {
    let node = shared.cgroups.v2_node(&container.cgroup);
    let continued = blocking(move || match fs::write(node.join(REQUEST), "0") {
        // The container has ended.
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.at("continue the processes in", &node),
    });
    continued.await?;
    container.life.send_if_modified(|life| {
        let paused = std::mem::take(&mut life.paused);
        if paused {
            shared.events.publish(container, "unpause", &[]);
        }
        paused
    });
    Ok(())
}

/// Whether the processes of a cgroup are frozen, or about to be.
pub(crate) fn is_frozen(node: &Path) -> bool {
    fs::read_to_string(node.join(REQUEST)).is_ok_and(|text| text.trim() == "1")
}

/// Freezes all processes of a cgroup. After an error, they continue.
fn freeze(node: &Path) -> io::Result<()> {
    let request = node.join(REQUEST);
    fs::write(&request, "1")?;
    let frozen = wait_until_frozen(node, FREEZE);
    if frozen.is_err() {
        fs::write(&request, "0")?;
    }
    frozen
}

pub(crate) fn wait_until_frozen(node: &Path, limit: Duration) -> io::Result<()> {
    let deadline = Instant::now() + limit;
    loop {
        let events = fs::read_to_string(node.join("cgroup.events"))?;
        if events.lines().any(|line| line == "frozen 1") {
            return Ok(());
        }
        if Instant::now() > deadline {
            let reason = "one of them is blocked in the kernel, usually by a disk or file server \
                that does not respond";
            return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
        }
        sleep(INTERVAL);
    }
}
