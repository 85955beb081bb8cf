//! Why a stack cannot be deployed.
use shoal_model::{DependencyKind, stacks::RevisionNumber};

/// Nothing has changed in the cluster when one of these is returned.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants and their fields")]
pub enum PlanError {
    #[error(transparent)]
    Data(#[from] shoal_bind_mounts::PlanError),
    #[error(transparent)]
    Takeover(#[from] crate::takeover::TakeoverError),
    #[error("{service}: service mode change is not allowed: remove the service first")]
    ModeChange { service: String },
    #[error("{service}: sharing the network of {owner} needs Shoal 0.5 on all managers")]
    SharedNetwork { service: String, owner: String },
    #[error(
        "{service}: a run would not get the service's data, because {mount} is a template. Use \
         `shoal compose exec`"
    )]
    TemplatedMount { service: String, mount: String },
    #[error(
        "{service}: a task cannot mount both {first} on {first_node} and {second} on {second_node}. \
         Bring them together: `shoal volume move {second} {first_node}`"
    )]
    DataApart {
        service: String,
        first: String,
        first_node: String,
        second: String,
        second_node: String,
    },
    #[error("{service}: {cause}")]
    Label { service: String, cause: String },
    #[error(
        "network {name}: it is declared as external, but could not be found. Create it: `shoal \
         network create -d overlay --attachable {name}`"
    )]
    MissingNetwork { name: String },
    #[error("network {name}: it exists only on one node, so services cannot join it. {remedy}")]
    LocalNetwork { name: String, remedy: String },
    #[error("service {service}: {kind} not found: {name}")]
    MissingFile { service: String, kind: DependencyKind, name: String },
    #[error("the content of the {kind} {name} is not base64")]
    Content { kind: DependencyKind, name: String },
    #[error(
        "cannot roll back to revision {revision}: the {kind} {name} of {service} is gone. Create it \
         again with `shoal {kind} create {name} FILE`, or choose another revision"
    )]
    FileGone { revision: RevisionNumber, service: String, kind: DependencyKind, name: String },
}
