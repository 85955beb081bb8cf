//! Detects peers that do not respond to the packets they are sent.
//!
//! WireGuard itself notices this only after 15 s. Here a peer that was sent a packet and sent
//! nothing authentic within [`CHECK_INTERVAL`] gets an echo request, and another one after each
//! further interval. After [`RESPONSE_TIMEOUT`] and two round trips it is unresponsive, until
//! something authentic arrives. A peer that is sent no packets gets no requests, so idle peers cost nothing.

use shoal_common::Backoff;
use shoal_paths::Priority;
use std::time::{Duration, Instant};

/// Interval of the checks, and of the echo requests, while a response is missing.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Four unanswered echo requests. Two round trips are added for their answers and for jitter.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A longer measured round trip counts as this.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(1);

/// Interval of the echo requests to an unresponsive peer. They detect its return.
const UNRESPONSIVE_INTERVAL: Duration = Duration::from_secs(1);
/// After this wait the interval backs off, up to [`MAX_INTERVAL`].
const BACK_OFF_AFTER: Duration = Duration::from_secs(60);
const MAX_INTERVAL: Duration = Duration::from_secs(5);

/// What decides how long a peer may take to respond.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    /// The calling thread was delayed and may not have read the peer's response yet.
    pub(crate) is_late: bool,
    /// The path's round trip, if it was measured.
    pub(crate) round_trip: Option<Duration>,
    /// Multiplies intervals and timeouts.
    pub(crate) slowdown: u32,
    /// A handshake, and perhaps a search for a path, come first. This doubles the timeout.
    pub(crate) is_first_contact: bool,
}

/// The liveness of one peer.
#[derive(Default, Debug)]
pub(crate) struct Liveness {
    sent: bool,
    received: bool,
    /// When the wait for a response began.
    waiting_since: Option<Instant>,
    last_request: Option<Instant>,
    /// How long the wait had lasted when the budget withheld a request.
    paused_after: Option<Duration>,
    long_outage: Option<LongOutage>,
    unresponsive: bool,
}

#[derive(Debug)]
struct LongOutage {
    backoff: Backoff,
    interval: Duration,
}

/// The result of a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LivenessCheck {
    /// A response is missing: check again after [`CHECK_INTERVAL`].
    pub(crate) is_waiting: bool,
    /// Send the peer an echo request now.
    pub(crate) send_request: bool,
    /// The peer became unresponsive, or responds again.
    pub(crate) changed: bool,
    /// An echo request has had time for its reply, so another path should be tried.
    pub(crate) is_overdue: bool,
}

impl Liveness {
    /// Notes that a packet from the kernel was sent to the peer, not one of the engine's own.
    pub(crate) fn sent(&mut self) {
        self.sent = true;
    }

    /// Notes that something authentic came from the peer.
    pub(crate) fn received(&mut self) {
        self.received = true;
    }

    pub(crate) fn is_unresponsive(&self) -> bool {
        self.unresponsive
    }

    /// Whether checks have something to do.
    pub(crate) fn is_waiting(&self) -> bool {
        self.sent || self.waiting_since.is_some()
    }

    /// Call it when the checks pause. What has arrived so far is no response to later packets.
    pub(crate) fn reset(&mut self) {
        *self = Liveness::default();
    }

    /// `may_send` is asked before each request. The time for which it withholds one does not count
    /// against the peer.
    pub(crate) fn check_within(
        &mut self,
        now: Instant,
        patience: Patience,
        may_send: impl FnOnce(Priority) -> bool,
    ) -> LivenessCheck {
        let sent = std::mem::take(&mut self.sent);
        if std::mem::take(&mut self.received) {
            // Packets that were sent in the same interval need no response. Packets that are sent
            // later do.
            let changed = std::mem::take(&mut self.unresponsive);
            self.reset();
            return LivenessCheck { changed, ..LivenessCheck::default() };
        }
        if let Some(waited) = self.paused_after.take() {
            self.waiting_since = Some(now - waited);
        }
        if sent && self.waiting_since.is_none()
            || patience.is_late && self.waiting_since.is_some() && !self.unresponsive
        {
            self.waiting_since = Some(now);
        }
        let Some(since) = self.waiting_since else { return LivenessCheck::default() };
        let waited = now.saturating_duration_since(since);
        let far = patience.round_trip.unwrap_or_default().min(MAX_ROUND_TRIP) * 2;
        let factor = patience.slowdown * if patience.is_first_contact { 2 } else { 1 };
        // Half an interval makes no difference, so a near peer does not get one more check.
        let timeout = RESPONSE_TIMEOUT * factor + far.saturating_sub(CHECK_INTERVAL / 2);
        let was_asked = self.last_request.is_some();
        let changed = !self.unresponsive && was_asked && waited >= timeout;
        self.unresponsive |= changed;
        let interval = self.interval() * patience.slowdown;
        let is_due = waited >= CHECK_INTERVAL * patience.slowdown
            && self.last_request.is_none_or(|last| now >= last + interval);
        // One-way traffic causes a first request all the time, so only its repeats are urgent.
        let priority =
            if was_asked && !self.unresponsive { Priority::Waiting } else { Priority::Upkeep };
        let send_request = is_due && may_send(priority);
        if send_request {
            self.last_request = Some(now);
            self.back_off(waited);
        } else if is_due && !self.unresponsive {
            self.paused_after = Some(waited);
        }
        let is_overdue = was_asked && waited >= 2 * CHECK_INTERVAL * patience.slowdown + far / 2;
        LivenessCheck { is_waiting: true, send_request, changed, is_overdue }
    }

