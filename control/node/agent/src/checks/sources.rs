//! Merges what relays and direct fetches say about other nodes' results. Pure.
//!
//! A relay *covers* a node if it has the newest known version, and neither of the two links is late.
//! Every other needed node is left to the [`Fallback`].
use super::{
    fallback::{Fallback, Fetch, FetchKind, HeadStart, MAX_STREAMS},
    messages::{Changes, Relayed, batch_pause},
};
use shoal_model::checks::{CheckResult, ResultReport, ResultVersion};
use shoal_network::{CheckingNode, ResultUpdate, Urgency};
use std::{collections::BTreeMap, mem::take, sync::Arc, time::Duration};

/// How long an uncovered node still counts as current, so that a direct fetch can take over without
/// a gap. With [`super::liveness::LATE_AFTER`], a dead node is silent after three seconds.
const GRACE: Duration = Duration::from_secs(1);
/// Twice the largest cluster. A relay covers no further nodes.
const MAX_RELAYED_NODES: usize = 30_000;
/// For a node that has just become needed, and is probably connecting to the relays.
const WHEN_NEW: HeadStart =
    HeadStart { urgent: Duration::from_millis(100), ordinary: Duration::from_secs(3) };
const WHEN_CLOSED: HeadStart =
    HeadStart { urgent: Duration::ZERO, ordinary: Duration::from_secs(3) };
/// An overloaded link still delivers results, and polls would only slow it down.
const WHEN_LATE: HeadStart =
    HeadStart { urgent: Duration::ZERO, ordinary: Duration::from_secs(10) };

/// Batches in a row after which those that can wait get longer pauses, and by which factor. Each
/// batch rewrites the tables of every node.
const PROMPT_BATCHES: u32 = 2;
const BUSY_PAUSE_FACTOR: u32 = 20;

/// Never reused, so that the queued events of a removed relay are ignored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct RelayId(pub(super) u64);

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Event {
    /// A relay has sent changes, or its link has become late or punctual.
    Relayed { relay: RelayId, changes: Changes, is_late: bool },
    /// A relay's link has ended. The next one repeats everything.
    RelayLost { relay: RelayId },
    /// A node has responded directly, or is silent.
    Fetched { node: String, fetch: Fetch, report: Option<ResultReport> },
}

/// After any input, and at [`Sources::poll_timeout`], call [`Sources::poll_updates`] and then run
/// the [`Sources::fetches`].
pub(super) struct Sources {
    needed: BTreeMap<String, Needed>,
    relays: BTreeMap<RelayId, RelayView>,
    added_relays: u64,
    fallback: Fallback,
    plan_at: Option<Duration>,
    /// When each node's [`GRACE`] ends.
    silent_at: BTreeMap<String, Duration>,
    updates: BTreeMap<String, ResultUpdate>,
    last_batch_at: Duration,
    /// Batches since the last quiet time.
    batches: u32,
    /// Whether a service has no task for its traffic, so that no result can wait.
    pub(super) has_unserved: bool,
}

struct Needed {
    node: CheckingNode,
    version: ResultVersion,
    /// When `version` arrived. `None` if it was saved.
    learned_at: Option<Duration>,
    /// `None` while the node is silent.
    current: Option<Arc<ResultReport>>,
}

struct RelayView {
    manager: String,
    is_late: bool,
    nodes: BTreeMap<String, Relayed>,
}

/// Why a relay may have stopped covering a node.
#[derive(Clone, Copy, Debug)]
enum Loss {
    Late,
    RelayClosed,
    NodeClosed,
}

impl Sources {
    pub(super) fn new(seed: u64) -> Sources {
        Sources {
            needed: BTreeMap::new(),
            relays: BTreeMap::new(),
            added_relays: 0,
            fallback: Fallback::new(seed),
            plan_at: None,
            silent_at: BTreeMap::new(),
            updates: BTreeMap::new(),
            last_batch_at: Duration::ZERO,
            batches: 0,
            has_unserved: false,
        }
    }

    pub(super) fn add_relay(&mut self, manager: &str) -> RelayId {
        self.added_relays += 1;
        let relay = RelayId(self.added_relays);
        let view =
            RelayView { manager: manager.to_owned(), is_late: false, nodes: BTreeMap::new() };
        self.relays.insert(relay, view);
        relay
    }

    pub(super) fn remove_relay(&mut self, relay: RelayId, now: Duration) {
        let Some(view) = self.relays.remove(&relay) else { return };
        for id in view.nodes.keys() {
            self.review(id, Loss::RelayClosed, now);
        }
    }

