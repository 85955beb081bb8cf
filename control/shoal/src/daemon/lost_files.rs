//! Restores the daemon's API sockets and pid file after a cleaner has deleted them.
use crate::{arguments::DaemonArguments, remount, sockets::SocketFile};
use anyhow::Result;
use shoal_common::{
    repairs::{self, Repaired},
    spawn_blocking, tick,
};
use shoal_containers::Runtime;
use shoal_processes::{RepairPace, deleted::is_missing};
use std::{
    convert::Infallible,
    fs, io,
    path::Path,
    process,
    time::{Duration, Instant},
};

/// How often the files are checked.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs while the API is served.
pub(super) async fn watch(
    arguments: &DaemonArguments,
    sockets: &mut [SocketFile],
    runtime: Runtime,
) -> Infallible {
    let mut pace = RepairPace::default();
    loop {
        tick(INTERVAL).await;
        let pidfile = arguments.pidfile.as_deref().filter(|path| is_missing(path));
        let lost = Vec::from_iter(sockets.iter_mut().filter(|file| is_missing(file.path())));
        if (pidfile.is_none() && lost.is_empty()) || !pace.admits(Instant::now()) {
            continue;
        }
        if let Some(path) = pidfile {
            report(path, write_pidfile(path).map_err(Into::into));
        }
        for socket in lost {
            let restored = restore_socket(arguments, socket, &runtime);
            report(socket.path(), restored);
        }
        if let Err(error) = shoal_support_bundle::record_daemon_log(&arguments.exec_root) {
            tracing::debug!(%error, "support bundles may lack the daemon's log");
        }
    }
}

pub(super) fn write_pidfile(path: &Path) -> io::Result<()> {
    fs::write(path, format!("{}\n", process::id()))
}

fn restore_socket(
    arguments: &DaemonArguments,
    socket: &mut SocketFile,
    runtime: &Runtime,
) -> Result<()> {
    // Otherwise the socket's directory would be created open to all accounts.
    crate::roots::restore(&arguments.exec_root, socket.group())?;
    socket.restore()?;
    let containers = runtime.list();
    let path = socket.path().to_owned();
    drop(spawn_blocking(move || remount::in_containers(&containers, &path)));
    Ok(())
}

fn report(path: &Path, restored: Result<()>) {
    match restored {
        Ok(()) => repairs::record(Repaired::File, &path.to_string_lossy(), "it was deleted"),
        Err(error) => tracing::warn!("cannot restore {}: {error:#}", path.display()),
    }
}
