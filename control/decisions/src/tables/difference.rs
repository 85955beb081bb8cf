//! Assignments to send: the full one, or the rows that changed since the last one.
use super::{EncodedRows, NodeRows, Tables, versioned_rows::write};
use crate::assignment::{assigned_task, payload};
use shoal_model::{
    ALL_NODES, Row, RowKey, State,
    bugs::{self, Bug},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A node and the last assignment sent to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subscriber {
    node: String,
    base: Option<u64>,
    /// Up to this version there were no further changes for it.
    seen: u64,
    joined: BTreeSet<String>,
    /// Sections that the node has from an earlier session, with their digests.
    known: BTreeMap<String, u64>,
}

impl Subscriber {
    /// A node without an assignment.
    pub fn new(node: impl Into<String>) -> Subscriber {
        let (joined, known) = (BTreeSet::new(), BTreeMap::new());
        Subscriber { node: node.into(), base: None, seen: 0, joined, known }
    }

    /// Sections that the node has from an earlier session. Unchanged ones are not sent again.
    pub fn set_known_sections(&mut self, known: BTreeMap<String, u64>) {
        self.known = known;
    }

    /// Resets a node that has lost its assignment. It gets the full one next.
    pub fn reset(&mut self) {
        self.base = None;
        self.known.clear();
    }
}

/// A [`shoal_model::Difference`] with encoded rows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EncodedDifference {
    /// Generation to which it is applied. `None`: it is the full assignment.
    pub base: Option<u64>,
    /// Generation after it.
    pub generation: u64,
    /// For a full assignment: sections that the node keeps.
    pub kept: Vec<String>,
    /// Rows to remove, before the others are inserted.
    pub gone: Vec<RowKey>,
    /// Rows to insert. Each element contains one or several.
    pub rows: Vec<EncodedRows>,
}

impl Tables {
    /// The next assignment for a node, which then counts as sent. `None` if nothing has changed,
    /// the node is unknown, or the tables are incomplete. The node's own tasks are read from
    /// `state`, which may be newer than the tables.
    pub fn difference(&self, state: &State, to: &mut Subscriber) -> Option<EncodedDifference> {
        if !self.is_complete() || to.base.map(|base| base.max(to.seen)) == Some(self.version) {
            return None;
        }
        let present = |n: &&NodeRows| n.rows.version_of(&RowKey::Node).is_some();
        let Some(own) = self.nodes.get(&to.node).filter(present) else {
            to.reset(); // if it returns, it gets the full assignment
            return None;
        };
        let changed = |base| self.changed(state, to, own, base);
        let part = to.base.filter(|base| *base >= self.origin).and_then(changed);
        let delta = match part {
            Some(part) if part.gone.is_empty() && part.rows.is_empty() => {
                to.seen = self.version;
                return None;
            }
            Some(part) => part,
            None => self.full(state, to, own),
        };
        let known = to.base.is_some_and(|base| base >= own.membership_version);
        if !known && !to.joined.iter().eq(self.joined_by(own)) {
            to.joined = self.joined_by(own).cloned().collect();
        }
        (to.base, to.seen) = (Some(self.version), self.version);
        to.known.clear();
        Some(delta)
    }

    /// Networks of a node, in order: those of its tasks, and the routing mesh's. [`ALL_NODES`]
    /// comes first, if every node may send to this one.
    fn joined_by<'a>(&'a self, own: &'a NodeRows) -> impl Iterator<Item = &'a String> {
        let ingress = self.ingress.as_ref().filter(|id| !own.joined.contains_key(*id));
        let before = move |id: &&String| ingress.is_none_or(|ingress| *id < ingress);
        let (first, rest) = (own.joined.keys(), own.joined.keys());
        let others = bugs::active(Bug::SendAllNetworks).then(|| self.networks.keys());
        let all_nodes = self.networks.get_key_value(ALL_NODES).map(|(key, _)| key);
        let all_nodes = all_nodes.filter(|_| self.has_all_peers(own));
        let first = all_nodes.into_iter().chain(first);
        first
            .take_while(before)
            .chain(ingress)
            .chain(rest.skip_while(before))
            .chain(others.into_iter().flatten())
    }

