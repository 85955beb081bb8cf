//! Nodes grouped by spread preferences, each leaf in order of load. Groups of tasks with the same
//! preferences, constraints, platforms and drivers share one order.
//!
//! For services that prefer some sites, each leaf has a **part** for each site. Otherwise the whole
//! leaf is one part.
use super::node_entries::NodeEntries;
use crate::{
    filters::{NodeRequirements, takes_tasks},
    sites::site_slot,
};
use shoal_model::{Node, State, docker};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A label over whose values tasks are spread.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Descriptor {
    /// Label of the node, given by the user.
    Node(String),
    /// Label of the node's daemon.
    Engine(String),
}

impl Descriptor {
    /// Most preferences of a service. Each is a level of recursion. More are refused; of a service
    /// that an earlier version has stored, only the first count.
    pub const MAX_LEVELS: usize = 64;

    /// Reads `node.labels.KEY` or `engine.labels.KEY`.
    pub fn parse(text: &str) -> Option<Descriptor> {
        let after = |prefix: &str| {
            let head = text.get(..prefix.len())?;
            let key = &text[prefix.len()..];
            (head.eq_ignore_ascii_case(prefix) && !key.is_empty()).then(|| key.to_owned())
        };
        let node = after("node.labels.").map(Descriptor::Node);
        node.or_else(|| after("engine.labels.").map(Descriptor::Engine))
    }

    /// The preferences of a placement, most important first.
    pub(crate) fn all(placement: Option<&docker::TaskSpecPlacement>) -> Vec<Descriptor> {
        let preferences = placement.and_then(|p| p.preferences.as_deref()).unwrap_or_default();
        let text = |p: &docker::TaskSpecPlacementPreferences| {
            Descriptor::parse(p.spread.as_ref()?.spread_descriptor.as_deref()?)
        };
        preferences.iter().filter_map(text).take(Self::MAX_LEVELS).collect()
    }

    /// The node's value of the label. Nodes without it are one branch.
    pub(crate) fn value<'n>(&self, node: &'n Node) -> &'n str {
        let value = match self {
            Descriptor::Node(key) => node.labels.get(key),
            Descriptor::Engine(key) => {
                node.description.as_ref().and_then(|d| d.engine_labels.get(key))
            }
        };
        value.map_or("", String::as_str)
    }
}

/// Layouts that are kept for the next call. Usually there are no more kinds of preferences and
/// constraints at a time; further ones are rebuilt in each call.
const MAX_LAYOUTS: usize = 16;

/// What a layout depends on.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Key {
    pub(crate) preferences: Vec<Descriptor>,
    pub(crate) requirements: Arc<NodeRequirements>,
    pub(crate) is_by_site: bool,
}

/// Layouts of the last call. They are valid until a node changes.
#[derive(Debug, Default)]
pub(crate) struct Layouts {
    /// [`State::nodes_version`] for which they were built.
    nodes_version: u64,
    known: BTreeMap<Key, Arc<Layout>>,
}

/// Orders of a call, one for each combination of preferences and requirements.
pub(crate) struct Orders {
    orders: Vec<Order>,
    numbers: BTreeMap<Key, usize>,
    before: Layouts,
}

impl Orders {
    pub(crate) fn of(state: &State, mut before: Layouts) -> Orders {
        if before.nodes_version != state.nodes_version() {
            before = Layouts { nodes_version: state.nodes_version(), known: BTreeMap::new() };
        }
        Orders { orders: Vec::new(), numbers: BTreeMap::new(), before }
    }

    /// Layouts for the next call.
    pub(crate) fn layouts(self) -> Layouts {
        let Orders { orders, numbers, before } = self;
        let known = numbers.into_iter().map(|(key, n)| (key, orders[n].layout.clone()));
        Layouts { nodes_version: before.nodes_version, known: known.take(MAX_LAYOUTS).collect() }
    }

    pub(crate) fn number(&mut self, key: Key, entries: &NodeEntries<'_>) -> usize {
        let Orders { orders, numbers, before } = self;
        *numbers.entry(key).or_insert_with_key(|key| {
            let known = before.known.remove(key);
            let layout = known.unwrap_or_else(|| Layout::of(key, entries).into());
            orders.push(Order::of(layout, entries));
            orders.len() - 1
        })
    }

    pub(crate) fn get(&mut self, number: usize) -> &mut Order {
        &mut self.orders[number]
    }
}

