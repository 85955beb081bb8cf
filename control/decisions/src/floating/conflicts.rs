//! When the holder of an address probes for another host that uses it, and what it concludes.
//!
//! RFC 5227, 2.1 forbids periodic probes. So a holder sends a short series when it takes the address
//! or hears another host claim it, and otherwise listens.
use super::ORDERS_LIFE;
use shoal_model::floating::{Floating, Mac};
use std::time::Duration;

/// A series ends after this many probes without a response (`PROBE_NUM` in RFC 5227).
const PROBES: u32 = 3;
/// A series also lasts this long, since a sleeping device on Wi-Fi responds late.
const SERIES: Duration = Duration::from_secs(3);
/// Linux announces no address that it is given, and ignores announcements of its own addresses. Such
/// a host is found only by asking, so the holder sends an ordinary request this often.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

/// What the holder knows at the start of a round. There is about one round a second.
#[derive(Clone, Copy, Debug)]
pub struct Round<'a> {
    /// The address.
    pub floating: &'a Floating,
    /// Time since the [`ConflictCheck`] was created.
    pub now: Duration,
    /// Age of the leader's orders.
    pub age: Duration,
    /// Whether the kernel has the address.
    pub holds: bool,
}

/// What the holder sends in a round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Request {
    /// A probe. The holder waits briefly for a response.
    Probe,
    /// An ordinary request. The next round reads the responses.
    Lookup,
}

/// Conflict detection for one address. In each round, call [`Self::handle_claim`] for what has
/// arrived, then [`Self::poll_request`], then [`Self::handle_response`].
#[derive(Default, Debug)]
pub struct ConflictCheck {
    series_began: Duration,
    probes: u32,
    last_request: Duration,
    /// Whether a claim may be a late response to a probe.
    awaits_response: bool,
    /// The host that last responded in this series, unless it is a former holder.
    stranger: Option<Mac>,
    has_held: bool,
    is_probing: bool,
}

impl ConflictCheck {
    /// Another host has claimed the address since the last round. That counts only once a probe
    /// confirms it, because a router with proxy ARP may respond to any lookup.
    pub fn handle_claim(&mut self, round: Round<'_>, mac: Mac) {
        self.start_series(round.now);
        if self.awaits_response && !round.floating.macs.contains(&mac) {
            self.stranger = Some(mac);
        }
    }

    /// Returns what to send in this round.
    pub fn poll_request(&mut self, round: Round<'_>) -> Option<Request> {
        self.has_held |= round.holds;
        if self.has_held && !round.holds {
            self.start_series(round.now);
        }
        self.is_probing = self.probes < PROBES || round.now < self.series_began + SERIES;
        if !self.is_probing {
            self.stranger = None;
        }
        // Without the leader, only the link can tell a holder that it has a successor.
        self.awaits_response = self.is_probing || !round.holds || round.age > ORDERS_LIFE;
        let request = if self.awaits_response {
            self.probes = self.probes.saturating_add(1);
            Request::Probe
        } else if round.now >= self.last_request + LOOKUP_INTERVAL {
            Request::Lookup
        } else {
            return None;
        };
        self.last_request = round.now;
        Some(request)
    }

    /// Takes the immediate response to this round's probe, and returns the rival for
    /// [`conduct`](super::conduct).
    pub fn handle_response(&mut self, round: Round<'_>, response: Option<Mac>) -> Option<Mac> {
        if response.is_some() {
            self.start_series(round.now);
            self.awaits_response = false;
            self.stranger = response.filter(|mac| !round.floating.macs.contains(mac));
            return response;
        }
        // An earlier response must not delay a failover, or make the last holder give way.
        let keeps_serving = round.holds && round.age <= ORDERS_LIFE;
        if keeps_serving || self.is_first_use(round) { self.stranger } else { None }
    }

    /// Whether it is too early to take the address. Only its first holder waits for a whole series.
    pub fn must_wait(&self, round: Round<'_>) -> bool {
        self.is_probing && self.is_first_use(round) && round.age <= ORDERS_LIFE
    }

    fn is_first_use(&self, round: Round<'_>) -> bool {
        !self.has_held && round.floating.macs.len() <= 1
    }

    fn start_series(&mut self, now: Duration) {
        self.series_began = now;
        self.probes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::floating::{Conduct, conduct};

    const FIRST: &[Mac] = &[[1; 6]];
    const MOVED: &[Mac] = &[[1; 6], [2; 6]];
    const STRANGER: Mac = [9; 6];

    /// One character a second.
    #[derive(Default)]
    struct Timeline {
        /// `p` is a probe, and `l` a lookup.
        sent: String,
        /// `h` holds, `c` holds despite a conflict, and `t` leaves the address to another host.
        states: String,
    }

    /// In `events`, `c` is a claim between rounds, and `r` an immediate response.
    fn run(macs: &[Mac], age: Duration, events: &str) -> Timeline {
        let floating = &Floating {
            address: [192, 0, 2, 9].into(),
            node_label: None,
            cloud: false,
            holder: None,
            macs: macs.to_vec(),
        };
        let mut check = ConflictCheck::default();
        let mut timeline = Timeline::default();
        let mut holds = false;
        for (second, event) in (0..).zip(events.chars()) {
            let round = Round { floating, now: Duration::from_secs(second), age, holds };
            if event == 'c' {
                check.handle_claim(round, STRANGER);
            }
            timeline.sent.push(match check.poll_request(round) {
                Some(Request::Probe) => 'p',
                Some(Request::Lookup) => 'l',
                None => '.',
            });
            let rival = check.handle_response(round, (event == 'r').then_some(STRANGER));
            holds =
                conduct(floating, holds, age, rival) != Conduct::GiveWay && !check.must_wait(round);
            timeline.states.push(match rival {
                Some(_) if holds => 'c',
                Some(_) => 't',
                None if holds => 'h',
                None => '.',
            });
        }
        timeline
    }

    #[test]
    fn a_new_address_is_probed_several_times_and_then_only_looked_up() {
        let timeline = run(FIRST, Duration::ZERO, &".".repeat(94));
        assert_eq!(timeline.states, format!("...{}", "h".repeat(91)));
        let quiet = ".".repeat(29);
        assert_eq!(timeline.sent, format!("pppp{quiet}l{quiet}l{quiet}l"));
    }

    #[test]
    fn a_failover_takes_the_address_in_the_first_round_without_a_response() {
        assert_eq!(run(MOVED, Duration::ZERO, "..").states, "hh");
        assert_eq!(run(MOVED, Duration::ZERO, "r.").states, "th");
    }

    #[test]
    fn a_new_address_is_left_to_a_host_that_responds_late() {
        assert_eq!(run(FIRST, Duration::ZERO, "..c.c....").states, "..ttttthh");
    }

    #[test]
    fn a_later_conflict_is_confirmed_by_probes_and_clears_when_responses_stop() {
        let timeline = run(MOVED, Duration::ZERO, ".....crr.....");
        assert_eq!(timeline.states, "hhhhhhccccchh");
        assert_eq!(timeline.sent, "ppp..pppppp..");
        assert_eq!(run(MOVED, Duration::ZERO, ".....c....").states, "hhhhhhhhhh");
    }

    #[test]
    fn a_holder_without_a_leader_gives_way_only_while_its_successor_responds() {
        let timeline = run(FIRST, Duration::MAX, ".....rrc.");
        assert_eq!(timeline.states, "hhhhhtthh");
        assert_eq!(timeline.sent, "ppppppppp");
    }
}
