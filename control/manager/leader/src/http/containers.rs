//! What nodes report of their single containers. Each node's report is a record, so that the next
//! leader has all routes and guards before it has heard from any node.
use super::{Http, stored::CONTAINERS};
use crate::{edit, error::status_of};
use shoal_model::{
    AttachmentRequest, Change, ContainerAttachment, MAX_RECORD_SIZE, Node, Object, Role, State,
};
use shoal_routes::{
    Container, ContainerHost, MAX_REPORT_BYTES, MAX_REPORTED, Problem, RouteTable, RunState,
    split_routed_id,
};
use std::collections::BTreeMap;
use tonic::Status;

/// Length of a container's id, hexadecimal digits.
const ID: usize = 64;
/// Characters of a container's name that are kept.
const MAX_NAME: usize = 253;

impl Http {
    /// Replaces what is known of a node's containers.
    pub(crate) async fn receive_containers(&self, node: &str, json: &[u8]) -> Result<(), Status> {
        let reported = read(json).map_err(Status::invalid_argument)?;
        let change = |state: &State| match state.nodes.get(node) {
            Some(own) if !reported.is_empty() => {
                let before = CONTAINERS.bytes(state, node).map(parse).unwrap_or_default();
                CONTAINERS.put(state, node, &settled(reported.clone(), &before, own, state.version))
            }
            _ => Ok(CONTAINERS.remove(state, node)),
        };
        edit::records(&self.store, change).await.map_err(|error| status_of(&error))
    }
}

fn read(json: &[u8]) -> Result<Vec<Container>, String> {
    let too_large = || "the report of containers is too large".to_owned();
    if json.len() > MAX_REPORT_BYTES {
        return Err(too_large());
    }
    let mut all: Vec<Container> = serde_json::from_slice(json)
        .map_err(|error| format!("cannot read the report of containers: {error}"))?;
    if all.len() > MAX_REPORTED {
        return Err(too_large());
    }
    for one in &mut all {
        let is_id = one.endpoint.len() == ID && one.endpoint.bytes().all(|b| b.is_ascii_hexdigit());
        if !is_id || !one.name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b)) {
            return Err("a container's id or name is not valid".to_owned());
        }
        one.name.truncate(MAX_NAME);
        one.since = u64::MAX;
    }
    // It is stored with the fields that it has left out.
    let fits = serde_json::to_vec(&all).is_ok_and(|stored| stored.len() < MAX_RECORD_SIZE);
    fits.then_some(all).ok_or_else(too_large)
}

pub(super) fn parse(stored: &[u8]) -> Vec<Container> {
    serde_json::from_slice(stored)
        .inspect_err(|error| tracing::error!(%error, "cannot read a stored report of containers"))
        .unwrap_or_default()
}

/// A report with what the leader knows better.
fn settled(mut all: Vec<Container>, before: &[Container], node: &Node, now: u64) -> Vec<Container> {
    let before: BTreeMap<_, _> = before.iter().map(|one| (&one.name, one)).collect();
    for one in &mut all {
        let known = before.get(&one.name).filter(|known| known.labels == one.labels);
        one.since = known.map_or(now, |known| known.since);
        // A restarted daemon begins all health checks anew.
        if let Some(known) = known.filter(|known| known.started == one.started)
            && (known.state, one.state) == (RunState::Serving, RunState::Starting)
        {
            one.state = RunState::Serving;
        }
        let attached = node.attachments.iter().find(|at| at.container == one.endpoint);
        let is_on = |id: &String| {
            attached.is_some_and(|own| own.networks.iter().any(|at| at.network_id == *id))
        };
        for network in &mut one.networks {
            network.overlay.take_if(|id| !is_on(id));
        }
    }
    all
}

/// The nodes that have reports, each with its JSON in place of its containers.
pub(super) fn hosts(state: &State) -> Vec<(ContainerHost, Vec<u8>)> {
    let all = CONTAINERS.all(state).into_iter().filter_map(|(node, report)| {
        let node = state.nodes.get(node)?;
        let host = ContainerHost {
            id: node.id.clone(),
            hostname: node.hostname().to_owned(),
            is_manager: node.role == Role::Manager,
            is_lost: !node.is_alive(),
            containers: Vec::new(),
        };
        Some((host, report.to_vec()))
    });
    all.collect()
}

/// The changes by which just the routed containers on bridges have addresses on `ingress`, and by which
/// the reports of removed nodes go.
pub(super) fn changes(state: &State, table: Option<&RouteTable>) -> Vec<Change> {
    let mut wanted: BTreeMap<&str, BTreeMap<&str, &str>> = BTreeMap::new();
    let all = table.into_iter().flat_map(|table| &table.containers);
    for (id, one) in all.filter(|(id, _)| split_routed_id(id).is_some()) {
        wanted.entry(&one.node).or_default().insert(id, &one.name);
    }
    let of_nodes = state.nodes.values().filter_map(|node| {
        let mut lacking = wanted.remove(node.id.as_str()).unwrap_or_default();
        let mut attachments = node.attachments.clone();
        attachments.retain_mut(|at| {
            split_routed_id(&at.container).is_none()
                || lacking.remove(at.container.as_str()).map(|n| at.name = n.to_owned()).is_some()
        });
        attachments.extend(lacking.into_iter().filter_map(|(id, name)| {
            let network_id = state.ingress()?.id.clone();
            Some(ContainerAttachment {
                container: id.to_owned(),
                name: name.to_owned(),
                requests: vec![AttachmentRequest { network_id, ..AttachmentRequest::default() }],
                ..ContainerAttachment::default()
            })
        }));
        (attachments != node.attachments)
            .then(|| Change::Put(Object::Node(Box::new(Node { attachments, ..node.clone() }))))
    });
    let orphans =
        CONTAINERS.all(state).into_iter().filter(|(node, _)| !state.nodes.contains_key(*node));
    of_nodes.chain(orphans.flat_map(|(node, _)| CONTAINERS.remove(state, node))).collect()
}

/// The routed containers that have got no address.
pub(super) fn problems(state: &State) -> Vec<Problem> {
    let all = state.nodes.values().flat_map(|n| n.attachments.iter().map(move |at| (n, at)));
    let failed =
        all.filter(|(_, at)| !at.err.is_empty() && split_routed_id(&at.container).is_some());
    Vec::from_iter(failed.map(|(node, at)| Problem {
        origin: format!("{}/{}", node.hostname(), at.name),
        what: format!("no proxy reaches it: {}; put it on an attachable overlay", at.err),
    }))
}
