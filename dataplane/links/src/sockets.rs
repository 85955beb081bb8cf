//! Closes sockets from outside, through the kernel's socket diagnosis (sock_diag(7)). The next call
//! of a process then fails at once. Otherwise the process would wait until TCP gives up, a quarter
//! of an hour later. The same interface tells what connections a namespace has.
mod mptcp;
mod recent;

pub use recent::{RecentSocket, visit_recent_sockets};

use crate::LinksError;
use netlink_packet_core::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload,
    NetlinkSerializable, Nla as _,
};
use netlink_packet_sock_diag::{
    AF_INET, AF_INET6, IPPROTO_TCP, IPPROTO_UDP, SockDiagDestroy, SockDiagMessage, TCP_ESTABLISHED,
    TCP_FIN_WAIT2, TCP_SYN_SENT,
    inet::{ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags, nlas::Nla},
};
use netlink_sys::{Socket, SocketAddr as NetlinkAddr, protocols::NETLINK_SOCK_DIAG};
use std::{
    io,
    net::{IpAddr, SocketAddr},
};

/// Size of the buffer for the kernel's answers, bytes. The kernel writes at most this much at once
/// (`NLMSG_GOODSIZE` and the size of the reader's buffer, `net/netlink/af_netlink.c`).
const ANSWER: usize = 32 * 1024;

/// Transport protocol of a socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transport {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

/// A connected socket. Mapped IPv4 addresses are converted to IPv4.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Connected {
    /// Protocol.
    pub transport: Transport,
    /// Its own end.
    pub local: SocketAddr,
    /// Where it is connected to.
    pub peer: SocketAddr,
}

/// Destroys the connected TCP and UDP sockets of the calling thread's network namespace that
/// `unwanted` selects. Their next call returns `ECONNABORTED`, after the data received before. TCP
/// sockets whose peer has sent FIN are skipped. Returns the number of destroyed sockets. Takes
/// about a microsecond for each socket of the namespace. An MPTCP connection ends with all its
/// subflows, and with another error.
///
/// # Errors
/// [`LinksError::NoDestroy`] when the kernel does not support it; otherwise when it refuses, as
/// without CAP_NET_ADMIN.
pub fn destroy_sockets(mut unwanted: impl FnMut(&Connected) -> bool) -> Result<usize, LinksError> {
    let failed = |source| LinksError::Sockets { source };
    let socket = open().map_err(failed)?;
    let mut destroyed = 0;
    for transport in [Transport::Tcp, Transport::Udp] {
        for family in [AF_INET, AF_INET6] {
            // The list is read completely before the first socket is destroyed, because it arrives
            // in several answers.
            let mut found = Vec::new();
            list(&socket, family, transport, ExtensionFlags::INFO, |listed| {
                let id = &listed.header.socket_id;
                let end = |ip: IpAddr, port| SocketAddr::new(ip.to_canonical(), port);
                let connected = Connected {
                    transport,
                    local: end(id.source_address, id.source_port),
                    peer: end(id.destination_address, id.destination_port),
                };
                if unwanted(&connected) {
                    found.push(listed);
                }
            })
            .map_err(failed)?;
            let multipath = found.iter().filter_map(mptcp::inode_of).collect();
            let ended = mptcp::disconnect(&multipath).map_err(failed)?;
            destroyed += ended.len();
            found.retain(|listed| !ended.contains(&listed.header.inode.into()));
            for listed in found {
                let id = listed.header.socket_id;
                destroyed += usize::from(destroy(&socket, family, transport, id)?);
            }
        }
    }
    Ok(destroyed)
}

/// An established TCP connection. Mapped IPv4 addresses are converted to IPv4.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Established {
    /// Its own end.
    pub local: SocketAddr,
    /// Where it is connected to.
    pub peer: SocketAddr,
    /// The id of the cgroup in which the socket was made.
    pub cgroup: u64,
}

