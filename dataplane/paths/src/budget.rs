//! The one limit on the packets that a node sends on its own account.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// What a packet is for, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Traffic waits for the peer.
    Waiting,
    /// It keeps a path working that is in use, or that leads to an anchor.
    Upkeep,
    /// Nothing depends on it yet.
    Background,
}

impl Priority {
    /// How far spending may run ahead of the rate. The rest is reserved for higher priorities.
    fn lead(self) -> Duration {
        match self {
            Priority::Waiting => Budget::BURST,
            Priority::Upkeep => Budget::BURST * 3 / 4,
            Priority::Background => Budget::BURST / 2,
        }
    }
}

/// Limits handshakes, probes and challenges to a rate that does not depend on the number of peers.
///
/// Each packet is charged the time that it takes at that rate. A node that suspects that it is
/// overloaded sets a slowdown, like Lifeguard's local health multiplier. The slowdown divides the
/// rate and multiplies timeouts. Threads share a budget without a lock.
#[derive(Debug)]
pub struct Budget {
    started: Instant,
    /// Nanoseconds after `started`.
    paid_until: AtomicU64,
    slowdown: AtomicU32,
    sent: AtomicU64,
    deferred: AtomicU64,
}

impl Budget {
    /// The rate without a slowdown.
    pub const PACKETS_PER_SECOND: u32 = 200;
    /// An unused budget saves up for this long, so a small cluster never waits for it.
    pub const BURST: Duration = Duration::from_secs(2);
    /// Debt beyond this is forgiven. A backlog of replies would otherwise silence the node for long
    /// after an overload.
    const MAX_DEBT: Duration = Duration::from_secs(4);
    /// A larger slowdown counts as this.
    pub const MAX_SLOWDOWN: u32 = 16;

    /// Returns a full budget.
    pub fn new(now: Instant) -> Budget {
        Budget {
            started: now,
            paid_until: AtomicU64::new(0),
            slowdown: AtomicU32::new(1),
            sent: AtomicU64::new(0),
            deferred: AtomicU64::new(0),
        }
    }

    /// Returns whether the packets may be sent now, and charges them if so. A group is admitted
    /// whenever one packet would be, so that single packets cannot starve it.
    pub fn spend(&self, priority: Priority, packets: u32, now: Instant) -> bool {
        if self.ready_at(priority, now) > now {
            self.deferred.fetch_add(packets.into(), Relaxed);
            return false;
        }
        self.charge(packets, now);
        true
    }

    /// Charges packets that cannot wait. The caller must limit their number itself.
    pub fn charge(&self, packets: u32, now: Instant) {
        let cost = self.stretch(Duration::from_secs(packets.into()) / Budget::PACKETS_PER_SECOND);
        let elapsed = now.saturating_duration_since(self.started);
        self.paid_until.fetch_max(elapsed.as_nanos() as u64, Relaxed);
        self.paid_until.fetch_add(cost.as_nanos() as u64, Relaxed);
        self.paid_until.fetch_min((elapsed + Budget::MAX_DEBT).as_nanos() as u64, Relaxed);
        self.sent.fetch_add(packets.into(), Relaxed);
    }

    /// The earliest time, from `now` on, at which [`Budget::spend`] can succeed.
    pub fn ready_at(&self, priority: Priority, now: Instant) -> Instant {
        let paid_until = Duration::from_nanos(self.paid_until.load(Relaxed));
        now.max(self.started + paid_until.saturating_sub(priority.lead()))
    }

    /// From 1, on a healthy node, to [`Budget::MAX_SLOWDOWN`].
    pub fn slowdown(&self) -> u32 {
        self.slowdown.load(Relaxed)
    }

    /// Applies to packets that are charged from now on.
    pub fn set_slowdown(&self, slowdown: u32) {
        self.slowdown.store(slowdown.clamp(1, Budget::MAX_SLOWDOWN), Relaxed);
    }

    /// Multiplies a timeout or an interval by the slowdown.
    pub fn stretch(&self, time: Duration) -> Duration {
        time * self.slowdown()
    }

    /// The number of packets that were charged.
    pub fn sent(&self) -> u64 {
        self.sent.load(Relaxed)
    }

    /// How often a packet had to wait.
    pub fn deferred(&self) -> u64 {
        self.deferred.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(budget: &Budget, priority: Priority, now: Instant) -> usize {
        (0..).take_while(|_| budget.spend(priority, 1, now)).count()
    }

    #[test]
    fn each_priority_leaves_a_reserve_for_the_higher_ones() {
        let now = Instant::now();
        let budget = Budget::new(now);
        let rising = [Priority::Background, Priority::Upkeep, Priority::Waiting];
        assert_eq!(rising.map(|priority| drain(&budget, priority, now)), [201, 100, 100]);
        assert_eq!([budget.sent(), budget.deferred()], [401, 3]);

        let ready = budget.ready_at(Priority::Waiting, now);
        assert_eq!(rising.map(|priority| drain(&budget, priority, ready)), [0, 0, 1]);
    }

    #[test]
    fn packets_that_could_not_wait_delay_others_only_briefly() {
        let now = Instant::now();
        let budget = Budget::new(now);
        budget.charge(100_000, now);
        assert_eq!(budget.ready_at(Priority::Waiting, now), now + Duration::from_secs(2));
    }

    #[test]
    fn a_slowdown_divides_the_rate_and_multiplies_timeouts() {
        let now = Instant::now();
        let second = Duration::from_secs(1);
        let budget = Budget::new(now);
        drain(&budget, Priority::Waiting, now);
        assert_eq!(drain(&budget, Priority::Waiting, now + second), 200);

        budget.set_slowdown(4);
        assert_eq!(drain(&budget, Priority::Waiting, now + 2 * second), 50);
        assert_eq!(budget.stretch(second), 4 * second);
    }
}
