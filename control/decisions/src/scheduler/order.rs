//! Nodes grouped by spread preferences, each leaf in order of load. Groups of tasks with the same
//! preferences, constraints, platforms and drivers share one order.
use super::node_entries::NodeEntries;
use crate::filters::{NodeRequirements, takes_tasks};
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

/// Preferences and requirements.
type Key = (Vec<Descriptor>, Arc<NodeRequirements>);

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

    pub(crate) fn number(
        &mut self,
        preferences: Vec<Descriptor>,
        requirements: &Arc<NodeRequirements>,
        entries: &NodeEntries<'_>,
    ) -> usize {
        let Orders { orders, numbers, before } = self;
        *numbers.entry((preferences, requirements.clone())).or_insert_with_key(|key| {
            let known = before.known.remove(key);
            let layout = known.unwrap_or_else(|| Layout::of(&key.0, &key.1, entries).into());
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
    /// Leaf of each node, and whether the node is suitable.
    leaves: Vec<(usize, bool)>,
    /// Suitable nodes with their leaf.
    takers: Vec<(usize, u32)>,
}

#[derive(Default, Debug)]
struct Branch {
    parent: Option<usize>,
    children: Vec<usize>,
}

impl Layout {
    fn of(
        preferences: &[Descriptor],
        requirements: &NodeRequirements,
        entries: &NodeEntries<'_>,
    ) -> Layout {
        let (mut branches, mut leaves) = (vec![Branch::default()], Vec::new());
        let mut by_value: BTreeMap<(usize, &str), usize> = BTreeMap::new();
        let mut takers = Vec::new();
        for node_index in entries.all() {
            let (node, _) = entries.get(node_index);
            let mut at = 0;
            for preference in preferences {
                at = *by_value.entry((at, preference.value(node))).or_insert_with(|| {
                    let child = branches.len();
                    branches[at].children.push(child);
                    branches.push(Branch { parent: Some(at), ..Branch::default() });
                    child
                });
            }
            let takes = takes_tasks(node) && requirements.refusal(node).is_none();
            leaves.push((at, takes));
            takers.extend(takes.then_some((at, node_index)));
        }
        takers.sort_unstable();
        Layout { branches, leaves, takers }
    }
}

/// A layout with its nodes in order of load.
pub(crate) struct Order {
    layout: Arc<Layout>,
    /// Suitable nodes of each leaf by (tasks, number). The number of tasks may be outdated;
    /// [`Order::next`] corrects it.
    nodes: Vec<BTreeSet<(u64, u32)>>,
}

impl Order {
    fn of(layout: Arc<Layout>, entries: &NodeEntries<'_>) -> Order {
        let mut nodes = vec![BTreeSet::new(); layout.branches.len()];
        for leaf in layout.takers.chunk_by(|a, b| a.0 == b.0) {
            // Building a set at once is faster than inserting.
            nodes[leaf[0].0] = leaf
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

    pub(crate) fn leaf(&self, node_index: u32) -> usize {
        self.layout.leaves[node_index as usize].0
    }

    /// Whether the node is suitable, apart from its load.
    pub(crate) fn takes(&self, node_index: u32) -> bool {
        self.layout.leaves[node_index as usize].1
    }

    /// The node's leaf and all branches above it.
    pub(crate) fn path(&self, node_index: u32) -> impl Iterator<Item = usize> + '_ {
        std::iter::successors(Some(self.leaf(node_index)), |at| self.layout.branches[*at].parent)
    }

    /// The first node of a leaf from position `from` on, by (tasks, number).
    pub(crate) fn next(
        &mut self,
        leaf: usize,
        from: (u64, u32),
        entries: &NodeEntries<'_>,
    ) -> Option<(u64, u32)> {
        let nodes = &mut self.nodes[leaf];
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
