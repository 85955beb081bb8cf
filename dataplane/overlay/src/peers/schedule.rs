//! Which sessions a tick looks at, so that its cost does not depend on the number of idle peers.

use super::session::PeerSession;
use std::{
    collections::{BTreeSet, HashMap},
    time::Instant,
};

/// A session's place in the [`Schedule`]. The session holds it, which saves each packet a lookup.
#[derive(Default)]
pub(crate) struct Slot {
    is_awake: bool,
    due: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    due: Instant,
    peer: u32,
}

/// Any input wakes a session. It then gets every tick, until it sleeps again.
#[derive(Default)]
pub(super) struct Schedule {
    awake: BTreeSet<u32>,
    timers: BTreeSet<Timer>,
}

impl Schedule {
    #[inline]
    pub(super) fn wake(&mut self, peer: u32, slot: &mut Slot) {
        if !slot.is_awake {
            slot.is_awake = true;
            self.awake.insert(peer);
            if let Some(due) = slot.due.take() {
                self.timers.remove(&Timer { due, peer });
            }
        }
    }

    /// Without `due`, only input wakes the session.
    pub(super) fn sleep(&mut self, peer: u32, slot: &mut Slot, due: Option<Instant>) {
        *slot = Slot { is_awake: false, due };
        self.awake.remove(&peer);
        self.timers.extend(due.map(|due| Timer { due, peer }));
    }

    /// The peers that are awake or due. The one that drew on the budget longest ago comes first, so
    /// that none starves.
    pub(super) fn turns(
        &mut self,
        sessions: &mut HashMap<u32, PeerSession>,
        now: Instant,
    ) -> Vec<u32> {
        while let Some(timer) = self.timers.first().copied()
            && timer.due <= now
        {
            self.timers.pop_first();
            if let Some(session) = sessions.get_mut(&timer.peer) {
                self.wake(timer.peer, &mut session.slot);
            }
        }
        self.awake.retain(|peer| sessions.contains_key(peer));
        let mut peers = Vec::from_iter(self.awake.iter().copied());
        peers.sort_by_cached_key(|peer| sessions[peer].last_served());
        peers
    }

    pub(super) fn awake(&self) -> usize {
        self.awake.len()
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.timers.first().map(|timer| timer.due)
    }
}
