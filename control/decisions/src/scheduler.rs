//! Assigns a node to each waiting task.
//!
//! Waiting tasks form groups, one for each service and version of its template. Groups are served
//! in turn, one task each, the one that waits longest first. So neither a large group nor one that
//! fits on no node delays the others. Each task gets the best node that its [`Filters`] accept: by
//! the spread preferences, then by [`Rank`], which includes its site's distance ([`Affinity`]).
//! But the current copy of a volume decides before all
//! that ([`Volumes`]). The scheduler does not check all nodes for each task; see
//! `docs/design/orchestration.md`.
//!
//! Within one call tasks are only added to nodes. So a refusal stays a refusal, and ranks only get
//! worse. All orders here depend on that: an entry is a lower bound, and is corrected when it comes
//! first.
mod candidates;
mod group;
mod known_sites;
mod node_entries;
mod order;
mod successors;
mod volumes;

use crate::{
    filters::{Filters, Refusals, load_for},
    sites::{Affinity, SitePreference},
    stale_nodes::StaleNodes,
    volumes::{Placement, Volumes, local_volumes},
};
use group::Group;
use known_sites::KnownSites;
use node_entries::{NodeEntries, ServiceIndex};
use order::{Layouts, Orders};
use shoal_model::{
    Change, Node, Object, State, Task, TaskState, TaskStatus, Timestamp, WaitingTask,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use volumes::VolumeHolders;

pub(crate) use candidates::candidates;
pub use order::Descriptor;

/// Maximum number of changes in one call; the rest follow in the next. Such a call takes about 20
/// ms, during which the state is locked.
pub const MAX_PLACED: usize = 10_000;

/// Assigns a node to each waiting task, or records why there is none.
pub fn schedule(state: &State, now: Timestamp) -> Vec<Change> {
    Scheduler::default().schedule(state, now)
}

/// The scheduler with memory of its last calls. It tries refused tasks again only after a change
/// that may make room for them. Until then their explanation may be outdated.
#[derive(Debug, Default)]
pub struct Scheduler {
    explained: BTreeMap<(String, u64), Explained>,
    /// Refused preassigned tasks by id, with [`State::capacity_version`] at that time.
    refused: BTreeMap<String, u64>,
    layouts: Layouts,
    sites: KnownSites,
}

/// A group whose tasks all have a complete explanation.
#[derive(PartialEq, Debug)]
struct Explained {
    room: u64,
    tasks: usize,
    first: Option<WaitingTask>,
    last: Option<WaitingTask>,
}

impl Explained {
    fn of(state: &State, tasks: &BTreeSet<WaitingTask>) -> Explained {
        let (first, last) = (tasks.first().cloned(), tasks.last().cloned());
        Explained { room: state.capacity_version(), tasks: tasks.len(), first, last }
    }
}

impl Scheduler {
    /// Like [`schedule`], with at most [`MAX_PLACED`] changes. If no task can be placed, it only
    /// checks each waiting group once.
    pub fn schedule(&mut self, state: &State, now: Timestamp) -> Vec<Change> {
        self.at_most(MAX_PLACED, state, now)
    }

    fn at_most(&mut self, max_changes: usize, state: &State, now: Timestamp) -> Vec<Change> {
        let mut preassigned = self.preassigned(state);
        let mut groups = self.groups(state);
        let sites = std::mem::take(&mut self.sites);
        if preassigned.is_empty() && groups.is_empty() {
            return Vec::new();
        }
        let mut call = Call {
            state,
            now,
            max_changes,
            entries: NodeEntries::of(state),
            orders: Orders::of(state, std::mem::take(&mut self.layouts)),
            holders: VolumeHolders::default(),
            volumes: Volumes::of(state),
            affinity: Affinity::of(state),
            sites,
            in_place: BTreeSet::new(),
            changes: Vec::new(),
        };
        self.hold_back(&mut call, &mut preassigned, &mut groups);
        call.discount_predecessors(&groups);
        preassigned.retain(|task| !call.confirm(task) && !call.assign_in_place(task));
        let unplaced = call.place(groups);
        for task in unplaced.iter().flat_map(|group| group.rest(state)) {
            call.assign_in_place(task);
        }
        for task in preassigned {
            if call.explain_preassigned(task) {
                self.refused.insert(task.id.clone(), state.capacity_version());
            }
        }
        for group in &unplaced {
            if call.explain(group) {
                let key = (group.service.to_owned(), group.version);
                self.explained.insert(key, Explained::of(state, group.tasks));
            }
        }
        if call.is_full() {
            self.sites = call.sites;
        }
        self.layouts = call.orders.layouts();
        call.changes
    }

    /// Takes out the tasks that wait for a node's daemon, and explains that.
    fn hold_back(
        &mut self,
        call: &mut Call<'_>,
        preassigned: &mut Vec<&Task>,
        groups: &mut Vec<WaitingGroup<'_>>,
    ) {
        let state = call.state;
        let stale = StaleNodes::of(state);
        preassigned.retain(|task| {
            let Some(reason) = stale.holds_start(state, task) else { return true };
            if call.set_explanation(task, &reason) {
                self.refused.insert(task.id.clone(), state.capacity_version());
            }
            false
        });
        groups.retain(|group| {
            let tasks = || group.tasks.iter().filter_map(|w| state.tasks.get_by_key(&w.id));
            let reason = tasks().next().and_then(|first| stale.holds_start(state, first));
            let Some(reason) = reason else { return true };
            if tasks().filter(|task| !call.set_explanation(task, &reason)).count() == 0 {
                let key = (group.service.to_owned(), group.version);
                self.explained.insert(key, Explained::of(state, group.tasks));
            }
            false
        });
    }

    fn preassigned<'a>(&mut self, state: &'a State) -> Vec<&'a Task> {
        let waiting = state.preassigned();
        let tasks: Vec<&Task> =
            waiting.iter().filter_map(|w| state.tasks.get_by_key(&w.id)).collect();
        let room = state.capacity_version();
        let known: BTreeSet<&str> = tasks.iter().map(|t| t.id.as_str()).collect();
        self.refused.retain(|id, at| *at == room && known.contains(id.as_str()));
        tasks.into_iter().filter(|t| !self.refused.contains_key(&t.id)).collect()
    }

    /// Groups that may be placed or explained, longest waiting first.
    fn groups<'a>(&mut self, state: &'a State) -> Vec<WaitingGroup<'a>> {
        let mut old = std::mem::take(&mut self.explained);
        let mut groups = Vec::new();
        for (service, version, tasks) in state.waiting() {
            let key = (service.to_owned(), version);
            match old.remove(&key) {
                Some(explained) if explained == Explained::of(state, tasks) => {
                    self.explained.insert(key, explained);
                }
                _ => groups.push(WaitingGroup { service, version, tasks }),
            }
        }
        groups.sort_by_key(|group| {
            (group.tasks.first().map(|w| w.created), group.service, group.version)
        });
        if state.sites().are_several() {
            // A caller can only follow a callee that has a node. The sort is stable.
            groups.sort_by_cached_key(|group| self.sites.has_callees(state, group.service));
        }
        groups
    }
}

