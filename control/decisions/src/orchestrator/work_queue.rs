//! Queue of the nodes and services to reconcile, with their due times.
use super::{rebalance, room, shared_network, slots};
use crate::{port_swaps, stale_nodes::update_waits, volumes::is_missing};
use shoal_model::{
    Mode, ObjectKind, PlacementGroup, Service, State, Task, Timestamp,
    bugs::{self, Bug},
};
use std::collections::{BTreeMap, BTreeSet};

/// Something that may need changes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Subject {
    /// A node, which may have been removed.
    Node(String),
    /// A service, which may have been removed.
    Service(String),
    /// All services that are rebalanced. They share a limit.
    Rebalancing,
}

impl Subject {
    pub(super) fn id(&self) -> &str {
        match self {
            Subject::Node(id) | Subject::Service(id) => id,
            Subject::Rebalancing => "",
        }
    }
}

/// Nodes and services to reconcile. A changed object queues:
///
/// ```text
/// a task         its service and group; its node, if the task lives and may be rejected there
/// a service      itself; nodes with its tasks, which it may not allow any more
/// a node         itself, services with tasks there, global services
/// either of them nodes that miss a claimed volume; after a removal all nodes with claims
/// a network      nothing
/// the cluster    everything
/// any of them    the services that are rebalanced, and those whose update waits for something else
/// ```
#[derive(Debug, Default)]
pub(super) struct WorkQueue {
    /// Version of the state in the last call.
    version: Option<u64>,
    /// Time of the last call.
    now: Timestamp,
    nodes: BTreeSet<String>,
    /// Nodes and services that are left of the initial pass.
    all_nodes: BTreeSet<String>,
    all_services: BTreeSet<String>,
    /// Changed tasks whose node need not be processed as a whole.
    changed_tasks: BTreeSet<String>,
    services: BTreeSet<String>,
    rebalancing: bool,
    /// Global services and jobs.
    global: BTreeSet<String>,
    /// Services whose update waits for a daemon, or may wait for room or a network's owner.
    held: BTreeSet<String>,
    /// Tasks that wait for a port of another service's task.
    swapping: BTreeSet<String>,
    /// Services with rebalancing.
    rebalanced: BTreeSet<String>,
    /// Services of placement groups, which each call looks at.
    grouped: BTreeSet<String>,
    /// Services that are balanced together with others. A primary among them waits for their tasks.
    members: BTreeSet<String>,
    /// Nodes with claims on volumes, and those of them on which such a volume is missing.
    claiming: BTreeSet<String>,
    missing_volumes: BTreeSet<String>,
    due: BTreeMap<Subject, Timestamp>,
    times: BTreeSet<(Timestamp, Subject)>,
}

impl WorkQueue {
    pub(super) fn follow(&mut self, state: &State, now: Timestamp) {
        let last = std::mem::replace(&mut self.now, now);
        // If the clock was set back, all times may be too late.
        let followed = self.version.replace(state.version).filter(|_| now >= last);
        let touched = followed.and_then(|version| state.touched_since(version));
        let Some(touched) = touched else { return self.queue_all(state) };
        let touched: BTreeSet<(ObjectKind, &str)> = touched.collect();
        self.rebalancing |= !touched.is_empty();
        if !touched.is_empty() {
            self.services.extend(self.held.iter().cloned());
            for id in std::mem::take(&mut self.swapping) {
                self.touch_task(state, &id);
            }
        }
        let is_removed = |(kind, id): &(ObjectKind, &str)| state.version_of(*kind, id).is_none();
        let mut holders = touched
            .iter()
            .filter(|(kind, _)| matches!(kind, ObjectKind::Service | ObjectKind::Node));
        if holders.clone().any(is_removed) {
            self.nodes.extend(self.claiming.iter().cloned());
        } else if holders.next().is_some() {
            self.nodes.extend(self.missing_volumes.iter().cloned());
        }
        for (kind, id) in touched {
            match kind {
                ObjectKind::Task => self.touch_task(state, id),
                ObjectKind::Service => self.touch_service(state, id),
                ObjectKind::Node => self.touch_node(state, id),
                ObjectKind::Network
                | ObjectKind::Secret
                | ObjectKind::Config
                | ObjectKind::Record => {}
                ObjectKind::Cluster => return self.queue_all(state),
            }
        }
    }

