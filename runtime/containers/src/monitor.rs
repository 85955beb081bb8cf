//! Monitors shims and sends them requests. `watch` is one task per running container and ends with
//! the container. Cancelling it loses nothing: the next `recover` reads the same files.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use shoal_common::{Backoff, short_id, spawn};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::Instant;

use crate::disk::read_json;
use crate::error::RuntimeError;
use crate::health::Health;
use crate::image_mounts;
use crate::info::ContainerState;
use crate::lifecycle::Recovered;
use crate::lost_files;
use crate::lost_shim;
use crate::memory;
use crate::pause::is_frozen;
use crate::probe;
use crate::runtime::{Container, Shared, blocking};
use crate::shim::session::SOCKET;
use crate::volumes;
use crate::wire::{HEADER, Kind, Reply, Request, header, parse_header};

/// Interval at which an ending shim is checked.
const PAUSE: Duration = Duration::from_millis(20);
/// The interval grows to this for a shim that runs, but cannot be reached.
const LONG_PAUSE: Duration = Duration::from_millis(500);
/// Maximum time for which the exit is not reported because the container's root is still being
/// unmounted. An unmount normally takes milliseconds.
const UNMOUNT: Duration = Duration::from_secs(1);
/// Time limit for a shim's answer to a simple request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits for a container's end and publishes its exit status. Runs the health check meanwhile.
pub(crate) async fn watch(shared: Arc<Shared>, container: Arc<Container>) {
    let check = container.stored().health.clone();
    let probes = check.map(|check| {
        container.health.send_if_modified(|health| match health {
            Some(_) => false,
            None => health.replace(Health::default()).is_none(),
        });
        spawn(probe::run(Arc::clone(&shared), Arc::clone(&container), check))
    });
    tokio::select! {
        () = wait_for_end(shared, Arc::clone(&container)) => {}
        never = lost_files::watch(&container) => match never {},
    }
    if let Some(probes) = probes {
        probes.abort();
    }
}

async fn wait_for_end(shared: Arc<Shared>, container: Arc<Container>) {
    let mut backoff = Backoff::new(PAUSE, LONG_PAUSE);
    loop {
        if let Ok(mut stream) = send(&container, &Request::Wait).await
            && read_reply(&container, &mut stream).await.is_ok()
        {
            note_start(&container).await;
            // The shim sends nothing more. The stream ends when the exit status is recorded.
            let _ = stream.read(&mut [0; 1]).await;
            container.life.send_modify(|life| life.ending = true);
        }
        let (own, it) = (Arc::clone(&shared), Arc::clone(&container));
        match blocking(move || recover(&own, &it)).await {
            Ok(found) if found.state == ContainerState::Running => {
                let is_unreachable = lost_files::are_missing(&container.dirs);
                tokio::time::sleep(if is_unreachable { backoff.advance() } else { PAUSE }).await;
            }
            Ok(found) => {
                unmount_root(&shared, &container).await;
                publish_end(&shared, &container, found).await;
                return detach(shared, container).await;
            }
            Err(e) => {
                tracing::error!(
                    container = container.id(), error = %e,
                    "cannot determine a container's state; trying again"
                );
                tokio::time::sleep(REQUEST_TIMEOUT).await;
            }
        }
    }
}

/// Makes a container's end visible, and publishes it.
async fn publish_end(shared: &Shared, container: &Container, found: Recovered) {
    let _signals = container.signals.write().await;
    let restarting = shared.will_restart(container.id(), &found.state);
    container.life.send_modify(|life| {
        life.apply(found);
        life.restarting = restarting;
        shared.events.publish_end(container, life);
    });
}

/// Unmounts the root of an ended container. The kernel flushes the whole disk before it unmounts.
/// If that takes long, the exit status is published before the unmount is complete.
async fn unmount_root(shared: &Arc<Shared>, container: &Arc<Container>) {
    let root = Arc::clone(&container.root).lock_owned().await;
    let (own, it) = (Arc::clone(shared), Arc::clone(container));
    let unmounting = spawn(blocking(move || {
        let _root = root;
        Ok(own.images.unmount(it.id())?)
    }));
    if let Ok(Ok(Err(error))) = tokio::time::timeout(UNMOUNT, unmounting).await {
        tracing::warn!(
            container = container.id(), %error,
            "cannot unmount a container's root file system"
        );
    }
}

