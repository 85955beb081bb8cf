//! Connects to a task's port from inside its network namespace, so no network or policy is involved.
use super::ScrapeError;
use shoal_common::spawn_blocking;
use shoal_links::{Listener, NetNs, listeners};
use std::{
    collections::BTreeSet,
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
};
use tokio::net::{TcpSocket, TcpStream};

/// File descriptors that are searched for a listener. One beyond them counts as another's.
const MAX_DESCRIPTORS: usize = 100_000;

/// Where a task's sockets are.
pub(super) struct Network {
    pub(super) namespace: PathBuf,
    /// The task's processes, if the namespace may be the host's or another task's. Only their ports
    /// may be read.
    pub(super) owners: Option<Vec<i32>>,
}

/// A socket in the task's namespace that is not connected yet.
struct Prepared {
    socket: TcpSocket,
    address: SocketAddr,
}

pub(super) async fn open(network: Network, port: u16) -> Result<TcpStream, ScrapeError> {
    let inside = spawn_blocking(move || {
        let namespace = NetNs::open(&network.namespace).ok()?;
        namespace.run_in(|| prepare(port, network.owners.as_deref())).ok()
    });
    let Prepared { socket, address } =
        inside.await.ok().flatten().ok_or(ScrapeError::Sockets)??;
    socket.connect(address).await.map_err(failed)
}

fn prepare(port: u16, owners: Option<&[i32]>) -> Result<Prepared, ScrapeError> {
    let mut found = listeners().map_err(|_| ScrapeError::Sockets)?;
    found.retain(|listener| listener.at.port() == port);
    if owners.is_some_and(|pids| !hold_all(pids, &found)) {
        tracing::debug!(port, "not scraping a port that another process listens on");
        return Err(ScrapeError::NotListening(port));
    }
    let listener = found.iter().find(|listener| crate::runner::is_of_container(listener));
    let ip = match listener.ok_or(ScrapeError::NotListening(port))?.at.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        specific => specific,
    };
    let socket = if ip.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let socket = socket.map_err(failed)?;
    // With IP_FREEBIND a task can listen on another machine's address. Binding to that fails.
    socket.bind(SocketAddr::new(ip, 0)).map_err(failed)?;
    Ok(Prepared { socket, address: SocketAddr::new(ip, port) })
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
