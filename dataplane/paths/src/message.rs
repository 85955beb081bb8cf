//! The challenge and the response that prove a path.
//!
//! ```text
//!  0      1        5   6      7        8     16     24     32     50       68    84
//!  │ type │ sender │ 0 │ kind │ listed │ run │ time │ path │ seen │ public │ tag │
//! ```
//!
//! Byte 5 steers the datagram to the engine's first worker. Numbers are big-endian. An address has
//! 16 bytes, with IPv4 mapped, and a port. Port 0 means no address.

use crate::{Member, PairKey, key::TAG};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

pub(crate) const TYPE: u8 = 0x50;
const ADDRESS: usize = 18;
const BODY: usize = 32 + 2 * ADDRESS;
pub(crate) const LEN: usize = BODY + TAG;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A challenge that also invites the receiver to test its own paths to the sender.
    Ping = 1,
    /// A challenge that causes only a pong, so that two nodes cannot keep each other busy.
    Check = 2,
    Pong = 3,
}

/// What a pong repeats. The challenger therefore needs no record of its challenges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Challenge {
    /// A random number that differs after each start of the challenger.
    pub(crate) run: u64,
    /// Nanoseconds since that start. No two challenges have the same time.
    pub(crate) time: u64,
    /// A keyed hash of the path that the challenge took.
    pub(crate) path: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) kind: Kind,
    pub(crate) sender: Member,
    /// Whether the sender reaches the receiver at an endpoint that the managers list.
    pub(crate) is_listed: bool,
    pub(crate) challenge: Challenge,
    /// The receiver's address, as the sender sees it.
    pub(crate) seen: Option<SocketAddr>,
    /// The sender's address, as nodes outside its router see it.
    pub(crate) public: Option<SocketAddr>,
}

impl Message {
    pub(crate) fn seal(&self, key: &PairKey) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(LEN);
        bytes.push(TYPE);
        bytes.extend(self.sender.0.octets());
        bytes.extend([0, self.kind as u8, self.is_listed.into()]);
        bytes.extend(self.challenge.run.to_be_bytes());
        bytes.extend(self.challenge.time.to_be_bytes());
        bytes.extend(self.challenge.path.to_be_bytes());
        bytes.extend(encode_address(self.seen));
        bytes.extend(encode_address(self.public));
        bytes.extend(key.tag(&bytes));
        bytes
    }

    /// Do not trust the result before [`Message::is_authentic`] has accepted the datagram.
    pub(crate) fn parse(datagram: &[u8]) -> Option<Message> {
        let bytes: &[u8; LEN] = datagram.try_into().ok()?;
        let number = |at: usize| Some(u64::from_be_bytes(*bytes[at..].first_chunk()?));
        let kinds = [Kind::Ping, Kind::Check, Kind::Pong];
        Some(Message {
            kind: kinds.into_iter().find(|kind| *kind as u8 == bytes[6])?,
            sender: Member((*bytes[1..].first_chunk::<4>()?).into()),
            is_listed: bytes[7] != 0,
            challenge: Challenge { run: number(8)?, time: number(16)?, path: number(24)? },
            seen: decode_address(&bytes[32..]),
            public: decode_address(&bytes[32 + ADDRESS..]),
        })
    }

    pub(crate) fn is_authentic(datagram: &[u8], key: &PairKey) -> bool {
        datagram.split_at_checked(BODY).is_some_and(|(body, tag)| key.has_tagged(body, tag))
    }
}

fn encode_address(address: Option<SocketAddr>) -> [u8; ADDRESS] {
    let mut bytes = [0; ADDRESS];
    if let Some(address) = address {
        let ip = match address.ip() {
            IpAddr::V4(v4) => v4.to_ipv6_mapped(),
            IpAddr::V6(v6) => v6,
        };
        bytes[..16].copy_from_slice(&ip.octets());
        bytes[16..].copy_from_slice(&address.port().to_be_bytes());
    }
    bytes
}

/// Ignores addresses that no router has, so that a member cannot aim this node's challenges at the
/// host's own services or at a link-local one.
fn decode_address(bytes: &[u8]) -> Option<SocketAddr> {
    let (ip, rest) = bytes.split_first_chunk::<16>()?;
    let ip = Ipv6Addr::from(*ip).to_canonical();
    let port = u16::from_be_bytes(*rest.first_chunk()?);
    let is_link_local = match ip {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    if port == 0 || is_link_local || ip.is_loopback() || ip.is_multicast() || ip.is_unspecified() {
        return None;
    }
    Some(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_public(address: &str) -> Message {
        Message {
            kind: Kind::Pong,
            sender: Member([10, 0, 0, 1].into()),
            is_listed: true,
            challenge: Challenge { run: 1, time: 2, path: 3 },
            seen: Some("[2001:db8::1]:7".parse().unwrap()),
            public: Some(address.parse().unwrap()),
        }
    }

    #[test]
    fn the_tag_covers_every_byte_of_a_message() {
        let key = PairKey::new(&[1; 32]);
        let message = with_public("192.0.2.1:9");
        let sealed = message.seal(&key);
        assert_eq!(Message::parse(&sealed), Some(message));
        assert!(Message::is_authentic(&sealed, &key));
        assert!(!Message::is_authentic(&sealed, &PairKey::new(&[2; 32])));
        for at in 0..LEN {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(!Message::is_authentic(&changed, &key), "byte {at}");
        }
    }

    #[test]
    fn local_addresses_never_become_candidates() {
        for address in ["127.0.0.1:53", "[::1]:53", "169.254.0.9:80", "224.0.0.1:9", "0.0.0.0:9"] {
            let sealed = with_public(address).seal(&PairKey::new(&[1; 32]));
            assert_eq!(Message::parse(&sealed).unwrap().public, None, "{address}");
        }
    }
}
