//! Derives events from changes of the cluster's state. Pure.
//!
//! A comparison covers the objects that transactions have touched since the last one. Several
//! changes of an object between two comparisons are one update. An object that was created and
//! removed in between has no event.
use super::event::{Event, Scope};
use crate::convert::{nodes, services};
use shoal_model::{Availability, IdKey, Node, ObjectKind, Role, Service, State, Timestamp};
use std::{collections::BTreeMap, sync::Arc};

/// Kinds of objects that have events.
const KINDS: [ObjectKind; 5] = [
    ObjectKind::Node,
    ObjectKind::Network,
    ObjectKind::Service,
    ObjectKind::Secret,
    ObjectKind::Config,
];

/// Kind and id of an object.
type Key = (ObjectKind, IdKey);

/// The properties of an object on which events depend.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct ObjectSnapshot {
    version: u64,
    created: Timestamp,
    updated: Timestamp,
    name: String,
    labels: BTreeMap<String, String>,
    /// Properties whose old and new values are attributes of an update.
    properties: BTreeMap<&'static str, String>,
}

/// An object as of the last comparison.
#[derive(Clone, Debug)]
enum Recorded {
    /// There may be many services. So this is shared with the state, and a snapshot is made only to
    /// compare it.
    Service(Arc<Service>),
    /// Any other object.
    Other(Box<ObjectSnapshot>),
}

impl Recorded {
    fn snapshot(self) -> ObjectSnapshot {
        let service = match self {
            Recorded::Service(service) => service,
            Recorded::Other(snapshot) => return *snapshot,
        };
        ObjectSnapshot {
            version: service.meta.version,
            created: service.meta.created,
            updated: service.meta.updated,
            name: service.name().to_owned(),
            labels: service
                .spec
                .labels
                .iter()
                .flatten()
                .map(|(k, v)| (k.clone(), v.clone()))
                .collect(),
            properties: service_properties(&service),
        }
    }
}

/// A property that is an attribute even without an old value.
const UPDATE_STATE: &str = "updatestate";

/// All objects as of the last comparison.
#[derive(Debug)]
pub(super) struct ChangeDetector {
    /// Id of the cluster; empty if there is none.
    cluster: String,
    version: u64,
    /// Id of the last known leader.
    leader: Option<String>,
    recorded: BTreeMap<Key, Recorded>,
}

impl ChangeDetector {
    /// Starts with the present state: objects that exist already have no event.
    pub(super) fn new(state: &State, leader: Option<&str>) -> ChangeDetector {
        let recorded = keys(state).filter_map(|key| Some((record(state, &key, leader)?, key)));
        ChangeDetector {
            cluster: id_of(state).to_owned(),
            version: state.version,
            leader: leader.map(str::to_owned),
            recorded: recorded.map(|(recorded, key)| (key, recorded)).collect(),
        }
    }

    /// Whether the last comparison was of this version and with this leader.
    pub(super) fn is_current(&self, version: u64, leader: Option<&str>) -> bool {
        self.version == version && (leader.is_none() || leader == self.leader.as_deref())
    }

    /// Returns the events since the last comparison, ordered by the last change of each object.
    /// `now` is the time of removals and leader changes, which the state does not record.
    pub(super) fn events(
        &mut self,
        state: &State,
        leader: Option<&str>,
        now: Timestamp,
    ) -> Vec<Event> {
        if id_of(state) != self.cluster {
            *self = ChangeDetector::new(state, leader);
            return Vec::new();
        }
        let former = self.leader.clone();
        let leader = leader.or(former.as_deref());
        let (mut order, mut position) = (BTreeMap::new(), 0_usize);
        let mut touch = |key: Key| {
            position += 1;
            order.insert(key, position);
        };
        if leader != former.as_deref() {
            let both = former.iter().map(String::as_str).chain(leader);
            both.for_each(|id| touch((ObjectKind::Node, id.into())));
        }
        match state.touched_since(self.version) {
            Some(touched) => touched
                .filter(|(kind, _)| KINDS.contains(kind))
                .for_each(|(kind, id)| touch((kind, id.into()))),
            // The state does not remember that many changes, or came as a snapshot.
            None => self.recorded.keys().cloned().chain(keys(state)).for_each(touch),
        }
        let mut order: Vec<(Key, usize)> = order.into_iter().collect();
        order.sort_by_key(|(_, position)| *position);
        let events = order.into_iter().filter_map(|(key, _)| {
            let present = record(state, &key, leader);
            let before = match &present {
                Some(present) => self.recorded.insert(key.clone(), present.clone()),
                None => self.recorded.remove(&key),
            };
            event(key, before.map(Recorded::snapshot), present.map(Recorded::snapshot), now)
        });
        let events = events.collect();
        (self.version, self.leader) = (state.version, leader.map(str::to_owned));
        events
    }
}

