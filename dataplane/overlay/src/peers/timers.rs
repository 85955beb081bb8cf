//! What the peer table does as time passes. It looks only at the sessions that are awake.

use super::{PeerTable, path::Depth, session::PeerSession};
use crate::worker::{TICK, batch::Batch};
use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

/// How often this node's own address is checked.
const SOURCE_INTERVAL: Duration = Duration::from_secs(5);
/// Time between two ticks of a worker that has no timers to run.
const UNUSED_INTERVAL: Duration = Duration::from_secs(60);
/// With more peers, a check sends each of them fewer probes.
const MAX_FULL_CHECKS: usize = 32;

/// This node's address outside the tunnel, towards one peer.
#[derive(Clone, Copy)]
pub(super) struct Source {
    peer: u32,
    to: IpAddr,
    own: IpAddr,
}

impl PeerTable {
    /// How long after the last tick the next one is needed, if the table gets no input meanwhile.
    pub(crate) fn tick_interval(&self) -> Duration {
        if self.schedule.awake() > 0 || self.survey.has_checks() {
            return TICK;
        }
        let checks_source = self.is_first && !self.sessions.is_empty();
        let timers = [
            self.schedule.poll_timeout(),
            self.survey.poll_timeout(self.last_tick),
            checks_source.then_some(self.next_source_check),
            if self.is_first { self.health.poll_timeout(&self.node.budget) } else { None },
        ];
        let next =
            timers.into_iter().flatten().fold(self.last_tick + UNUSED_INTERVAL, Instant::min);
        next.saturating_duration_since(self.last_tick).max(TICK)
    }

    /// The worker has woken this much later than it asked for.
    pub(crate) fn handle_timer_delay(&mut self, delay: Duration, now: Instant) {
        if self.is_first {
            self.health.handle_timer_delay(delay);
            self.health.tick(&self.node.budget, now);
        }
    }

    /// Runs the timers. Call it every 250 ms, or after [`Self::tick_interval`]. `flush` is called
    /// when a batch is full. Datagrams in `unfragmented` must be sent with DF set.
    pub(crate) fn tick(
        &mut self,
        out: &mut Batch,
        unfragmented: &mut Batch,
        now: Instant,
        mut flush: impl FnMut(&mut Batch, &mut Batch),
    ) {
        self.limiter.tick(now);
        self.last_tick = now;
        if self.is_first {
            self.check_source(now);
            self.health.tick(&self.node.budget, now);
            self.advance_survey(out, now);
        }
        for peer in self.schedule.turns(&mut self.sessions, now) {
            self.tick_session(peer, out, unfragmented, now);
            if out.is_full() || unfragmented.is_full() {
                flush(out, unfragmented);
            }
        }
    }

    fn tick_session(&mut self, peer: u32, out: &mut Batch, unfragmented: &mut Batch, now: Instant) {
        let Some(session) = self.sessions.get_mut(&peer) else { return };
        session.tick(&self.node, out, unfragmented, &self.drops, now);
        let is_used = session.poll_traffic_report(now);
        let due = session.poll_timeout(now);
        if due.is_none_or(|due| due > now) {
            self.schedule.sleep(peer, &mut session.slot, due);
        }
        if !self.is_first {
            self.used.extend(is_used.then_some(peer));
            return;
        }
        if is_used {
            self.path_events.extend(session.traffic());
        }
        if session.is_handshake_overdue(now) {
            self.path_events.extend(session.silence(now));
        }
        if let Some(is_late) = session.replies.take_lateness() {
            self.health.handle_reply(peer, is_late);
        }
        self.survey.set_failed(peer, session.has_failed());
        if !self.is_behind_nat && session.witnesses_nat() {
            self.set_behind_nat(true);
        }
    }

    fn set_behind_nat(&mut self, is_behind_nat: bool) {
        self.is_behind_nat = is_behind_nat;
        self.change_all(|session| session.set_behind_nat(is_behind_nat));
    }

    /// Forgets what is known about all paths if this node has another address outside the tunnel
    /// than before. It may be behind a NAT device now.
    fn check_source(&mut self, now: Instant) {
        if now < self.next_source_check {
            return;
        }
        self.next_source_check = now + SOURCE_INTERVAL;
        let last_peer = self.last_source.map(|last| last.peer);
        let mut peers = last_peer.iter().chain(self.sessions.keys());
        let direct = |peer: &u32| {
            let session = self.sessions.get(peer).filter(|session| !session.has_detour())?;
            Some((*peer, session.endpoint()?))
        };
        let Some((peer, to)) = peers.find_map(direct) else { return };
        let Some(own) = (self.node.source_to)(to) else { return };
        let last = self.last_source.replace(Source { peer, to: to.ip(), own });
        if last.is_some_and(|last| last.to == to.ip() && last.own != own) {
            self.change_all(PeerSession::path_changed);
            self.set_behind_nat(false);
        }
    }

    /// Measures the paths to these peers, in turn unless there are few.
    pub(crate) fn probe_paths(&mut self, peers: Vec<u32>, out: &mut Batch, now: Instant) {
        if self.has_few_peers && !self.hands_over {
            peers.into_iter().for_each(|peer| self.check_path(peer, out, now));
        } else {
            self.survey.add_checks(peers);
        }
    }

    fn advance_survey(&mut self, out: &mut Batch, now: Instant) {
        for peer in self.survey.poll_checks(&self.node.budget, now) {
            self.check_path(peer, out, now);
        }
        if let Some(peer) = self.survey.poll_rotation(&self.node.budget, now)
            && let Some(session) = self.session_of(peer)
        {
            session.sample_path(out, now);
        }
    }

    fn check_path(&mut self, peer: u32, out: &mut Batch, now: Instant) {
        let depth =
            if self.sessions.len() <= MAX_FULL_CHECKS { Depth::Full } else { Depth::Coarse };
        if let Some(session) = self.session_of(peer) {
            session.check_path(depth, out, now);
            self.checked.push(peer);
        }
    }

    /// Checks which peers respond. `late`: this check is later than it should be. Returns whether
    /// responses are missing, and whether a peer became unresponsive or responds again. Peers that
    /// get an echo request are added to `requested`.
    pub(crate) fn check_liveness(
        &mut self,
        out: &mut Batch,
        now: Instant,
        late: bool,
        requested: &mut Vec<u32>,
        mut flush: impl FnMut(&mut Batch),
    ) -> (bool, bool) {
        let mut is_waiting = false;
        let mut changed = false;
        for peer in self.schedule.turns(&mut self.sessions, now) {
            let Some(session) = self.sessions.get_mut(&peer) else { continue };
            let check = session.check_liveness(out, &self.drops, now, late);
            is_waiting |= check.is_waiting;
            changed |= check.changed;
            if check.is_overdue {
                self.path_events.extend(session.silence(now));
            }
            requested.extend(check.send_request.then_some(peer));
            if out.is_full() {
                flush(out);
            }
        }
        (is_waiting, changed)
    }
}
