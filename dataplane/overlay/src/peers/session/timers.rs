//! Handshakes, timers, keepalives and path probes of a session.

use super::{LocalNode, PeerSession, reason};
use crate::{
    address::OuterHeader,
    drops::{DropReason, Drops},
    peers::{announcement::WorkerAnnouncement, path::PathProber, probe},
    worker::batch::Batch,
};
use shoal_wireguard::{COOKIE_LEN, Due, INITIATION_LEN, Initiation, RESPONSE_LEN};
use std::{net::SocketAddr, time::Instant};

impl PeerSession {
    /// Answers a handshake that the peer has begun.
    pub(crate) fn handle_initiation(
        &mut self,
        from: OuterHeader,
        initiation: Initiation,
        out: &mut Batch,
        now: Instant,
    ) -> Result<(), DropReason> {
        let room = out.room(RESPONSE_LEN).first_chunk_mut().expect("it has that length");
        self.tunnel.handle_initiation(initiation, room, now).map_err(reason)?;
        self.authentic(from, INITIATION_LEN);
        self.liveness.received();
        self.send(RESPONSE_LEN, self.reply_address(from), out);
        Ok(())
    }

    /// Completes a handshake that this node has begun.
    pub(crate) fn handle_response(
        &mut self,
        from: OuterHeader,
        response: &[u8; RESPONSE_LEN],
        out: &mut Batch,
        now: Instant,
    ) -> Result<(), DropReason> {
        self.tunnel.handle_response(response, now).map_err(reason)?;
        self.authentic(from, RESPONSE_LEN);
        self.liveness.received();
        self.record.handshake_completed(self.tunnel.session_cipher(), now);
        // An earlier announcement may have been lost, or the peer has restarted since.
        self.request_announcement();
        self.carried_packets = self.tunnel.is_busy();
        let to = self.reply_address(from);
        self.write(&[], 0, to, out, now); // a keepalive, which confirms the session
        self.send_queued(to, out, now);
        Ok(())
    }

    /// Stores a cookie for the next initiation.
    pub(crate) fn handle_cookie(
        &mut self,
        cookie: &[u8; COOKIE_LEN],
        now: Instant,
    ) -> Result<(), DropReason> {
        self.tunnel.handle_cookie(cookie, now).map_err(reason)
    }

    /// Whether the session is idle. Then one tick a second is enough.
    pub(crate) fn is_idle(&self) -> bool {
        let announces = self.carried_packets && self.announcements_left > 0;
        let is_used =
            self.sent_since_tick || self.used_since_tick || self.tunnel.is_busy() || announces;
        !is_used && !self.path.as_ref().is_some_and(PathProber::is_busy)
    }

    /// Sends all messages that are due: handshakes, keepalives, path probes, requests for the
    /// peer's workers' keys. Call it every 250 ms. Datagrams in `unfragmented` must be sent with DF
    /// set.
    pub(crate) fn tick(
        &mut self,
        node: &LocalNode,
        out: &mut Batch,
        unfragmented: &mut Batch,
        drops: &Drops,
        now: Instant,
    ) {
        self.follow_first_worker();
        let announces = self.carried_packets && self.announcements_left > 0 && self.is_up(now);
        if let Some(addresses) = self.addresses.filter(|_| announces) {
            self.announcements_left -= 1;
            let request = WorkerAnnouncement::encode(true, &node.worker_keys, addresses);
            self.send_own_packet(&request, out, drops, now);
        }
        self.waived_since_tick = false;
        self.send_probes(unfragmented, drops, now);
        if std::mem::take(&mut self.sent_since_tick) {
            self.last_sent = Some(now);
        }
        let due = self.tunnel.poll(now);
        if let Due::GaveUp(queued) = due {
            drops.count(DropReason::NoAnswer, queued as u64);
        }
        // Without an endpoint nothing is sent, but the tunnel's timers must run.
        let Some(to) = self.endpoint else { return };
        match due {
            Due::Handshake => self.initiate(true, to, out, now),
            Due::Keepalive => self.send_keepalive(to, out, now),
            _ if self.keepalive_is_due(now) => self.send_keepalive(to, out, now),
            _ => {}
        }
    }

    fn send_probes(&mut self, unfragmented: &mut Batch, drops: &Drops, now: Instant) {
        let used = std::mem::take(&mut self.used_since_tick);
        let (Some(addresses), true) = (self.addresses, self.is_up(now)) else { return };
        let Some(path) = &mut self.path else { return };
        let (requests, started) = path.tick(used, now);
        if let Some(started) = started {
            path.report().log(addresses.peer);
            self.record.path_measured(path.report(), started);
        }
        for request in requests {
            let request = probe::request(request.number, request.length, addresses);
            // Not padded: its length is the one to be tested.
            self.send_padded(&request, request.len(), unfragmented, drops, now);
        }
    }

    /// Whether a NAT device or a firewall could forget the flow to the peer.
    fn keepalive_is_due(&self, now: Instant) -> bool {
        let is_needed = self.path_state.is_anchor || !self.nat.is_ruled_out();
        self.keepalive.filter(|_| is_needed).is_some_and(|interval| {
            self.last_sent.is_none_or(|then| now.saturating_duration_since(then) >= interval)
        })
    }

    pub(super) fn send_keepalive(&mut self, to: SocketAddr, out: &mut Batch, now: Instant) {
        self.last_sent = Some(now);
        if !self.write(&[], 0, to, out, now) {
            self.initiate(false, to, out, now);
        }
    }

    /// Sends the packets that were queued until there was a session.
    pub(super) fn send_queued(&mut self, to: SocketAddr, out: &mut Batch, now: Instant) {
        while self.is_up(now)
            && let Some(packet) = self.tunnel.dequeue()
        {
            self.write(&packet, packet.len(), to, out, now);
        }
    }
}
