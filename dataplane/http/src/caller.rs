//! A container whose requests the proxy balances: its namespace, and how much of the proxy it may use.
use crate::{
    Tuning,
    meters::{Refusal, SharedRefused},
    process::keeper::Keeper,
    upstream::stable_hash,
};
use socket2::Socket;
use std::{
    io,
    net::SocketAddr,
    os::fd::{AsFd, OwnedFd},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};
use tokio::{net::TcpSocket, sync::Mutex, task::spawn_blocking};

/// All threads share it. Its namespace lives until the last has let go.
pub(crate) struct Caller {
    pub(crate) about: shoal_routes::Caller,
    /// Tells it from an earlier caller with the same id.
    pub(crate) serial: u32,
    /// Of its id.
    pub(crate) hash: u32,
    pub(crate) netns: OwnedFd,
    /// It shares them with the other callers of its name.
    pub(crate) refused: Arc<SharedRefused>,
    keeper: &'static Keeper,
    /// Unconnected sockets of its namespace, for IPv4 and IPv6.
    stock: [Arc<Mutex<Vec<OwnedFd>>>; 2],
    connections: usize,
    used: [AtomicUsize; 5],
}

/// What a caller has only so many of.
#[derive(Clone, Copy)]
pub(crate) enum Bound {
    Connections,
    /// Those of HTTP/2, in all its connections.
    Streams,
    /// Requests that wait for a task.
    Waiting,
    /// Responses that it has stopped reading, whose buffers are full.
    Unread,
    /// Connections to tasks, also idle ones.
    Sockets,
}

/// One of them, until it is dropped.
pub(crate) struct Permit(pub(crate) Arc<Caller>, Bound);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.used[self.1 as usize].fetch_sub(1, Relaxed);
    }
}

impl Caller {
    pub(crate) fn new(
        about: shoal_routes::Caller,
        serial: u32,
        netns: OwnedFd,
        refused: Arc<SharedRefused>,
        keeper: &'static Keeper,
        tuning: &Tuning,
    ) -> Caller {
        let (stock, used) = Default::default();
        let connections = tuning.connections_of_caller;
        let hash = stable_hash(&about.id) as u32;
        Caller { about, serial, hash, netns, refused, keeper, stock, connections, used }
    }

    /// `None` at the bound, which is counted.
    pub(crate) fn permit(self: &Arc<Self>, bound: Bound) -> Option<Permit> {
        let (limit, refusal) = match bound {
            Bound::Connections => (self.connections, Refusal::Connections),
            Bound::Streams => (self.connections / 4, Refusal::Streams),
            Bound::Waiting => (self.connections / 16, Refusal::Waiting),
            Bound::Unread => (self.connections / 64, Refusal::Unread),
            Bound::Sockets => (self.connections / 4 * 5, Refusal::Sockets),
        };
        let earlier = self.used[bound as usize].fetch_add(1, Relaxed);
        let permit = Permit(self.clone(), bound);
        if earlier >= limit {
            self.refused.count(refusal);
            return None;
        }
        Some(permit)
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.used[Bound::Connections as usize].load(Relaxed)
    }

    /// A socket of its namespace that can connect to this address.
    pub(crate) async fn socket(self: &Arc<Self>, to: SocketAddr) -> io::Result<TcpSocket> {
        let mut stock = self.stock[usize::from(to.is_ipv6())].clone().lock_owned().await;
        if stock.is_empty() {
            let caller = self.clone();
            // The lock goes along, so that a request that is cancelled leaves no second question.
            let filled = spawn_blocking(move || {
                *stock = caller.keeper.sockets(caller.netns.as_fd(), to.is_ipv6())?;
                io::Result::Ok(stock)
            });
            stock = filled.await?.inspect_err(|_| self.refused.count(Refusal::Sockets))?;
        }
        let socket = Socket::from(stock.pop().ok_or(io::ErrorKind::NotFound)?);
        Ok(TcpSocket::from_std_stream(socket.into()))
    }
}
