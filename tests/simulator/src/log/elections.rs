//! Leadership: timeouts, elections, votes.

use super::{FollowerProgress, Message, Op, Payload, Role, Then};
use crate::{
    event::Event,
    stats::Count,
    time::{MS, Ns},
    world::World,
};
use std::collections::BTreeSet;

/// Minimum and maximum election timeout. An election begins within a second of the leader's loss.
const TIMEOUT: (Ns, Ns) = (500 * MS, 1_000 * MS);
/// A leader without a majority steps down after this time (`control/manager/store/src/leadership.rs`).
const MAJORITY_TIMEOUT: Ns = 1_500 * MS;

impl World {
    /// Starts the election timers of managers without a reachable leader, and stops the others.
    /// Call it after every change that may affect this.
    pub(crate) fn update_election_timers(&mut self) {
        for m in 0..self.peers.len() {
            if !self.hosts[m].up {
                continue;
            }
            self.update_majority_timer(m);
            let has_campaigned = self.peers[m].has_campaigned && !self.reaches_majority(m);
            let has_leader =
                self.peers[m].is_leader() || self.has_reachable_leader(m) || has_campaigned;
            let peer = &mut self.peers[m];
            if has_leader == peer.timer_armed {
                peer.timer += 1;
                peer.timer_armed = !has_leader;
                if !has_leader {
                    self.arm_timer(m);
                }
            }
        }
    }

    /// Heartbeats are not events. The timeout begins when the majority becomes unreachable.
    fn update_majority_timer(&mut self, m: usize) {
        let cut_off = self.peers[m].is_leader() && !self.reaches_majority(m);
        let peer = &mut self.peers[m];
        if cut_off != peer.cut_off {
            peer.cut_off = cut_off;
            peer.majority_timer += 1;
            let event = Event::MajorityTimeout { m, timer: peer.majority_timer };
            if cut_off {
                self.after(MAJORITY_TIMEOUT, event);
            }
        }
    }

    /// The leader had no majority for too long, and may be replaced already.
    pub(crate) fn no_majority(&mut self, m: usize, timer: u64) {
        let peer = &mut self.peers[m];
        if peer.is_leader() && peer.cut_off && peer.majority_timer == timer {
            peer.role = Role::Follower;
            peer.leader = None;
            self.end_leadership(m);
            self.update_election_timers();
        }
    }

    fn arm_timer(&mut self, m: usize) {
        let timeout = self.rng.between(TIMEOUT.0, TIMEOUT.1);
        let timer = self.peers[m].timer;
        self.after(timeout, Event::Election { m, timer });
    }

    /// Whether the manager's leader still leads and reaches it.
    fn has_reachable_leader(&self, m: usize) -> bool {
        self.peers[m].leader.is_some_and(|l| {
            l != m
                && self.hosts[l].up
                && self.hosts[l].paused_until <= self.now
                && self.peers[l].is_leader()
                && self.peers[l].term == self.peers[m].term
                && self.net.passes(l, m)
        })
    }

    /// Whether enough managers are reachable to elect it.
    pub(crate) fn reaches_majority(&self, m: usize) -> bool {
        let reached = |other: &usize| {
            let host = &self.hosts[*other];
            self.net.clear(m, *other) && host.up && host.paused_until <= self.now
        };
        (0..self.peers.len()).filter(reached).count() >= self.majority()
    }

    /// Result of a linearizable read: whether the manager still leads and has applied all committed
    /// entries.
    pub(crate) fn still_leads(&self, m: usize) -> bool {
        let peer = &self.peers[m];
        let deposed = self.peers.iter().any(|p| p.is_leader() && p.term > peer.term);
        self.serves(m)
            && peer.is_leader()
            && !deposed
            && peer.applied == peer.commit
            && self.reaches_majority(m)
    }

    pub(crate) fn election_timeout(&mut self, m: usize, timer: u64) {
        if self.peers[m].timer == timer && self.peers[m].timer_armed {
            // A manager that cannot win starts one election and waits until the paths change.
            // Repeated elections during a long partition would show nothing new.
            self.peers[m].has_campaigned = true;
            self.campaign(m);
            if self.peers[m].timer_armed {
                self.peers[m].timer += 1;
                self.arm_timer(m);
            }
        }
    }

    /// Starts an election. A manager does so, too, if its heartbeats were lost.
    pub(crate) fn campaign(&mut self, m: usize) {
        let peer = &mut self.peers[m];
        peer.term += 1;
        peer.voted = Some(m);
        peer.leader = None;
        peer.role = Role::Candidate(BTreeSet::new());
        let term = peer.term;
        self.stats.add(Count::Elections);
        self.write(m, Op::Vote { term, voted: Some(m) }, Then::Campaign { term });
        self.update_election_timers();
    }

    pub(super) fn handle_vote_request(
        &mut self,
        m: usize,
        from: usize,
        term: u64,
        last: (u64, u64),
    ) {
        let peer = &self.peers[m];
        let newer = last >= (peer.log.last_term(), peer.log.last());
        let free = peer.voted.is_none_or(|v| v == from);
        let stands = term == peer.term && !peer.is_leader();
        if stands && free && newer {
            self.peers[m].voted = Some(from);
            self.write(m, Op::Vote { term, voted: Some(from) }, Then::Grant { to: from, term });
        } else {
            let term = self.peers[m].term;
            self.send(m, from, Message::Voted { term, granted: false });
        }
    }

    pub(super) fn count_vote(&mut self, m: usize, from: usize) {
        let majority = self.majority();
        let peer = &mut self.peers[m];
        let Role::Candidate(votes) = &mut peer.role else { return };
        votes.insert(from);
        if votes.len() >= majority {
            self.take_lead(m);
        }
    }

    pub(super) fn majority(&self) -> usize {
        self.peers.len() / 2 + 1
    }

    fn take_lead(&mut self, m: usize) {
        let n = self.peers.len();
        let peer = &mut self.peers[m];
        peer.leader = Some(m);
        peer.role = Role::Leader(Box::new(FollowerProgress {
            next: vec![peer.log.last() + 1; n],
            matched: vec![0; n],
            commit: vec![None; n],
            resending: vec![false; n],
        }));
        let term = peer.term;
        self.stats.add(Count::Leaders);
        self.note("leads", m as u64, term);
        self.checks.elected(m, term);
        self.append(m, Payload::Blank);
        self.update_election_timers();
    }

    /// Adopts a term, and its leader if known.
    pub(super) fn follow(&mut self, m: usize, term: u64, leader: Option<usize>) {
        let led = self.peers[m].is_leader();
        let peer = &mut self.peers[m];
        if term > peer.term {
            peer.term = term;
            peer.voted = None;
            peer.leader = None;
            self.write(m, Op::Vote { term, voted: None }, Then::Nothing);
        }
        let peer = &mut self.peers[m];
        peer.role = Role::Follower;
        peer.leader = leader.or(peer.leader);
        peer.first &= leader.is_none();
        if led {
            self.end_leadership(m);
        }
    }
}
