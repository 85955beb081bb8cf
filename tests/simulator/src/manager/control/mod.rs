//! The control API: turns requests into changes, like `control/manager/leader/src/api`.
mod dependencies;
mod found;
mod networks;
mod services;

use super::{Waiter, World};
use crate::{event::Event, identity::rotated, log::Author, stats::Count};
use shoal_decisions::REBALANCE_LABEL;
use shoal_model::{
    ApplyError, Availability, Change, DependencyKind, DependencySpec, NodeState, Object,
    ObjectKind, Role, State, Timestamp, docker,
};
use std::sync::Arc;

/// A request.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    CreateService(Box<docker::ServiceSpec>),
    UpdateService {
        id: String,
        version: u64,
        spec: Box<docker::ServiceSpec>,
    },
    RollBackService {
        id: String,
        version: u64,
    },
    RemoveService {
        id: String,
    },
    CreateNetwork {
        name: String,
        ipv6: bool,
        subnet: Option<String>,
    },
    RemoveNetwork {
        id: String,
    },
    CreateDependency {
        kind: DependencyKind,
        spec: DependencySpec,
    },
    /// Changes only the label.
    LabelDependency {
        kind: DependencyKind,
        id: String,
        version: u64,
        label: String,
    },
    RemoveDependency {
        kind: DependencyKind,
        id: String,
    },
    UpdateNode {
        id: String,
        version: u64,
        availability: Availability,
        zone: &'static str,
    },
    /// Promotes a node, or demotes it.
    SetRole {
        id: String,
        version: u64,
        role: Role,
    },
    /// `force`: also if it is not down.
    RemoveNode {
        id: String,
        force: bool,
    },
    /// Rotates to a new root. `back`: cancels a rotation.
    RotateRoot {
        version: u64,
        back: bool,
    },
    /// Enables or disables rebalancing of all services.
    Rebalance {
        version: u64,
        everywhere: bool,
    },
}

/// An answer to a client.
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    /// The transaction was applied and made this version.
    Done {
        version: u64,
        txn: u64,
    },
    Refused(Refusal),
    /// The manager is no leader, and did nothing.
    Elsewhere,
    /// The result is unknown.
    Unknown,
}

impl Reply {
    pub(crate) fn digest(&self) -> u64 {
        match self {
            Reply::Done { version, .. } => version << 2,
            Reply::Refused(_) => 1,
            Reply::Elsewhere => 2,
            Reply::Unknown => 3,
        }
    }
}

/// Why a request was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    /// The object has changed since it was read.
    OutOfSequence,
    /// Any other reason.
    Other,
}

impl Refusal {
    pub(in crate::manager) fn of(error: ApplyError) -> Refusal {
        match error {
            // Another client was faster; the request can be repeated.
            ApplyError::OutOfSequence { .. } | ApplyError::SubnetTaken { .. } => {
                Refusal::OutOfSequence
            }
            ApplyError::NameTaken { .. }
            | ApplyError::IngressPresent { .. }
            | ApplyError::InUse { .. }
            | ApplyError::Missing { .. } => Refusal::Other,
        }
    }
}

impl World {
    /// A manager receives a request.
    pub(crate) fn handle_request(&mut self, client: usize, request: u64, m: usize) {
        if !self.serves(m) {
            // A host without power does not answer.
            if self.hosts[m].up {
                self.reply(m, client, request, Reply::Elsewhere);
            }
            return;
        }
        let Some(operation) = self.clients[client].request(request) else { return };
        self.stats.add(Count::Requests);
        let id = format!("{:016x}", self.rng.next());
        let now = self.wall(m);
        if let Operation::SetRole { id, role: Role::Worker, .. } = operation
            && self.holds_the_log(id)
        {
            return self.reply(m, client, request, Reply::Refused(Refusal::Other));
        }
        match change(&self.peers[m].state, operation, id, now) {
            Ok(change) => {
                let mut changes = vec![change];
                if let Change::Delete(ObjectKind::Node, id) = &changes[0] {
                    changes.extend(self.revoke_certificate(m, id.clone()));
                }
                let waiter = Waiter::Client { client, request };
                self.propose(m, Author::Client(client), changes, waiter);
            }
            Err(refusal) => self.reply(m, client, request, Reply::Refused(refusal)),
        }
    }

    /// Whether it is one of the managers with the log, which are fixed.
    fn holds_the_log(&self, id: &str) -> bool {
        self.agents.iter().take(self.config.managers).any(|agent| agent.node_id == id)
    }

