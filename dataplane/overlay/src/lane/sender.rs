//! When the lane to one peer opens, is renewed and closes. No sockets, keys or clock.
//!
//! ```text
//!  Closed ── wanted ─▶ Opening ── response ─▶ Open ─┐ a renewal in each interval
//!    ▲                    │                    │ ▲──┘
//!    └────── refused, unanswered, idle, old ───┘
//! ```

use super::LaneState;
use shoal_common::Backoff;
use shoal_paths::{Budget, Priority};
use std::time::{Duration, Instant};

/// How long the programs may send after a confirmation. So long they can ignore a new firewall rule.
const LEASE: Duration = Duration::from_millis(500);
/// How long the receiver accepts messages after a request.
pub(super) const RECEIVER_LEASE: Duration = Duration::from_secs(2);
/// Time without demand after which a lane closes.
pub(super) const IDLE: Duration = Duration::from_secs(10);
/// WireGuard's Rekey-After-Time. The engine carries the packets until the next session is open.
const REKEY_AFTER: Duration = Duration::from_secs(120);
/// For this long after a demand, traffic outweighs the renewals.
const BUSY: Duration = Duration::from_millis(600);
/// Time for the response to the first handshake. It then backs off, up to [`REST`].
const OPEN_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Time after a failure before the next attempt.
const REST: Duration = Duration::from_secs(10);
/// Lost probes in a row after which the path counts as blocked.
const MAX_LOST_PROBES: u8 = 8;

/// What the thread has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    /// Begin a handshake.
    Open,
    /// Send a probe, and ask for a lease. The session has this age.
    Renew(Duration),
}

#[derive(Clone, Copy)]
enum Phase {
    Closed { until: Instant },
    Opening { until: Instant },
    Open { since: Instant, lost: u8 },
}

/// `handle_*` take events, and [`Sender::poll_within`] is called in each interval. Whenever
/// [`Sender::is_open`] is false, the caller removes the session.
#[derive(Clone)]
pub(super) struct Sender {
    phase: Phase,
    open_timeout: Backoff,
    busy_until: Instant,
    wanted_until: Instant,
    /// Until when a check of the path waits for a result.
    checked_until: Instant,
    /// The last result.
    pub(super) state: Option<LaneState>,
}

impl Sender {
    pub(super) fn new(now: Instant) -> Sender {
        let phase = Phase::Closed { until: now };
        Sender {
            phase,
            open_timeout: Backoff::new(OPEN_TIMEOUT, REST),
            busy_until: now,
            wanted_until: now,
            checked_until: now,
            state: None,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open { .. })
    }

    /// Whether nothing is left to do or to remember.
    pub(super) fn is_done(&self, now: Instant) -> bool {
        !self.is_wanted(now) && matches!(self.phase, Phase::Closed { until } if now >= until)
    }

    fn is_wanted(&self, now: Instant) -> bool {
        now < self.wanted_until.max(self.checked_until)
    }

    /// The peer gets enough short packets.
    pub(super) fn handle_demand(&mut self, now: Instant) {
        self.wanted_until = now + IDLE;
        self.busy_until = now + BUSY;
    }

    /// Somebody wants to know whether the lane works now.
    pub(super) fn handle_check(&mut self, now: Instant) {
        self.checked_until = now + 2 * OPEN_TIMEOUT;
        if let Phase::Closed { until } = &mut self.phase {
            *until = now;
        }
    }

    /// `is_usable`: the engine reaches the peer, and is not being replaced.
    pub(super) fn poll_within(
        &mut self,
        budget: &Budget,
        is_usable: bool,
        now: Instant,
    ) -> Option<Command> {
        let before = self.clone();
        let command = self.poll(is_usable, now)?;
        // The engine carries the packets of a lane that has to wait.
        let priority =
            if now < self.checked_until { Priority::Upkeep } else { Priority::Background };
        let is_allowed = match command {
            Command::Open => budget.spend(priority, 1, now),
            // A busy lane saves more work than its renewals cost.
            Command::Renew(_) if now < self.busy_until && budget.slowdown() == 1 => true,
            Command::Renew(_) => budget.spend(priority, 2, now),
        };
        if !is_allowed {
            *self = before;
        }
        is_allowed.then_some(command)
    }

    fn poll(&mut self, is_usable: bool, now: Instant) -> Option<Command> {
        let goes_on = is_usable && self.is_wanted(now);
        match self.phase {
            Phase::Closed { until } if !goes_on || now < until => {}
            _ if !goes_on => self.close(now),
            Phase::Opening { until } if now < until => {}
            Phase::Open { since, .. } if now < since + REKEY_AFTER => {
                return Some(Command::Renew(now - since));
            }
            _ => {
                let timeout = self.open_timeout.advance_with_jitter().max(OPEN_TIMEOUT);
                self.phase = Phase::Opening { until: now + timeout };
                return Some(Command::Open);
            }
        }
        None
    }

