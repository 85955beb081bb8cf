//! Runs the searches' timers, and shares the node's budget among the searches.

use super::Finder;
use crate::{Budget, Member, Priority, search::Pace};
use std::time::{Duration, Instant};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Timer {
    due: Instant,
    pub(super) peer: Member,
}

/// A search that has challenges to send. The most urgent one goes first, and then the oldest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    priority: Priority,
    since: Instant,
    peer: Member,
}

impl Finder {
    /// When [`Finder::handle_timeout`] is due. None while no peer needs help.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let timer = self.timers.first().map(|timer| timer.due);
        let turn = self.turns.first().map(|turn| self.begins_at(turn));
        timer.into_iter().chain(turn).min()
    }

    /// Does what is due.
    pub fn handle_timeout(&mut self, now: Instant) {
        let due = self.timers.iter().take_while(|timer| timer.due <= now);
        let due: Vec<Member> = due.map(|timer| timer.peer).collect();
        for member in due {
            self.advance(member, now);
            self.settle(member, now);
        }
        while let Some(turn) = self.turns.first().copied()
            && self.begins_at(&turn) <= now
        {
            // The demand may have fallen during the wait.
            self.schedule(turn.peer, now);
            if self.turns.first() == Some(&turn) {
                self.send_due(turn.peer, now);
                self.settle(turn.peer, now);
            }
        }
    }

    fn advance(&mut self, member: Member, now: Instant) {
        // The node may have slowed down since the timer was set.
        self.schedule(member, now);
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let Some(search) = &mut peer.search else { return };
        search.handle_timeout(now);
        if search.is_finished(now) {
            tracing::debug!(peer = %member, "the search for a path has finished");
            if search.current().is_some() {
                peer.learned = peer.config.endpoint;
            }
            peer.search = None;
        } else if self.anchors.contains(&member) {
            self.send_due(member, now);
        }
    }

    /// Updates a search's pace, its timer and its place in the queue. Anchors do not queue, because
    /// they are few and all other searches depend on them.
    pub(super) fn schedule(&mut self, member: Member, now: Instant) {
        let Some(peer) = self.peers.get_mut(&member) else { return };
        if let Some(timer) = peer.timer.take() {
            self.timers.remove(&timer);
        }
        if let Some(turn) = peer.turn.take() {
            self.turns.remove(&turn);
        }
        let slowdown = self.node.budget.slowdown().max(peer.slowdown(now));
        let is_anchor = self.anchors.contains(&member);
        let Some(search) = &mut peer.search else { return };
        search.pace = Pace { slowdown, is_anchor };
        let mut sends_at = search.sends_at(now);
        if let Some(since) = sends_at.take_if(|time| *time <= now && !is_anchor) {
            peer.turn = Some(Turn { priority: search.demand.priority(now), since, peer: member });
        }
        let due = search.poll_timeout().into_iter().chain(sends_at).min();
        peer.timer = due.map(|due| Timer { due, peer: member });
        self.timers.extend(peer.timer);
        self.turns.extend(peer.turn);
    }

    fn begins_at(&self, turn: &Turn) -> Instant {
        self.node.budget.ready_at(turn.priority, turn.since.max(self.paused_until))
    }

    /// Charges packets to the budget. While that is short, searches leave half of it to the engine,
    /// which asks less often and would otherwise get no handshake through.
    pub(super) fn charge(&mut self, packets: u32, now: Instant) {
        let budget = &self.node.budget;
        budget.charge(packets, now);
        if budget.ready_at(Priority::Background, now) > now {
            let cost = Duration::from_secs(packets.into()) / Budget::PACKETS_PER_SECOND;
            let until = self.paused_until.max(now) + 2 * budget.stretch(cost);
            self.paused_until = until.min(now + Budget::BURST);
        }
    }

    /// Whether a peer's datagram may cause challenges now. If not, the peer's next one will.
    pub(super) fn may_react(&self, member: Member, now: Instant) -> bool {
        // Reactions do not queue, so they must leave room for searches with waiting traffic.
        let is_contended =
            self.turns.first().is_some_and(|turn| turn.priority == Priority::Waiting);
        let has_room = self.node.budget.ready_at(Priority::Upkeep, now) <= now;
        self.anchors.contains(&member) || has_room && (!is_contended || self.paused_until <= now)
    }
}
