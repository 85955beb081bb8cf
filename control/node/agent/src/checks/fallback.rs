//! Plans direct fetches from the nodes that no relay covers. Pure.
//!
//! An overload or the loss of the managers starts this on every node at once, so its budget does
//! not depend on the number of nodes. The most urgent nodes get streams. The others are polled in
//! turn, in an order that differs from node to node.
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use shoal_common::Backoff;
use shoal_network::{CheckingNode, Urgency};
use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

pub(super) const MAX_STREAMS: usize = 8;
/// After a burst of [`MAX_STREAMS`], streams start this far apart.
const STREAM_SPACING: Duration = Duration::from_millis(500);
pub(super) const MAX_POLLS: usize = 4;
pub(super) const POLL_SPACING: Duration = Duration::from_millis(200);
/// Polls also start this many response times apart, so that an overload slows them down.
const SPACING_PER_RESPONSE_TIME: u32 = 2;
/// A later response shows an overload, and sets the longest spacing.
const LATE_RESPONSE: Duration = Duration::from_millis(500);
/// Many responses are prompt even during an overload, so each leaves this share of the spacing.
const SPACING_DECAY: f64 = 0.9;
const MAX_POLL_SPACING: Duration = Duration::from_secs(5);
/// Pause between two polls of one node. It grows while the node is silent.
const FIRST_POLL_PAUSE: Duration = Duration::from_secs(1);
const MAX_POLL_PAUSE: Duration = Duration::from_secs(30);
/// All nodes of a service ask an uncovered one, which is probably overloaded. So each of them waits
/// this long for every node that it needs, and together they send it at most ten polls a second.
const PAUSE_PER_NEEDED_NODE: Duration = Duration::from_millis(100);

/// One direct fetch from a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Fetch {
    pub(super) kind: FetchKind,
    pub(super) started: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FetchKind {
    /// Follows the node at this address, until it is cancelled.
    Stream(SocketAddr),
    /// Asks once.
    Poll,
}

/// The time that relays get to cover a node before it is asked directly.
#[derive(Clone, Copy)]
pub(super) struct HeadStart {
    pub(super) urgent: Duration,
    pub(super) ordinary: Duration,
}

/// Call [`Fallback::plan`] after any change, and then run exactly the [`Fallback::fetches`].
pub(super) struct Fallback {
    /// The number of needed nodes, including those that relays cover.
    pub(super) needed: usize,
    uncovered: BTreeMap<String, Uncovered>,
    fetches: BTreeMap<String, Fetch>,
    /// When the streams that were started so far no longer count against the burst.
    streams_paid_at: Duration,
    next_poll_at: Duration,
    poll_spacing: Duration,
    /// Every other poll prefers possible primaries, so neither they nor the others starve.
    is_urgent_turn: bool,
    random: StdRng,
}

struct Uncovered {
    node: CheckingNode,
    stream_at: Duration,
    poll_at: Duration,
    pause: Backoff,
}

impl Uncovered {
    fn is_urgent(&self) -> bool {
        self.node.urgency != Urgency::Ordinary
    }
}

impl Fallback {
    pub(super) fn new(seed: u64) -> Fallback {
        Fallback {
            needed: 0,
            uncovered: BTreeMap::new(),
            fetches: BTreeMap::new(),
            streams_paid_at: Duration::ZERO,
            next_poll_at: Duration::ZERO,
            poll_spacing: POLL_SPACING,
            is_urgent_turn: true,
            random: StdRng::seed_from_u64(seed),
        }
    }

    /// Adds a node, or updates its address and urgency.
    pub(super) fn insert(
        &mut self,
        id: &str,
        node: CheckingNode,
        head_start: HeadStart,
        now: Duration,
    ) {
        if let Some(uncovered) = self.uncovered.get_mut(id) {
            uncovered.node = node;
            return;
        }
        let delay = match node.urgency {
            Urgency::Ordinary => head_start.ordinary,
            _ => FIRST_POLL_PAUSE,
        };
        let delay = Backoff::jittered(delay, self.random.random());
        let turn = shared_pause(node, self.needed).mul_f64(self.random.random());
        let uncovered = Uncovered {
            node,
            stream_at: now + head_start.urgent,
            poll_at: now + delay.max(turn),
            pause: Backoff::new(FIRST_POLL_PAUSE, MAX_POLL_PAUSE),
        };
        self.uncovered.insert(id.to_owned(), uncovered);
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.uncovered.remove(id);
        self.fetches.remove(id);
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.uncovered.contains_key(id)
    }

    pub(super) fn handle_poll_end(&mut self, id: &str, has_responded: bool, now: Duration) {
        let Some(fetch) = self.fetches.remove(id) else { return };
        let Some(uncovered) = self.uncovered.get_mut(id) else { return };
        if has_responded {
            uncovered.pause.reset();
            self.poll_spacing = next_spacing(self.poll_spacing, now.saturating_sub(fetch.started));
        }
        // Jitter may halve the pause, and every node must get its first turn before any gets a second.
        let pause = uncovered.pause.advance().max(2 * shared_pause(uncovered.node, self.needed));
        uncovered.poll_at = now + Backoff::jittered(pause, self.random.random());
    }

