//! Begins, repeats and answers handshakes. Those that this node begins wait for the budget.

use super::{PeerSession, reason};
use crate::{
    address::OuterHeader,
    drops::DropReason,
    worker::{TICK, batch::Batch},
};
use shoal_common::Backoff;
use shoal_paths::Priority;
use shoal_wireguard::{COOKIE_LEN, INITIATION_LEN, Initiation, RESPONSE_LEN};
use std::time::{Duration, Instant};

/// WireGuard's Rekey-Timeout. Without new traffic, the pause doubles up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(20);
/// Time for the response to a repeated initiation, after which the peer is reported.
const LAST_WAIT: Duration = Duration::from_millis(1_500);

#[derive(Default)]
pub(super) struct Handshakes {
    /// The priority of a handshake that waits for the budget.
    pub(super) deferred: Option<Priority>,
    pub(super) tries: Option<Tries>,
}

/// The initiations since the last completed handshake.
pub(super) struct Tries {
    first: Instant,
    second: Option<Instant>,
    last: Instant,
    backoff: Backoff,
    pause: Duration,
}

impl PeerSession {
    /// Begins a handshake if there is no session.
    pub(crate) fn prepare(&mut self, out: &mut Batch, now: Instant) {
        if !self.is_up(now) {
            self.ensure_handshake(self.priority(now), out, now);
        }
    }

    /// Begins a handshake unless one is in progress.
    pub(super) fn ensure_handshake(&mut self, priority: Priority, out: &mut Batch, now: Instant) {
        if !self.tunnel.is_initiating() {
            self.request_handshake(priority, out, now);
        }
    }

    /// Begins a handshake now, or at the first tick at which the budget allows it.
    pub(super) fn request_handshake(&mut self, priority: Priority, out: &mut Batch, now: Instant) {
        let is_queued = self.handshakes.deferred.is_some_and(|deferred| deferred <= priority);
        if self.endpoint.is_none() || is_queued {
            return;
        }
        if self.spend(priority, now) {
            self.renew(out, now);
        } else {
            self.handshakes.deferred = Some(priority);
        }
    }

    /// Replaces a session of the previous engine. That engine is about to end, so this cannot wait
    /// for the budget.
    pub(crate) fn take_over(&mut self, out: &mut Batch, now: Instant) {
        if !self.is_up(now) && !self.tunnel.is_initiating() {
            self.renew(out, now);
        }
    }

    /// Begins a handshake in any case.
    pub(crate) fn renew(&mut self, out: &mut Batch, now: Instant) {
        let Some(to) = self.endpoint else { return };
        if !self.tunnel.is_initiating() {
            self.handshakes.tries = None;
        }
        let room = out.room(INITIATION_LEN).first_chunk_mut().expect("it has that length");
        self.tunnel.initiate(true, room, now);
        self.send(INITIATION_LEN, to, out);
        self.handshakes.deferred = None;
        if let Some(tries) = &mut self.handshakes.tries {
            tries.second.get_or_insert(now);
            tries.last = now;
            tries.pause = tries.backoff.advance_with_jitter();
        } else {
            let backoff = Backoff::new(2 * FIRST_PAUSE, MAX_PAUSE);
            self.handshakes.tries =
                Some(Tries { first: now, second: None, last: now, backoff, pause: FIRST_PAUSE });
        }
    }

    /// The tunnel's timers ask for a handshake.
    pub(super) fn handle_handshake_due(&mut self, out: &mut Batch, now: Instant) {
        if let Some(tries) = &self.handshakes.tries
            && self.tunnel.is_initiating()
        {
            let is_urgent = self.demand.is_among_few || self.demand.last_traffic > Some(tries.last);
            let pause = if is_urgent { FIRST_PAUSE } else { tries.pause };
            if now < tries.last + self.budget.stretch(pause) {
                return;
            }
        }
        self.request_handshake(self.handshake_priority(now), out, now);
    }

    pub(super) fn handshake_priority(&self, now: Instant) -> Priority {
        let holds_traffic = self.first_worker.is_none() && self.demand.has_traffic(now);
        if holds_traffic && !self.liveness.is_unresponsive() {
            Priority::Waiting
        } else {
            self.priority(now)
        }
    }

    /// A message from the peer's address belongs to no session, so this node may have restarted.
    /// The message proves nothing, and so counts only until the first session.
    pub(crate) fn handle_stray_message(&mut self, out: &mut Batch, now: Instant) {
        if !self.record.has_had_session() {
            self.ensure_handshake(Priority::Upkeep, out, now);
        }
    }

    /// Whether the response to a handshake should have arrived.
    pub(crate) fn is_handshake_overdue(&self, now: Instant) -> bool {
        let wait = self.budget.stretch(TICK) + self.replies.shortest().unwrap_or_default();
        self.tunnel.is_initiating()
            && self.handshakes.tries.as_ref().is_some_and(|tries| now >= tries.first + wait)
    }

    /// Whether two initiations have had their time.
    pub(super) fn has_handshake_failed(&self, now: Instant) -> bool {
        let Some(Tries { first, second: Some(second), .. }) = self.handshakes.tries else {
            return false;
        };
        let repeated = second.max(first + self.budget.stretch(FIRST_PAUSE));
        self.tunnel.is_initiating() && now >= repeated + self.budget.stretch(LAST_WAIT)
    }

    /// Whether an older session shows that the path works, although the handshake was lost.
    pub(super) fn is_heard_since_initiation(&self) -> bool {
        self.handshakes.tries.as_ref().is_some_and(|tries| self.last_heard > Some(tries.last))
    }

    pub(super) fn handshake_completed(&mut self, now: Instant) {
        self.record.handshake_completed(self.tunnel.session_cipher(), now);
        self.handshakes = Handshakes::default();
        self.last_heard = Some(now);
        self.outdate_total_loss();
        self.handle_recovery();
    }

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
        // A peer that receives nothing begins handshakes too, so only its confirmation is a response.
        self.authentic(from, INITIATION_LEN);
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
        let sent = self.tunnel.initiation_time(response).ok_or(DropReason::UnknownSession)?;
        self.tunnel.handle_response(response, now).map_err(reason)?;
        self.replies.handle_round_trip(now.saturating_duration_since(sent));
        self.authentic(from, RESPONSE_LEN);
        self.liveness.received();
        self.handshake_completed(now);
        // An earlier announcement may have been lost, or the peer has restarted since.
        self.request_announcement();
        self.carried_packets = self.tunnel.is_busy();
        let to = self.reply_address(from);
        self.write(&[], 0, to, out, now); // a keepalive, which confirms the session
        self.budget.charge(1, now);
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
}
