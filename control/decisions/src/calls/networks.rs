//! Calls on the cluster's networks.
use super::{invalid, not_found, refuse};
use crate::{
    NetworkUser, SubnetError, allocate_subnet, check_network_unneeded, network_of, network_user,
};
use shoal_model::{
    ApplyError, Change, ControlError, ErrorKind, Meta, Network, NodeNetwork, Object, ObjectKind,
    Service, State, Timestamp, docker, requested_ports,
};

/// Creates a network with this id, and chooses its subnets.
pub fn create_network(
    state: &State,
    id: String,
    spec: &docker::NetworkCreateRequest,
) -> Result<Vec<Change>, ControlError> {
    // The case of letters makes no other name: DNS ignores it.
    let same = |other: &Network| other.name().eq_ignore_ascii_case(&spec.name);
    if state.networks.values().any(same) {
        return Err(network_name_taken(&spec.name));
    }
    let ingress = spec.ingress == Some(true);
    if ingress && let Some(other) = state.ingress() {
        let id = other.id.clone();
        return Err(refuse(ErrorKind::AlreadyExists, ApplyError::IngressPresent { id }));
    }
    let (subnet, subnet6) = allocate_subnet(state, spec).map_err(|error| match error {
        SubnetError::Exhausted { .. } | SubnetError::NoCluster => {
            refuse(ErrorKind::FailedPrecondition, error)
        }
        SubnetError::Invalid { .. } | SubnetError::Overlap { .. } => invalid(error),
    })?;
    let meta = Meta::default();
    let network = Network { id, meta, spec: spec.clone(), ingress, subnet, subnet6 };
    Ok(vec![Change::Put(Object::Network(Box::new(network)))])
}

/// Removes a network that no service, task, container or rollback needs.
pub fn remove_network(
    state: &State,
    id: &str,
    now: Timestamp,
) -> Result<Vec<Change>, ControlError> {
    check_unused(state, id, now)?;
    Ok(vec![Change::Delete(ObjectKind::Network, id.to_owned())])
}

/// Opens a network to standalone containers, or closes it to further ones.
pub fn set_attachable(
    state: &State,
    id: &str,
    attachable: bool,
) -> Result<Vec<Change>, ControlError> {
    let network = state.networks.get(id).ok_or_else(|| not_found(ObjectKind::Network, id))?;
    if network.ingress {
        return Err(invalid("the ingress network cannot be attachable: it is for published ports"));
    }
    let mut network = network.clone();
    network.spec.attachable = Some(attachable);
    Ok(vec![Change::Put(Object::Network(Box::new(network)))])
}

fn check_unused(state: &State, id: &str, now: Timestamp) -> Result<(), ControlError> {
    let network = state.networks.get(id).ok_or_else(|| not_found(ObjectKind::Network, id))?;
    let publishes = |s: &&Service| network.ingress && !requested_ports(&s.spec).is_empty();
    if let Some(service) = state.services.values().find(publishes) {
        let text = format!(
            "ingress network cannot be removed because service {} depends on it: {} publishes \
             ports",
            service.id,
            service.name()
        );
        return Err(refuse(ErrorKind::FailedPrecondition, text));
    }
    let name = &network.spec.name;
    let user = match network_user(state, network) {
        None => {
            let unneeded = check_network_unneeded(state, network, now);
            return unneeded.map_err(|error| refuse(ErrorKind::FailedPrecondition, error));
        }
        Some(NetworkUser::Service(service)) => {
            format!("service {}: {} is attached to {name}", service.id, service.name())
        }
        Some(NetworkUser::Task(task)) => {
            format!("task {}: {} is attached to {name}", task.id, task.name)
        }
        Some(NetworkUser::Container(container)) => {
            format!("container {}, which is attached to {name}", container.name)
        }
    };
    // Clients look for "network ID is in use".
    let text = format!("network {id} is in use by {user}");
    Err(refuse(ErrorKind::FailedPrecondition, text))
}

/// Docker's daemon refuses this itself, so the text has no gRPC code.
pub fn network_name_taken(name: &str) -> ControlError {
    let text = format!("network with name {name} already exists");
    ControlError::new(ErrorKind::AlreadyExists, text)
}

/// The network that a service names by its id, its name or a prefix of its id. `None` for a
/// node's own network.
pub fn attached_network<'a>(
    state: &'a State,
    attachment: &docker::NetworkAttachmentConfig,
) -> Result<Option<&'a Network>, ControlError> {
    let target = attachment.target.as_deref().unwrap_or_default();
    let network = match network_of(state, attachment) {
        Some(network) => network,
        None if NodeNetwork::of(attachment).is_some() => return Ok(None),
        None => by_prefix(state, target)?,
    };
    if network.ingress {
        let text =
            format!("Service cannot be explicitly attached to the ingress network {target:?}");
        return Err(invalid(text));
    }
    Ok(Some(network))
}

/// The network whose id has this prefix. Docker's texts.
fn by_prefix<'a>(state: &'a State, prefix: &str) -> Result<&'a Network, ControlError> {
    let from = state.networks.range(prefix.to_owned()..);
    let found: Vec<&Network> =
        from.take_while(|(id, _)| id.starts_with(prefix)).map(|(_, network)| network).collect();
    match &found[..] {
        [network] if !prefix.is_empty() => Ok(network),
        [_, _, ..] if !prefix.is_empty() => Err(invalid(format!(
            "network {prefix} is ambiguous ({} matches found based on ID prefix)",
            found.len()
        ))),
        _ => Err(not_found(ObjectKind::Network, prefix)),
    }
}