    /// Records in the cluster's object that a node was removed.
    fn revoke_certificate(&self, m: usize, id: String) -> Option<Change> {
        let lifetime = self.config.certificates.as_ref()?.lifetime;
        let mut cluster = self.peers[m].state.cluster.clone()?;
        let now = self.wall(m);
        cluster.removed_nodes.retain(|_, ends| *ends > now);
        cluster.removed_nodes.insert(id, Timestamp(now.0 + lifetime));
        Some(Change::Put(Object::Cluster(Box::new(cluster))))
    }

    pub(in crate::manager) fn reply(
        &mut self,
        m: usize,
        client: usize,
        request: u64,
        reply: Reply,
    ) {
        let endpoint = self.config.hosts + client;
        if self.hosts[m].power && self.net.clear(m, endpoint) {
            let delay = self.net.delay(m, endpoint);
            self.after(delay, Event::Answer { client, request, reply });
        }
    }
}

/// The changes for a request.
fn change(
    state: &State,
    operation: &Operation,
    new_id: String,
    now: Timestamp,
) -> Result<Change, Refusal> {
    let object = match operation {
        Operation::CreateService(spec) => {
            Object::Service(Arc::new(services::create(state, spec, new_id, now)?))
        }
        Operation::UpdateService { id, version, spec } => {
            Object::Service(Arc::new(services::update(state, id, *version, Some(spec), now)?))
        }
        Operation::RollBackService { id, version } => {
            Object::Service(Arc::new(services::update(state, id, *version, None, now)?))
        }
        Operation::RemoveService { id } => {
            state.services.get(id).ok_or(Refusal::Other)?;
            return Ok(Change::Delete(ObjectKind::Service, id.clone()));
        }
        Operation::CreateNetwork { name, ipv6, subnet } => Object::Network(Box::new(
            networks::create(state, name, *ipv6, subnet.as_deref(), new_id)?,
        )),
        Operation::RemoveNetwork { id } => {
            let network = state.networks.get(id).ok_or(Refusal::Other)?;
            if network.ingress || networks::is_used(state, network) {
                return Err(Refusal::Other);
            }
            return Ok(Change::Delete(ObjectKind::Network, id.clone()));
        }
        Operation::CreateDependency { kind, spec } => {
            dependencies::create(state, *kind, spec, new_id)?
        }
        Operation::LabelDependency { kind, id, version, label } => {
            dependencies::label(state, *kind, id, *version, label)?
        }
        Operation::RemoveDependency { kind, id } => return dependencies::remove(state, *kind, id),
        Operation::UpdateNode { id, version, availability, zone } => {
            let mut node = state.nodes.get(id).ok_or(Refusal::Other)?.clone();
            if node.meta.version != *version {
                return Err(Refusal::OutOfSequence);
            }
            node.availability = *availability;
            node.labels.insert("zone".to_owned(), (*zone).to_owned());
            Object::Node(Box::new(node))
        }
        Operation::SetRole { id, version, role } => {
            let mut node = state.nodes.get(id).ok_or(Refusal::Other)?.clone();
            if node.meta.version != *version {
                return Err(Refusal::OutOfSequence);
            }
            node.role = *role;
            Object::Node(Box::new(node))
        }
        Operation::RemoveNode { id, force } => {
            let node = state.nodes.get(id).ok_or(Refusal::Other)?;
            if node.role == Role::Manager || node.status.state != NodeState::Down && !force {
                return Err(Refusal::Other);
            }
            return Ok(Change::Delete(ObjectKind::Node, id.clone()));
        }
        Operation::RotateRoot { version, back } => {
            let cluster = state.cluster.as_ref().ok_or(Refusal::Other)?;
            if cluster.meta.version != *version {
                return Err(Refusal::OutOfSequence);
            }
            Object::Cluster(Box::new(rotated(cluster, *back, &new_id)?))
        }
        Operation::Rebalance { version, everywhere } => {
            let mut cluster = state.cluster.clone().ok_or(Refusal::Other)?;
            if cluster.meta.version != *version {
                return Err(Refusal::OutOfSequence);
            }
            set_rebalance(&mut cluster.spec, *everywhere);
            Object::Cluster(Box::new(cluster))
        }
    };
    Ok(Change::Put(object))
}

fn set_rebalance(spec: &mut docker::SwarmSpec, everywhere: bool) {
    let labels = spec.labels.get_or_insert_default();
    if everywhere {
        labels.insert(REBALANCE_LABEL.to_owned(), "true".to_owned());
    } else {
        labels.remove(REBALANCE_LABEL);
    }
}
