//! Control messages of sendmsg(2) and recvmsg(2), as bytes: `struct cmsghdr` and its data (cmsg(3)).

use crate::{address::OuterHeader, packet::ecn};
use std::{
    ffi::c_int,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

/// Bytes in front of each message's data. All parts are aligned like a `usize`.
const HEADER: usize = size_of::<libc::cmsghdr>();
const ALIGNMENT: usize = size_of::<usize>();
/// Room for all messages of a datagram: three with at most 20 bytes of data.
const ROOM: usize = 3 * (HEADER + 24);

/// The control messages of one datagram, or of several that the kernel merges or segments.
#[derive(Clone, Copy)]
pub(super) struct ControlMessages {
    bytes: [u8; ROOM],
    used: usize,
}

/// What the kernel reports about received datagrams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Received {
    /// Length of the merged datagrams; none if nothing was merged.
    pub(super) segment: Option<usize>,
    /// The address at which they arrived.
    pub(super) own: Option<IpAddr>,
    /// Their ECN bits.
    pub(super) ecn: u8,
}

impl ControlMessages {
    pub(super) const EMPTY: ControlMessages = ControlMessages { bytes: [0; ROOM], used: 0 };

    /// For datagrams that the kernel sends with this header. `segment` is their length, if there are
    /// several. `dual_stack`: as in [`Socket`](super::Socket).
    pub(super) fn to_send(
        to: &OuterHeader,
        segment: Option<u16>,
        dual_stack: bool,
    ) -> ControlMessages {
        let mut messages = ControlMessages::EMPTY;
        if let Some(segment) = segment {
            messages.push(libc::SOL_UDP, libc::UDP_SEGMENT, &segment.to_ne_bytes());
        }
        match (to.own, to.peer) {
            (None, _) => {}
            (Some(IpAddr::V4(own)), SocketAddr::V4(_)) if !dual_stack => {
                // struct in_pktinfo: interface, source address, destination address.
                let [a, b, c, d] = own.octets();
                let data = [0, 0, 0, 0, a, b, c, d, 0, 0, 0, 0];
                messages.push(libc::IPPROTO_IP, libc::IP_PKTINFO, &data);
            }
            (Some(own), _) => {
                // struct in6_pktinfo: address, interface.
                let mut data = [0; 20];
                data[..16].copy_from_slice(&mapped(own).octets());
                messages.push(libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, &data);
            }
        }
        match to.peer {
            _ if to.ecn == 0 => {}
            SocketAddr::V4(_) => messages.push(libc::IPPROTO_IP, libc::IP_TOS, &[to.ecn]),
            SocketAddr::V6(_) => {
                let class = c_int::from(to.ecn).to_ne_bytes();
                messages.push(libc::IPPROTO_IPV6, libc::IPV6_TCLASS, &class);
            }
        }
        messages
    }

    fn push(&mut self, level: c_int, kind: c_int, data: &[u8]) {
        let message = &mut self.bytes[self.used..];
        message[..ALIGNMENT].copy_from_slice(&(HEADER + data.len()).to_ne_bytes());
        message[ALIGNMENT..][..4].copy_from_slice(&level.to_ne_bytes());
        message[ALIGNMENT + 4..][..4].copy_from_slice(&kind.to_ne_bytes());
        message[HEADER..][..data.len()].copy_from_slice(data);
        self.used += (HEADER + data.len()).next_multiple_of(ALIGNMENT);
    }

    /// The messages to be sent, or room for received ones.
    pub(super) fn bytes(&mut self) -> &mut [u8] {
        match self.used {
            0 => &mut self.bytes,
            used => &mut self.bytes[..used],
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.used == 0
    }

    /// Reads what the kernel has written: `length` bytes.
    pub(super) fn received(&self, length: usize) -> Received {
        let (mut rest, mut received) = (&self.bytes[..length.min(ROOM)], Received::default());
        while let Some((length, [level, kind])) = header(rest)
            && let Some(data) = rest.get(HEADER..length)
        {
            let first = || data.first_chunk().map(|bytes| c_int::from_ne_bytes(*bytes));
            match (level, kind) {
                (libc::SOL_UDP, libc::UDP_GRO) => {
                    let segment = first().and_then(|length| usize::try_from(length).ok());
                    received.segment = segment.filter(|length| *length > 0);
                }
                (libc::IPPROTO_IP, libc::IP_PKTINFO) => {
                    let address = data.get(8..).and_then(<[u8]>::first_chunk::<4>);
                    received.own = address.map(|address| Ipv4Addr::from(*address).into());
                }
                (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                    let address = data.first_chunk::<16>();
                    received.own = address.map(|address| Ipv6Addr::from(*address).to_canonical());
                }
                (libc::IPPROTO_IP, libc::IP_TOS) => {
                    received.ecn = data.first().map_or(0, |service| service & ecn::MARKED);
                }
                (libc::IPPROTO_IPV6, libc::IPV6_TCLASS) => {
                    received.ecn = first().map_or(0, |class| class as u8 & ecn::MARKED);
                }
                _ => {}
            }
            rest = rest.get(length.next_multiple_of(ALIGNMENT)..).unwrap_or_default();
        }
        received
    }
}

/// Length, level and type of the first message.
fn header(messages: &[u8]) -> Option<(usize, [c_int; 2])> {
    let (length, rest) = messages.split_first_chunk()?;
    let (level, rest) = rest.split_first_chunk()?;
    let kind = c_int::from_ne_bytes(*rest.first_chunk()?);
    Some((usize::from_ne_bytes(*length), [c_int::from_ne_bytes(*level), kind]))
}

/// A socket for both families takes IPv4 addresses in this form.
fn mapped(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_read_as_they_are_written() {
        for (peer, own) in [("192.0.2.1:1", "192.0.2.2"), ("[2001:db8::1]:1", "2001:db8::2")] {
            let own = own.parse().ok();
            let to =
                OuterHeader { peer: peer.parse().unwrap(), own, ecn: 2, needs_common_port: false };
            let mut messages = ControlMessages::to_send(&to, None, true);
            let length = messages.bytes().len();
            assert_eq!(messages.received(length), Received { own, ecn: 2, segment: None });
            assert_eq!(messages.received(0), Received::default());
            // Truncated messages are not read.
            let truncated = messages.received(length - 8);
            assert_eq!((truncated.own, truncated.ecn), (own, 0));
        }
    }
}