    /// Sets the needed nodes. `saved` returns the version that the data plane has of a new one.
    pub(super) fn handle_needs(
        &mut self,
        nodes: &BTreeMap<String, CheckingNode>,
        saved: impl Fn(&str) -> ResultVersion,
        now: Duration,
    ) {
        for id in self.needed.keys().filter(|id| !nodes.contains_key(*id)) {
            self.fallback.remove(id);
            self.silent_at.remove(id);
            self.updates.remove(id);
        }
        self.needed.retain(|id, _| nodes.contains_key(id));
        self.fallback.needed = nodes.len();
        for (id, &node) in nodes {
            match self.needed.get_mut(id) {
                Some(needed) if needed.node == node => continue,
                Some(needed) => needed.node = node,
                None => {
                    let needed =
                        Needed { node, version: saved(id), learned_at: None, current: None };
                    self.needed.insert(id.clone(), needed);
                    // The data plane may still take it for current, if it was needed a moment ago.
                    self.updates
                        .insert(id.clone(), ResultUpdate { report: None, is_current: false });
                    let known = self.relays.values().filter_map(|view| view.nodes.get(id));
                    if let Some(newest) =
                        known.max_by_key(|relayed| relayed.report.version).cloned()
                    {
                        self.accept_if_newer(id, &newest.report, now);
                    }
                }
            }
            if !self.use_relays(id, now) {
                self.fallback.insert(id, node, WHEN_NEW, now);
            }
        }
    }

    pub(super) fn handle_event(&mut self, event: Event, now: Duration) {
        match event {
            Event::Relayed { relay, changes, is_late } => {
                self.handle_relayed(relay, changes, is_late, now)
            }
            Event::RelayLost { relay } => self.handle_relay_lost(relay, now),
            Event::Fetched { node, fetch, report } => {
                self.handle_fetched(&node, fetch, report, now)
            }
        }
    }

    pub(super) fn handle_timer_delay(&mut self, delay: Duration) {
        self.fallback.handle_timer_delay(delay);
    }

    /// Advances the timers, and returns the changes for the data plane by node ID.
    pub(super) fn poll_updates(&mut self, now: Duration) -> BTreeMap<String, ResultUpdate> {
        let expired = self.silent_at.iter().filter(|(_, end)| **end <= now);
        for id in Vec::from_iter(expired.map(|(id, _)| id.clone())) {
            self.set_silent(&id);
        }
        self.plan_at = self.fallback.plan(now);
        if self.updates.is_empty() || now < self.next_batch_at() {
            return BTreeMap::new();
        }
        if now >= self.last_batch_at + 2 * BUSY_PAUSE_FACTOR * batch_pause(self.needed.len()) {
            self.batches = 0;
        }
        self.batches = self.batches.saturating_add(1);
        self.last_batch_at = now;
        take(&mut self.updates)
    }

