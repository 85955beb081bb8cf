//! Flushes of a manager's disk, and the end of its process.

use super::{Message, Op, Peer, Role, Then};
use crate::{event::Event, stats::Count, time::SEC, world::World};

impl World {
    pub(super) fn write(&mut self, m: usize, op: Op, then: Then) {
        if matches!(op, Op::Barrier) && self.peers[m].disk.is_idle() {
            return self.carry_on(m, then);
        }
        if self.peers[m].disk.write(op, then) {
            self.flush(m);
        }
    }

    fn flush(&mut self, m: usize) {
        let (low, high) = self.config.disk.flush;
        let slow = if self.peers[m].disk.slow > 0 { 500 } else { self.config.disk.slow };
        let long = self.rng.chance(slow);
        let takes = self.rng.between(low, high) + if long { self.rng.below(SEC) } else { 0 };
        let boot = self.hosts[m].boot;
        self.after(takes, Event::Flushed { m, boot });
        if self.hosts[m].power_loss_pending.is_some() {
            self.after(takes / 2, Event::PowerLossDuringWrite { host: m });
        }
    }

    pub(crate) fn flushed(&mut self, m: usize) {
        self.stats.add(Count::Flushes);
        let (thens, again) = self.peers[m].disk.flushed();
        if again {
            self.flush(m);
        }
        for then in thens {
            self.carry_on(m, then);
        }
    }

    fn carry_on(&mut self, m: usize, then: Then) {
        let present = self.peers[m].term;
        match then {
            Then::Nothing => {}
            Then::Grant { to, term } if term == present => {
                self.send(m, to, Message::Voted { term, granted: true });
            }
            Then::Campaign { term } if term == present => {
                let last = (self.peers[m].log.last_term(), self.peers[m].log.last());
                for to in (0..self.peers.len()).filter(|to| *to != m) {
                    self.send(m, to, Message::Vote { term, last });
                }
                self.count_vote(m, m);
            }
            Then::Acknowledge { to, term, last } => {
                let commit = self.peers[m].commit;
                self.send(m, to, Message::Appended { term, good: true, last, commit });
            }
            Then::Own { term, last } if term == present => {
                if let Role::Leader(progress) = &mut self.peers[m].role {
                    progress.matched[m] = progress.matched[m].max(last);
                    self.commit(m);
                }
            }
            Then::Compact { index } => self.peers[m].log.compact(index),
            Then::Grant { .. } | Then::Campaign { .. } | Then::Own { .. } => {}
        }
    }

    /// The manager's process ends. With `power`, unflushed writes are lost, too; otherwise the
    /// kernel flushes them.
    pub(crate) fn stop_peer(&mut self, m: usize, power: bool) {
        let mut rng = self.rng.fork();
        let peer = &mut self.peers[m];
        peer.timer += 1;
        peer.timer_armed = false;
        peer.cut_off = false;
        let led = peer.is_leader();
        peer.role = Role::Follower;
        if power {
            let torn = peer.disk.crash(&mut rng);
            self.stats.add_many(Count::TornWrites, torn);
        } else {
            while peer.disk.flushed().1 {}
        }
        if led {
            self.end_leadership(m);
        }
    }

    pub(crate) fn start_peer(&mut self, m: usize) {
        let disk = std::mem::take(&mut self.peers[m].disk);
        let (timer, majority_timer) = (self.peers[m].timer, self.peers[m].majority_timer);
        self.peers[m] = Peer::start(disk);
        (self.peers[m].timer, self.peers[m].majority_timer) = (timer, majority_timer);
    }
}
