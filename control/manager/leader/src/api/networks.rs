//! Creates and removes networks.
use crate::{
    Manager,
    api::validate,
    clock,
    error::{from_store, invalid, not_found, refuse},
};
use shoal_common::boxed;
use shoal_decisions::{
    NetworkUser, SubnetError, allocate_subnet, check_network_unneeded, network_user,
};
use shoal_identity::id;
use shoal_model::{
    ApplyError, Change, ControlError, ErrorKind, Meta, Network, Object, ObjectKind, Service, State,
    docker, requested_ports,
};
use shoal_store::StoreError;

/// Maximum number of attempts to find a subnet for a network. Each failed attempt means that
/// another network was created meanwhile.
const MAX_ATTEMPTS: usize = 20;

impl Manager {
    /// Creates an overlay network and returns its id.
    #[boxed]
    pub async fn create_network(
        &self,
        spec: docker::NetworkCreateRequest,
    ) -> Result<String, ControlError> {
        validate::network(&spec)?;
        for attempt in 1.. {
            let network = self.store().read(|state| new_network(state, &spec))?;
            let id = network.id.clone();
            let change = Change::Put(Object::Network(Box::new(network)));
            match self.store().propose(vec![change]).await {
                Ok(_) => return Ok(id),
                // Two networks created at the same moment choose the same subnet, and the store
                // refuses the second.
                Err(StoreError::Refused(ApplyError::SubnetTaken { .. }))
                    if attempt < MAX_ATTEMPTS => {}
                Err(error) => {
                    let refusal = from_store(error);
                    let exists = refusal.kind == ErrorKind::AlreadyExists;
                    return Err(if exists { taken(&spec.name) } else { refusal });
                }
            }
        }
        unreachable!("the last attempt returns")
    }

    /// Removes a network that no service, no task and no rollback needs. Stopping tasks do not count
    /// as users: their nodes keep the network until they have ended. After the removal of the
    /// ingress network, nodes keep their addresses until another one is created.
    #[boxed]
    pub async fn remove_network(&self, id: &str) -> Result<(), ControlError> {
        self.store().read(|state| {
            let network =
                state.networks.get(id).ok_or_else(|| not_found(ObjectKind::Network, id))?;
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
                    let unneeded = check_network_unneeded(state, network, clock::now());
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
        })?;
        let change = Change::Delete(ObjectKind::Network, id.to_owned());
        self.store().propose(vec![change]).await.map_err(from_store).map(drop)
    }
}

pub(super) fn new_network(
    state: &State,
    spec: &docker::NetworkCreateRequest,
) -> Result<Network, ControlError> {
    crate::leader::format::check_network(state, spec)?;
    // The case of letters makes no other name: DNS ignores it.
    let same = |other: &Network| other.name().eq_ignore_ascii_case(&spec.name);
    if state.networks.values().any(same) {
        return Err(taken(&spec.name));
    }
    let ingress = spec.ingress == Some(true);
    if let Some(other) = state.ingress().filter(|_| ingress) {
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
    Ok(Network { id: id::new(), meta, spec: spec.clone(), ingress, subnet, subnet6 })
}

/// Docker's daemon refuses this itself, so the text has no gRPC code.
fn taken(name: &str) -> ControlError {
    let text = format!("network with name {name} already exists");
    ControlError::new(ErrorKind::AlreadyExists, text)
}