    /// `None` while relays cover every node and nothing changes.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        let update_at = (!self.updates.is_empty()).then(|| self.next_batch_at());
        self.silent_at.values().copied().chain(self.plan_at).chain(update_at).min()
    }

    pub(super) fn fetches(&self) -> &BTreeMap<String, Fetch> {
        self.fallback.fetches()
    }

    fn next_batch_at(&self) -> Duration {
        if self.batches == 0 {
            return Duration::ZERO;
        }
        let is_busy = self.needed.len() > MAX_STREAMS && self.batches >= PROMPT_BATCHES;
        let can_wait = is_busy
            && !self.has_unserved
            && self.updates.iter().all(|(id, update)| self.can_wait(id, update));
        let factor = if can_wait { BUSY_PAUSE_FACTOR } else { 1 };
        self.last_batch_at + batch_pause(self.needed.len()) * factor
    }

    /// A failed check and news of a possible primary cannot wait.
    fn can_wait(&self, id: &str, update: &ResultUpdate) -> bool {
        let is_ordinary =
            self.needed.get(id).is_some_and(|needed| needed.node.urgency == Urgency::Ordinary);
        let mut tasks = update.report.iter().flat_map(|report| report.results.values());
        let has_failed =
            |result: &CheckResult| !result.has_passed() && *result != CheckResult::Unknown;
        is_ordinary
            && !tasks.any(|task| {
                [task.main, task.second].iter().any(has_failed)
                    || task.routes.values().any(|passes| !passes)
            })
    }

    fn handle_relayed(&mut self, relay: RelayId, changes: Changes, is_late: bool, now: Duration) {
        let Some(view) = self.relays.get_mut(&relay) else { return };
        for (id, relayed) in &changes {
            view.nodes.remove(id);
            if let Some(relayed) = relayed
                && view.nodes.len() < MAX_RELAYED_NODES
            {
                view.nodes.insert(id.clone(), relayed.clone());
            }
        }
        let mut also_affected = Vec::new();
        if view.is_late != is_late {
            tracing::debug!(
                manager = view.manager,
                is_late,
                "a readiness relay's state has changed"
            );
            view.is_late = is_late;
            also_affected.extend(view.nodes.keys().cloned());
        }
        for (id, relayed) in changes {
            match relayed {
                Some(relayed) => {
                    self.accept_if_newer(&id, &relayed.report, now);
                    self.review(&id, Loss::Late, now);
                }
                None => self.review(&id, Loss::NodeClosed, now),
            }
        }
        for id in also_affected {
            self.review(&id, Loss::Late, now);
        }
    }

    fn handle_relay_lost(&mut self, relay: RelayId, now: Duration) {
        let Some(view) = self.relays.get_mut(&relay) else { return };
        let manager = view.manager.clone();
        for id in take(&mut view.nodes).into_keys() {
            let loss = if id == manager { Loss::NodeClosed } else { Loss::RelayClosed };
            self.review(&id, loss, now);
        }
    }

    fn handle_fetched(
        &mut self,
        id: &str,
        fetch: Fetch,
        report: Option<ResultReport>,
        now: Duration,
    ) {
        if self.fetches().get(id) != Some(&fetch) {
            return tracing::trace!(node = id, "ignored the outcome of a cancelled fetch");
        }
        if fetch.kind == FetchKind::Poll {
            self.fallback.handle_poll_end(id, report.is_some(), now);
        }
        let Some(report) = report else { return self.set_silent(id) };
        let Some(needed) = self.needed.get(id) else { return };
        // A response is newer than all that was known before its request. Its version is lower all
        // the same after a downgrade, or a reboot with an earlier clock.
        let may_be_overtaken = needed.learned_at.is_some_and(|learned| learned > fetch.started);
        if report.version < needed.version && may_be_overtaken {
            tracing::debug!(node = id, "a node has sent older readiness results; asking again");
            self.fallback.remove(id);
            return self.review(id, Loss::RelayClosed, now);
        }
        self.set_current(id, Arc::new(report), now);
        self.use_relays(id, now);
    }

    /// Hands a node to the fallback if it has lost its last relay, or takes it back.
    fn review(&mut self, id: &str, loss: Loss, now: Duration) {
        if self.use_relays(id, now) || self.fallback.contains(id) {
            return;
        }
        let Some(needed) = self.needed.get(id) else { return };
        tracing::debug!(node = id, ?loss, "no relay has a node's current readiness results");
        let head_start = match loss {
            Loss::Late => WHEN_LATE,
            Loss::RelayClosed | Loss::NodeClosed => WHEN_CLOSED,
        };
        self.fallback.insert(id, needed.node, head_start, now);
        match loss {
            Loss::NodeClosed => self.set_silent(id),
            Loss::Late | Loss::RelayClosed => _ = self.silent_at.insert(id.to_owned(), now + GRACE),
        }
    }

    /// Returns whether a relay covers the node.
    fn use_relays(&mut self, id: &str, now: Duration) -> bool {
        let Some(needed) = self.needed.get(id) else { return false };
        let punctual = self.relays.values().filter(|view| !view.is_late);
        let newest = punctual
            .filter_map(|view| view.nodes.get(id))
            .filter(|relayed| !relayed.is_late && relayed.report.version >= needed.version)
            .max_by_key(|relayed| relayed.report.version);
        let Some(newest) = newest else { return false };
        self.set_current(id, Arc::clone(&newest.report), now);
        self.fallback.remove(id);
        true
    }

    /// Newer results count even if they come late, but do not show that the node is alive.
    fn accept_if_newer(&mut self, id: &str, report: &Arc<ResultReport>, now: Duration) {
        if let Some(needed) = self.needed.get(id)
            && report.version > needed.version
        {
            self.accept(id, Arc::clone(report), needed.current.is_some(), now);
        }
    }

    fn set_current(&mut self, id: &str, report: Arc<ResultReport>, now: Duration) {
        self.silent_at.remove(id);
        if self.needed.get(id).is_some_and(|needed| needed.current.as_ref() != Some(&report)) {
            self.accept(id, report, true, now);
        }
    }

    fn accept(&mut self, id: &str, report: Arc<ResultReport>, is_current: bool, now: Duration) {
        let Some(needed) = self.needed.get_mut(id) else { return };
        needed.version = report.version;
        needed.learned_at = Some(now);
        needed.current = is_current.then(|| Arc::clone(&report));
        self.updates.insert(id.to_owned(), ResultUpdate { report: Some(report), is_current });
    }

    fn set_silent(&mut self, id: &str) {
        self.silent_at.remove(id);
        if self.needed.get_mut(id).and_then(|needed| needed.current.take()).is_some() {
            self.updates.entry(id.to_owned()).or_default().is_current = false;
        }
    }
}

#[cfg(test)]
mod tests;
