//! Stops, kills and removes containers. Every wait here has a time limit: a process blocked in the
//! kernel results in an error. A failed removal is repeated in the background, by one task per
//! container.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_common::{Backoff, boxed, short_id, spawn};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::disk::remove_tree;
use crate::error::{IoContext, RuntimeError};
use crate::image_mounts;
use crate::memory;
use crate::monitor;
use crate::runtime::{Container, Runtime, Shared, blocking, ended, run_to_completion};
use crate::signal;
use crate::volumes;

/// Prefix of a container's persistent directory during its removal. After a crash, the next `open`
/// completes the removal.
const REMOVING: &str = ".removing-";
/// The same, if the container's anonymous volumes are removed too.
const REMOVING_VOLUMES: &str = ".removing-volumes-";
/// File in the persistent directory of a task's container that was sent its stop signal.
const STOPPED: &str = "stopped";
/// Delay before a failed removal is repeated: initial and maximum value.
const PAUSE: Duration = Duration::from_secs(1);
const LONG_PAUSE: Duration = Duration::from_secs(60);

impl Runtime {
    /// Sends the container's stop signal, waits for `grace` (default: the container's own), then
    /// kills it. Does nothing if the container is not running.
    ///
    /// # Errors
    /// An error if the container was killed but has not ended. None of its processes executes user
    /// code then.
    #[boxed]
    pub async fn stop(&self, reference: &str, grace: Option<Duration>) -> Result<(), RuntimeError> {
        self.stop_with(reference, grace, None).await
    }

    /// Like [`Runtime::stop`], with another signal instead of the container's stop signal.
    ///
    /// # Errors
    /// As for [`Runtime::stop`].
    #[boxed]
    pub async fn stop_with(
        &self,
        reference: &str,
        grace: Option<Duration>,
        signal: Option<i32>,
    ) -> Result<(), RuntimeError> {
        let (shared, container) = (Arc::clone(&self.shared), self.shared.find(reference)?);
        run_to_completion(async move { stop(&shared, &container, grace, signal).await }).await
    }

    /// Stops all containers at the same time, each like [`Runtime::stop`], and unmounts their file
    /// systems. For the time before the host shuts down: the containers still exist afterwards.
    ///
    /// # Errors
    /// The error of one container that did not end. The others are stopped in any case.
    #[boxed]
    pub async fn stop_all(&self) -> Result<(), RuntimeError> {
        let mut stops: JoinSet<Result<(), RuntimeError>> = JoinSet::new();
        for container in self.shared.table.all() {
            let shared = Arc::clone(&self.shared);
            stops.spawn(boxed(async move {
                stop(&shared, &container, None, None).await?;
                monitor::detach(shared, container).await;
                Ok(())
            }));
        }
        stops.join_all().await.into_iter().collect()
    }

    /// Whether a task's container was ever sent its stop signal, also by an earlier daemon. An exit
    /// code of 0 then does not mean that its work is done.
    pub fn was_stopped(&self, reference: &str) -> bool {
        self.shared.find(reference).is_ok_and(|it| it.dirs.data.join(STOPPED).exists())
    }

    /// Removes a container and its files. A running container is only removed with `force`: it is
    /// killed first. Volumes stay.
    ///
    /// # Errors
    /// The reason why the container still exists. The removal is then repeated until it succeeds.
    #[boxed]
    pub async fn remove(&self, reference: &str, force: bool) -> Result<(), RuntimeError> {
        self.remove_with(reference, force, false).await
    }

    /// Like [`Runtime::remove`], and also removes the container's anonymous volumes.
    ///
    /// # Errors
    /// As for [`Runtime::remove`].
    #[boxed]
    pub async fn remove_with_volumes(
        &self,
        reference: &str,
        force: bool,
    ) -> Result<(), RuntimeError> {
        self.remove_with(reference, force, true).await
    }

    async fn remove_with(
        &self,
        reference: &str,
        force: bool,
        volumes: bool,
    ) -> Result<(), RuntimeError> {
        let (shared, container) = (Arc::clone(&self.shared), self.shared.find(reference)?);
        run_to_completion(async move {
            let busy = container.busy.lock().await;
            if !force {
                check_removable(&container)?;
            }
            let removed = match kill(&shared, &container).await {
                Ok(()) => remove(&shared, &container, volumes).await,
                Err(e) => Err(e),
            };
            drop(busy);
            if removed.is_err() && !container.removing.swap(true, Ordering::Relaxed) {
                spawn(remove_in_background(shared, container, volumes));
            }
            removed
        })
        .await
    }
}

async fn stop(
    shared: &Arc<Shared>,
    container: &Arc<Container>,
    grace: Option<Duration>,
    signal: Option<i32>,
) -> Result<(), RuntimeError> {
    if !container.running() {
        return Ok(());
    }
    let stored = container.stored();
    let grace = grace.unwrap_or(stored.spec.stop_grace);
    let signal = signal.unwrap_or(stored.process.stop_signal);
    if stored.spec.request.is_none() {
        let mark = container.dirs.data.join(STOPPED);
        if let Err(error) = blocking(move || fs::write(&mark, "").at("write", &mark)).await {
            tracing::warn!(container = container.id(), %error, "cannot record a container's stop");
        }
    }
    if let Err(error) = signal::send(shared, container, signal).await
        && container.running()
    {
        tracing::warn!(
            container = container.id(), %error,
            "cannot send a container its stop signal"
        );
    }
    if timeout(grace, ended(container)).await.is_err() {
        kill(shared, container).await?;
    }
    shared.events.publish(container, "stop", &[]);
    Ok(())
}

