//! A group of waiting tasks, and the best node for its next task.
use super::{
    WaitingGroup,
    node_entries::{NodeEntries, Rank, ServiceIndex},
    order::{Descriptor, Order, Orders},
};
use crate::filters::Filters;
use shoal_model::{State, Task, Timestamp, WaitingTask};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, btree_set},
};

pub(crate) struct Group<'a> {
    pub(crate) service: &'a str,
    pub(crate) version: u64,
    pub(crate) service_index: ServiceIndex,
    pub(crate) tasks: &'a BTreeSet<WaitingTask>,
    pub(crate) filters: Filters,
    /// Tasks that had no turn yet.
    turns: btree_set::Iter<'a, WaitingTask>,
    /// Number of tasks that were placed, or that wait for their volumes.
    done: usize,
    order: usize,
    /// Nodes on which the service fails repeatedly.
    failing: BTreeSet<u32>,
    /// Number of tasks of the service in each branch.
    counts: Vec<u64>,
    /// Number of the service's placements in this call that `counts` includes.
    counted: usize,
    /// Children of each branch, best first; filled when first needed.
    children: BTreeMap<usize, BTreeSet<(u64, Candidate, usize)>>,
    leaves: BTreeMap<usize, Leaf>,
}

/// The best node of a branch, with the number of the service's tasks in the branches that lead to
/// it. Candidates are compared by both, because then they only get worse.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    counts: Vec<u64>,
    rank: Rank,
}

/// The group's view of a leaf.
#[derive(Default)]
struct Leaf {
    /// All nodes before this position (tasks, number) are refused or in `used`.
    fresh: (u64, u32),
    /// Suitable nodes with tasks of the service, or on which it fails repeatedly.
    used: BTreeSet<Rank>,
}

