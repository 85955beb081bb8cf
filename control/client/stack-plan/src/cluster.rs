//! What the cluster has before a deployment.
use crate::{LocalNetwork, Lookup};
use shoal_bind_mounts::Survey;
use shoal_model::{DependencyKind, NodeAbilities, Timestamp, docker, stacks::Revision};
use std::collections::{BTreeMap, BTreeSet};

/// The facts that a plan rests on.
#[derive(Clone, Default)]
pub struct Cluster {
    /// The stack's services, by their full names.
    pub services: BTreeMap<String, LiveService>,
    /// The tasks of the stack's removed services that still run with mounts.
    pub stopping: Vec<LiveTask>,
    /// The networks that the client may see, by name.
    pub networks: BTreeMap<String, docker::Network>,
    /// The local ones among [`crate::Request::joined_networks`].
    pub local_networks: Vec<LocalNetwork>,
    /// The secrets and configs that the client may see.
    pub files: Vec<StoredFile>,
    /// `None` for Docker's daemon, and behind a socket proxy.
    pub nodes: Option<Vec<NodeAbilities>>,
    /// The last complete revision, and then the incomplete ones that followed it.
    pub revisions: Vec<Revision>,
    /// The response to [`crate::Request::survey_request`].
    pub survey: Survey,
    /// The results for [`crate::Request::images_to_look_up`].
    pub lookups: BTreeMap<String, Lookup>,
    /// The TCP ports of [`crate::Request::images_to_inspect`], or why they are unknown.
    pub image_ports: BTreeMap<String, Result<BTreeSet<u16>, String>>,
    /// For each of [`crate::Request::comparisons`] with equal content: the keys in the stack file, by
    /// the stored object's id.
    pub same_content: BTreeMap<String, BTreeSet<String>>,
}

/// A service in the cluster.
#[derive(Clone, Default, Debug)]
pub struct LiveService {
    /// Its id.
    pub id: String,
    /// The version that an update has to name.
    pub version: u64,
    /// When it was created.
    pub created: Option<Timestamp>,
    /// Its specification.
    pub spec: docker::ServiceSpec,
    /// Whether its last update is paused or rolled back. Only another update clears that.
    pub has_failed_update: bool,
    /// Whether its last update was a rollback, by hand or after a failure.
    pub is_rolled_back: bool,
    /// Its tasks, including ended ones.
    pub tasks: Vec<LiveTask>,
}

/// A task in the cluster.
#[derive(Clone, Default, Debug)]
pub struct LiveTask {
    /// Its id.
    pub id: String,
    /// The id of its service.
    pub service_id: String,
    /// The id of its node. Empty if it has none.
    pub node_id: String,
    /// Such as `shop_web.1@node2`.
    pub name: String,
    /// The state that it has reached.
    pub state: String,
    /// Whether the cluster still wants it to run.
    pub is_wanted: bool,
}

/// A secret or config in the cluster.
#[derive(Clone, PartialEq, Debug)]
pub struct StoredFile {
    /// Which of the two.
    pub kind: DependencyKind,
    /// Its id.
    pub id: String,
    /// The version that an update has to name.
    pub version: u64,
    /// When it was created.
    pub created: Option<Timestamp>,
    /// Its name.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
}

impl Cluster {
    pub(crate) fn spec_of(&self, service: &str) -> Option<&docker::ServiceSpec> {
        self.services.get(service).map(|live| &live.spec)
    }
}
