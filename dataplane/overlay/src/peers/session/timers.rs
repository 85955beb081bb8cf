//! The timers of a session: what a tick sends, and when the next tick is needed.

use super::{LocalNode, PeerSession, demand::REPORT_INTERVAL};
use crate::{
    drops::{DropReason, Drops},
    peers::{
        announcement::WorkerAnnouncement,
        liveness::{LivenessCheck, Patience},
        path::PathProber,
    },
    worker::{TICK, batch::Batch},
};
use shoal_paths::Priority;
use shoal_wireguard::{Cipher, Due};
use std::{net::SocketAddr, time::Instant};

impl PeerSession {
    /// Sends what is due, as far as the budget allows: handshakes, keepalives, path probes,
    /// requests for the peer's workers' keys. Datagrams in `unfragmented` must be sent with DF set.
    pub(crate) fn tick(
        &mut self,
        node: &LocalNode,
        out: &mut Batch,
        unfragmented: &mut Batch,
        drops: &Drops,
        now: Instant,
    ) {
        self.follow_first_worker();
        self.waived_since_tick = false;
        self.give_up_if_unneeded(now);
        if let Some(priority) = self.handshakes.deferred.take() {
            self.request_handshake(priority, out, now);
        }
        self.measure_if_returned(out, now);
        if self.visit.is_some() {
            self.prepare(out, now);
        }
        self.announce(node, out, drops, now);
        self.tell_link_mtu(out, drops, now);
        self.send_probes(unfragmented, drops, now);
        if std::mem::take(&mut self.sent_since_tick) {
            self.last_sent = Some(now);
            self.owes_keepalive = false;
        }
        match self.tunnel.poll(now) {
            Due::Nothing => {}
            Due::Handshake => self.handle_handshake_due(out, now),
            Due::Keepalive => self.owes_keepalive = true,
            Due::GaveUp(queued) => drops.count(DropReason::NoAnswer, queued as u64),
        }
        if self.owes_keepalive || self.next_keepalive(now).is_some_and(|due| now >= due) {
            self.send_keepalive(out, now);
        }
        if !self.is_watched() && !self.liveness.is_unresponsive() {
            self.liveness.reset();
        }
    }

    /// When the next tick is needed, unless there is input first. Call it after a tick.
    pub(crate) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        let is_busy = self.sent_since_tick
            || self.owes_keepalive
            || self.tunnel.is_initiating()
            || self.handshakes.deferred.is_some()
            || self.is_watched()
            || self.is_announcing(now)
            || self.is_telling_link_mtu(now)
            || self.is_measuring(now);
        if is_busy {
            return Some(now);
        }
        let reports = self.is_kept_ready() && self.path_state.is_chosen;
        let repeats_probes = self.is_kept_ready() && self.can_probe(now);
        let timers = [
            self.tunnel.poll_timeout(),
            self.next_keepalive(now),
            reports.then(|| now + REPORT_INTERVAL),
            if repeats_probes { self.path.as_ref().and_then(PathProber::retry_at) } else { None },
        ];
        timers.into_iter().flatten().min()
    }

    fn is_watched(&self) -> bool {
        self.liveness.is_waiting() && self.addresses.is_some() && self.endpoint.is_some()
    }

    fn give_up_if_unneeded(&mut self, now: Instant) {
        let has_failed = self.has_handshake_failed(now);
        if has_failed {
            self.record.set_unanswered(!self.is_heard_since_initiation());
            if !self.is_up(now) {
                self.fail_visit(now);
            }
        }
        if self.is_needed(now) {
            return;
        }
        if self.first_worker.is_some() && self.liveness.is_unresponsive() {
            // The first worker alone waits for the peer's return.
            self.tunnel.retire_before(now);
            self.liveness.reset();
        }
        if !self.is_watched() {
            self.tunnel.let_expire();
            if has_failed {
                self.tunnel.stop_initiating();
            }
        }
    }

    fn is_announcing(&self, now: Instant) -> bool {
        let is_worthwhile = self.demand.is_sustained() || self.has_announced;
        is_worthwhile && self.carried_packets && self.announcements_left > 0 && self.is_up(now)
    }

    fn announce(&mut self, node: &LocalNode, out: &mut Batch, drops: &Drops, now: Instant) {
        if let Some(addresses) = self.addresses
            && self.is_announcing(now)
            && self.next_announcement.is_none_or(|next| now >= next)
            && self.spend(Priority::Upkeep, now)
        {
            let pause = TICK * (1 << (super::MAX_ANNOUNCEMENTS - self.announcements_left));
            self.next_announcement = Some(now + self.budget.stretch(pause));
            self.announcements_left -= 1;
            let request = WorkerAnnouncement::encode(true, &node.worker_keys, addresses);
            self.send_own_packet(&request, out, drops, now);
        }
    }

    /// When a NAT device or a firewall could forget a flow that has to stay open.
    fn next_keepalive(&self, now: Instant) -> Option<Instant> {
        // Shoal's engine finds this node through an anchor. The kernel's WireGuard cannot.
        let may_be_kernel = self.cipher == Cipher::default() && !self.tunnel.is_peer_shoal();
        let stays_open = self.demand.is_among_few || self.path_state.is_behind_nat && may_be_kernel;
        let is_needed = self.path_state.is_anchor || stays_open && !self.nat.is_ruled_out();
        if !is_needed || self.endpoint.is_none() {
            return None;
        }
        let interval = self.keepalive?;
        Some(self.last_sent.map_or(now, |last| last + interval))
    }

    fn send_keepalive(&mut self, out: &mut Batch, now: Instant) {
        match self.endpoint {
            Some(to) if self.is_up(now) => {
                if !self.spend(Priority::Upkeep, now) {
                    return;
                }
                self.write(&[], 0, to, out, now);
            }
            _ => self.prepare(out, now),
        }
        self.last_sent = Some(now);
        self.owes_keepalive = false;
    }

    /// Checks whether the peer responds. Call it every
    /// [`CHECK_INTERVAL`](crate::peers::liveness::CHECK_INTERVAL) while a response is missing.
    pub(crate) fn check_liveness(
        &mut self,
        out: &mut Batch,
        drops: &Drops,
        now: Instant,
        is_late: bool,
    ) -> LivenessCheck {
        let (Some(addresses), Some(_)) = (self.addresses, self.endpoint) else {
            return LivenessCheck::default();
        };
        let is_up = self.is_up(now);
        let measured = self.path.as_ref().and_then(|path| path.report().round_trip);
        let patience = Patience {
            is_late,
            round_trip: measured.or(self.replies.shortest()),
            slowdown: self.budget.slowdown(),
            is_first_contact: !is_up && !self.demand.is_among_few,
        };
        // Without a session a request would only be queued, so a handshake replaces it.
        if !is_up && self.liveness.is_waiting() {
            self.ensure_handshake(self.handshake_priority(now), out, now);
        }
        let check = self.liveness.check_within(now, patience, |priority| {
            if is_up {
                !self.replies.awaits_more_replies(&self.budget, now)
                    && self.budget.spend(priority, 1, now)
            } else {
                self.tunnel.is_initiating()
            }
        });
        if check.changed {
            self.record.set_unresponsive(self.liveness.is_unresponsive());
            if self.liveness.is_unresponsive() {
                // The peer may have restarted, and then has lost its sessions.
                self.ensure_handshake(Priority::Upkeep, out, now);
            } else {
                self.handle_recovery();
            }
        }
        if check.send_request && is_up {
            self.set_served(now);
            self.replies.handle_echo_request(now);
            self.send_own_packet(&addresses.request(), out, drops, now);
        }
        check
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
