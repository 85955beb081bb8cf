//! The waiver, by which an engine tells a peer that it takes segments
//! [without checksums](crate::packet::omitted).
//!
//! It is a liveness reply with certain bytes as its padding, which earlier versions ignore. It holds
//! for the session in which it was sent, whose keys never leave their process. So no other version
//! that takes this one's place gets such a segment.

use super::PeerSession;
use crate::{packet::omitted::Checksums, worker::batch::Batch};
use std::time::Instant;

const PADDING: [u8; 8] = *b"no sums!";
/// Bytes from which a packet is probably a segment of a GSO packet.
const LONG_PACKET: usize = 1_000;

impl PeerSession {
    /// Whether segments that are sent at `now` need their checksums.
    pub(crate) fn checksums(&self, now: Instant) -> Checksums {
        if self.tunnel.are_checksums_waived(now) { Checksums::Omitted } else { Checksums::Present }
    }

    /// Call it for a packet of `len` bytes that came with checksums. A long one is answered by a
    /// waiver, once in a tick. So a waiver that was lost is repeated, and an idle peer gets none.
    pub(crate) fn waive_checksums(&mut self, len: usize, out: &mut Batch, now: Instant) {
        if len >= LONG_PACKET
            && !self.waived_since_tick
            && self.tunnel.is_peer_shoal()
            && let (Some(addresses), Some(to)) = (self.addresses, self.endpoint)
        {
            let waiver = [&addresses.reply()[..], &PADDING].concat();
            self.write(&waiver, waiver.len(), to, out, now);
            self.waived_since_tick = true;
        }
    }

    /// Looks for a waiver, or a plain reply, in an authentic message of the session `index`.
    pub(super) fn handle_echo_reply(
        &mut self,
        index: u32,
        (packet, padding): (&[u8], &[u8]),
        now: Instant,
    ) {
        if !self.addresses.is_some_and(|addresses| addresses.is_reply(packet)) {
            return;
        }
        if padding == PADDING {
            self.tunnel.set_checksums_waived(index);
        } else {
            self.replies.handle_echo_reply(now);
        }
    }
}
