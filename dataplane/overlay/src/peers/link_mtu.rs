//! Tells a peer the MTU of this node's uplink. A link drops longer packets before the node sees them,
//! and the peer's own probes would need half a minute to find that.
//!
//! The notice is an ICMP echo (see [`crate::peers::echo`]), and the reply repeats its data. A
//! peer that does not know the notice passes it to its kernel, whose reply also ends the repeats.

use crate::peers::echo::{OverlayAddresses, REPLY, REQUEST, echo, from_peer};
use shoal_common::Backoff;
use std::time::{Duration, Instant};

/// The start of the echo's payload. The MTU follows in two bytes.
const MAGIC: [u8; 12] = *b"shoal link: ";
/// Needs no notice at first, because a peer measures each new path anyway.
pub(crate) const ETHERNET_MTU: u16 = 1_500;
/// Bytes that WireGuard adds over IPv6. Over IPv4 it adds fewer.
const OVERHEAD: u16 = 80;
/// Notices without a reply, after which the peer is left to its own probes.
const MAX_TRIES: u8 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(200);

/// The longest packet that certainly passes a link with this MTU inside the tunnel.
pub(crate) fn room_in(link_mtu: u16) -> u16 {
    link_mtu.saturating_sub(OVERHEAD)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkMessage {
    /// The sender's uplink has this MTU.
    Notice(u16),
    /// The sender has received the notice with this MTU.
    Reply(u16),
}

impl LinkMessage {
    pub(crate) fn encode(self, addresses: OverlayAddresses) -> Vec<u8> {
        let (LinkMessage::Notice(mtu) | LinkMessage::Reply(mtu)) = self;
        let kind = if self == LinkMessage::Notice(mtu) { REQUEST } else { REPLY };
        echo(addresses.own, addresses.peer, kind, &[&MAGIC[..], &mtu.to_be_bytes()].concat())
    }

    /// None if the packet is not such a message from the peer.
    pub(crate) fn parse(packet: &[u8], addresses: OverlayAddresses) -> Option<LinkMessage> {
        let (kind, data) = from_peer(packet, addresses)?;
        let mtu = u16::from_be_bytes(data.strip_prefix(&MAGIC)?.try_into().ok()?);
        Some(if kind == REQUEST { LinkMessage::Notice(mtu) } else { LinkMessage::Reply(mtu) })
    }
}

/// What one peer still has to learn about this node's uplink.
#[derive(Debug)]
pub(crate) struct LinkNotice {
    mtu: u16,
    tries_left: u8,
    pause: Backoff,
    next_try: Option<Instant>,
}

impl Default for LinkNotice {
    fn default() -> LinkNotice {
        let pause = Backoff::unlimited(FIRST_PAUSE);
        LinkNotice { mtu: ETHERNET_MTU, tries_left: 0, pause, next_try: None }
    }
}

impl LinkNotice {
    /// Returns whether the MTU has changed.
    pub(crate) fn set_mtu(&mut self, mtu: u16) -> bool {
        let has_changed = self.mtu != mtu;
        if has_changed {
            *self = LinkNotice { mtu, tries_left: MAX_TRIES, ..LinkNotice::default() };
        }
        has_changed
    }

    pub(crate) fn handle_reply(&mut self, mtu: u16) {
        if mtu == self.mtu {
            self.tries_left = 0;
        }
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.tries_left > 0
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.is_pending() && self.next_try.is_none_or(|next| now >= next)
    }

    /// Returns the notice, and counts it as sent.
    pub(crate) fn send(&mut self, now: Instant) -> LinkMessage {
        self.tries_left = self.tries_left.saturating_sub(1);
        self.next_try = Some(now + self.pause.advance());
        LinkMessage::Notice(self.mtu)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    const OWN: OverlayAddresses =
        OverlayAddresses { own: Ipv4Addr::new(10, 0, 0, 2), peer: Ipv4Addr::new(10, 0, 0, 3) };
    const PEER: OverlayAddresses = OverlayAddresses { own: OWN.peer, peer: OWN.own };

    #[test]
    fn only_a_whole_message_from_the_peer_is_read() {
        for message in [LinkMessage::Notice(1_300), LinkMessage::Reply(9_000)] {
            let packet = message.encode(OWN);
            assert_eq!(LinkMessage::parse(&packet, PEER), Some(message));
            assert_eq!(LinkMessage::parse(&packet, OWN), None);
            assert!(
                (0..packet.len()).all(|end| LinkMessage::parse(&packet[..end], PEER).is_none())
            );
        }
        assert_eq!(LinkMessage::parse(&OWN.request(), PEER), None);
    }

    #[test]
    fn a_notice_is_repeated_with_growing_pauses_until_the_reply_has_its_mtu() {
        let start = Instant::now();
        let mut notice = LinkNotice::default();
        assert!(!notice.set_mtu(ETHERNET_MTU) && !notice.is_pending());
        notice.set_mtu(1_300);
        notice.handle_reply(1_400);
        let mut sent = Vec::new();
        for millis in (0..60_000).step_by(100) {
            let now = start + Duration::from_millis(millis);
            if notice.is_due(now) {
                assert_eq!(notice.send(now), LinkMessage::Notice(1_300));
                sent.push(millis);
            }
        }
        assert_eq!(sent, [0, 200, 600, 1_400, 3_000]);
        notice.set_mtu(ETHERNET_MTU);
        assert!(notice.is_due(start));
        notice.handle_reply(ETHERNET_MTU);
        assert!(!notice.is_pending());
    }
}
