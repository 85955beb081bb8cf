//! Name servers: one for each container, on sockets in its network namespace, and those for clients
//! outside the cluster.
use crate::protocol::NetEndpoint;
use shoal_dns::{
    Forwarder, NAME_SERVER, NAME_SERVER_SOCKET, NameServer, NameServerError, NameServerHandle,
    NameServerState, ProgramLink, SocketFactory, serve_public,
};
use shoal_links::{LinksError, NetNs};
use std::{
    collections::{BTreeMap, HashMap},
    io,
    net::{SocketAddr, TcpListener, UdpSocket},
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    sync::Arc,
};
use tokio::net::TcpSocket;

/// Why a name server did not start.
#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error("cannot bind {0}: {1}")]
    Bind(SocketAddr, io::Error),
    #[error(transparent)]
    Duplicate(io::Error),
    #[error(transparent)]
    Namespace(#[from] LinksError),
    #[error(transparent)]
    Server(#[from] NameServerError),
    #[error("the kernel does not translate its port")]
    NoTranslation,
}

/// Sockets of a name server.
pub(crate) struct Sockets {
    udp: UdpSocket,
    tcp: TcpListener,
}

impl Sockets {
    /// Binds the sockets in the container's namespace.
    fn bind(endpoint: &NetEndpoint, address: SocketAddr) -> Result<Sockets, ServeError> {
        let netns = NetNs::open(&endpoint.netns)?;
        netns.run_in(|| Sockets::bind_to(address))?
    }

    fn bind_to(address: SocketAddr) -> Result<Sockets, ServeError> {
        let bind =
            || Ok(Sockets { udp: UdpSocket::bind(address)?, tcp: TcpListener::bind(address)? });
        bind().map_err(|error| ServeError::Bind(address, error))
    }

    /// The name under which a task's sockets are handed over.
    fn key(&self, task: &str) -> String {
        if self.udp.local_addr().is_ok_and(|address| address == NAME_SERVER_SOCKET) {
            translated_key(task)
        } else {
            task.to_owned()
        }
    }

    /// The same sockets, for a server that closes them.
    fn duplicate(&self) -> Result<(UdpSocket, TcpListener), ServeError> {
        let duplicate = || Ok((self.udp.try_clone()?, self.tcp.try_clone()?));
        duplicate().map_err(ServeError::Duplicate)
    }

    pub(crate) fn as_fds(&self) -> [BorrowedFd<'_>; 2] {
        [self.udp.as_fd(), self.tcp.as_fd()]
    }
}

/// Sockets at port 53 have another name, because a successor that translates no port cannot use these.
fn translated_key(task: &str) -> String {
    format!("{task}:{}", NAME_SERVER_SOCKET.port())
}

/// In the order of [`Sockets::as_fds`].
impl From<[OwnedFd; 2]> for Sockets {
    fn from([udp, tcp]: [OwnedFd; 2]) -> Sockets {
        Sockets { udp: udp.into(), tcp: tcp.into() }
    }
}

/// All name servers.
#[derive(Default)]
pub(crate) struct NameServers {
    /// By task. The sockets are kept in addition, so that they can be handed over.
    served: BTreeMap<String, (NetEndpoint, NameServerHandle, Sockets)>,
    /// For clients outside the cluster, by address.
    public: BTreeMap<String, (NameServerHandle, Sockets)>,
    /// Why a name server failed, by task or address.
    pub(crate) failed: BTreeMap<String, String>,
    /// Sockets of the previous process that are not used yet.
    received: HashMap<String, Sockets>,
    /// The programs of servers that are about to start again, by task.
    programs: HashMap<String, ProgramLink>,
}

impl NameServers {
    pub(crate) fn with_sockets(sockets: HashMap<String, Sockets>) -> NameServers {
        NameServers { received: sockets, ..NameServers::default() }
    }

    /// Tasks or addresses, and their sockets.
    pub(crate) fn sockets(&self) -> impl Iterator<Item = (String, &Sockets)> {
        let served = self.served.iter().map(|(task, (_, _, sockets))| (sockets.key(task), sockets));
        served.chain(self.public.iter().map(|(address, (_, sockets))| (address.clone(), sockets)))
    }

    /// Starts the containers' name servers again, on the same sockets. Another process has attached
    /// its own program to their devices, and ended.
    pub(crate) fn restart(&mut self, names: &Arc<NameServerState>, wanted: &[NetEndpoint]) {
        for (task, (_, handle, sockets)) in std::mem::take(&mut self.served) {
            self.set_aside(task, handle, sockets);
        }
        self.serve(names, wanted, &[]);
    }

    /// Starts and stops name servers to match `wanted`, and starts those at the addresses `public`.
    /// A failure is reported in the status and does not delay the others.
    pub(crate) fn serve(
        &mut self,
        names: &Arc<NameServerState>,
        wanted: &[NetEndpoint],
        public: &[SocketAddr],
    ) {
        self.failed.clear();
        for address in public {
            self.serve_public(names, *address);
        }
        let (stay, changed) = std::mem::take(&mut self.served)
            .into_iter()
            .partition(|(_, (have, ..))| wanted.contains(have));
        self.served = stay;
        // If only its networks have changed, a container keeps its sockets, and the queries in them.
        let changed: BTreeMap<_, _> = changed;
        let same_namespace = |old: &NetEndpoint| {
            wanted.iter().any(|new| {
                new.task == old.task && [0, new.netns_cookie].contains(&old.netns_cookie)
            })
        };
        let changed = changed.into_iter().filter(|(_, (have, ..))| same_namespace(have));
        for (task, (_, handle, sockets)) in changed {
            self.set_aside(task, handle, sockets);
        }
        for endpoint in wanted {
            if self.served.contains_key(&endpoint.task) {
                continue;
            }
            match self.start(names, endpoint) {
                Ok((served, sockets)) => {
                    let all = (endpoint.clone(), served, sockets);
                    self.served.insert(endpoint.task.clone(), all);
                }
                Err(error) => {
                    let reason = error.to_string();
                    tracing::warn!(
                        task = endpoint.task,
                        reason,
                        "cannot start the DNS server of a container"
                    );
                    self.failed.insert(endpoint.task.clone(), reason);
                }
            }
        }
        self.received.clear();
        self.programs.clear();
    }

    /// Ends a container's server, and keeps what its next one needs.
    fn set_aside(&mut self, task: String, handle: NameServerHandle, sockets: Sockets) {
        self.received.insert(sockets.key(&task), sockets);
        self.programs.extend(handle.into_program().map(|program| (task, program)));
    }

    /// Starts a container's server. It takes port 53 only if it could not answer otherwise.
    fn start(
        &mut self,
        names: &Arc<NameServerState>,
        endpoint: &NetEndpoint,
    ) -> Result<(NameServerHandle, Sockets), ServeError> {
        let task = &endpoint.task;
        let mut server = server_of(names, endpoint)?;
        let sockets = match self.translated_sockets(&mut server, endpoint) {
            Ok(sockets) => sockets,
            Err(error) => {
                let received = self.received.remove(task);
                let sockets = received.map_or_else(|| Sockets::bind(endpoint, NAME_SERVER), Ok)?;
                tracing::warn!(task, %error, "the DNS server of a container occupies its port 53");
                sockets
            }
        };
        let (udp, tcp) = sockets.duplicate()?;
        Ok((server.serve(udp, tcp)?, sockets))
    }

    /// Sockets at another port, to which the kernel leads the container's queries.
    fn translated_sockets(
        &mut self,
        server: &mut NameServer,
        endpoint: &NetEndpoint,
    ) -> Result<Sockets, ServeError> {
        let program = self.programs.remove(&endpoint.task);
        let received = self.received.remove(&translated_key(&endpoint.task));
        let sockets = received.map_or_else(|| Sockets::bind(endpoint, NAME_SERVER_SOCKET), Ok)?;
        let netns = NetNs::open(&endpoint.netns)?;
        if netns.run_in(|| server.answer_in_kernel(&sockets.udp, program))? {
            Ok(sockets)
        } else {
            Err(ServeError::NoTranslation)
        }
    }

    fn serve_public(&mut self, names: &Arc<NameServerState>, address: SocketAddr) {
        let key = address.to_string();
        if self.public.contains_key(&key) {
            return;
        }
        let received = self.received.remove(&key);
        let started = received.map_or_else(|| Sockets::bind_to(address), Ok).and_then(|sockets| {
            let (udp, tcp) = sockets.duplicate()?;
            let handle = serve_public(Arc::clone(names), udp, tcp)?;
            Ok((handle, sockets))
        });
        match started {
            Ok(server) => drop(self.public.insert(key, server)),
            Err(error) => {
                let reason = error.to_string();
                // The next table tries again.
                tracing::warn!(%address, reason, "cannot serve DNS to external clients");
                self.failed.insert(key, reason);
            }
        }
    }
}

/// Sends queries to a container's own resolvers from its namespace: they may be in one of its
/// networks.
#[derive(Debug)]
struct InNamespace(NetNs);

impl SocketFactory for InNamespace {
    fn udp(&self, address: SocketAddr) -> io::Result<UdpSocket> {
        self.0.run_in(|| UdpSocket::bind(address)).map_err(io::Error::other)?
    }

    fn tcp(&self, ipv6: bool) -> io::Result<TcpSocket> {
        let open = || if ipv6 { TcpSocket::new_v6() } else { TcpSocket::new_v4() };
        self.0.run_in(open).map_err(io::Error::other)?
    }
}

fn server_of(
    names: &Arc<NameServerState>,
    endpoint: &NetEndpoint,
) -> Result<NameServer, ServeError> {
    let mut server = NameServer::new(Arc::clone(names), endpoint.networks.clone())
        .of_task(endpoint.task.clone());
    if !endpoint.service.is_empty() {
        server = server.recording_for(&endpoint.service);
    }
    if !endpoint.outbound {
        server = server.without_forwarding();
    }
    // Queries to its own resolvers are packets of the container. So they do not leave an internal
    // network, either.
    if !endpoint.resolvers.is_empty() {
        let netns = NetNs::open(&endpoint.netns)?;
        let own: Vec<_> = endpoint.resolvers.iter().map(|ip| SocketAddr::new(*ip, 53)).collect();
        let forwarder = Forwarder::with_sockets(Arc::new(InNamespace(netns)), &own);
        server = server.forwarding_to(forwarder);
    }
    Ok(server)
}

#[cfg(test)]
mod tests;