    /// The handshake is complete.
    pub(super) fn handle_opened(&mut self, now: Instant) {
        self.phase = Phase::Open { since: now, lost: 0 };
        self.open_timeout.reset();
    }

    /// The peer has answered the request that was sent at this age. Returns the new lease, from now.
    pub(super) fn handle_renewed(
        &mut self,
        age: Duration,
        arrived: bool,
        now: Instant,
    ) -> Option<Duration> {
        let Phase::Open { since, lost } = &mut self.phase else { return None };
        if !arrived {
            *lost += 1;
            if *lost == MAX_LOST_PROBES {
                self.handle_failure(LaneState::Blocked, now);
            }
            return None;
        }
        (*lost, self.state, self.checked_until) = (0, Some(LaneState::Ready), now);
        // However late the answer is, the last packet has to arrive within the receiver's lease.
        let latest = *since + age + RECEIVER_LEASE - LEASE;
        Some(latest.saturating_duration_since(now).min(LEASE))
    }

    pub(super) fn handle_failure(&mut self, state: LaneState, now: Instant) {
        self.phase = Phase::Closed { until: now + REST };
        (self.state, self.checked_until) = (Some(state), now);
    }

    /// The session is of no more use. Another one may follow at once.
    pub(super) fn close(&mut self, now: Instant) {
        self.phase = Phase::Closed { until: now };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZERO: Duration = Duration::ZERO;

    fn opened_by(reason: fn(&mut Sender, Instant)) -> (Sender, Instant) {
        let now = Instant::now();
        let mut sender = Sender::new(now);
        assert_eq!(sender.poll(true, now), None);
        reason(&mut sender, now);
        assert_eq!(sender.poll(false, now), None);
        assert_eq!([sender.poll(true, now), sender.poll(true, now)], [Some(Command::Open), None]);
        sender.handle_opened(now);
        assert_eq!(sender.poll(true, now), Some(Command::Renew(ZERO)));
        (sender, now)
    }

    #[test]
    fn a_lane_closes_when_it_is_idle_or_checked_or_its_peer_is_unreachable() {
        let (mut idle, now) = opened_by(Sender::handle_demand);
        assert!(idle.poll(true, now + IDLE).is_none() && idle.is_done(now + IDLE));
        let (mut checked, now) = opened_by(Sender::handle_check);
        checked.handle_renewed(ZERO, true, now);
        assert!(checked.poll(true, now).is_none() && checked.is_done(now));
        assert_eq!(checked.state, Some(LaneState::Ready));
        let (mut cut, now) = opened_by(Sender::handle_demand);
        assert!(cut.poll(false, now).is_none() && !cut.is_open());
        assert_eq!(cut.poll(true, now), Some(Command::Open));
    }

    #[test]
    fn a_session_is_replaced_after_two_minutes_and_a_lost_handshake_is_repeated() {
        let (mut sender, now) = opened_by(Sender::handle_demand);
        let later = now + Duration::from_secs(120);
        sender.handle_demand(later);
        assert!(sender.poll(true, later) == Some(Command::Open) && !sender.is_open());
        assert_eq!(sender.poll(true, later + OPEN_TIMEOUT), Some(Command::Open));
    }

    #[test]
    fn without_budget_only_a_busy_lane_of_a_healthy_node_is_renewed() {
        let (mut sender, now) = opened_by(Sender::handle_demand);
        let budget = Budget::new(now);
        budget.charge(5 * Budget::PACKETS_PER_SECOND, now);
        assert!(sender.poll_within(&budget, true, now).is_some());
        assert_eq!(sender.poll_within(&budget, true, now + BUSY), None);
        budget.set_slowdown(2);
        assert_eq!(sender.poll_within(&budget, true, now), None);
        sender.close(now);
        assert_eq!(sender.poll_within(&budget, true, now), None);
        assert_eq!(sender.poll_within(&Budget::new(now), true, now), Some(Command::Open));
    }

    #[test]
    fn a_lease_ends_before_the_receivers_whatever_the_peer_claims() {
        let (mut sender, now) = opened_by(Sender::handle_demand);
        let ms = Duration::from_millis;
        for (age, late, lease) in [(0, 1, 500), (0, 1_200, 300), (0, 9_000, 0), (99_000, 0, 500)] {
            assert_eq!(sender.handle_renewed(ms(age), true, now + ms(late)), Some(ms(lease)));
        }
    }

    #[test]
    fn lost_probes_give_no_lease_and_then_a_rest_that_a_check_ends() {
        let (mut sender, now) = opened_by(Sender::handle_demand);
        for _ in 0..MAX_LOST_PROBES {
            assert!(sender.is_open() && sender.handle_renewed(ZERO, false, now).is_none());
        }
        assert_eq!((sender.state, sender.poll(true, now)), (Some(LaneState::Blocked), None));
        assert_eq!(sender.handle_renewed(ZERO, true, now), None);
        sender.handle_check(now);
        assert_eq!(sender.poll(true, now), Some(Command::Open));
    }
}
