//! Nodes with their loads during one call.
use crate::{
    filters::{Filters, Refusal},
    sites::SiteSet,
};
use shoal_model::{IdKey, Load, Node, SiteId, State, Task};
use std::{borrow::Cow, collections::BTreeMap};

/// Rank of a node for a task, best first: the service does not fail there, nearest site, fewest
/// tasks of the service, fewest tasks, lowest id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Rank {
    pub(crate) failing: bool,
    /// By the service's [`SitePreference`](crate::sites::SitePreference); 0 without one.
    pub(crate) distance: u16,
    pub(crate) of_service: u32,
    pub(crate) tasks: u64,
    /// Number of the node, in order of ids.
    pub(crate) node_index: u32,
}

impl Rank {
    /// Before all others.
    pub(crate) const FIRST: Rank =
        Rank { failing: false, distance: 0, of_service: 0, tasks: 0, node_index: 0 };
}

/// Nodes by number.
pub(crate) struct NodeEntries<'a> {
    entries: Vec<(&'a Node, Cow<'a, Load>)>,
    /// Their ids.
    ids: Vec<IdKey>,
    /// Number of tasks on each node that only wait for their successors.
    leaving: BTreeMap<u32, u64>,
    spreads: Vec<Spread>,
    services: BTreeMap<IdKey, ServiceIndex>,
}

/// A service whose spread has been read in this call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServiceIndex(usize);

/// Tasks of one service by node.
pub(crate) struct Spread {
    task_counts: TaskCounts,
    /// Tasks that only wait for their successors, and are left out of these counts.
    leaving: BTreeMap<u32, u64>,
    /// Nodes of the tasks placed in this call, in order.
    placed: Vec<u32>,
    /// Their sites.
    sites: SiteSet,
}

/// Number of tasks on each node.
enum TaskCounts {
    /// Only nodes with tasks.
    Sparse(BTreeMap<u32, u32>),
    /// All nodes.
    Dense(Vec<u32>),
}

/// The array is used if more than one node of this number has tasks.
const DENSE_FROM_SHARE: usize = 16;

impl TaskCounts {
    fn of(counts: Vec<(u32, u32)>, expected: usize, entries: usize) -> TaskCounts {
        if counts.len().max(expected) <= entries / DENSE_FROM_SHARE {
            return TaskCounts::Sparse(counts.into_iter().collect());
        }
        let mut all = vec![0; entries];
        counts.into_iter().for_each(|(node_index, tasks)| all[node_index as usize] = tasks);
        TaskCounts::Dense(all)
    }

    fn get(&self, node_index: u32) -> u32 {
        match self {
            TaskCounts::Sparse(counts) => counts.get(&node_index).copied().unwrap_or(0),
            TaskCounts::Dense(all) => all.get(node_index as usize).copied().unwrap_or(0),
        }
    }

    fn add(&mut self, node_index: u32) {
        match self {
            TaskCounts::Sparse(counts) => *counts.entry(node_index).or_default() += 1,
            TaskCounts::Dense(all) => all[node_index as usize] += 1,
        }
    }

    fn remove(&mut self, node_index: u32) {
        let left = self.get(node_index).saturating_sub(1);
        match self {
            TaskCounts::Sparse(counts) if left == 0 => drop(counts.remove(&node_index)),
            TaskCounts::Sparse(counts) => drop(counts.insert(node_index, left)),
            TaskCounts::Dense(all) => all[node_index as usize] = left,
        }
    }

    fn nonzero(&self) -> Box<dyn Iterator<Item = (u32, u32)> + '_> {
        match self {
            TaskCounts::Sparse(counts) => {
                Box::new(counts.iter().map(|(node_index, tasks)| (*node_index, *tasks)))
            }
            TaskCounts::Dense(all) => {
                Box::new((0..).zip(all.iter().copied()).filter(|(_, tasks)| *tasks > 0))
            }
        }
    }
}

