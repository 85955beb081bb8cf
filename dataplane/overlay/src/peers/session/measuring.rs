//! Runs the measurements of a session's path, for traffic and for the
//! [survey](crate::peers::survey).

use super::PeerSession;
use crate::{
    PathReport,
    drops::Drops,
    peers::{
        path::{Depth, PathProber},
        probe,
    },
    worker::{TICK, batch::Batch},
};
use std::time::Instant;

/// A measurement for the survey. It ends with a result, or when the handshake has failed.
#[derive(Clone, Copy)]
pub(super) struct Visit {
    since: Instant,
    /// Whether someone waits for the result.
    is_check: bool,
}

/// The last measurement got no reply.
#[derive(Clone, Copy)]
pub(super) struct TotalLoss {
    /// When it ended, if the peer sent nothing at all meanwhile.
    silent_until: Option<Instant>,
    /// Whether a handshake has since shown that both directions work.
    is_outdated: bool,
}

impl PeerSession {
    /// Measures the path for someone who waits for the result.
    pub(crate) fn check_path(&mut self, depth: Depth, out: &mut Batch, now: Instant) {
        self.record.set_pending(true);
        self.begin_visit(Visit { since: now, is_check: true }, depth, out, now);
    }

    /// It is the peer's turn in the rotation.
    pub(crate) fn sample_path(&mut self, out: &mut Batch, now: Instant) {
        // Sustained traffic keeps a better measurement current.
        if self.visit.is_none() && self.demand.depth(now) != Some(Depth::Full) {
            self.begin_visit(Visit { since: now, is_check: false }, Depth::Brief, out, now);
        }
    }

    fn begin_visit(&mut self, visit: Visit, depth: Depth, out: &mut Batch, now: Instant) {
        tracing::debug!(endpoint = ?self.endpoint, ?depth, is_check = visit.is_check, "measuring a path");
        // Otherwise checks that overlap would keep each other from ending.
        let continues_check = self.is_checked();
        if !continues_check {
            self.visit = Some(visit);
        }
        self.retire_if_stale(now);
        if !self.is_up(now) && !continues_check {
            // Earlier failures say nothing about the path as it is now.
            if self.has_handshake_failed(now) {
                self.handshakes.tries = None;
                self.request_handshake(self.priority(now), out, now);
            }
            self.prepare(out, now);
        }
        match &mut self.path {
            Some(path) if self.addresses.is_some() && self.endpoint.is_some() => {
                path.start_with(depth, now)
            }
            _ => self.end_visit(),
        }
    }

    pub(super) fn is_checked(&self) -> bool {
        self.visit.is_some_and(|visit| visit.is_check)
    }

    pub(super) fn end_visit(&mut self) {
        if self.visit.take().is_some_and(|visit| visit.is_check) {
            self.record.set_pending(false);
        }
    }

    /// There is no session in which probes could be sent.
    pub(super) fn fail_visit(&mut self, now: Instant) {
        if let Some(path) = &self.path
            && let Some(visit) = self.visit
            && self.record.has_had_session()
        {
            let report =
                PathReport { loss: Some(1.0), mtu: path.report().mtu, ..PathReport::default() };
            self.record.path_measured(report, now);
            self.set_total_loss(visit.since, now);
        }
        self.end_visit();
    }

    fn set_total_loss(&mut self, started: Instant, now: Instant) {
        let was_silent = self.last_heard < Some(started);
        self.total_loss =
            Some(TotalLoss { silent_until: was_silent.then_some(now), is_outdated: false });
    }

    pub(super) fn outdate_total_loss(&mut self) {
        self.total_loss.iter_mut().for_each(|loss| loss.is_outdated = true);
    }

    /// Measures a failed path again when its peer is back. An idle path would otherwise count as
    /// blocked until the survey gets to it. A path that works in one direction only is never silent,
    /// and so stays with the survey's backoff.
    pub(super) fn measure_if_returned(&mut self, out: &mut Batch, now: Instant) {
        let Some(loss) = self.total_loss else { return };
        let has_broken_silence = loss.silent_until.is_some() && self.last_heard > loss.silent_until;
        let is_busy = self.visit.is_some() || self.is_measuring(now);
        if (loss.is_outdated || has_broken_silence) && !is_busy {
            self.total_loss = Some(TotalLoss { silent_until: None, is_outdated: false });
            let depth = self.demand.depth(now).unwrap_or(Depth::Brief);
            self.begin_visit(Visit { since: now, is_check: false }, depth, out, now);
        }
    }

    /// Whether the last handshakes, or all of the last probes, got no response.
    pub(crate) fn has_failed(&self) -> bool {
        self.record.is_unanswered() || self.total_loss.is_some()
    }

    pub(super) fn handle_recovery(&mut self) {
        self.record.set_unanswered(false);
        self.path.iter_mut().for_each(PathProber::handle_recovery);
    }

    pub(super) fn is_measuring(&self, now: Instant) -> bool {
        self.can_probe(now) && self.path.as_ref().is_some_and(PathProber::is_busy)
    }

    pub(super) fn can_probe(&self, now: Instant) -> bool {
        self.addresses.is_some() && self.is_up(now)
    }

    pub(super) fn send_probes(&mut self, unfragmented: &mut Batch, drops: &Drops, now: Instant) {
        let used = self.demand.take_used();
        let priority = self.priority(now);
        let (Some(addresses), true) = (self.addresses, self.is_up(now)) else { return };
        let Some(path) = &mut self.path else { return };
        // An anchor's reply tells this node whether it is behind NAT.
        let depth = self.demand.depth(now).or(self.path_state.is_anchor.then_some(Depth::Brief));
        if let Some(depth) = depth {
            path.start_if_due(depth, used, now);
        }
        let checks_mtu = used && depth.is_some();
        // The prober counts its timeouts in calls, so a skipped call stretches them.
        let pause = self.budget.stretch(TICK) - TICK;
        let is_early = self.last_probes.is_some_and(|last| now < last + pause);
        if is_early || !(checks_mtu || path.is_busy()) || !self.budget.spend(priority, 0, now) {
            return;
        }
        self.last_probes = Some(now);
        let (requests, started) = path.advance(checks_mtu, now);
        if let Some(started) = started {
            let report = path.report();
            report.log(addresses.peer);
            self.record.path_measured(report, started);
            if report.loss == Some(1.0) {
                self.set_total_loss(started, now);
            } else {
                self.total_loss = None;
            }
            if self.visit.is_some_and(|visit| started >= visit.since) {
                self.end_visit();
            }
        }
        if !requests.is_empty() {
            self.budget.charge(requests.len() as u32, now);
            self.set_served(now);
        }
        for request in requests {
            let request = probe::request(request.number, request.length, addresses);
            // Not padded: its length is the one to be tested.
            self.send_padded(&request, request.len(), unfragmented, drops, now);
        }
    }
}