/// Waiting tasks of one service and version.
#[derive(Clone, Copy)]
struct WaitingGroup<'a> {
    service: &'a str,
    version: u64,
    tasks: &'a BTreeSet<WaitingTask>,
}

struct Call<'a> {
    state: &'a State,
    now: Timestamp,
    max_changes: usize,
    entries: NodeEntries<'a>,
    orders: Orders,
    holders: VolumeHolders<'a>,
    volumes: Volumes<'a>,
    affinity: Affinity<'a>,
    sites: KnownSites,
    /// Ids of the tasks that got their predecessor's room.
    in_place: BTreeSet<&'a str>,
    changes: Vec<Change>,
}

impl<'a> Call<'a> {
    fn is_full(&self) -> bool {
        self.changes.len() >= self.max_changes
    }

    /// Assigns a preassigned task to its node. `false` if the node refuses it.
    fn confirm(&mut self, task: &Task) -> bool {
        if self.is_full() {
            return false;
        }
        let Some(node_index) = task.node_id.as_deref().and_then(|n| self.entries.find(n)) else {
            return false;
        };
        let filters = Filters::of(self.state, task);
        let service = self.entries.service_index(self.state, &task.service_id, 1);
        if self.entries.refusal(node_index, service, &filters).is_some() {
            return false;
        }
        tracing::debug!(
            task = task.id,
            node = task.node_id.as_deref(),
            hostname = self.entries.get(node_index).0.hostname(),
            reason = "the task was created for this node",
            "assigning a task to a node"
        );
        self.assign(
            task,
            node_index,
            service,
            &filters,
            "scheduler confirmed task can run on preassigned node",
        );
        true
    }