/// Unmounts volumes and root of an ended container. A volume plugin may be slow, so the exit status
/// is published before.
pub(crate) async fn detach(shared: Arc<Shared>, container: Arc<Container>) {
    let _busy = container.busy.lock().await;
    if container.running() {
        return; // the container was started again and uses the mounts
    }
    let it = Arc::clone(&container);
    let detached = blocking(move || unmount(&shared, &it)).await;
    if let Err(error) = detached {
        tracing::warn!(
            container = container.id(), %error,
            "cannot unmount a container's root file system and volumes"
        );
    }
}

/// Unmounts root, volumes and further images. Idempotent.
pub(crate) fn unmount(shared: &Shared, container: &Container) -> Result<(), RuntimeError> {
    volumes::detach(&shared.volumes, &container.dirs, container.id())?;
    image_mounts::unmount(&shared.images, container.id(), &container.stored().spec.mounts)?;
    Ok(shared.images.unmount(container.id())?)
}

/// Reads the start record of a container that was still starting when the daemon found it.
async fn note_start(container: &Arc<Container>) {
    if container.life.borrow().started.is_some() {
        return;
    }
    let it = Arc::clone(container);
    match blocking(move || read_json(&it.dirs.started())).await {
        Ok(started) => container.life.send_modify(|life| life.started = started),
        Err(e) => {
            tracing::error!(
                container = container.id(), error = %e,
                "cannot read when a container was started"
            );
        }
    }
}

/// Determines a container's state from its files. If the shim ended without writing an exit status,
/// this kills remaining processes and records the shim as lost. Fails only if it cannot determine
/// whether a shim is running. Other read, write and clean-up errors are logged, since the end must
/// be reported in any case.
pub(crate) fn recover(shared: &Shared, container: &Container) -> Result<Recovered, RuntimeError> {
    let (dirs, id) = (&container.dirs, container.id());
    let lock = dirs.lock_with_timeout()?;
    // A damaged start record means that the container was started.
    let (started, has_started) = dirs.read_start().unwrap_or_else(|error| {
        tracing::error!(container = id, %error, "cannot read when a container was started");
        (None, true)
    });
    if lock.is_none() {
        let node = shared.cgroups.v2_node(&container.cgroup);
        crate::hold::release(&dirs.bundle, &node);
        let paused = is_frozen(&node);
        return Ok(Recovered { state: ContainerState::Running, started, paused });
    }
    let exit = dirs.read_exit().unwrap_or_else(|error| {
        tracing::error!(container = id, %error, "cannot read a container's exit status");
        None
    });
    let state = match exit {
        Some(status) => ContainerState::Exited(status),
        None if !has_started => ContainerState::Created,
        None => {
            let status = lost_shim::exit_status(dirs, &shared.cgroups, &container.cgroup);
            if let Err(error) = dirs.write_exit(&status) {
                tracing::warn!(container = id, %error, "cannot save a container's exit status");
            }
            ContainerState::Exited(status)
        }
    };
    shared.cgroups.kill(&container.cgroup);
    shared.cgroups.remove(&container.cgroup);
    if state != ContainerState::Created
        && let Err(error) = memory::release(dirs)
    {
        tracing::warn!(
            container = id, %error,
            "cannot remove a container's secrets and configs from memory"
        );
    }
    Ok(Recovered { state, started, paused: false })
}

/// Sends a simple request and waits for the answer.
pub(crate) async fn ask(container: &Container, request: &Request) -> Result<(), RuntimeError> {
    let exchange = async {
        let mut stream = send(container, request).await?;
        read_reply(container, &mut stream).await.map(drop)
    };
    match tokio::time::timeout(REQUEST_TIMEOUT, exchange).await {
        Ok(result) => result,
        Err(_) => Err(failed(container, "no response within 10 s".to_owned())),
    }
}