impl<'a> Group<'a> {
    /// `None` if the task or its service was removed.
    pub(crate) fn of(
        state: &'a State,
        group: WaitingGroup<'a>,
        entries: &mut NodeEntries<'a>,
        orders: &mut Orders,
        now: Timestamp,
    ) -> Option<Group<'a>> {
        let WaitingGroup { service, version, tasks } = group;
        let first = state.tasks.get_by_key(&tasks.first()?.id)?;
        let service_index = entries.service_index(state, service, tasks.len());
        let filters = Filters::of(state, first);
        let preferences = Descriptor::all(first.spec.placement.as_ref());
        let number = orders.number(preferences, &filters.requirements, entries);
        let order = orders.get(number);
        let failing: BTreeSet<u32> = state
            .failures
            .failing_nodes(service, version, now)
            .filter_map(|n| entries.find(n))
            .collect();
        let mut group = Group {
            service,
            version,
            service_index,
            tasks,
            filters,
            turns: tasks.iter(),
            done: 0,
            order: number,
            failing,
            counts: vec![0; order.branches()],
            counted: entries.placed(service_index, 0).len(),
            children: BTreeMap::new(),
            leaves: BTreeMap::new(),
        };
        let mut used: BTreeMap<usize, Vec<Rank>> = BTreeMap::new();
        let failing = group.failing.iter().map(|node_index| (*node_index, 0));
        for (node_index, tasks) in entries.spread(service_index).chain(failing) {
            order.path(node_index).for_each(|branch| group.counts[branch] += u64::from(tasks));
            if order.takes(node_index) {
                used.entry(order.leaf(node_index))
                    .or_default()
                    .push(group.rank(node_index, entries));
            }
        }
        for (leaf, ranks) in used {
            let used = ranks.into_iter().collect();
            group.leaves.insert(leaf, Leaf { used, ..Leaf::default() });
        }
        Some(group)
    }

    pub(crate) fn next_task(&mut self, state: &'a State) -> Option<&'a Task> {
        self.turns.find_map(|waiting| state.tasks.get_by_key(&waiting.id))
    }

    /// Records that the task of this turn was dealt with.
    pub(crate) fn end_turn(&mut self) {
        self.done += 1;
    }

    /// Tasks that were not dealt with.
    pub(crate) fn rest(&self, state: &'a State) -> impl Iterator<Item = &'a Task> + use<'a> {
        let tasks = self.tasks.iter().skip(self.done);
        tasks.filter_map(|waiting| state.tasks.get_by_key(&waiting.id))
    }

    /// The best node for the next task. `None` if there is none for the rest of this call.
    pub(crate) fn pick(&mut self, entries: &NodeEntries<'a>, orders: &mut Orders) -> Option<u32> {
        let order = orders.get(self.order);
        // Groups of other versions of the service may have had turns since.
        let placed = entries.placed(self.service_index, self.counted);
        self.counted += placed.len();
        for node_index in placed {
            order.path(*node_index).for_each(|branch| self.counts[branch] += 1);
            // Another version may have other constraints, and tasks on other nodes.
            if order.takes(*node_index) {
                self.add_used(*node_index, order, entries);
            }
        }
        self.best(0, order, entries).map(|candidate| candidate.rank.node_index)
    }

    /// The node with most of the task's volumes among those that are equal to the best one.
    /// `holders` contains the number of volumes on each node.
    pub(crate) fn prefer_volumes(
        &self,
        best: u32,
        holders: &BTreeMap<u32, usize>,
        entries: &NodeEntries<'a>,
        orders: &mut Orders,
    ) -> u32 {
        let order = orders.get(self.order);
        // Everything that ranks before the number of tasks, which need not be exactly even.
        let fitness = |node_index: u32| {
            let rank = self.rank(node_index, entries);
            let counts: Vec<u64> =
                order.path(node_index).map(|branch| self.counts[branch]).collect();
            (rank.failing, rank.of_service, counts)
        };
        let wanted = fitness(best);
        let fit = |node_index: &u32| {
            order.takes(*node_index)
                && entries.has_room(*node_index, self.service_index, &self.filters)
                && fitness(*node_index) == wanted
        };
        let nodes = holders.iter().filter(|(node_index, _)| fit(node_index));
        let nodes =
            nodes.map(|(node_index, has)| (Reverse(*has), entries.tasks(*node_index), *node_index));
        nodes.min().map_or(best, |(_, _, node_index)| node_index)
    }

    pub(crate) fn rank(&self, node_index: u32, entries: &NodeEntries<'_>) -> Rank {
        Rank {
            failing: self.failing.contains(&node_index),
            of_service: entries.of_service(self.service_index, node_index),
            tasks: entries.tasks(node_index),
            node_index,
        }
    }

    fn add_used(&mut self, node_index: u32, order: &Order, entries: &NodeEntries<'_>) {
        let rank = self.rank(node_index, entries);
        self.leaves.entry(order.leaf(node_index)).or_default().used.insert(rank);
    }

    /// The best node of a branch. It is in the child with the fewest tasks of the service; among
    /// equal children, in the one with the best candidate.
    fn best(
        &mut self,
        branch: usize,
        order: &mut Order,
        entries: &NodeEntries<'_>,
    ) -> Option<Candidate> {
        if order.children(branch).is_empty() {
            let rank = self.best_of_leaf(branch, order, entries)?;
            return Some(Candidate { counts: Vec::new(), rank });
        }
        if !self.children.contains_key(&branch) {
            let unseen = Candidate { counts: Vec::new(), rank: Rank::FIRST };
            let all = order.children(branch).iter();
            let all = all.map(|child| (self.counts[*child], unseen.clone(), *child)).collect();
            self.children.insert(branch, all);
        }
        loop {
            let child = self.children.get(&branch)?.first()?.2;
            let count = self.counts[child];
            let now = self.best(child, order, entries);
            let children = self.children.get_mut(&branch)?;
            let first = children.pop_first()?;
            let Some(candidate) = now else { continue };
            let same = (first.0, &first.1) == (count, &candidate);
            if same {
                let counts =
                    std::iter::once(count).chain(candidate.counts.iter().copied()).collect();
                let offer = Candidate { counts, rank: candidate.rank };
                children.insert((count, candidate, child));
                return Some(offer);
            }
            children.insert((count, candidate, child));
        }
    }

    fn best_of_leaf(
        &mut self,
        leaf: usize,
        order: &mut Order,
        entries: &NodeEntries<'_>,
    ) -> Option<Rank> {
        let mut at = self.leaves.entry(leaf).or_default().fresh;
        let fresh = loop {
            let Some((tasks, node_index)) = order.next(leaf, at, entries) else { break None };
            let rank = self.rank(node_index, entries);
            // `used` has the nodes with tasks of the service, and those on which it fails.
            let used = rank.failing || rank.of_service > 0;
            if !used && entries.has_room(node_index, self.service_index, &self.filters) {
                at = (tasks, node_index);
                break Some(rank);
            }
            at = (tasks, node_index + 1);
        };
        self.leaves.entry(leaf).or_default().fresh = at;
        fresh.or_else(|| self.best_used(leaf, entries))
    }

    fn best_used(&mut self, leaf: usize, entries: &NodeEntries<'_>) -> Option<Rank> {
        loop {
            let first = *self.leaves.get(&leaf)?.used.first()?;
            let now = self.rank(first.node_index, entries);
            let refused = !entries.has_room(first.node_index, self.service_index, &self.filters);
            if now == first && !refused {
                return Some(first);
            }
            let used = &mut self.leaves.get_mut(&leaf)?.used;
            used.remove(&first);
            if !refused {
                used.insert(now);
            }
        }
    }
}
