//! A socket pair between two engines during a handover. Each engine gets the datagrams that arrived
//! at the other one and belong to its own sessions.

use rustix::{
    fd::{AsFd, BorrowedFd, OwnedFd},
    io::Errno,
    net::{
        AddressFamily, RecvFlags, SendAncillaryBuffer, SendFlags, SocketFlags, SocketType, recv,
        sendmsg, socketpair, sockopt,
    },
};
use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    sync::Arc,
};

/// Size of the socket buffers, bytes, if the host allows it: a few milliseconds at 10 Gbit/s.
const BUFFER: usize = 8 << 20;
/// Bytes of one message: the length of an address, the address as text, a datagram.
pub(crate) const MAX_MESSAGE: usize = 1 + 64 + (1 << 16);

/// What a thread does during a handover. Without a handover it reads, and has no relay.
#[derive(Clone)]
pub(crate) struct RelayState {
    /// Whether the thread reads from the device and its socket.
    pub(crate) is_reading: bool,
    /// Whether another engine replaces this one. Then this engine begins no handshakes.
    pub(crate) hands_over: bool,
    /// The connection to the other engine.
    pub(crate) relay: Option<Relay>,
}

/// The other engine has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RelayClosed;

/// One end of the socket pair.
#[derive(Clone)]
pub(crate) struct Relay(Arc<OwnedFd>);

impl Relay {
    /// This engine's end, and the descriptor for the other engine.
    pub(crate) fn pair() -> io::Result<(Relay, OwnedFd)> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        // SEQPACKET keeps datagrams apart and reports when the other end is closed.
        let (ours, theirs) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
        for end in [&ours, &theirs] {
            // The first call exceeds the host's limit, for which it needs CAP_NET_ADMIN.
            sockopt::set_socket_send_buffer_size_force(end, BUFFER)
                .or_else(|_| sockopt::set_socket_send_buffer_size(end, BUFFER))?;
        }
        Ok((Relay::new(ours), theirs))
    }

    pub(crate) fn new(end: OwnedFd) -> Relay {
        Relay(Arc::new(end))
    }

    /// Does not wait. False when the buffer is full.
    pub(crate) fn send(&self, from: SocketAddr, datagram: &[u8]) -> Result<bool, RelayClosed> {
        let from = from.to_string();
        let length = [from.len() as u8];
        let pieces = [&length, from.as_bytes(), datagram].map(IoSlice::new);
        let (mut nothing, flags) = (SendAncillaryBuffer::default(), SendFlags::NOSIGNAL);
        match sendmsg(&self.0, &pieces, &mut nothing, flags) {
            Ok(_) => Ok(true),
            Err(Errno::PIPE | Errno::CONNRESET | Errno::NOTCONN) => Err(RelayClosed),
            Err(_) => Ok(false),
        }
    }

    /// The next datagram and its sender; none if there is none. `buf` must have [`MAX_MESSAGE`]
    /// bytes.
    pub(crate) fn receive<'a>(
        &self,
        buf: &'a mut [u8],
    ) -> Result<Option<(SocketAddr, &'a [u8])>, RelayClosed> {
        let length = match recv(&self.0, &mut *buf, RecvFlags::DONTWAIT) {
            Ok((0, _)) | Err(Errno::CONNRESET) => return Err(RelayClosed),
            Ok((length, _)) => length,
            Err(_) => return Ok(None),
        };
        let message = buf[..length].split_first().and_then(|(address, rest)| {
            let (address, datagram) = rest.split_at_checked(usize::from(*address))?;
            Some((std::str::from_utf8(address).ok()?.parse().ok()?, datagram))
        });
        // An unreadable message is not from an engine like this one: treat the relay as closed.
        message.map(Some).ok_or(RelayClosed)
    }
}

impl AsFd for Relay {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_test_support::eventually;

    #[test]
    fn datagrams_arrive_with_their_senders_until_one_end_is_closed() {
        let (ours, theirs) = Relay::pair().unwrap();
        let (theirs, mut buf) = (Relay::new(theirs), vec![0; MAX_MESSAGE]);
        assert_eq!(theirs.receive(&mut buf), Ok(None));
        for from in ["192.0.2.1:51820", "[fe80::1%3]:65535"] {
            let (from, datagram) = (from.parse().unwrap(), vec![7; 65_507]);
            assert_eq!(ours.send(from, &datagram), Ok(true));
            assert_eq!(theirs.receive(&mut buf), Ok(Some((from, &*datagram))));
        }
        drop(ours);
        // A process that another test starts holds a copy of the descriptor until its exec.
        eventually("the relay is closed", || theirs.receive(&mut buf) == Err(RelayClosed));
        assert_eq!(theirs.send("[::1]:1".parse().unwrap(), &[1]), Err(RelayClosed));
    }

    #[test]
    fn a_full_buffer_refuses_datagrams_without_waiting() {
        let (ours, _theirs) = Relay::pair().unwrap();
        let from = "[::1]:1".parse().unwrap();
        let sent = (0..BUFFER).take_while(|_| ours.send(from, &[0; 60_000]) == Ok(true)).count();
        assert!(sent < BUFFER / 60_000 * 2, "{sent}");
    }
}
