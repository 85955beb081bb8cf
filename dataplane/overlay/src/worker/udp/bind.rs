//! Opens a worker's socket.

use super::{Socket, check, unsegmented::Unsegmented};
use crate::{
    OverlayError,
    address::{decode, empty, encode},
};
use rustix::fd::{FromRawFd, OwnedFd};
use std::{
    ffi::c_int,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

/// Requested socket buffers, in bytes: a few milliseconds at 10 Gbit/s.
const BUFFER: c_int = 7 << 20;
/// How long a send may wait for room in the socket's buffer. Then its datagrams are dropped, so
/// that a stuck link does not stop the worker.
const SEND_TIMEOUT: libc::timeval = libc::timeval { tv_sec: 0, tv_usec: 100_000 };

impl Socket {
    /// Binds the port (zero: any) on all addresses, in the calling thread's network namespace.
    pub(crate) fn bind(port: u16) -> Result<Socket, OverlayError> {
        Socket::open(port, false)
    }

    /// Binds `count` sockets to one port, for several threads. The kernel, or a BPF program,
    /// selects the socket of each datagram.
    pub(crate) fn bind_shared(port: u16, count: usize) -> Result<Vec<Socket>, OverlayError> {
        // SO_REUSEPORT is set after the bind. Otherwise the first socket could join the port of
        // another engine.
        let first = Socket::bind(port)?;
        let failed = |step| move |source| OverlayError::Socket { port, step, source };
        first.set(libc::SOL_SOCKET, libc::SO_REUSEPORT, &1).map_err(failed("setsockopt"))?;
        let number = first.port().map_err(failed("getsockname"))?;
        let mut all = vec![first];
        for _ in 1..count {
            all.push(Socket::open(number, true)?);
        }
        Ok(all)
    }

    fn open(port: u16, shared: bool) -> Result<Socket, OverlayError> {
        let failed = |step| move |source| OverlayError::Socket { port, step, source };
        let (fd, dual_stack) = match socket(libc::AF_INET6) {
            Ok(fd) => (fd, true),
            Err(e) if e.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
                (socket(libc::AF_INET).map_err(failed("socket"))?, false)
            }
            Err(e) => return Err(failed("socket")(e)),
        };
        let this = Socket {
            fd,
            sending_socket: None,
            dual_stack,
            uses_gso: true,
            unsegmented: Unsegmented::default(),
        };
        this.set_options().map_err(failed("setsockopt"))?;
        if shared {
            this.set(libc::SOL_SOCKET, libc::SO_REUSEPORT, &1).map_err(failed("setsockopt"))?;
        }
        let any = match dual_stack {
            true => IpAddr::from(Ipv6Addr::UNSPECIFIED),
            false => Ipv4Addr::UNSPECIFIED.into(),
        };
        let (address, len) = encode(SocketAddr::new(any, port));
        // SAFETY: `address` lives through the call and is at least `len` bytes long.
        check(unsafe { libc::bind(this.raw(), (&raw const address).cast(), len) }).map_err(
            |e| match e.kind() {
                io::ErrorKind::AddrInUse => OverlayError::PortInUse(port, e),
                _ => failed("bind")(e),
            },
        )?;
        Ok(this)
    }

    /// Sends from another port than the common one, so that the network sees another flow: network
    /// cards and links distribute packets by port. Peers answer to the common port; only cookie
    /// replies go to this one, see [`Socket::receive_at_sending_socket`].
    pub(crate) fn sending_from_another_port(self) -> Result<Socket, OverlayError> {
        let other = Socket::bind(0)?;
        let failed = |source| OverlayError::Socket { port: 0, step: "setsockopt", source };
        other.set(libc::SOL_SOCKET, libc::SO_RCVBUF, &0).map_err(failed)?;
        Ok(Socket { sending_socket: Some(other.fd), ..self })
    }

    fn set_options(&self) -> io::Result<()> {
        if self.dual_stack {
            self.set(libc::IPPROTO_IPV6, libc::IPV6_V6ONLY, &0)?;
            self.set(libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, &libc::IPV6_PMTUDISC_DONT)?;
        }
        // A packet that is too long for the path is fragmented, as with the kernel's WireGuard.
        // With DF set it would be lost silently.
        self.set(libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, &libc::IP_PMTUDISC_DONT)?;
        self.set(libc::SOL_UDP, libc::UDP_GRO, &1)?;
        self.set(libc::SOL_SOCKET, libc::SO_SNDTIMEO, &SEND_TIMEOUT)?;
        for (force, plain) in
            [(libc::SO_RCVBUFFORCE, libc::SO_RCVBUF), (libc::SO_SNDBUFFORCE, libc::SO_SNDBUF)]
        {
            // The first option exceeds the host's limit, for which it needs CAP_NET_ADMIN.
            self.set(libc::SOL_SOCKET, force, &BUFFER)
                .or_else(|_| self.set(libc::SOL_SOCKET, plain, &BUFFER))?;
        }
        Ok(())
    }

    pub(super) fn set<T>(&self, level: c_int, option: c_int, value: &T) -> io::Result<()> {
        let len = size_of::<T>() as libc::socklen_t;
        // SAFETY: `value` is valid for `len` bytes, which the kernel copies.
        check(unsafe {
            libc::setsockopt(self.raw(), level, option, (value as *const T).cast(), len)
        })
    }

    /// The port to which the socket is bound.
    pub(crate) fn port(&self) -> io::Result<u16> {
        let mut address = empty();
        let mut len = size_of_val(&address) as libc::socklen_t;
        // SAFETY: both pointers are valid, and `len` says how much may be written.
        check(unsafe { libc::getsockname(self.raw(), (&raw mut address).cast(), &raw mut len) })?;
        decode(&address)
            .map(|a| a.port())
            .ok_or_else(|| io::Error::other("the socket has no address"))
    }
}

fn socket(family: c_int) -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointers.
    let fd = unsafe { libc::socket(family, libc::SOCK_DGRAM | libc::SOCK_CLOEXEC, 0) };
    check(fd)?;
    // SAFETY: the descriptor is open, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{drops::Drops, worker::batch::Batch};
    use std::net::UdpSocket;

    #[test]
    fn another_engine_cannot_join_a_shared_port_and_sending_may_use_another_port() {
        let shared = Socket::bind_shared(0, 3).unwrap();
        let number = shared[0].port().unwrap();
        assert!(shared.iter().all(|socket| socket.port().unwrap() == number));
        assert!(Socket::bind_shared(number, 2).is_err(), "another engine shares it");

        let receiver = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let to = receiver.local_addr().unwrap();
        let sender = shared.into_iter().next().unwrap().sending_from_another_port().unwrap();
        let mut batch = Batch::new();
        batch.room(3)[..3].copy_from_slice(b"one");
        batch.commit(3, to);
        sender.send(&mut batch, &Drops::default());
        let (_, from) = receiver.recv_from(&mut [0; 3]).unwrap();
        assert!(from.port() != number && sender.port().unwrap() == number);
        assert_eq!(sender.receive_at_sending_socket(&mut [0; 3]), None);
        receiver.send_to(b"back", from).unwrap();
        assert_eq!(sender.receive_at_sending_socket(&mut [0; 3]), Some((to, &b"bac"[..])));
    }

    #[test]
    fn a_port_in_use_is_named() {
        let holder = UdpSocket::bind("[::]:0").unwrap();
        let port = holder.local_addr().unwrap().port();
        let message = Socket::bind(port).err().unwrap().to_string();
        assert!(message.contains(&port.to_string()) && message.contains("in use"), "{message}");
    }
}