/// Those of the calling thread's network namespace.
///
/// # Errors
/// When the kernel refuses.
pub fn established() -> Result<Vec<Established>, LinksError> {
    // `INET_DIAG_CGROUP_ID` in `linux/inet_diag.h`, since Linux 5.8.
    const CGROUP_ID: u16 = 21;
    let failed = |source| LinksError::Sockets { source };
    let (socket, mut found) = (open().map_err(failed)?, Vec::new());
    for family in [AF_INET, AF_INET6] {
        let each = |listed: InetResponse| {
            let id = &listed.header.socket_id;
            let mut cgroup = [0; 8];
            for attribute in &listed.nlas {
                if (attribute.kind(), attribute.value_len()) == (CGROUP_ID, cgroup.len()) {
                    attribute.emit_value(&mut cgroup);
                }
            }
            found.extend((listed.header.state == TCP_ESTABLISHED).then(|| Established {
                local: SocketAddr::new(id.source_address.to_canonical(), id.source_port),
                peer: SocketAddr::new(id.destination_address.to_canonical(), id.destination_port),
                cgroup: u64::from_ne_bytes(cgroup),
            }));
        };
        list(&socket, family, Transport::Tcp, ExtensionFlags::empty(), each).map_err(failed)?;
    }
    Ok(found)
}

/// The TCP sockets of the calling thread's network namespace that wait for an answer to their SYN.
///
/// # Errors
/// When the kernel rejects the request.
pub fn connecting() -> Result<Vec<Connected>, LinksError> {
    let failed = |source| LinksError::Sockets { source };
    let socket = open().map_err(failed)?;
    let mut found = Vec::new();
    for family in [AF_INET, AF_INET6] {
        let each = |listed: InetResponse| {
            let id = &listed.header.socket_id;
            found.extend((listed.header.state == TCP_SYN_SENT).then(|| Connected {
                transport: Transport::Tcp,
                local: SocketAddr::new(id.source_address.to_canonical(), id.source_port),
                peer: SocketAddr::new(id.destination_address.to_canonical(), id.destination_port),
            }));
        };
        list(&socket, family, Transport::Tcp, ExtensionFlags::empty(), each).map_err(failed)?;
    }
    Ok(found)
}

/// A TCP socket that listens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Listener {
    /// Where. One that takes both families at all addresses has 0.0.0.0.
    pub at: SocketAddr,
    /// The index of the interface to which it is bound, or 0.
    pub interface: u32,
    /// The number by which `/proc/PID/fd` names the socket.
    pub inode: u32,
}

/// Those of the calling thread's network namespace. Unlike `/proc/net/tcp`, this does not walk through
/// the connections of the whole host.
///
/// # Errors
/// When the kernel refuses.
pub fn listeners() -> Result<Vec<Listener>, LinksError> {
    let failed = |source| LinksError::Sockets { source };
    let (socket, mut found) = (open().map_err(failed)?, Vec::new());
    for (family, socket_id) in [(AF_INET, SocketId::new_v4()), (AF_INET6, SocketId::new_v6())] {
        let (extensions, states) = (ExtensionFlags::empty(), StateFlags::LISTEN);
        let request = InetRequest { family, protocol: IPPROTO_TCP, extensions, states, socket_id };
        let each = |listed: InetResponse| {
            let id = &listed.header.socket_id;
            let is_any =
                id.source_address.is_unspecified() && !listed.nlas.contains(&Nla::SkV6Only(true));
            let address =
                if is_any { IpAddr::from([0; 4]) } else { id.source_address.to_canonical() };
            found.push(Listener {
                at: SocketAddr::new(address, id.source_port),
                interface: id.interface_id,
                inode: listed.header.inode,
            });
        };
        dump(&socket, SockDiagMessage::InetRequest(request), each).map_err(failed)?;
    }
    Ok(found)
}

fn open() -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_SOCK_DIAG)?;
    socket.bind_auto()?;
    socket.connect(&NetlinkAddr::new(0, 0))?;
    Ok(socket)
}