    /// Places tasks in turn. Returns groups with a task that no node can take.
    fn place(&mut self, groups: Vec<WaitingGroup<'a>>) -> Vec<Group<'a>> {
        let mut turns: VecDeque<Group<'a>> = VecDeque::new();
        let mut unplaced = Vec::new();
        let mut groups = groups.into_iter();
        while !self.is_full() {
            // The first turn of each group comes before the second of any.
            let group = match groups.next() {
                Some(group) => {
                    let sites = self.site_preference(group.service);
                    Group::of(
                        self.state,
                        group,
                        sites,
                        &mut self.entries,
                        &mut self.orders,
                        self.now,
                    )
                }
                None if turns.is_empty() => break,
                None => turns.pop_front(),
            };
            let Some(mut group) = group else { continue };
            let Some(task) = group.next_task(self.state) else { continue };
            let placement = self.volumes.placement(task);
            if self.stays_in_place(task, &placement, &mut group) {
                group.end_turn();
                turns.push_back(group);
                continue;
            }
            let node_index = match &placement {
                Placement::Anywhere => self.best(&mut group, task),
                Placement::Preferably(nodes) => {
                    self.best_of(nodes, &mut group).or_else(|| self.best(&mut group, task))
                }
                Placement::On(nodes, _) => self.best_of(nodes, &mut group),
                Placement::Waits(_) => None,
            };
            match (node_index, placement) {
                (Some(node_index), placement) => {
                    self.log_choice(task, node_index, &group, &placement);
                    let message = "scheduler assigned task to node";
                    self.assign(task, node_index, group.service_index, &group.filters, message);
                    self.volumes.place(task, self.entries.get(node_index).0);
                }
                (None, Placement::Anywhere | Placement::Preferably(_)) => {
                    unplaced.push(group);
                    continue;
                }
                // Other tasks of the group may have their volumes elsewhere. If this call has taken
                // the node's room, the next one explains that.
                (None, Placement::On(..) | Placement::Waits(_)) => {
                    if let Some(wait) = self.volumes.wait(task) {
                        self.set_explanation(task, &wait.to_string());
                    }
                }
            }
            group.end_turn();
            turns.push_back(group);
        }
        unplaced
    }

    fn site_preference(&mut self, service: &str) -> Option<SitePreference> {
        if !self.state.sites().are_several() {
            return None;
        }
        self.sites.preference(self.state, &mut self.affinity, service)
    }

    /// The counts are the node's before it gets the task.
    fn log_choice(
        &self,
        task: &Task,
        node_index: u32,
        group: &Group<'a>,
        placement: &Placement<'_>,
    ) {
        if !tracing::enabled!(tracing::Level::DEBUG) {
            return;
        }
        let node = self.entries.get(node_index).0;
        let rank = group.rank(node_index, &self.entries);
        let reason = match placement {
            Placement::On(..) => "the node has the task's volumes",
            Placement::Preferably(nodes) if nodes.iter().any(|other| other.id == node.id) => {
                "the node has the task's files, or suits the services that share its volumes"
            }
            _ if group.prefers_sites() => {
                "best eligible node by spread preferences, recent failures, sites and task counts"
            }
            _ => "best eligible node by spread preferences, recent failures and task counts",
        };
        tracing::debug!(
            task = task.id,
            node = node.id,
            hostname = node.hostname(),
            service_tasks = rank.of_service,
            all_tasks = rank.tasks,
            recent_failures = rank.failing,
            site = node.site.as_ref().map(|site| site.id.0),
            reason,
            "assigning a task to a node"
        );
    }

    /// The best of all nodes. Among equal ones it is that with most of the task's volumes.
    fn best(&mut self, group: &mut Group<'a>, task: &Task) -> Option<u32> {
        let best = group.pick(&self.entries, &mut self.orders)?;
        let volumes = local_volumes(self.state, task);
        if volumes.is_empty() {
            return Some(best);
        }
        let holders = self.holders.of(&volumes, &self.entries);
        Some(group.prefer_volumes(best, &holders, &self.entries, &mut self.orders))
    }

    /// The best of these nodes that takes a task of the group.
    fn best_of(&mut self, nodes: &[&Node], group: &mut Group<'a>) -> Option<u32> {
        // Only the best of all follows the spread preferences.
        let best = group.pick(&self.entries, &mut self.orders)?;
        let (entries, service) = (&self.entries, group.service_index);
        let nodes = nodes.iter().filter_map(|node| entries.find(&node.id));
        let fit = nodes.filter(|node| entries.refusal(*node, service, &group.filters).is_none());
        fit.min_by_key(|node| (*node != best, group.rank(*node, entries)))
    }

    fn assign(
        &mut self,
        task: &Task,
        node_index: u32,
        service: ServiceIndex,
        filters: &Filters,
        message: &str,
    ) {
        let (node, load) = self.entries.get(node_index);
        let load = load_for(self.state, task, node, load);
        let task = Task {
            id: task.id.clone(),
            replaces: task.replaces.clone(),
            expectation: task.expectation.clone(),
            empty_volumes: task.empty_volumes.clone(),
            kept_files: task.kept_files.clone(),
            service_id: task.service_id.clone(),
            node_id: Some(node.id.clone()),
            spec: task.spec.clone(),
            name: task.name.clone(),
            status: TaskStatus {
                state: TaskState::Assigned,
                since: self.now,
                message: message.to_owned(),
                err: String::new(),
                cause: None,
                container: None,
            },
            networks: task.networks.clone(),
            assigned_generic_resources: filters.generic.claim(node, &load),
            host_ports: filters.host_ports.clone(),
            host_addresses: filters.host_addresses.clone(),
            ..*task
        };
        self.entries.add(node_index, service, &task);
        if let Some(site) = &node.site
            && self.entries.add_site(service, site.id)
        {
            self.affinity.place(&task.service_id, site.id);
        }
        self.changes.push(Change::Put(Object::Task(task.into())));
    }

    /// Explains why a preassigned task's node refuses it. Returns whether the state already has the
    /// explanation.
    fn explain_preassigned(&mut self, task: &Task) -> bool {
        // The orchestrator handles tasks whose node was removed.
        let Some(node_index) = task.node_id.as_deref().and_then(|n| self.entries.find(n)) else {
            return true;
        };
        let filters = Filters::of(self.state, task);
        let service = self.entries.service_index(self.state, &task.service_id, 1);
        let mut refusals = Refusals::default();
        match self.entries.refusal(node_index, service, &filters) {
            Some(refusal) => refusals.count(refusal),
            // The node has room, but this call is full.
            None => return false,
        }
        self.set_explanation(task, &refusals.to_string())
    }

    /// Explains why no node takes the group's remaining tasks. Returns whether the state already
    /// has the explanation for all of them.
    fn explain(&mut self, group: &Group<'a>) -> bool {
        let mut refusals = Refusals::default();
        for node_index in self.entries.all() {
            if let Some(refusal) =
                self.entries.refusal(node_index, group.service_index, &group.filters)
            {
                refusals.count(refusal);
            }
        }
        let err = refusals.no_suitable_node();
        let mut known = true;
        for task in group.rest(self.state) {
            if self.in_place.contains(task.id.as_str()) {
                known = false;
                continue;
            }
            let wait = self.volumes.wait(task).map(|wait| wait.to_string());
            known &= self.set_explanation(task, wait.as_deref().unwrap_or(&err));
            if self.is_full() {
                break;
            }
        }
        known
    }

    /// Returns whether the state already has the explanation. If not, it is added to the changes,
    /// unless the call is full.
    fn set_explanation(&mut self, task: &Task, err: &str) -> bool {
        if task.status.err == err {
            return true;
        }
        if !self.is_full() {
            tracing::debug!(task = task.id, reason = err, "cannot place a task");
            let mut task = task.clone();
            err.clone_into(&mut task.status.err);
            self.changes.push(Change::Put(Object::Task(task.into())));
        }
        false
    }
}

#[cfg(test)]
mod naive;
#[cfg(test)]
mod tests;
