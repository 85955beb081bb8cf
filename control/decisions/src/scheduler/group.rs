//! A group of waiting tasks, and the best node for its next task.
use super::{
    WaitingGroup,
    node_entries::{NodeEntries, Rank, ServiceIndex},
    order::{Descriptor, Key, Order, Orders},
};
use crate::{filters::Filters, sites::SitePreference};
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
    parts: BTreeMap<usize, Part>,
    /// `None` if all sites are alike.
    sites: Option<Box<SiteOrder>>,
}

/// The best node of a branch, with the number of the service's tasks in the branches that lead to
/// it. Candidates are compared by both, because then they only get worse.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    counts: Vec<u64>,
    rank: Rank,
}

struct SiteOrder {
    preference: SitePreference,
    /// The sites' slots, nearest first.
    slots: Vec<u8>,
}

impl SiteOrder {
    fn of(preference: SitePreference, order: &Order) -> SiteOrder {
        let mut slots = Vec::from_iter((0..).take(order.slots()));
        slots.sort_by_key(|slot| preference.of_slot(*slot));
        SiteOrder { preference, slots }
    }
}

/// The group's view of a part of a leaf.
#[derive(Default)]
struct Part {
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
        sites: Option<SitePreference>,
        entries: &mut NodeEntries<'a>,
        orders: &mut Orders,
        now: Timestamp,
    ) -> Option<Group<'a>> {
        let WaitingGroup { service, version, tasks } = group;
        let first = state.tasks.get_by_key(&tasks.first()?.id)?;
        let service_index = entries.service_index(state, service, tasks.len());
        let filters = Filters::of(state, first);
        let key = Key {
            preferences: Descriptor::all(first.spec.placement.as_ref()),
            requirements: filters.requirements.clone(),
            is_by_site: sites.is_some(),
        };
        let number = orders.number(key, entries);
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
            parts: BTreeMap::new(),
            sites: sites.map(|preference| Box::new(SiteOrder::of(preference, order))),
        };
        let mut used: BTreeMap<usize, Vec<Rank>> = BTreeMap::new();
        let failing = group.failing.iter().map(|node_index| (*node_index, 0));
        for (node_index, tasks) in entries.spread(service_index).chain(failing) {
            order.path(node_index).for_each(|branch| group.counts[branch] += u64::from(tasks));
            if order.takes(node_index) {
                used.entry(order.part(node_index))
                    .or_default()
                    .push(group.rank(node_index, entries));
            }
        }
        for (part, ranks) in used {
            let used = ranks.into_iter().collect();
            group.parts.insert(part, Part { used, ..Part::default() });
        }
        Some(group)
    }

    pub(crate) fn prefers_sites(&self) -> bool {
        self.sites.is_some()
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
        // Data comes before the site, and the number of tasks need not be exactly even.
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
        let nodes = nodes.map(|(node_index, has)| (Reverse(*has), self.rank(*node_index, entries)));
        nodes.min().map_or(best, |(_, rank)| rank.node_index)
    }

    pub(crate) fn rank(&self, node_index: u32, entries: &NodeEntries<'_>) -> Rank {
        let distance = |sites: &SiteOrder| sites.preference.of_node(entries.get(node_index).0);
        Rank {
            failing: self.failing.contains(&node_index),
            distance: self.sites.as_deref().map_or(0, distance),
            of_service: entries.of_service(self.service_index, node_index),
            tasks: entries.tasks(node_index),
            node_index,
        }
    }

    fn add_used(&mut self, node_index: u32, order: &Order, entries: &NodeEntries<'_>) {
        let rank = self.rank(node_index, entries);
        self.parts.entry(order.part(node_index)).or_default().used.insert(rank);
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

    /// Looks at a farther site only if the nearer ones have no node on which the service works.
    fn best_of_leaf(
        &mut self,
        leaf: usize,
        order: &mut Order,
        entries: &NodeEntries<'_>,
    ) -> Option<Rank> {
        if self.sites.is_none() {
            return self.best_of_part(order.part_of(leaf, 0), order, entries);
        }
        let mut best: Option<Rank> = None;
        for position in 0..order.slots() {
            let sites = self.sites.as_ref()?;
            let slot = sites.slots[position];
            if best
                .is_some_and(|best| !best.failing && best.distance < sites.preference.of_slot(slot))
            {
                break;
            }
            let of_site = self.best_of_part(order.part_of(leaf, slot), order, entries);
            best = best.into_iter().chain(of_site).min();
        }
        best
    }

    fn best_of_part(
        &mut self,
        part: usize,
        order: &mut Order,
        entries: &NodeEntries<'_>,
    ) -> Option<Rank> {
        let mut at = self.parts.entry(part).or_default().fresh;
        let fresh = loop {
            let Some((tasks, node_index)) = order.next(part, at, entries) else { break None };
            let rank = self.rank(node_index, entries);
            // `used` has the nodes with tasks of the service, and those on which it fails.
            let used = rank.failing || rank.of_service > 0;
            if !used && entries.has_room(node_index, self.service_index, &self.filters) {
                at = (tasks, node_index);
                break Some(rank);
            }
            at = (tasks, node_index + 1);
        };
        self.parts.entry(part).or_default().fresh = at;
        fresh.or_else(|| self.best_used(part, entries))
    }

    fn best_used(&mut self, part: usize, entries: &NodeEntries<'_>) -> Option<Rank> {
        loop {
            let first = *self.parts.get(&part)?.used.first()?;
            let now = self.rank(first.node_index, entries);
            let refused = !entries.has_room(first.node_index, self.service_index, &self.filters);
            if now == first && !refused {
                return Some(first);
            }
            let used = &mut self.parts.get_mut(&part)?.used;
            used.remove(&first);
            if !refused {
                used.insert(now);
            }
        }
    }
}
