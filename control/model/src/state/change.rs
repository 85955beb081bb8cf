//! Changes of a transaction, and the reasons to refuse them.

use super::{Object, ObjectKind, State};
use crate::{
    bugs::{self, Bug},
    dependency::{DependencyKind, references},
    network_requests::requested_ports,
    objects::Service,
};
use serde::{Deserialize, Serialize};

/// One change of one object.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Creates an object (version 0) or replaces it (the version that it was read at).
    Put(Object),
    /// Removes an object. It is no error if it does not exist.
    Delete(ObjectKind, String),
}

/// Why a transaction was refused. None of its changes was applied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum ApplyError {
    /// The object has changed since it was read. Docker's text.
    #[error("update out of sequence")]
    OutOfSequence {
        /// Kind.
        kind: ObjectKind,
        /// Id.
        id: String,
    },
    /// Another object of this kind has the name.
    #[error("{} {name} already exists", kind.as_str())]
    NameTaken {
        /// Kind.
        kind: ObjectKind,
        /// Name.
        name: String,
    },
    /// The subnet overlaps that of a network that was made at the same time.
    #[error("the subnet of network {name} overlaps the subnet of network {other}")]
    SubnetTaken {
        /// Name of the network.
        name: String,
        /// Name of the other.
        other: String,
    },
    /// The routing mesh has a network already. SwarmKit's text.
    #[error("ingress network ({id}) is already present")]
    IngressPresent {
        /// Its id.
        id: String,
    },
    /// Services refer to the object. SwarmKit's text.
    #[error(
        "{} '{name}' is in use by the following service{}: {}",
        kind.as_str(), if services.len() == 1 { "" } else { "s" }, services.join(", ")
    )]
    InUse {
        /// Kind.
        kind: ObjectKind,
        /// Name.
        name: String,
        /// Names of the services, the first [`MAX_NAMED_SERVICES`] of them.
        services: Vec<String>,
    },
    /// A service refers to an object that was removed at the same time. SwarmKit's text.
    #[error("{kind} not found: {id}")]
    Missing {
        /// Kind.
        kind: DependencyKind,
        /// Id.
        id: String,
    },
}

/// Maximum number of services named in one message.
pub const MAX_NAMED_SERVICES: usize = 20;

impl State {
    pub(super) fn check(&self, changes: &[Change]) -> Result<(), ApplyError> {
        for change in changes {
            self.check_format(change)?;
            let object = match change {
                Change::Put(object) => object,
                Change::Delete(ObjectKind::Secret, id) => {
                    self.check_unused(DependencyKind::Secret, id)?;
                    continue;
                }
                Change::Delete(ObjectKind::Config, id) => {
                    self.check_unused(DependencyKind::Config, id)?;
                    continue;
                }
                Change::Delete(ObjectKind::Network, id) => {
                    self.check_unpublished(id)?;
                    continue;
                }
                Change::Delete(..) => continue,
            };
            let (kind, id) = (object.kind(), object.id());
            let present = self.version_of(kind, id).unwrap_or(0);
            if object.meta().version != present && !bugs::active(Bug::IgnoreVersion) {
                return Err(ApplyError::OutOfSequence { kind, id: id.to_owned() });
            }
            if let Object::Network(network) = object
                && let Some(other) =
                    self.networks.values().find(|o| o.id != id && o.overlaps(network))
            {
                let (name, other) = (network.name().to_owned(), other.name().to_owned());
                return Err(ApplyError::SubnetTaken { name, other });
            }
            if let Object::Network(network) = object
                && let Some(other) = self.ingress().filter(|o| network.ingress && o.id != id)
            {
                return Err(ApplyError::IngressPresent { id: other.id.clone() });
            }
            let of_kind = |kind, name| self.dependency_named(kind, name).map(|o| &o.id);
            let (name, taken) = match object {
                Object::Service(s) => {
                    self.check_dependencies(s)?;
                    (s.name(), self.service_named(s.name()).map(|o| &o.id))
                }
                Object::Secret(o) => (o.name.as_str(), of_kind(DependencyKind::Secret, &o.name)),
                Object::Config(o) => (o.name.as_str(), of_kind(DependencyKind::Config, &o.name)),
                Object::Network(n) => (n.name(), self.network_named(n.name()).map(|o| &o.id)),
                _ => continue,
            };
            if taken.is_some_and(|other| other != id) {
                return Err(ApplyError::NameTaken { kind, name: name.to_owned() });
            }
        }
        Ok(())
    }

    /// Checks that no service refers to a secret or a config.
    pub fn check_unused(&self, kind: DependencyKind, id: &str) -> Result<(), ApplyError> {
        let users = self.users_of(kind, id).take(MAX_NAMED_SERVICES);
        let services: Vec<String> = users.map(|service| service.name().to_owned()).collect();
        match self.dependencies(kind).get(id) {
            Some(used) if !services.is_empty() && !bugs::active(Bug::RemoveUsed) => {
                let (kind, name) = (ObjectKind::from(kind), used.name.clone());
                Err(ApplyError::InUse { kind, name, services })
            }
            _ => Ok(()),
        }
    }

    /// The routing mesh's network cannot be removed while a service publishes ports on it.
    fn check_unpublished(&self, network: &str) -> Result<(), ApplyError> {
        let Some(ingress) = self.ingress().filter(|n| n.id == network) else { return Ok(()) };
        let publish = self.services.values().filter(|s| !requested_ports(&s.spec).is_empty());
        let services: Vec<String> =
            publish.take(MAX_NAMED_SERVICES).map(|s| s.name().to_owned()).collect();
        if services.is_empty() {
            return Ok(());
        }
        let (kind, name) = (ObjectKind::Network, ingress.name().to_owned());
        Err(ApplyError::InUse { kind, name, services })
    }

    /// New references must be to existing objects. Former ones are exempt: earlier versions removed
    /// secrets during an update, and all managers must apply the same.
    fn check_dependencies(&self, service: &Service) -> Result<(), ApplyError> {
        let present = self.services.get(&service.id);
        let before = present.map(|present| &present.spec);
        let earlier = present.and_then(|present| present.previous_spec.as_ref());
        let had = |one: &(DependencyKind, &str)| {
            let specs = before.into_iter().chain(earlier).filter_map(|s| s.task_template.as_ref());
            specs.flat_map(references).any(|other| other == *one)
        };
        let all = service.spec.task_template.iter().flat_map(references);
        let missing = all.filter(|(kind, id)| !self.dependencies(*kind).contains_key(*id));
        match missing.into_iter().find(|one| !had(one)) {
            Some((kind, id)) => Err(ApplyError::Missing { kind, id: id.to_owned() }),
            None => Ok(()),
        }
    }
}
