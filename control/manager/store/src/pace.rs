//! The timeouts between managers, each a function of the round trip. Pure.
//!
//! Each has a lower bound, which applies within one data centre or region. There the time that a
//! busy host needs to answer matters more than the network's.

use std::time::Duration;

/// Interval between a leader's heartbeats.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);

/// Replaces [`HEARTBEAT`] while the store is idle (see [`crate::idle`]).
pub(crate) const IDLE_HEARTBEAT: Duration = Duration::from_millis(200);

/// After this much silence a heartbeat is late, even in an idle store. Shorter than any timeout.
pub(crate) const OVERDUE: Duration = Duration::from_millis(300);

/// How long openraft refuses votes after a message from the leader. It is fixed at the start, and
/// the lower bound of [`Pace::lease`].
pub(crate) const MIN_LEASE: Duration = Duration::from_millis(402);

/// Lower bound of [`Pace::contact_timeout`].
pub(crate) const MIN_CONTACT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Bytes that TCP carries in one round trip if 1 % of the packets are lost: 1.22 / √0.01 segments
/// (Mathis et al., 1997), with a margin.
const BYTES_PER_ROUND_TRIP: usize = 12 << 10;

/// The timeouts for one round trip.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Pace {
    pub(crate) round_trip: Duration,
}

impl Pace {
    /// How long a voter refuses pre-votes after a message from the leader. The next heartbeat is
    /// sent when the last one is answered, and TCP may have to send it twice more.
    pub(crate) fn lease(self) -> Duration {
        MIN_LEASE.max(HEARTBEAT + self.round_trip * 5)
    }

    /// Whether the shortest lease leaves [`IDLE_HEARTBEAT`] as many round trips as [`Pace::lease`]
    /// requires.
    pub(crate) fn allows_idle_heartbeat(self) -> bool {
        IDLE_HEARTBEAT + self.round_trip * 5 <= MIN_LEASE
    }

    /// How long a follower waits for its leader before it becomes a candidate: a little longer than
    /// the lease. `random`, from 0 to 1, makes simultaneous candidates unlikely.
    pub(crate) fn election_timeout(self, random: f64) -> Duration {
        self.lease() + Duration::from_millis(48) + self.at_least(300, 2).mul_f64(random)
    }

    /// The pause after an attempt to be elected.
    pub(crate) fn retry_pause(self, random: f64) -> Duration {
        Duration::from_millis(50) + self.at_least(250, 2).mul_f64(random)
    }

    /// Timeout for the answer to a pre-vote.
    pub(crate) fn pre_vote_timeout(self) -> Duration {
        self.at_least(150, 3)
    }

    /// How long a candidacy lasts: pre-vote, vote, and the first entry.
    pub(crate) fn candidacy(self) -> Duration {
        self.at_least(400, 5)
    }

    /// A voter delays its own candidacy for another's pre-vote at most once in this time.
    pub(crate) fn yield_interval(self) -> Duration {
        self.at_least(3_000, 20)
    }

    /// How long a heartbeat waits for its answer, and openraft for any.
    pub(crate) fn answer_timeout(self) -> Duration {
        self.at_least(400, 4)
    }

    /// A manager that has sent nothing for this long is unreachable: a follower has no leader, and
    /// a leader does not count it for its majority. Longer than an election.
    pub(crate) fn contact_timeout(self) -> Duration {
        MIN_CONTACT_TIMEOUT.max(self.round_trip * 13)
    }

    /// The time that the network may need for a call of this size.
    pub(crate) fn transfer_time(self, bytes: usize) -> Duration {
        let round_trips = u32::try_from(4 + bytes / BYTES_PER_ROUND_TRIP).unwrap_or(u32::MAX);
        self.round_trip.saturating_mul(round_trips)
    }

    fn at_least(self, milliseconds: u64, round_trips: u32) -> Duration {
        Duration::from_millis(milliseconds).max(self.round_trip * round_trips)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_election_ends_within_a_second_or_twenty_round_trips_and_no_lease_hinders_it() {
        for round_trip in (0..=1_000).map(Duration::from_millis) {
            let pace = Pace { round_trip };
            // The pre-vote, the vote, and two calls until the first entry is committed.
            let elected = pace.election_timeout(1.0) + round_trip * 4;
            assert!(elected <= Duration::from_secs(1).max(round_trip * 20), "{pace:?}");
            assert!(elected <= pace.contact_timeout(), "{pace:?}");
            assert!(pace.lease() < pace.election_timeout(0.0), "{pace:?}");
        }
    }
}