fn event(
    (kind, id): Key,
    before: Option<ObjectSnapshot>,
    present: Option<ObjectSnapshot>,
    now: Timestamp,
) -> Option<Event> {
    let mut attributes = BTreeMap::new();
    let (action, time, shown) = match (before, present) {
        (Some(before), Some(present)) if before == present => return None,
        (Some(before), Some(present)) => {
            for (property, new) in &present.properties {
                let old = before.properties.get(property);
                if old == Some(new) || (old.is_none() && *property != UPDATE_STATE) {
                    continue;
                }
                attributes.extend(old.map(|old| (format!("{property}.old"), old.clone())));
                attributes.insert(format!("{property}.new"), new.clone());
            }
            // A leader change does not change the node itself.
            let same = before.version == present.version;
            ("update", if same { now } else { present.updated }, present)
        }
        (None, Some(present)) => ("create", present.created, present),
        (Some(before), None) => ("remove", now, before),
        (None, None) => return None,
    };
    let ObjectSnapshot { name, labels, .. } = shown;
    attributes.insert("name".to_owned(), name);
    let (kind, action, id) = (kind.as_str(), action.to_owned(), id.as_str().to_owned());
    Some(Event { kind, action, id, attributes, labels, scope: Scope::Swarm, time })
}

fn id_of(state: &State) -> &str {
    state.cluster.as_ref().map(|cluster| cluster.id.as_str()).unwrap_or_default()
}

/// All objects that have events.
fn keys(state: &State) -> impl Iterator<Item = Key> + '_ {
    let nodes = state.nodes.keys().map(|id| (ObjectKind::Node, id.into()));
    let networks = state.networks.keys().map(|id| (ObjectKind::Network, id.into()));
    let services = state.services.keys().map(|id| (ObjectKind::Service, id.into()));
    let secrets = state.secrets.keys().map(|id| (ObjectKind::Secret, id.into()));
    let configs = state.configs.keys().map(|id| (ObjectKind::Config, id.into()));
    nodes.chain(networks).chain(services).chain(secrets).chain(configs)
}

fn record(state: &State, (kind, id): &Key, leader: Option<&str>) -> Option<Recorded> {
    let id = id.as_str();
    let (meta, name, labels, properties) = match kind {
        ObjectKind::Node => {
            let node = state.nodes.get(id)?;
            let name = match &node.description {
                Some(description) if node.name.is_empty() => &description.hostname,
                _ => &node.name,
            };
            (&node.meta, name.clone(), node.labels.clone(), node_properties(node, leader))
        }
        ObjectKind::Network => {
            let network = state.networks.get(id)?;
            let labels = network.spec.labels.clone().unwrap_or_default();
            let labels = labels.into_iter().collect();
            (&network.meta, network.spec.name.clone(), labels, BTreeMap::new())
        }
        ObjectKind::Service => return state.services.shared(id).cloned().map(Recorded::Service),
        ObjectKind::Secret | ObjectKind::Config => {
            let all = if *kind == ObjectKind::Secret { &state.secrets } else { &state.configs };
            let one = all.get(id).filter(|one| !one.is_hidden())?;
            (&one.meta, one.name.clone(), one.labels.clone(), BTreeMap::new())
        }
        ObjectKind::Cluster | ObjectKind::Task | ObjectKind::Record => return None,
    };
    let (version, created, updated) = (meta.version, meta.created, meta.updated);
    let snapshot = ObjectSnapshot { version, created, updated, name, labels, properties };
    Some(Recorded::Other(snapshot.into()))
}

fn node_properties(node: &Node, leader: Option<&str>) -> BTreeMap<&'static str, String> {
    let availability = match node.availability {
        Availability::Active => "active",
        Availability::Pause => "pause",
        Availability::Drain => "drain",
    };
    let role = if node.role == Role::Manager { "manager" } else { "worker" };
    let state = nodes::node_state(node.status.state).to_string();
    let mut properties = BTreeMap::from([
        ("availability", availability.to_owned()),
        ("role", role.to_owned()),
        ("state", state),
    ]);
    if let Some(status) = nodes::manager_status(node, leader) {
        properties.insert("leader", status.leader.unwrap_or_default().to_string());
        properties.extend(status.reachability.map(|word| ("reachability", word.to_string())));
    }
    properties
}

fn service_properties(service: &Service) -> BTreeMap<&'static str, String> {
    let template = service.spec.task_template.as_ref();
    let image = template.and_then(|t| t.container_spec.as_ref()).and_then(|c| c.image.clone());
    let mode = service.spec.mode.as_ref().and_then(|mode| mode.replicated.as_ref());
    let replicas = mode.and_then(|mode| mode.replicas).map(|replicas| replicas.to_string());
    let status = service.update_status.as_ref();
    let update = status.map(|status| services::update_state(status.state).to_string());
    let properties = [("image", image), ("replicas", replicas), (UPDATE_STATE, update)];
    properties.into_iter().filter_map(|(property, word)| Some((property, word?))).collect()
}

#[cfg(test)]
mod tests;
