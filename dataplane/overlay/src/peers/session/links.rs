//! Fits a session's packets to the uplinks at both of its ends, before a measurement confirms that.

use super::PeerSession;
use crate::{
    drops::Drops,
    peers::{
        link_mtu::{LinkMessage, room_in},
        path::MIN_MTU,
    },
    worker::batch::Batch,
};
use shoal_paths::Priority;
use std::time::Instant;

impl PeerSession {
    /// Sets the MTU of this node's uplink.
    pub(crate) fn set_link_mtu(&mut self, mtu: u16, now: Instant) {
        if self.link_notice.set_mtu(mtu) {
            self.fit_link(mtu, now);
        }
    }

    pub(super) fn handle_link_message(
        &mut self,
        message: LinkMessage,
        out: &mut Batch,
        drops: &Drops,
        now: Instant,
    ) {
        let Some(addresses) = self.addresses else { return };
        match message {
            LinkMessage::Reply(mtu) => self.link_notice.handle_reply(mtu),
            LinkMessage::Notice(mtu) => {
                self.send_own_packet(&LinkMessage::Reply(mtu).encode(addresses), out, drops, now);
                if self.peer_link_mtu.replace(mtu) != Some(mtu) {
                    tracing::debug!(peer = %addresses.peer, mtu, "a peer's uplink has another MTU");
                    self.fit_link(mtu, now);
                }
            }
        }
    }

    /// An idle peer gets the notice with its next traffic.
    pub(super) fn is_telling_link_mtu(&self, now: Instant) -> bool {
        self.link_notice.is_pending()
            && self.addresses.is_some()
            && self.is_ready(now)
            && (self.demand.is_among_few || self.demand.has_traffic(now))
    }

    pub(super) fn tell_link_mtu(&mut self, out: &mut Batch, drops: &Drops, now: Instant) {
        if let Some(addresses) = self.addresses
            && self.is_telling_link_mtu(now)
            && self.link_notice.is_due(now)
            && self.spend(Priority::Waiting, now)
        {
            let notice = self.link_notice.send(now).encode(addresses);
            self.send_own_packet(&notice, out, drops, now);
        }
    }

    /// Packets get shorter at once. They get longer only after a probe has passed, because another
    /// link of the path may be narrower.
    fn fit_link(&mut self, link_mtu: u16, now: Instant) {
        let Some(device_mtu) = self.path.as_ref().map(|path| usize::from(path.device_mtu())) else {
            return;
        };
        let known = self.path_mtu().map_or(device_mtu, |mtu| mtu.min(device_mtu));
        let room = room_in(link_mtu).max(MIN_MTU);
        let lower = (usize::from(room) < self.segment_limit(known)).then_some(room);
        if let Some(mtu) = lower {
            self.record.set_path_mtu(mtu);
        }
        if let Some(path) = &mut self.path {
            path.handle_link_change(lower, now);
        }
    }
}
