//! Single containers on networks of the cluster. Their nodes request the addresses here, and the
//! allocator assigns them.
use crate::{
    edit,
    error::{from_store, status_of},
};
use shoal_model::{
    AttachmentRequest, ContainerAttachment, GUEST_PREFIX, GUEST_SUFFIX, NetAddresses, Network,
    Node, Role, State, is_guest,
};
use shoal_store::{Store, StoreError};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;
use tonic::Status;

/// Length of a container's id, hexadecimal digits.
const ID: usize = 64;

/// Maximum number of a node's containers on networks of the cluster. They are in the node's object,
/// which is written as a whole.
const MAX_CONTAINERS: usize = 1_000;

/// Maximum size of a container's networks and aliases, bytes.
const MAX_REQUEST: usize = 4 << 10;

/// How long a node waits for the addresses.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Connects a container of the node to the requested networks and no others. Returns its addresses.
pub(super) async fn attach(
    store: &Store,
    node: &str,
    request: &[u8],
) -> Result<Vec<NetAddresses>, Status> {
    if request.len() > MAX_REQUEST {
        let text = "the container has too many networks and aliases";
        return Err(Status::invalid_argument(text));
    }
    let wanted: ContainerAttachment = serde_json::from_slice(request)
        .map_err(|e| Status::invalid_argument(format!("cannot read the container: {e}")))?;
    store.read(|state| check(state, node, &wanted))?;
    edit::node(store, node, |node| set(node, &wanted)).await.map_err(refused)?;
    if wanted.requests.is_empty() {
        return Ok(Vec::new());
    }
    let reason = match timeout(TIMEOUT, allocated(store, node, &wanted.container)).await {
        Ok(Ok(addresses)) => return Ok(addresses),
        Ok(Err(refusal)) => refusal,
        Err(_) => Status::deadline_exceeded("the managers assigned no addresses in time"),
    };
    edit::node(store, node, |node| give_up(node, &wanted.container)).await.map_err(refused)?;
    Err(reason)
}

/// Disconnects all containers of the node.
pub(super) async fn detach_all(store: &Store, node: &str) -> Result<(), Status> {
    edit::node(store, node, |node| node.attachments.clear()).await.map_err(refused)
}

/// A network by its id or name.
pub(super) fn find(store: &Store, name: &str) -> Option<Network> {
    store.read(|state| state.networks.get(name).or_else(|| state.network_named(name)).cloned())
}

fn refused(error: StoreError) -> Status {
    status_of(&from_store(error))
}

fn check(state: &State, node: &str, wanted: &ContainerAttachment) -> Result<(), Status> {
    let ContainerAttachment { container, requests, .. } = wanted;
    let digits = container.strip_suffix(GUEST_SUFFIX).unwrap_or(container);
    if container.len() != ID || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(Status::invalid_argument(format!("{container:?} is not a container ID")));
    }
    if requests.is_empty() {
        return Ok(());
    }
    if is_guest(container) {
        check_guest(state, node, wanted)?;
    }
    let mut networks = BTreeSet::new();
    for AttachmentRequest { network_id, .. } in requests {
        let Some(network) = state.networks.get(network_id) else {
            return Err(Status::not_found(format!("network {network_id} not found")));
        };
        if network.ingress || network.spec.attachable != Some(true) && !is_guest(container) {
            let text = format!("network {} not manually attachable", network.name());
            return Err(Status::permission_denied(text));
        }
        if !networks.insert(network_id) {
            let text = format!("network {} is requested twice", network.name());
            return Err(Status::invalid_argument(text));
        }
    }
    let same = |at: &ContainerAttachment| at.container == *container;
    // All nodes know the container by its id.
    let mut others = state.nodes.values().filter(|other| other.id != node);
    if let Some(other) = others.find(|other| other.attachments.iter().any(same)) {
        let text = format!("node {} has a container with the same id", other.id);
        return Err(Status::already_exists(text));
    }
    let present = state.nodes.get(node).map(|node| node.attachments.as_slice()).unwrap_or_default();
    if present.len() >= MAX_CONTAINERS && !present.iter().any(same) {
        return Err(Status::failed_precondition(format!(
            "this node already has {MAX_CONTAINERS} standalone containers on networks of the swarm"
        )));
    }
    Ok(())
}

/// A guest needs no attachable network, and policies trust its name. So only a manager has guests.
fn check_guest(state: &State, node: &str, wanted: &ContainerAttachment) -> Result<(), Status> {
    if state.nodes.get(node).is_none_or(|node| node.role != Role::Manager)
        || !wanted.name.starts_with(GUEST_PREFIX)
    {
        return Err(Status::permission_denied("only managers admit guests"));
    }
    let mut all = state.nodes.values().flat_map(|node| &node.attachments);
    match all.any(|at| {
        is_guest(&at.container) && at.name == wanted.name && at.container != wanted.container
    }) {
        true => Err(Status::already_exists(format!(
            "{} exists: revoke it, or choose another name",
            wanted.name
        ))),
        false => Ok(()),
    }
}

/// Replaces what a container requests. It keeps its addresses until the allocator has seen that.
fn set(node: &mut Node, wanted: &ContainerAttachment) {
    let present = node.attachments.iter().position(|at| at.container == wanted.container);
    let before = present.map(|index| node.attachments.remove(index));
    if !wanted.requests.is_empty() {
        let networks = before.map(|before| before.networks).unwrap_or_default();
        node.attachments.push(ContainerAttachment {
            networks,
            err: String::new(),
            ..wanted.clone()
        });
    }
}

/// Withdraws what a container requests besides the addresses that it already has.
fn give_up(node: &mut Node, container: &str) {
    for at in node.attachments.iter_mut().filter(|at| at.container == container) {
        at.err.clear();
        let has = |at: &NetAddresses| AttachmentRequest {
            network_id: at.network_id.clone(),
            v4: Some(at.v4),
            aliases: at.aliases.clone(),
        };
        at.requests = at.networks.iter().map(has).collect();
    }
    node.attachments.retain(|at| at.container != container || !at.networks.is_empty());
}

/// Waits until the allocator has assigned the addresses of a container, or cannot.
async fn allocated(
    store: &Store,
    node: &str,
    container: &str,
) -> Result<Vec<NetAddresses>, Status> {
    let mut versions = store.watch();
    loop {
        versions.borrow_and_update();
        let present = store.read(|state| {
            let mut all = state.nodes.get(node)?.attachments.iter();
            all.find(|at| at.container == container).cloned()
        });
        let Some(present) = present else {
            return Err(Status::aborted("the container was disconnected meanwhile"));
        };
        if present.is_allocated() {
            return Ok(present.networks);
        }
        if !present.err.is_empty() {
            return Err(Status::failed_precondition(present.err));
        }
        if versions.changed().await.is_err() {
            return Err(Status::unavailable("the manager is stopping"));
        }
    }
}
