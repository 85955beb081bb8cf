//! The sockets that show with whom a namespace talks, or has just talked.
use super::{Connected, Transport, dump, open};
use crate::LinksError;
use netlink_packet_sock_diag::{
    AF_INET, AF_INET6, IPPROTO_TCP, IPPROTO_UDP, SockDiagMessage, TCP_ESTABLISHED,
    inet::{ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags},
};
use std::net::SocketAddr;

/// A UDP socket, or a TCP connection that has been established. The end that closes a connection
/// first remembers it for a minute (`TCP_TIMEWAIT_LEN`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecentSocket {
    /// The peer of an unconnected UDP socket has port 0.
    pub ends: Connected,
    /// Whether it is connected, and neither end has closed it.
    pub is_open: bool,
    /// The number by which eBPF programs know it.
    pub cookie: u64,
}

/// Visits the sockets of the calling thread's network namespace.
///
/// # Errors
/// When the kernel rejects the request.
pub fn visit_recent_sockets(mut visit: impl FnMut(RecentSocket)) -> Result<(), LinksError> {
    let failed = |source| LinksError::Sockets { source };
    let socket = open().map_err(failed)?;
    let closing = StateFlags::FIN_WAIT1 | StateFlags::CLOSE_WAIT | StateFlags::TIME_WAIT;
    for (transport, protocol, further_states) in
        [(Transport::Tcp, IPPROTO_TCP, closing), (Transport::Udp, IPPROTO_UDP, StateFlags::CLOSE)]
    {
        for (family, socket_id) in [(AF_INET, SocketId::new_v4()), (AF_INET6, SocketId::new_v6())] {
            let extensions = ExtensionFlags::empty();
            let states = StateFlags::ESTABLISHED | further_states.clone();
            let request = InetRequest { family, protocol, extensions, states, socket_id };
            let each = |listed: InetResponse| {
                let id = &listed.header.socket_id;
                let local = SocketAddr::new(id.source_address.to_canonical(), id.source_port);
                let peer =
                    SocketAddr::new(id.destination_address.to_canonical(), id.destination_port);
                visit(RecentSocket {
                    ends: Connected { transport, local, peer },
                    is_open: listed.header.state == TCP_ESTABLISHED,
                    cookie: u64::from_ne_bytes(id.cookie),
                });
            };
            dump(&socket, SockDiagMessage::InetRequest(request), each).map_err(failed)?;
        }
    }
    Ok(())
}
