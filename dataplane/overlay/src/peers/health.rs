//! Decides whether this node is the slow one, like the local health multiplier of Lifeguard.
//!
//! Only lateness is evidence. Silence is not, because a blocked port or a cut cable causes it too.

use shoal_paths::Budget;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// The slowdown from which a node reports that it is overloaded. One stall does not reach it.
pub(crate) const OVERLOADED: u32 = 4;
/// Late peers and late timers, together, that double the slowdown.
const MIN_SIGNS: usize = 3;
/// The slowdown doubles at most once in this time.
const RISE_INTERVAL: Duration = Duration::from_secs(1);
/// How long evidence counts. The slowdown halves after this time without enough of it.
const WINDOW: Duration = Duration::from_secs(4);
/// A timer is late after this delay, and so is a reply after two usual round trips more.
const LATE: Duration = Duration::from_millis(400);
/// The longest round trip that is assumed to be usual.
const FAR: Duration = Duration::from_millis(300);

pub(crate) struct Health {
    since: Instant,
    late_peers: BTreeSet<u32>,
    prompt_peers: BTreeSet<u32>,
    late_timers: usize,
}

impl Health {
    pub(crate) fn new(now: Instant) -> Health {
        Health {
            since: now,
            late_peers: BTreeSet::new(),
            prompt_peers: BTreeSet::new(),
            late_timers: 0,
        }
    }

    pub(crate) fn handle_reply(&mut self, peer: u32, is_late: bool) {
        if is_late {
            self.late_peers.insert(peer);
        } else {
            self.prompt_peers.insert(peer);
        }
    }

    pub(crate) fn handle_timer_delay(&mut self, delay: Duration) {
        // A long delay counts several times, since few of them fit into the window.
        self.late_timers += delay.div_duration_f64(LATE) as usize;
    }

    /// Adjusts the budget's slowdown.
    pub(crate) fn tick(&mut self, budget: &Budget, now: Instant) {
        let late_peers = self.late_peers.len();
        // If most peers are prompt, the late ones are slow themselves.
        let are_many = 2 * late_peers >= self.prompt_peers.len();
        let signs = self.late_timers + if are_many { late_peers } else { 0 };
        let before = budget.slowdown();
        if signs >= MIN_SIGNS && now >= self.since + RISE_INTERVAL {
            budget.set_slowdown(before * 2);
        } else if now >= self.since + WINDOW {
            budget.set_slowdown(before / 2);
        } else {
            return;
        }
        let slowdown = budget.slowdown();
        if slowdown != before {
            tracing::debug!(
                slowdown,
                late_peers,
                late_timers = self.late_timers,
                "the overlay changes its pace"
            );
        }
        *self = Health::new(now);
    }

    /// When the slowdown can fall next.
    pub(crate) fn poll_timeout(&self, budget: &Budget) -> Option<Instant> {
        (budget.slowdown() > 1).then(|| self.since + WINDOW)
    }
}

/// How long one peer's replies take.
#[derive(Default)]
pub(crate) struct ReplyTimes {
    shortest: Option<Duration>,
    /// Whether the replies since the last tick were late. None if there were none.
    are_late: Option<bool>,
    /// The last echo requests, newest first.
    echoes: Vec<Instant>,
    /// Replies since the newest request.
    echo_replies: usize,
}

impl ReplyTimes {
    /// More than a peer gets before it is unresponsive.
    const MAX_ECHOES: usize = 6;

    pub(crate) fn shortest(&self) -> Option<Duration> {
        self.shortest
    }

    /// A reply has named its request, which left this long ago.
    pub(crate) fn handle_round_trip(&mut self, time: Duration) {
        self.judge(time);
        self.shortest = Some(self.shortest.map_or(time, |shortest| shortest.min(time)));
    }

    /// Whether a slow node should let the remaining replies arrive before its next echo request.
    /// One of them would look like a prompt reply to that request, and end the slowdown.
    pub(crate) fn awaits_more_replies(&self, budget: &Budget, now: Instant) -> bool {
        let is_partly_answered = (1..self.echoes.len()).contains(&self.echo_replies);
        budget.slowdown() > 1 && is_partly_answered && now < self.echoes[0] + WINDOW
    }

    pub(crate) fn handle_echo_request(&mut self, now: Instant) {
        if std::mem::take(&mut self.echo_replies) > 0 {
            self.echoes.clear();
        }
        self.echoes.truncate(Self::MAX_ECHOES - 1);
        self.echoes.insert(0, now);
    }

    /// Echoes have no numbers. But of n replies since the newest request, one answers the nth
    /// newest or an older one. Lost requests therefore never look late.
    pub(crate) fn handle_echo_reply(&mut self, now: Instant) {
        if let Some(sent) = self.echoes.get(self.echo_replies) {
            self.judge(now.saturating_duration_since(*sent));
            self.echo_replies += 1;
        }
    }

    pub(crate) fn take_lateness(&mut self) -> Option<bool> {
        self.are_late.take()
    }

    fn judge(&mut self, time: Duration) {
        let usual = self.shortest.unwrap_or(FAR).min(FAR);
        self.are_late = self.are_late.max(Some(time >= 2 * usual + LATE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The slowdown after ten seconds with this evidence in each.
    fn slowdown(late_peers: u32, prompt_peers: u32, timer_delay: Duration) -> u32 {
        let start = Instant::now();
        let budget = Budget::new(start);
        let mut health = Health::new(start);
        for second in 1..=10 {
            for peer in 0..late_peers + prompt_peers {
                health.handle_reply(peer, peer < late_peers);
            }
            health.handle_timer_delay(timer_delay);
            health.tick(&budget, start + Duration::from_secs(second));
        }
        budget.slowdown()
    }

    #[test]
    fn a_node_suspects_itself_only_if_many_peers_or_its_timers_are_late() {
        assert_eq!(slowdown(2, 0, Duration::ZERO), 1);
        assert_eq!(slowdown(5, 50, Duration::ZERO), 1);
        assert_eq!(slowdown(5, 5, Duration::ZERO), Budget::MAX_SLOWDOWN);
        assert!(slowdown(0, 0, LATE) >= OVERLOADED);
    }

    #[test]
    fn only_a_slow_node_waits_for_the_remaining_replies_and_not_for_ever() {
        let now = Instant::now();
        let budget = Budget::new(now);
        let mut times = ReplyTimes::default();
        times.handle_echo_request(now);
        times.handle_echo_request(now);
        times.handle_echo_reply(now);
        assert!(!times.awaits_more_replies(&budget, now));
        budget.set_slowdown(2);
        assert!(times.awaits_more_replies(&budget, now));
        assert!(!times.awaits_more_replies(&budget, now + WINDOW));
        times.handle_echo_reply(now);
        assert!(!times.awaits_more_replies(&budget, now));
    }

    #[test]
    fn delayed_echoes_are_late_and_lost_ones_are_not() {
        let start = Instant::now();
        let mut times = ReplyTimes::default();
        let now = start + Duration::from_secs(2);
        times.handle_echo_request(start);
        times.handle_echo_request(now);
        for is_late in [Some(false), Some(true), None] {
            times.handle_echo_reply(now);
            assert_eq!(times.take_lateness(), is_late);
        }
    }
}
