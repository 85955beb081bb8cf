//! Marks nodes without heartbeats as down, like `control/manager/leader/src/leader/watchdog.rs`.
//!
//! Heartbeats are not events. A node with a working session is alive. When the session stops
//! working, that moment is its last heartbeat, and the watchdog checks again when one of the
//! node's clocks has run out. Nodes announce nothing, and their tunnels are not asked.
use super::{Waiter, World};
use crate::{
    event::Event,
    log::Author,
    time::{Ns, SEC, ns},
};
use shoal_decisions::{Clocks, Silence};
use shoal_model::{Change, NodeState, Object, Timestamp};

/// Time for nodes to reconnect to a new leader.
const GRACE: Ns = 5 * SEC;

impl World {
    pub(super) fn expect_nodes(&mut self, m: usize) {
        let until = Timestamp(self.uptime().0 + GRACE as i64);
        let nodes: Vec<String> = self.peers[m].state.nodes.keys().cloned().collect();
        let Some(leadership) = &mut self.leaderships[m] else { return };
        leadership.heartbeats = nodes.into_iter().map(|n| (n, until)).collect();
        self.watch_soon(m);
    }

    /// A node has just joined and must register soon.
    pub(crate) fn expect_node(&mut self, m: usize, node: &str) {
        let until = Timestamp(self.uptime().0 + GRACE as i64);
        let clocks = Clocks::of(&self.peers[m].state);
        let Some(leadership) = &mut self.leaderships[m] else { return };
        leadership.heartbeats.insert(node.to_owned(), until);
        // Nothing else would check it, because it is not in the state yet.
        let event = Event::CheckNodes { m, leadership: leadership.id };
        let late = self.rng.below(ns(clocks.heartbeat) / 2);
        self.after(GRACE + ns(clocks.down) + late, event);
    }

    pub(super) fn record_heartbeat(&mut self, m: usize, node: &str) {
        let now = self.uptime();
        if let Some(leadership) = &mut self.leaderships[m] {
            leadership.heartbeats.insert(node.to_owned(), now);
        }
    }

    /// Call it after every change that may affect sessions. Sessions that worked until now had
    /// their last heartbeat now.
    pub(crate) fn update_heartbeats(&mut self) {
        let now = self.uptime();
        for m in 0..self.leaderships.len() {
            let Some(leadership) = &self.leaderships[m] else { continue };
            let sessions: Vec<(String, u64)> =
                leadership.sessions.iter().map(|(n, c)| (n.clone(), *c)).collect();
            for (node, id) in sessions {
                let flows = self.flows(id);
                let Some(conn) = self.conns.get_mut(&id) else { continue };
                if conn.flowing && !flows {
                    if let Some(leadership) = &mut self.leaderships[m] {
                        leadership.heartbeats.insert(node, now);
                    }
                    let Some(conn) = self.conns.get_mut(&id) else { continue };
                    conn.flowing = false;
                } else if flows {
                    conn.flowing = true;
                }
            }
            self.watch_soon(m);
        }
    }

    /// The manager itself was paused, so heartbeats count from now on.
    pub(crate) fn reset_heartbeats(&mut self, m: usize) {
        let now = self.uptime();
        if let Some(leadership) = self.leaderships.get_mut(m).and_then(Option::as_mut) {
            leadership.heartbeats.values_mut().for_each(|at| *at = (*at).max(now));
            leadership.since = self.now;
        }
    }

    pub(super) fn watch_soon(&mut self, m: usize) {
        let clocks = Clocks::of(&self.peers[m].state);
        let Some(leadership) = &self.leaderships[m] else { return };
        let state = &self.peers[m].state;
        let deadlines = leadership.heartbeats.iter().filter_map(|(id, at)| {
            let node = state.nodes.get(id)?;
            let flows = leadership.sessions.get(id).is_some_and(|conn| self.flows(*conn));
            let limit = match node.status.state {
                NodeState::Down => node.grace.map(|_| clocks.lost)?,
                _ => clocks.down,
            };
            (!flows && !leadership.marking_down.contains(id)).then(|| at.after(limit).0)
        });
        let Some(first) = deadlines.min() else { return };
        let due = first - self.uptime().0;
        let due = Ns::try_from(due).unwrap_or(0);
        // The watchdog checks twice a period.
        let event = Event::CheckNodes { m, leadership: leadership.id };
        let late = self.rng.below(ns(clocks.heartbeat) / 2);
        self.after(due + late, event);
    }

    pub(crate) fn check_nodes(&mut self, m: usize, id: u64) {
        if self.leadership(m, id).is_none() {
            return;
        }
        let now = self.uptime();
        let Some(leadership) = &self.leaderships[m] else { return };
        let mut heartbeats = leadership.heartbeats.clone();
        for (node, conn) in &leadership.sessions {
            if self.flows(*conn) {
                heartbeats.insert(node.clone(), now);
            }
        }
        for (node, at) in heartbeats {
            self.judge(m, &node, Silence { daemon: now.since(at), tunnel: None });
        }
        self.watch_soon(m);
    }

    fn judge(&mut self, m: usize, node: &str, silence: Silence) {
        let state = &self.peers[m].state;
        let present = state.nodes.get(node);
        let Some(down) = present.and_then(|n| Clocks::of(state).judge(n, silence)) else { return };
        let Some(leadership) = &mut self.leaderships[m] else { return };
        let (session, is_new) =
            (leadership.sessions.remove(node), leadership.marking_down.insert(node.to_owned()));
        if let Some(conn) = session {
            self.close_manager_side(conn);
        }
        if is_new {
            let changes = vec![Change::Put(Object::Node(Box::new(down)))];
            self.propose(m, Author::Manager, changes, Waiter::Down { node: node.to_owned() });
        }
    }
}
