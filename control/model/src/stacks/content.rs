//! What a revision has deployed.
use crate::{
    data::{DataId, NodeId},
    docker,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Everything that a rollback needs. It has the values of variables, but no secret's content.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RevisionContent {
    /// Each service comes after the services that it waits for.
    pub services: Vec<RevisionService>,
    /// The stack's own networks.
    pub networks: Vec<docker::NetworkCreateRequest>,
    /// The names of the secrets' versions, such as `shop_key.v2`.
    pub secrets: BTreeSet<String>,
    /// The names of the configs' versions.
    pub configs: BTreeSet<String>,
    /// The data behind each mount.
    pub mounts: Vec<MountRecord>,
}

/// One service of a revision.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RevisionService {
    /// Its name without the stack's prefix.
    pub name: String,
    /// Refers to networks, secrets and configs by name. Their ids may be outdated.
    #[serde(with = "crate::port_ranges::spec")]
    pub spec: docker::ServiceSpec,
    /// Its `depends_on`.
    pub needs: Vec<Prerequisite>,
    /// The id of an image that was built or loaded, and so has no digest.
    pub image_id: Option<String>,
}

impl RevisionService {
    /// The name of its image.
    pub fn image(&self) -> Option<&str> {
        self.spec.task_template.as_ref()?.container_spec.as_ref()?.image.as_deref()
    }
}

/// One entry of `depends_on`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Prerequisite {
    /// The short name of the other service.
    pub service: String,
    /// What the other service has to reach.
    pub condition: Condition,
    /// If not, this service also starts when the other has failed or is left out.
    pub is_required: bool,
    /// Whether this service's tasks are replaced when a deployment replaces the other's.
    pub restarts: bool,
}

/// The `condition` of an entry of `depends_on`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    /// The other owns the network that this one shares. It only has to exist: the node waits for it.
    Created,
    /// `service_started`.
    Started,
    /// `service_healthy`.
    Healthy,
    /// `service_completed_successfully`.
    Completed,
}

/// The data behind one mount.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct MountRecord {
    /// The service's full name.
    pub service: String,
    /// The path in the container.
    pub target: String,
    /// The source as the file has it, such as `./data`.
    pub source: String,
    /// What was mounted.
    pub data: DataId,
    /// The nodes that had the data. Empty if that was not known yet.
    pub nodes: BTreeSet<NodeId>,
    /// Whether the service can write there.
    pub is_writable: bool,
}
