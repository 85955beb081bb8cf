//! What managers that are far apart must do before the random faults begin.

use super::{LIVE, Run};
use crate::history::Rule;
use std::time::Duration;

/// How long the leader must stay without a fault, and how long a follower's links are cut.
const QUIET: Duration = Duration::from_secs(15);
const CUT: Duration = Duration::from_secs(10);

/// Time for a manager that returns to connect to the others and to get the log.
const RETURN: Duration = Duration::from_secs(8);

/// A lost leader is replaced within this time or this many round trips, whichever is more.
const FAILOVER: Duration = Duration::from_secs(1);
const FAILOVER_ROUND_TRIPS: u32 = 20;

impl Run<'_> {
    /// The leader stays, also while a follower is cut off and returns. Then it is lost and replaced
    /// in time. Returns false if a rule was broken.
    pub(super) fn keeps_and_replaces_its_leader(&mut self, round_trip: Duration) -> bool {
        let Some(leader) = self.leader() else { return false };
        let writes = self.shared.history.borrow().figures.writes;
        if !self.stays(leader, QUIET) {
            return false;
        }
        if self.shared.history.borrow().figures.writes == writes {
            self.shared.violate(Rule::Steady, "nothing was written without a fault".to_owned());
            return false;
        }
        let links = |host| (0..self.plan.hosts).filter(move |n| *n != host).map(move |n| (host, n));
        let of_follower = Vec::from_iter(links((leader + 1) % self.plan.managers));
        let of_leader = Vec::from_iter(links(leader));
        self.shared.note("a follower is cut off");
        self.each(&of_follower, |sim, a, b| sim.hold(a, b));
        if !self.stays(leader, CUT) {
            return false;
        }
        self.each(&of_follower, |sim, a, b| sim.release(a, b));
        if !self.stays(leader, RETURN) {
            return false;
        }

        // Like a host without power, it refuses nothing.
        self.shared.note("the leader is cut off");
        self.each(&of_leader, |sim, a, b| sim.hold(a, b));
        let lost = self.now;
        let replaced = |run: &Run<'_>| run.leader().is_some_and(|now| now != leader);
        if !self.until(LIVE, "another manager leads", replaced) {
            return false;
        }
        let (took, limit) = (self.now - lost, FAILOVER.max(round_trip * FAILOVER_ROUND_TRIPS));
        self.shared.note(format!("{round_trip:?} apart: the leader is replaced after {took:?}"));
        if took > limit {
            self.shared.violate(Rule::Recovers, format!("the next leader took {took:?}"));
        }
        self.each(&of_leader, |sim, a, b| sim.release(a, b));
        took <= limit
    }

    /// Advances the simulation, in which this manager must lead all the time.
    fn stays(&mut self, leader: usize, time: Duration) -> bool {
        let end = self.now + time;
        while self.now < end {
            if self.leader() != Some(leader) {
                self.shared.violate(Rule::Steady, format!("m{leader} has lost its leadership"));
            }
            if !self.step() {
                return false;
            }
        }
        true
    }
}