    fn queue_all(&mut self, state: &State) {
        *self = WorkQueue {
            version: self.version,
            now: self.now,
            rebalancing: true,
            ..WorkQueue::default()
        };
        self.all_nodes = state.nodes_with_tasks().map(str::to_owned).collect();
        state.nodes.keys().for_each(|id| self.note_claims(state, id));
        state.tasks.values().for_each(|task| self.note_swap(state, task));
        self.all_nodes.extend(self.claiming.iter().cloned());
        self.all_services = state.services_with_tasks().map(str::to_owned).collect();
        self.all_services.extend(state.services.keys().map(str::to_owned));
        state.services.values().for_each(|service| self.update_lists(state, &service.id));
    }

    fn touch_task(&mut self, state: &State, id: &str) {
        // The removal of a task also records its service as changed.
        let Some(task) = state.tasks.get(id) else { return };
        insert(&mut self.services, &task.service_id);
        self.touch_group(state, &task.service_id);
        self.note_swap(state, task);
        if slots::is_live(task) && !task.status.state.is_terminal() && task.node_id.is_some() {
            insert(&mut self.changed_tasks, id);
        }
    }

    fn touch_group(&mut self, state: &State, service: &str) {
        if !self.members.contains(service) {
            return;
        }
        let own = &state.service_config(service).traffic;
        let is_member = |id: &&String| state.service_config(id).traffic.is_grouped_with(own);
        self.services.extend(self.members.iter().filter(is_member).cloned());
    }

    fn note_swap(&mut self, state: &State, task: &Task) {
        if !port_swaps::holders(state, task).is_empty() {
            insert(&mut self.swapping, &task.id);
        }
    }

    fn touch_service(&mut self, state: &State, id: &str) {
        insert(&mut self.services, id);
        state.spread(&id.into()).for_each(|(node, _)| insert(&mut self.nodes, node.as_str()));
        // Its former group is no longer known.
        let was_member = self.members.contains(id);
        self.update_lists(state, id);
        if was_member || self.members.contains(id) {
            self.services.extend(self.members.iter().cloned());
        }
    }

    /// Updates the sets of global, grouped, held and rebalanced services.
    fn update_lists(&mut self, state: &State, id: &str) {
        let service = state.services.get(id);
        let is_global = |s: &Service| matches!(s.mode(), Mode::Global | Mode::GlobalJob);
        set_member(&mut self.global, id, service.is_some_and(is_global));
        let group = service.and_then(|service| PlacementGroup::of(&service.spec));
        set_member(&mut self.grouped, id, group.is_some());
        set_member(&mut self.members, id, state.service_config(id).traffic.group().is_some());
        let is_held = |s: &Service| {
            update_waits(s).is_some()
                || room::matters(s)
                || s.is_on_probation()
                || shared_network::may_wait(s)
        };
        set_member(&mut self.held, id, service.is_some_and(is_held));
        set_member(
            &mut self.rebalanced,
            id,
            service.is_some_and(|s| rebalance::is_wanted(state, s)),
        );
    }

    fn note_claims(&mut self, state: &State, id: &str) {
        let node = state.nodes.get(id).filter(|node| !node.volume_claims.is_empty());
        let misses = node.is_some_and(|n| n.volume_claims.iter().any(|claim| is_missing(claim, n)));
        set_member(&mut self.claiming, id, node.is_some());
        set_member(&mut self.missing_volumes, id, misses);
    }

    fn touch_node(&mut self, state: &State, id: &str) {
        self.note_claims(state, id);
        insert(&mut self.nodes, id);
        if bugs::active(Bug::IgnoreNodeChanges) {
            return;
        }
        state.tasks_of_node(id).for_each(|task| insert(&mut self.services, &task.service_id));
        self.services.extend(self.global.iter().cloned());
    }

