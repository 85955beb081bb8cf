//! Connects to a task's own port from inside its network namespace, for checks and scrapes.
use crate::runner::is_of_container;
use shoal_links::Listener;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};
use tokio::net::{TcpSocket, TcpStream};

/// A socket in a task's namespace that is not connected yet.
pub(crate) struct TaskSocket {
    socket: TcpSocket,
    pub(crate) address: SocketAddr,
}

impl TaskSocket {
    /// Call this on a thread in the task's namespace.
    pub(crate) fn new(address: SocketAddr) -> io::Result<TaskSocket> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // With IP_FREEBIND a task can listen on another machine's address. Binding to that fails.
        socket.bind(SocketAddr::new(address.ip(), 0))?;
        Ok(TaskSocket { socket, address })
    }

    pub(crate) async fn connect(self) -> io::Result<TcpStream> {
        self.socket.connect(self.address).await
    }
}

/// Whether clients outside the task's namespace can connect to a listener.
pub(crate) fn is_for_clients(listener: &Listener) -> bool {
    !listener.at.ip().to_canonical().is_loopback()
}

/// Where the task serves a port. Shoal's own listeners in its namespace do not count.
pub(crate) fn listening_address(listeners: &[Listener], port: u16) -> Option<SocketAddr> {
    let listener = listeners.iter().find(|it| it.at.port() == port && is_of_container(it))?;
    let ip = match listener.at.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        specific => specific,
    };
    Some(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_connect_to_a_loopback_address() {
        for (at, expected) in [
            ("127.0.0.1:80", false),
            ("[::1]:80", false),
            ("[::ffff:127.0.0.1]:80", false),
            ("[::]:80", true),
            ("10.0.1.5:80", true),
        ] {
            let listener = Listener { at: at.parse().unwrap(), interface: 0, inode: 1 };
            assert_eq!(is_for_clients(&listener), expected, "{at}");
        }
    }

    #[test]
    fn the_name_server_does_not_answer_for_a_task() {
        let listener = |at: &str| Listener { at: at.parse().unwrap(), interface: 0, inode: 1 };
        let listeners = [listener("127.0.0.11:53"), listener("0.0.0.0:53")];
        assert_eq!(listening_address(&listeners[..1], 53), None);
        assert_eq!(listening_address(&listeners, 53), "127.0.0.1:53".parse().ok());
    }
}