    fn interval(&self) -> Duration {
        match &self.long_outage {
            Some(outage) => outage.interval,
            None if self.unresponsive => UNRESPONSIVE_INTERVAL,
            None => CHECK_INTERVAL,
        }
    }

    fn back_off(&mut self, waited: Duration) {
        if waited >= BACK_OFF_AFTER {
            let outage = self.long_outage.get_or_insert_with(|| LongOutage {
                backoff: Backoff::new(2 * UNRESPONSIVE_INTERVAL, MAX_INTERVAL),
                interval: UNRESPONSIVE_INTERVAL,
            });
            outage.interval = outage.backoff.advance_with_jitter();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Liveness {
        fn check(
            &mut self,
            now: Instant,
            late: bool,
            round_trip: Option<Duration>,
        ) -> LivenessCheck {
            let patience =
                Patience { is_late: late, round_trip, slowdown: 1, is_first_contact: false };
            self.check_within(now, patience, |_| true)
        }
    }

    /// Checks every [`CHECK_INTERVAL`] for so many milliseconds. Returns the times of the echo
    /// requests and of the changes.
    fn run(peer: &mut Liveness, from: Instant, ms: u64) -> (Vec<u64>, Vec<u64>) {
        let (mut requests, mut changes) = (Vec::new(), Vec::new());
        for at in (0..=ms).step_by(100) {
            let check = peer.check(from + Duration::from_millis(at), false, None);
            requests.extend(check.send_request.then_some(at));
            changes.extend(check.changed.then_some(at));
        }
        (requests, changes)
    }

    #[test]
    fn a_peer_that_is_sent_nothing_gets_no_requests() {
        let mut peer = Liveness::default();
        let (requests, changes) = run(&mut peer, Instant::now(), 10_000);
        assert!(requests.is_empty() && changes.is_empty() && !peer.is_unresponsive());
    }

    #[test]
    fn a_peer_that_does_not_respond_gets_requests_before_and_after_it_is_unresponsive() {
        let mut peer = Liveness::default();
        peer.sent();
        let (requests, changes) = run(&mut peer, Instant::now(), 3_000);
        assert_eq!(requests, [100, 200, 300, 400, 1_400, 2_400]);
        assert_eq!(changes, [500]);
        assert!(peer.is_unresponsive());
    }

    #[test]
    fn any_authentic_message_ends_the_wait() {
        let start = Instant::now();
        let mut peer = Liveness::default();
        peer.sent();
        run(&mut peer, start, 400);
        peer.received();
        let (requests, changes) = run(&mut peer, start + Duration::from_millis(450), 2_000);
        assert!(requests.is_empty() && changes.is_empty());

        peer.sent();
        run(&mut peer, start + Duration::from_secs(10), 1_000);
        assert!(peer.is_unresponsive());
        peer.received();
        let check = peer.check(start + Duration::from_secs(12), false, None);
        let expected = LivenessCheck {
            is_waiting: false,
            send_request: false,
            changed: true,
            is_overdue: false,
        };
        assert_eq!(check, expected);
        assert!(!peer.is_unresponsive());
    }

    #[test]
    fn a_far_peer_has_two_round_trips_more_and_a_near_one_does_not() {
        let unresponsive_at = |round_trip| {
            let (start, ms) = (Instant::now(), Duration::from_millis);
            let mut peer = Liveness::default();
            peer.sent();
            let changes =
                |at: &u64| peer.check(start + ms(*at), false, Some(ms(round_trip))).changed;
            (0..10_000).step_by(100).find(changes)
        };
        assert_eq!([1, 100, 300, 60_000].map(unresponsive_at), [500, 700, 1_100, 2_500].map(Some));
    }

    #[test]
    fn a_peer_gets_all_its_requests_however_long_the_budget_withholds_them() {
        let start = Instant::now();
        let patience =
            Patience { is_late: false, round_trip: None, slowdown: 1, is_first_contact: false };
        let mut peer = Liveness::default();
        peer.sent();
        for step in 0..=201 {
            let check =
                peer.check_within(start + CHECK_INTERVAL * step, patience, |_| step % 50 == 0);
            assert_eq!(check.send_request, step > 0 && step % 50 == 0, "{step}");
            assert_eq!(check.is_overdue, step > 50, "{step}");
            assert_eq!(check.changed, step == 201, "{step}");
        }
    }

    #[test]
    fn a_late_check_does_not_make_a_peer_unresponsive() {
        let start = Instant::now();
        let mut peer = Liveness::default();
        peer.sent();
        peer.check(start, false, None);
        let check = peer.check(start + Duration::from_secs(2), true, None);
        assert!(check.is_waiting && !check.changed);
        assert!(!peer.is_unresponsive());
    }
}