fn request(
    family: u8,
    transport: Transport,
    id: SocketId,
    extensions: ExtensionFlags,
) -> SockDiagMessage {
    SockDiagMessage::InetRequest(InetRequest {
        family,
        protocol: match transport {
            Transport::Tcp => IPPROTO_TCP,
            Transport::Udp => IPPROTO_UDP,
        },
        extensions,
        // A connected UDP socket counts as established.
        states: StateFlags::ESTABLISHED
            | StateFlags::SYN_SENT
            | StateFlags::FIN_WAIT1
            | StateFlags::FIN_WAIT2,
        socket_id: id,
    })
}

fn list(
    socket: &Socket,
    family: u8,
    transport: Transport,
    extensions: ExtensionFlags,
    each: impl FnMut(InetResponse),
) -> io::Result<()> {
    let none = if family == AF_INET { SocketId::new_v4() } else { SocketId::new_v6() };
    dump(socket, request(family, transport, none, extensions), each)
}

fn dump(
    socket: &Socket,
    request: SockDiagMessage,
    mut each: impl FnMut(InetResponse),
) -> io::Result<()> {
    send(socket, NLM_F_REQUEST | NLM_F_DUMP, request)?;
    let mut answer = Vec::with_capacity(ANSWER);
    loop {
        answer.clear();
        socket.recv(&mut answer, 0)?;
        let mut rest = &answer[..];
        while !rest.is_empty() {
            let message = NetlinkMessage::<SockDiagMessage>::deserialize(rest)
                .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
            match message.payload {
                // Without an inode no process has the socket any more. Before Linux 6.5 such a
                // socket cannot be destroyed in this state.
                NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(found))
                    if found.header.state != TCP_FIN_WAIT2 || found.header.inode != 0 =>
                {
                    each(*found);
                }
                NetlinkPayload::Done(_) => return Ok(()),
                // ENOENT: the kernel was built without the diagnosis of these sockets.
                NetlinkPayload::Error(e) if errno(&e.to_io()) == Some(libc::ENOENT) => {
                    return Ok(());
                }
                NetlinkPayload::Error(e) => return Err(e.to_io()),
                _ => {}
            }
            // Each message starts at a multiple of four (`NLMSG_ALIGN`).
            let length = (message.header.length as usize).next_multiple_of(4).max(4);
            rest = rest.get(length..).unwrap_or_default();
        }
    }
}

/// Destroys one socket; returns `false` when it is already gone.
fn destroy(
    socket: &Socket,
    family: u8,
    transport: Transport,
    id: SocketId,
) -> Result<bool, LinksError> {
    let message = SockDiagDestroy::new(request(family, transport, id, ExtensionFlags::empty()));
    let mut answer = Vec::with_capacity(ANSWER);
    let acknowledged = send(socket, NLM_F_REQUEST | NLM_F_ACK, message)
        .and_then(|()| socket.recv(&mut answer, 0))
        .and_then(|_| {
            let message = NetlinkMessage::<SockDiagMessage>::deserialize(&answer);
            match message.map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?.payload {
                NetlinkPayload::Error(e) if e.code.is_some() => Err(e.to_io()),
                _ => Ok(()),
            }
        });
    match acknowledged {
        Ok(()) => Ok(true),
        Err(e) if errno(&e) == Some(libc::ENOENT) => Ok(false),
        Err(e) if errno(&e) == Some(libc::EOPNOTSUPP) => Err(LinksError::NoDestroy),
        Err(source) => Err(LinksError::Sockets { source }),
    }
}

fn errno(error: &io::Error) -> Option<i32> {
    error.raw_os_error()
}

fn send<T: NetlinkSerializable>(socket: &Socket, flags: u16, message: T) -> io::Result<()> {
    let mut header = NetlinkHeader::default();
    header.flags = flags;
    let mut message = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(message));
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    socket.send(&bytes, 0).map(drop)
}