/// Checks that a container can be removed without force.
fn check_removable(container: &Container) -> Result<(), RuntimeError> {
    let life = container.life.borrow();
    let reason = match (life.running(), life.paused, life.restarting) {
        (_, true, _) => "container is paused and must be unpaused first",
        (true, ..) => "container is running: stop the container before removing or force remove",
        (.., true) => "container is restarting: stop the container before removing or force remove",
        _ => return Ok(()),
    };
    let name = container.stored().spec.name.clone();
    Err(RuntimeError::RemoveRunning { name, reason })
}

/// Kills a running container and waits for its end.
pub(crate) async fn kill(
    shared: &Arc<Shared>,
    container: &Arc<Container>,
) -> Result<(), RuntimeError> {
    if !container.running() {
        return Ok(());
    }
    let limit = shared.config.kill_timeout;
    let by_shim = Instant::now() + limit / 2;
    let sent = timeout_at(by_shim, signal::send(shared, container, libc::SIGKILL)).await;
    let sent = matches!(sent, Ok(Ok(())));
    if sent {
        // The state is read below.
        let _ = timeout_at(by_shim, ended(container)).await;
    }
    if !container.running() {
        return Ok(());
    }
    // The shim does not answer, or has just ended. The kernel can kill all processes of the cgroup
    // without it.
    if !sent {
        signal::publish(shared, container, libc::SIGKILL);
    }
    let (own, it) = (Arc::clone(shared), Arc::clone(container));
    blocking(move || {
        own.cgroups.kill(&it.cgroup);
        Ok(())
    })
    .await?;
    timeout(limit / 2, ended(container)).await.map_err(|_| RuntimeError::StillEnding {
        id: short_id(container.id()).to_owned(),
        seconds: limit.as_secs(),
    })
}

/// Repeats the removal until the container is gone, even if another caller removes it.
async fn remove_in_background(shared: Arc<Shared>, container: Arc<Container>, volumes: bool) {
    let mut backoff = Backoff::new(PAUSE, LONG_PAUSE);
    loop {
        sleep(backoff.advance()).await;
        // The container was killed. It ends when the kernel releases its processes.
        ended(&container).await;
        let _busy = container.busy.lock().await;
        if !shared.table.has(container.id()) {
            return;
        }
        match remove(&shared, &container, volumes).await {
            Ok(()) => return,
            Err(error) => {
                tracing::warn!(
                    container = container.id(), %error,
                    "cannot remove a container; trying again"
                );
            }
        }
    }
}

async fn remove(
    shared: &Arc<Shared>,
    container: &Arc<Container>,
    volumes: bool,
) -> Result<(), RuntimeError> {
    drop(container.root.lock().await);
    let (own, it) = (Arc::clone(shared), Arc::clone(container));
    blocking(move || {
        own.keep_log(&it);
        own.remove(&it, volumes)
    })
    .await
}

/// Parses the directory name of a container whose removal was started: its id, and whether its
/// anonymous volumes are removed too.
pub(crate) fn removed(directory: &str) -> Option<(&str, bool)> {
    let with = directory.strip_prefix(REMOVING_VOLUMES).map(|id| (id, true));
    with.or_else(|| directory.strip_prefix(REMOVING).map(|id| (id, false)))
}

impl Shared {
    /// Removes a container that is not running. Each step may already be done. The container stays
    /// in the table until all are, so that a failed removal can be repeated.
    fn remove(&self, container: &Container, volumes: bool) -> Result<(), RuntimeError> {
        let id = container.id();
        volumes::detach(&self.volumes, &container.dirs, id)?;
        let moved = self.mark_as_removing(id, volumes)?;
        self.cgroups.kill(&container.cgroup);
        self.cgroups.remove(&container.cgroup);
        memory::release(&container.dirs)?;
        remove_tree(&container.dirs.bundle)?;
        self.images.release(id)?;
        let stored = container.stored();
        image_mounts::release(&self.images, id, &stored.spec.mounts)?;
        volumes::release(&self.volumes, id, &stored.spec.mounts, volumes);
        remove_tree(&moved)?;
        // Otherwise a power cut would bring the container back, and its restart policy might start it.
        let root = &self.config.data_root;
        fs::File::open(root).and_then(|directory| directory.sync_all()).at("sync", root)?;
        self.table.remove(id);
        // The streams of clients that waited for a start end.
        container.clients.lock().clear();
        container.life.send_if_modified(|life| {
            let first = !std::mem::replace(&mut life.removed, true);
            if first {
                self.events.publish(container, "destroy", &[]);
            }
            first
        });
        Ok(())
    }

    /// Renames a container's persistent directory, so that it is no longer loaded as an existing
    /// container.
    fn mark_as_removing(&self, id: &str, volumes: bool) -> Result<PathBuf, RuntimeError> {
        let path_with = |prefix: &str| self.config.data_root.join(format!("{prefix}{id}"));
        let (data, moved) =
            (path_with(""), path_with(if volumes { REMOVING_VOLUMES } else { REMOVING }));
        match fs::rename(&data, &moved) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                // An earlier attempt may have renamed it with either prefix.
                let earlier = [path_with(REMOVING_VOLUMES), path_with(REMOVING)];
                Ok(earlier.into_iter().find(|path| path.exists()).unwrap_or(moved))
            }
            other => other.at("rename", &data).map(|()| moved),
        }
    }
}