impl<'a> NodeEntries<'a> {
    pub(crate) fn of(state: &'a State) -> NodeEntries<'a> {
        let mut loads = state.loads().peekable();
        let mut load = |node: &Node| {
            // Both are in order of ids. Loads without a node belong to removed nodes.
            while loads.next_if(|(id, _)| *id < node.id.as_str()).is_some() {}
            let found = loads.next_if(|(id, _)| *id == node.id.as_str());
            found.map_or_else(|| Cow::Owned(Load::default()), |(_, load)| Cow::Borrowed(load))
        };
        let entries = state.nodes.values().map(|node| (node, load(node))).collect();
        let ids = state.nodes.keys().map(IdKey::from).collect();
        NodeEntries {
            entries,
            ids,
            leaving: BTreeMap::new(),
            spreads: Vec::new(),
            services: BTreeMap::new(),
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = u32> + use<> {
        // More nodes would not fit into memory.
        0..u32::try_from(self.entries.len()).unwrap_or(u32::MAX)
    }

    pub(crate) fn find(&self, node: &str) -> Option<u32> {
        u32::try_from(self.ids.binary_search(&node.into()).ok()?).ok()
    }

    pub(crate) fn get(&self, node_index: u32) -> (&'a Node, &Load) {
        let (node, load) = &self.entries[node_index as usize];
        (node, load)
    }

    pub(crate) fn tasks(&self, node_index: u32) -> u64 {
        let leaving = self.leaving.get(&node_index).copied().unwrap_or(0);
        self.entries[node_index as usize].1.tasks.saturating_sub(leaving)
    }

    /// Leaves a task of the service out of the node's rank, but not out of its limits.
    pub(crate) fn discount(&mut self, node_index: u32, service: ServiceIndex) {
        let spread = &mut self.spreads[service.0];
        spread.task_counts.remove(node_index);
        *spread.leaving.entry(node_index).or_default() += 1;
        *self.leaving.entry(node_index).or_default() += 1;
    }

    /// The tasks that count towards the service's limit for each node.
    pub(crate) fn replicas(&self, service: ServiceIndex, node_index: u32) -> u64 {
        let leaving = self.spreads[service.0].leaving.get(&node_index).copied().unwrap_or(0);
        u64::from(self.of_service(service, node_index)) + leaving
    }

    /// Reads the spread of a service, once in a call. `expected` is the number of tasks that may be
    /// placed.
    pub(crate) fn service_index(
        &mut self,
        state: &State,
        service: &str,
        expected: usize,
    ) -> ServiceIndex {
        let service = IdKey::from(service);
        if let Some(service_index) = self.services.get(&service) {
            return *service_index;
        }
        // Both are in order of ids. Each search begins where the last one ended, with doubling
        // steps. So it is fast for few nodes and for all.
        let mut rest = &self.ids[..];
        let mut task_counts = Vec::new();
        for (node, tasks) in state.spread(&service) {
            let mut step = 1;
            while rest.get(step).is_some_and(|id| id < node) {
                rest = &rest[step..];
                step *= 2;
            }
            let window = &rest[..rest.len().min(step + 1)];
            rest = &rest[window.partition_point(|id| id < node)..];
            let at = self.ids.len() - rest.len();
            let found = rest.first() == Some(node);
            task_counts.extend(u32::try_from(at).ok().filter(|_| found).map(|at| (at, tasks)));
        }
        let task_counts = TaskCounts::of(task_counts, expected, self.entries.len());
        let service_index = ServiceIndex(self.spreads.len());
        self.spreads.push(Spread {
            task_counts,
            leaving: BTreeMap::new(),
            placed: Vec::new(),
            sites: SiteSet::default(),
        });
        self.services.insert(service, service_index);
        service_index
    }

    pub(crate) fn of_service(&self, service: ServiceIndex, node_index: u32) -> u32 {
        self.spreads[service.0].task_counts.get(node_index)
    }

    /// Nodes with tasks of the service, and their number.
    pub(crate) fn spread(&self, service: ServiceIndex) -> impl Iterator<Item = (u32, u32)> {
        self.spreads[service.0].task_counts.nonzero()
    }

    /// Nodes of the service's tasks placed in this call, without the first `from`.
    pub(crate) fn placed(&self, service: ServiceIndex, from: usize) -> &[u32] {
        self.spreads[service.0].placed.get(from..).unwrap_or_default()
    }

    /// Why the node cannot take a task of the service; `None` if it can.
    pub(crate) fn refusal(
        &self,
        node_index: u32,
        service: ServiceIndex,
        filters: &Filters,
    ) -> Option<Refusal> {
        let (node, load) = self.get(node_index);
        filters.refusal(node, load, || self.replicas(service, node_index))
    }

    /// Whether a suitable node has room for a task of the service.
    pub(crate) fn has_room(
        &self,
        node_index: u32,
        service: ServiceIndex,
        filters: &Filters,
    ) -> bool {
        let (node, load) = self.get(node_index);
        filters.has_room(node, load, || self.replicas(service, node_index))
    }

    /// Notes the site of a placed task. Returns whether it is the service's first there in this call.
    pub(crate) fn add_site(&mut self, service: ServiceIndex, site: SiteId) -> bool {
        let sites = &mut self.spreads[service.0].sites;
        let is_first = !sites.contains(site);
        sites.insert(site);
        is_first
    }

    pub(crate) fn add(&mut self, node_index: u32, service: ServiceIndex, task: &Task) {
        self.entries[node_index as usize].1.to_mut().add(task);
        let spread = &mut self.spreads[service.0];
        spread.task_counts.add(node_index);
        spread.placed.push(node_index);
    }
}