    fn joins(&self, own: &NodeRows, network: &String) -> bool {
        own.joined.contains_key(network)
            || network == ALL_NODES && self.has_all_peers(own)
            || self.ingress.as_ref() == Some(network)
            || bugs::active(Bug::SendAllNetworks)
    }

    /// Whether a node has a running task on the routing mesh's network, or is a relay.
    fn has_all_peers(&self, own: &NodeRows) -> bool {
        self.ingress.as_ref().is_some_and(|id| own.joined.contains_key(id))
            || own.is_relay
            || bugs::active(Bug::SendAllPeers)
    }

    fn full(&self, state: &State, to: &Subscriber, own: &NodeRows) -> EncodedDifference {
        let mut delta =
            EncodedDifference { generation: self.version, ..EncodedDifference::default() };
        delta.rows.extend(own.rows.all().map(|(_, row)| row.clone()));
        let left_out = |key: &RowKey| {
            bugs::active(Bug::OmitSecretsOnReconnect)
                && !to.known.is_empty()
                && matches!(key, RowKey::Dependency(..))
        };
        let own_rows = own.own_rows.all().filter(|(key, _)| !left_out(key));
        delta.rows.extend(own_rows.filter_map(|(key, _)| encode_own_row(state, key)));
        for id in self.joined_by(own) {
            let Some(network) = self.networks.get(id) else { continue };
            if to.known.get(id) == Some(&network.rows.digest()) {
                delta.kept.push(id.clone());
            } else {
                delta.rows.extend_from_slice(network.rows.chunks());
            }
        }
        delta
    }

    /// The changed rows since `base`. `None` if the node's own rows do not reach back that far.
    fn changed(
        &self,
        state: &State,
        to: &Subscriber,
        own: &NodeRows,
        base: u64,
    ) -> Option<EncodedDifference> {
        let mut delta = EncodedDifference {
            base: Some(base),
            generation: self.version,
            ..EncodedDifference::default()
        };
        let base = base.max(to.seen);
        let membership_changed = own.membership_version > base;
        if membership_changed {
            let left = to.joined.iter().filter(|id| !self.joins(own, id));
            delta.gone.extend(left.cloned().map(RowKey::Network));
        }
        let put = |changed: Vec<(&RowKey, Option<&EncodedRows>)>, delta: &mut EncodedDifference| {
            for (key, row) in changed {
                match row {
                    Some(row) => delta.rows.push(row.clone()),
                    None => delta.gone.push(key.clone()),
                }
            }
        };
        put(own.rows.since(base)?, &mut delta);
        for (key, row) in own.own_rows.since(base)? {
            match row {
                Some(_) => delta.rows.extend(encode_own_row(state, key)),
                None => delta.gone.push(key.clone()),
            }
        }
        // A node may have hundreds of networks, so all of them are checked only if necessary.
        let recent = self.recent.since(base, own.joined.len() + 1);
        let changed: Vec<&String> = match recent {
            Some(recent) => {
                let others = membership_changed.then(|| self.joined_by(own)).into_iter().flatten();
                let others = others.filter(|id| !to.joined.contains(*id));
                let others: Vec<&String> = others.collect();
                let known = recent.into_iter().filter(|id| self.joins(own, id));
                known.filter(|id| !others.contains(id)).chain(others.iter().copied()).collect()
            }
            None => self.joined_by(own).collect(),
        };
        for id in changed {
            let Some(network) = self.networks.get(id) else {
                if to.joined.contains(id) {
                    delta.gone.push(RowKey::Network(id.clone()));
                }
                continue;
            };
            match network.rows.since(base).filter(|_| to.joined.contains(id)) {
                Some(changed) => put(changed, &mut delta),
                None => {
                    if to.joined.contains(id) {
                        delta.gone.push(RowKey::Network(id.clone()));
                    }
                    delta.rows.extend_from_slice(network.rows.chunks());
                }
            }
        }
        Some(delta)
    }
}

/// Encodes a row that only its node gets. `None` if its object is already removed; the next
/// difference removes the row.
fn encode_own_row(state: &State, key: &RowKey) -> Option<EncodedRows> {
    let row = match key {
        RowKey::Task(id) => Row::Task(Box::new(assigned_task(state, state.tasks.get(id)?))),
        RowKey::Dependency(kind, id) => Row::Dependency(Arc::new(payload(state, *kind, id)?)),
        _ => return None,
    };
    Some(write(&row))
}
