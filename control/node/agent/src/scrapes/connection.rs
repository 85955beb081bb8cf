//! Connects to a task's port from inside its network namespace, so no network or policy is involved.
use super::ScrapeError;
use crate::task_socket::{TaskSocket, listening_address};
use shoal_common::spawn_blocking;
use shoal_links::{Listener, NetNs, listeners};
use std::{collections::BTreeSet, fs, io, path::PathBuf};
use tokio::net::TcpStream;

/// File descriptors that are searched for a listener. One beyond them counts as another's.
const MAX_DESCRIPTORS: usize = 100_000;

/// Where a task's sockets are.
pub(super) struct Network {
    pub(super) namespace: PathBuf,
    /// The task's processes, if the namespace may be the host's or another task's. Only their ports
    /// may be read.
    pub(super) owners: Option<Vec<i32>>,
}

pub(super) async fn open(network: Network, port: u16) -> Result<TcpStream, ScrapeError> {
    let inside = spawn_blocking(move || {
        let namespace = NetNs::open(&network.namespace).ok()?;
        namespace.run_in(|| prepare(port, network.owners.as_deref())).ok()
    });
    let socket = inside.await.ok().flatten().ok_or(ScrapeError::Sockets)??;
    socket.connect().await.map_err(failed)
}

fn prepare(port: u16, owners: Option<&[i32]>) -> Result<TaskSocket, ScrapeError> {
    let mut found = listeners().map_err(|_| ScrapeError::Sockets)?;
    found.retain(|listener| listener.at.port() == port);
    if owners.is_some_and(|pids| !hold_all(pids, &found)) {
        tracing::debug!(port, "not scraping a port that another process listens on");
        return Err(ScrapeError::NotListening(port));
    }
    let address = listening_address(&found, port).ok_or(ScrapeError::NotListening(port))?;
    TaskSocket::new(address).map_err(failed)
}

/// Whether these processes have every listener open. The kernel may give a connection to any of them.
fn hold_all(pids: &[i32], listeners: &[Listener]) -> bool {
    let name = |listener: &Listener| PathBuf::from(format!("socket:[{}]", listener.inode));
    let mut missing = BTreeSet::from_iter(listeners.iter().map(name));
    let directories = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok());
    for descriptor in directories.flatten().take(MAX_DESCRIPTORS).flatten() {
        if missing.is_empty() {
            break;
        }
        if let Ok(target) = fs::read_link(descriptor.path()) {
            missing.remove(&target);
        }
    }
    missing.is_empty()
}

fn failed(error: io::Error) -> ScrapeError {
    ScrapeError::Connect(error.kind())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{net::TcpListener, os::unix::process::parent_id};

    #[test]
    fn in_a_shared_namespace_only_the_tasks_own_port_is_used() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let by = |pid: u32| prepare(address.port(), Some(&[pid as i32])).map(|it| it.address);
        assert_eq!(by(std::process::id()), Ok(address));
        assert_eq!(by(parent_id()), Err(ScrapeError::NotListening(address.port())));
    }
}