    /// This node's timer fired late by `delay`. In a severe overload no poll gets a
    /// response, so the responses' times cannot slow the polls down.
    pub(super) fn handle_timer_delay(&mut self, delay: Duration) {
        if delay > LATE_RESPONSE {
            tracing::debug!(?delay, "this node is late; polling less often for readiness results");
            self.poll_spacing = MAX_POLL_SPACING;
        }
    }

    /// Returns when to plan again.
    pub(super) fn plan(&mut self, now: Duration) -> Option<Duration> {
        let next_stream = self.plan_streams(now);
        if self.next_poll(now).is_some_and(|due| due <= now) {
            self.start_poll(now);
        }
        next_stream.into_iter().chain(self.next_poll(now)).min()
    }

    /// By node ID.
    pub(super) fn fetches(&self) -> &BTreeMap<String, Fetch> {
        &self.fetches
    }

    fn plan_streams(&mut self, now: Duration) -> Option<Duration> {
        // Otherwise all nodes of a large service would connect to its few slowest ones.
        let all_fit = self.needed <= MAX_STREAMS;
        let mut chosen =
            Vec::from_iter(self.uncovered.iter().filter(|(_, peer)| all_fit || peer.is_urgent()));
        chosen.sort_by_cached_key(|(id, peer)| {
            let has_stream =
                self.fetches.get(*id).is_some_and(|fetch| fetch.kind != FetchKind::Poll);
            (peer.node.urgency, !has_stream, peer.poll_at)
        });
        chosen.truncate(MAX_STREAMS);
        self.fetches.retain(|id, fetch| {
            fetch.kind == FetchKind::Poll || chosen.iter().any(|(chosen, _)| *chosen == id)
        });
        let burst = STREAM_SPACING * (MAX_STREAMS as u32 - 1);
        let mut waiting = Vec::new();
        for (id, peer) in chosen {
            let kind = FetchKind::Stream(peer.node.addr);
            if self.fetches.get(id).is_some_and(|fetch| fetch.kind == kind) {
                continue;
            }
            let due = peer.stream_at.max(self.streams_paid_at.saturating_sub(burst));
            if due > now {
                waiting.push(due);
                continue;
            }
            tracing::debug!(node = id, urgency = ?peer.node.urgency, "following readiness results directly");
            self.streams_paid_at = self.streams_paid_at.max(now) + STREAM_SPACING;
            self.fetches.insert(id.clone(), Fetch { kind, started: now });
        }
        waiting.into_iter().min()
    }

    fn next_poll(&self, now: Duration) -> Option<Duration> {
        let polls = self.fetches.values().filter(|fetch| fetch.kind == FetchKind::Poll);
        if polls.count() >= MAX_POLLS {
            return None;
        }
        if now < self.next_poll_at {
            return Some(self.next_poll_at);
        }
        self.waiting().map(|(_, peer)| peer.poll_at).min()
    }

    fn start_poll(&mut self, now: Duration) {
        let due = self.waiting().filter(|(_, peer)| peer.poll_at <= now);
        let first =
            due.min_by_key(|(_, peer)| (self.is_urgent_turn && !peer.is_urgent(), peer.poll_at));
        let Some(id) = first.map(|(id, _)| id.clone()) else { return };
        tracing::trace!(node = id, "polling for readiness results");
        self.fetches.insert(id, Fetch { kind: FetchKind::Poll, started: now });
        self.next_poll_at = now + self.poll_spacing;
        self.is_urgent_turn = !self.is_urgent_turn;
    }

    fn waiting(&self) -> impl Iterator<Item = (&String, &Uncovered)> {
        self.uncovered.iter().filter(|(id, _)| !self.fetches.contains_key(*id))
    }
}

/// The shortest pause between two polls of a node. A possible primary cannot wait that long.
fn shared_pause(node: CheckingNode, needed: usize) -> Duration {
    if node.urgency == Urgency::Ordinary {
        PAUSE_PER_NEEDED_NODE.mul_f64(needed as f64)
    } else {
        Duration::ZERO
    }
}

fn next_spacing(spacing: Duration, response_time: Duration) -> Duration {
    if response_time > LATE_RESPONSE {
        tracing::debug!(?response_time, "polling less often for readiness results");
        return MAX_POLL_SPACING;
    }
    spacing.mul_f64(SPACING_DECAY).max(response_time * SPACING_PER_RESPONSE_TIME).max(POLL_SPACING)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_prompt_responses_do_not_end_a_slowdown() {
        let slowed = next_spacing(POLL_SPACING, Duration::from_secs(1));
        let after =
            |prompt| (0..prompt).fold(slowed, |spacing, _| next_spacing(spacing, Duration::ZERO));
        assert!(after(5) > MAX_POLL_SPACING / 2);
        assert_eq!(after(40), POLL_SPACING);
    }
}