/// Connects and sends a request.
pub(crate) async fn send(
    container: &Container,
    request: &Request,
) -> Result<UnixStream, RuntimeError> {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let mut has_restored = false;
    loop {
        if !container.running() {
            return Err(RuntimeError::NotRunning { id: container.id().to_owned() });
        }
        // If the container was found while it was starting, its socket may not exist yet.
        let early = container.life.borrow().started.is_none() && Instant::now() < deadline;
        match connect(container, request).await {
            Ok(stream) => return Ok(stream),
            Err(e) if e.kind() == io::ErrorKind::NotFound && !has_restored => {
                has_restored = true;
                lost_files::restore_for(container).await?;
            }
            // Retries while the shim is alive. If it has ended, the task that watches it updates
            // the state.
            Err(e) if early && absent(&e) && alive(container).await? => {
                tokio::time::sleep(PAUSE).await;
            }
            Err(e) => return Err(failed(container, e.to_string())),
        }
    }
}

/// Whether a shim holds the container's lock.
async fn alive(container: &Container) -> Result<bool, RuntimeError> {
    let dirs = container.dirs.clone();
    blocking(move || Ok(dirs.try_lock()?.is_none())).await
}

async fn connect(container: &Container, request: &Request) -> io::Result<UnixStream> {
    // Opened through the directory's descriptor: the path of a Unix socket is limited to 108 bytes.
    let directory = File::open(&container.dirs.bundle)?;
    let path = format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd());
    let mut stream = UnixStream::connect(path).await?;
    write_frame(&mut stream, Kind::Request, &serde_json::to_vec(request)?).await?;
    Ok(stream)
}

fn absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

/// Rejects a container whose shim is of 0.1.0. It cannot attach clients, and may lack the device filter
/// and the translated seccomp filter that confine an exec. Blocks.
pub(crate) fn check_shim(container: &Container) -> Result<(), RuntimeError> {
    let config: Option<serde_json::Value> = read_json(&container.dirs.bundle.join("shim.json"))?;
    match config {
        // The field is null with cgroup version 1.
        Some(config) if config.get("device_filter").is_some() => Ok(()),
        Some(_) => Err(RuntimeError::StartedEarlier { id: short_id(container.id()).to_owned() }),
        None => Err(RuntimeError::NotRunning { id: container.id().to_owned() }),
    }
}

/// Reads the answer to a request. For an exec, returns its process id on the host.
pub(crate) async fn read_reply(
    container: &Container,
    stream: &mut UnixStream,
) -> Result<Option<i32>, RuntimeError> {
    let frame = read_frame(stream).await.map_err(|e| failed(container, e.to_string()))?;
    let reply = match frame {
        Some((Kind::Reply, payload)) => serde_json::from_slice(&payload).ok(),
        _ => None,
    };
    match reply {
        Some(Reply::Ok) => Ok(None),
        Some(Reply::Running(pid)) => Ok(Some(pid)),
        Some(Reply::Failed(f)) => {
            Err(RuntimeError::Exec { step: f.step(), reason: f.reason, code: f.code })
        }
        None => Err(failed(container, "it closed the connection without a response".to_owned())),
    }
}

/// Reads one frame; `None` if the stream ended between frames.
pub(crate) async fn read_frame(
    from: &mut (impl AsyncReadExt + Unpin),
) -> io::Result<Option<(Kind, Vec<u8>)>> {
    let mut bytes = [0; HEADER];
    match from.read_exact(&mut bytes).await {
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    };
    let (kind, len) = parse_header(bytes)?;
    let mut payload = vec![0; len];
    from.read_exact(&mut payload).await?;
    Ok(Some((kind, payload)))
}

/// Writes one frame.
pub(crate) async fn write_frame(
    to: &mut (impl AsyncWriteExt + Unpin),
    kind: Kind,
    payload: &[u8],
) -> io::Result<()> {
    to.write_all(&header(kind, payload.len())).await?;
    to.write_all(payload).await
}

pub(crate) fn failed(container: &Container, reason: String) -> RuntimeError {
    let id = short_id(container.id()).to_owned();
    RuntimeError::Shim { id, reason, log: container.dirs.shim_log() }
}