    /// Queues the subjects whose time has come.
    pub(super) fn queue_due(&mut self, now: Timestamp) {
        while let Some((at, _)) = self.times.first()
            && *at <= now
            && let Some((_, subject)) = self.times.pop_first()
        {
            self.due.remove(&subject);
            self.put(subject);
        }
    }

    pub(super) fn put(&mut self, subject: Subject) {
        match subject {
            Subject::Node(id) => drop(self.nodes.insert(id)),
            Subject::Service(id) => drop(self.services.insert(id)),
            Subject::Rebalancing => self.rebalancing = true,
        }
    }

    /// Takes all nodes that a change affects, and nodes of the initial pass with about `most` tasks
    /// together.
    pub(super) fn take_nodes(&mut self, state: &State, most: usize) -> BTreeSet<String> {
        let mut nodes = std::mem::take(&mut self.nodes);
        take(&mut self.all_nodes, &mut nodes, most, |id, left| {
            state.tasks_of_node(id).take(left).count()
        });
        nodes
    }

    pub(super) fn take_changed_tasks(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed_tasks)
    }

    /// Takes services in the same way. The initial pass over services begins after that over nodes.
    pub(super) fn take_services(&mut self, state: &State, most: usize) -> BTreeSet<String> {
        let mut services = std::mem::take(&mut self.services);
        if self.all_nodes.is_empty() {
            take(&mut self.all_services, &mut services, most, |id, left| {
                state.tasks_of_service(id).take(left).count()
            });
        }
        services
    }

    /// Takes the request to rebalance, once the initial pass is complete.
    pub(super) fn take_rebalancing(&mut self) -> bool {
        self.is_complete() && std::mem::take(&mut self.rebalancing) && !self.rebalanced.is_empty()
    }

    /// Whether the initial pass is complete.
    pub(super) fn is_complete(&self) -> bool {
        self.all_nodes.is_empty() && self.all_services.is_empty()
    }

    pub(super) fn rebalanced(&self) -> BTreeSet<String> {
        self.rebalanced.clone()
    }

    pub(super) fn grouped(&self) -> &BTreeSet<String> {
        &self.grouped
    }

    pub(super) fn is_empty(&self) -> bool {
        self.is_complete() && self.nodes.is_empty() && self.services.is_empty() && !self.rebalancing
    }

    /// Sets the time at which a subject may need changes without a change of the state.
    pub(super) fn set_due(&mut self, subject: &Subject, at: Option<Timestamp>) {
        if self.due.get(subject).copied() == at {
            return;
        }
        if let Some(before) = self.due.remove(subject) {
            self.times.remove(&(before, subject.clone()));
        }
        if let Some(at) = at {
            self.due.insert(subject.clone(), at);
            self.times.insert((at, subject.clone()));
        }
    }

    pub(super) fn next_due(&self) -> Option<Timestamp> {
        self.times.first().map(|(at, _)| *at)
    }
}

/// Moves entries from `all` to `to`, at least one, until their cost reaches `most`. Each costs 1
/// plus `cost`, which need not count beyond its second argument.
fn take(
    all: &mut BTreeSet<String>,
    to: &mut BTreeSet<String>,
    most: usize,
    cost: impl Fn(&str, usize) -> usize,
) {
    let mut left = most.max(1);
    while left > 0
        && let Some(id) = all.pop_first()
    {
        left = left.saturating_sub(1 + cost(&id, left));
        to.insert(id);
    }
    if bugs::active(Bug::QueueFirstOnly) {
        all.clear();
    }
}

fn insert(set: &mut BTreeSet<String>, id: &str) {
    if !set.contains(id) {
        set.insert(id.to_owned());
    }
}

fn set_member(set: &mut BTreeSet<String>, id: &str, kept: bool) {
    if kept {
        insert(set, id);
    } else {
        set.remove(id);
    }
}

#[cfg(test)]
mod tests;