/// Tree of branches. Branch 0 is the root; branches without children are leaves.
#[derive(Debug)]
pub(crate) struct Layout {
    branches: Vec<Branch>,
    /// By the nodes' numbers.
    positions: Vec<Position>,
    /// Parts of each leaf, one for each slot of a site.
    slots: usize,
    /// Suitable nodes with their part.
    takers: Vec<(usize, u32)>,
}

#[derive(Clone, Copy, Debug)]
struct Position {
    leaf: usize,
    slot: u8,
    is_suitable: bool,
}

impl Position {
    fn part(self, slots: usize) -> usize {
        self.leaf * slots + usize::from(self.slot)
    }
}

#[derive(Default, Debug)]
struct Branch {
    parent: Option<usize>,
    children: Vec<usize>,
}

impl Layout {
    fn of(key: &Key, entries: &NodeEntries<'_>) -> Layout {
        let mut branches = vec![Branch::default()];
        let mut positions = Vec::new();
        let mut by_value: BTreeMap<(usize, &str), usize> = BTreeMap::new();
        for node_index in entries.all() {
            let (node, _) = entries.get(node_index);
            let mut at = 0;
            for preference in &key.preferences {
                at = *by_value.entry((at, preference.value(node))).or_insert_with(|| {
                    let child = branches.len();
                    branches[at].children.push(child);
                    branches.push(Branch { parent: Some(at), ..Branch::default() });
                    child
                });
            }
            positions.push(Position {
                leaf: at,
                slot: if key.is_by_site { site_slot(node) } else { 0 },
                is_suitable: takes_tasks(node) && key.requirements.refusal(node).is_none(),
            });
        }
        let slots = 1 + positions.iter().map(|at| usize::from(at.slot)).max().unwrap_or(0);
        let suitable = positions.iter().zip(entries.all()).filter(|(at, _)| at.is_suitable);
        let mut takers =
            Vec::from_iter(suitable.map(|(at, node_index)| (at.part(slots), node_index)));
        takers.sort_unstable();
        Layout { branches, positions, slots, takers }
    }
}

/// A layout with its nodes in order of load.
pub(crate) struct Order {
    layout: Arc<Layout>,
    /// Suitable nodes of each part by (tasks, number). The number of tasks may be outdated;
    /// [`Order::next`] corrects it.
    nodes: Vec<BTreeSet<(u64, u32)>>,
}

impl Order {
    fn of(layout: Arc<Layout>, entries: &NodeEntries<'_>) -> Order {
        let mut nodes = vec![BTreeSet::new(); layout.branches.len() * layout.slots];
        for part in layout.takers.chunk_by(|a, b| a.0 == b.0) {
            // Building a set at once is faster than inserting.
            nodes[part[0].0] = part
                .iter()
                .map(|(_, node_index)| (entries.tasks(*node_index), *node_index))
                .collect();
        }
        Order { layout, nodes }
    }

    pub(crate) fn branches(&self) -> usize {
        self.layout.branches.len()
    }

    pub(crate) fn children(&self, branch: usize) -> &[usize] {
        &self.layout.branches[branch].children
    }

    /// The number of parts in each leaf.
    pub(crate) fn slots(&self) -> usize {
        self.layout.slots
    }

    pub(crate) fn part(&self, node_index: u32) -> usize {
        self.position(node_index).part(self.layout.slots)
    }

    /// The part of a leaf for a site's slot.
    pub(crate) fn part_of(&self, leaf: usize, slot: u8) -> usize {
        Position { leaf, slot, is_suitable: true }.part(self.layout.slots)
    }

    fn position(&self, node_index: u32) -> Position {
        self.layout.positions[node_index as usize]
    }

    /// Whether the node is suitable, apart from its load.
    pub(crate) fn takes(&self, node_index: u32) -> bool {
        self.position(node_index).is_suitable
    }

    /// The node's leaf and all branches above it.
    pub(crate) fn path(&self, node_index: u32) -> impl Iterator<Item = usize> + '_ {
        std::iter::successors(Some(self.position(node_index).leaf), |at| {
            self.layout.branches[*at].parent
        })
    }

    /// The first node of a part from position `from` on, by (tasks, number).
    pub(crate) fn next(
        &mut self,
        part: usize,
        from: (u64, u32),
        entries: &NodeEntries<'_>,
    ) -> Option<(u64, u32)> {
        let nodes = &mut self.nodes[part];
        loop {
            let entry @ (tasks, node_index) = *nodes.range(from..).next()?;
            let now = entries.tasks(node_index);
            if now == tasks {
                return Some(entry);
            }
            nodes.remove(&entry);
            nodes.insert((now, node_index));
        }
    }
}
