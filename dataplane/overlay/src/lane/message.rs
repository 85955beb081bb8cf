//! What two engines say about a lane. It travels in ICMP echoes inside the first worker's tunnel. A
//! node without the lane sends a request back unchanged, as it does with any echo.

use crate::peers::echo::{HEADERS, ICMP, OverlayAddresses, REPLY, REQUEST, echo, from_peer};
use shoal_wireguard::{INITIATION_LEN, RESPONSE_LEN};

/// The start of the echo's payload. One byte for the kind follows.
const MAGIC: [u8; 12] = *b"shoal short:";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Control {
    /// Request: a session from the sender to the receiver of this message.
    Open([u8; INITIATION_LEN]),
    /// Request: a longer lease. A probe was sent just before.
    Renew(Renewal),
    Opened([u8; RESPONSE_LEN]),
    /// `arrived`: a probe and a datagram of the engine came by the same way since the last request.
    Renewed {
        renewal: Renewal,
        arrived: bool,
        takes_syns: bool,
    },
    /// There is no session with this index.
    Unknown(u32),
    /// There is no room for a session.
    Refused,
    /// One of this node's requests has come back.
    Reflected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Renewal {
    pub(super) index: u32,
    /// The session's age at the sender when it asked, in milliseconds.
    pub(super) age: u32,
}

impl Control {
    /// The packet to the peer.
    pub(super) fn encode(&self, addresses: OverlayAddresses) -> Vec<u8> {
        let bytes = |renewal: &Renewal| [renewal.index, renewal.age].map(u32::to_le_bytes).concat();
        let (icmp, kind, body) = match self {
            Control::Open(initiation) => (REQUEST, 1, initiation.to_vec()),
            Control::Renew(renewal) => (REQUEST, 2, bytes(renewal)),
            Control::Opened(response) => (REPLY, 3, response.to_vec()),
            Control::Renewed { renewal, arrived, takes_syns } => {
                (REPLY, 4, [bytes(renewal), vec![(*arrived).into(), (*takes_syns).into()]].concat())
            }
            Control::Unknown(index) => (REPLY, 5, index.to_le_bytes().to_vec()),
            Control::Refused => (REPLY, 6, Vec::new()),
            Control::Reflected => (REPLY, 1, Vec::new()),
        };
        echo(addresses.own, addresses.peer, icmp, &[&MAGIC[..], &[kind], &body].concat())
    }

    /// None if the packet is not such a message from the peer's own address.
    pub(super) fn parse(packet: &[u8], addresses: OverlayAddresses) -> Option<Control> {
        let (icmp, data) = from_peer(packet, addresses)?;
        let (kind, body) = data.strip_prefix(&MAGIC)?.split_first()?;
        let word = |at: usize| Some(u32::from_le_bytes(*body.get(at..)?.first_chunk()?));
        let renewal = || Some(Renewal { index: word(0)?, age: word(4)? });
        let flag = |at: usize| Some(*body.get(at)? != 0);
        Some(match (icmp, kind) {
            (REQUEST, 1) => Control::Open(*body.first_chunk()?),
            (REQUEST, 2) => Control::Renew(renewal()?),
            (REPLY, 1 | 2) => Control::Reflected,
            (REPLY, 3) => Control::Opened(*body.first_chunk()?),
            (REPLY, 4) => {
                Control::Renewed { renewal: renewal()?, arrived: flag(8)?, takes_syns: flag(9)? }
            }
            (REPLY, 5) => Control::Unknown(word(0)?),
            (REPLY, 6) => Control::Refused,
            _ => return None,
        })
    }
}

/// The ICMP type of a packet that looks like such a message to this node.
pub(crate) fn kind_of(packet: &[u8], own: std::net::Ipv4Addr) -> Option<u8> {
    let (head, data) = packet.split_at_checked(HEADERS)?;
    let is_ours = (head[0], head[9]) == (0x45, ICMP) && head[16..20] == own.octets();
    (is_ours && data.starts_with(&MAGIC)).then_some(head[20])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    const OWN: OverlayAddresses =
        OverlayAddresses { own: Ipv4Addr::new(10, 0, 0, 2), peer: Ipv4Addr::new(10, 0, 0, 3) };
    const PEER: OverlayAddresses = OverlayAddresses { own: OWN.peer, peer: OWN.own };

    #[test]
    fn the_peer_reads_each_message_but_no_cut_one_and_none_of_a_container() {
        let renewal = Renewal { index: 0x8102_0304, age: 70_000 };
        for message in [
            Control::Open([1; INITIATION_LEN]),
            Control::Renew(renewal),
            Control::Opened([2; RESPONSE_LEN]),
            Control::Renewed { renewal, arrived: true, takes_syns: false },
            Control::Unknown(9),
            Control::Refused,
            Control::Reflected,
        ] {
            let packet = message.encode(OWN);
            assert_eq!(Control::parse(&packet, PEER).as_ref(), Some(&message));
            assert_eq!(kind_of(&packet, PEER.own), Some(packet[20]));
            assert!((0..packet.len()).all(|end| Control::parse(&packet[..end], PEER).is_none()));
            let container = OverlayAddresses { own: Ipv4Addr::new(10, 0, 0, 9), ..OWN };
            assert_eq!(Control::parse(&message.encode(container), PEER), None);
        }
    }
}
