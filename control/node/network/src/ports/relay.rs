//! Relays the traffic of IPv6 clients to containers that have no IPv6 address.
//!
//! The load balancer's programs do not translate between the address families. For a container
//! without IPv6 they pass IPv6 packets to the host's own stack. There a relay accepts them, and
//! connects to the same port at a loopback address, as Docker's `docker-proxy` does. So the container sees
//! an address of the node as the client's. If the container has IPv6, the relay receives nothing.
//!
//! One tokio task per port waits for clients, and has one for each of them. All end with the set
//! that [`start`] returns: when the port is freed, or with the daemon.
use rustix::net::sockopt::{set_ip_freebind, set_socket_reuseport};
use shoal_common::boxed;
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream, UdpSocket},
    task::JoinSet,
    time::{sleep, timeout},
};

/// Maximum number of clients of a port at a time. Further connections wait, and datagrams of further
/// clients are dropped.
const MAX_CLIENTS: usize = 1_024;
/// Number of connections that the kernel accepts in advance.
const BACKLOG: i32 = 128;
/// Maximum length of a datagram, bytes.
const MAX_DATAGRAM: usize = 65_535;
/// Time without an answer after which a client of UDP is forgotten (docker-proxy's value).
const IDLE: Duration = Duration::from_secs(90);
/// Pause after an error, usually that too many files are open.
const PAUSE: Duration = Duration::from_millis(100);

/// The loopback address at which the programs publish a port that its owner has published on an IPv6
/// address alone.
pub(crate) fn stand_in(address: Ipv6Addr) -> Ipv4Addr {
    shoal_lb::relay_stand_in(shoal_lb::port_address(&IpAddr::V6(address).into())).into()
}

/// Takes a port on one IPv6 address of the host or on all, and relays its clients. The caller keeps
/// other containers from that port.
pub(super) fn start(
    kind: Type,
    protocol: Protocol,
    on: Option<Ipv6Addr>,
    port: u16,
) -> io::Result<JoinSet<()>> {
    let to = SocketAddr::from((on.map_or(Ipv4Addr::LOCALHOST, stand_in), port));
    let socket = Socket::new(Domain::IPV6, kind, Some(protocol))?;
    socket.set_only_v6(true)?;
    // The port's last relay may still be ending.
    set_socket_reuseport(&socket, true)?;
    set_ip_freebind(&socket, true)?;
    socket.bind(&SocketAddr::from((on.unwrap_or(Ipv6Addr::UNSPECIFIED), port)).into())?;
    socket.set_nonblocking(true)?;
    let mut tasks = JoinSet::new();
    if kind == Type::STREAM {
        socket.listen(BACKLOG)?;
        tasks.spawn(boxed(relay_connections(TcpListener::from_std(socket.into())?, to)));
    } else {
        tasks.spawn(boxed(relay_datagrams(UdpSocket::from_std(socket.into())?, to)));
    }
    Ok(tasks)
}

async fn relay_connections(listener: TcpListener, to: SocketAddr) {
    let mut clients = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if clients.len() < MAX_CLIENTS => match accepted {
                Ok((client, _)) => {
                    clients.spawn(boxed(relay_connection(client, to)));
                }
                Err(error) => {
                    tracing::debug!(%to, %error, "cannot accept a connection over IPv6");
                    sleep(PAUSE).await;
                }
            },
            Some(_) = clients.join_next() => {}
        }
    }
}

async fn relay_connection(mut client: TcpStream, to: SocketAddr) {
    if let Ok(mut container) = TcpStream::connect(to).await {
        // An error on one side ends the connection on both.
        let _ = copy_bidirectional(&mut client, &mut container).await;
    }
}

async fn relay_datagrams(socket: UdpSocket, to: SocketAddr) {
    // Most ports of a large range never get a datagram over IPv6, and need no buffer. An error
    // shows again below.
    let _ = socket.readable().await;
    let socket = Arc::new(socket);
    let mut containers: BTreeMap<SocketAddr, Arc<UdpSocket>> = BTreeMap::new();
    let mut answers = JoinSet::new();
    let mut datagram = vec![0; MAX_DATAGRAM];
    loop {
        let (length, client) = tokio::select! {
            Some(ended) = answers.join_next() => {
                if let Ok(client) = ended {
                    containers.remove(&client);
                }
                continue;
            }
            received = socket.recv_from(&mut datagram) => match received {
                Ok(received) => received,
                Err(error) => {
                    tracing::debug!(%to, %error, "cannot receive datagrams over IPv6");
                    sleep(PAUSE).await;
                    continue;
                }
            },
        };
        let container = match containers.get(&client) {
            Some(container) => Arc::clone(container),
            None if containers.len() >= MAX_CLIENTS => continue,
            None => {
                let Ok(container) = connect(to).await else { continue };
                let container = Arc::new(container);
                containers.insert(client, Arc::clone(&container));
                answers.spawn(relay_answers(Arc::clone(&container), Arc::clone(&socket), client));
                container
            }
        };
        // A datagram may be lost.
        let _ = container.send(&datagram[..length]).await;
    }
}

/// A socket of its own for each client, by which its answers are known.
async fn connect(to: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    socket.connect(to).await?;
    Ok(socket)
}

/// Returns the client when there are no more answers for it.
async fn relay_answers(
    container: Arc<UdpSocket>,
    socket: Arc<UdpSocket>,
    client: SocketAddr,
) -> SocketAddr {
    let mut datagram = vec![0; MAX_DATAGRAM];
    while let Ok(Ok(length)) = timeout(IDLE, container.recv(&mut datagram)).await {
        let _ = socket.send_to(&datagram[..length], client).await;
    }
    client
}

#[cfg(test)]
mod tests;
