//! What services of one stack share as they would on one host: a node, and a network namespace.
use crate::{Node, Service, docker};
use serde::{Deserialize, Serialize};
use shoal_labels::{MAY_FINISH, NETWORK_OF, NETWORK_WAIT, PLACEMENT_GROUP, RUN_OF, is_on, word};

const STACK: &str = "com.docker.stack.namespace";

/// Services that run on one node. Groups of different stacks have nothing to do with each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PlacementGroup<'a> {
    stack: Option<&'a str>,
    name: &'a str,
}

impl<'a> PlacementGroup<'a> {
    /// The group that a service's labels name.
    pub fn of(spec: &'a docker::ServiceSpec) -> Option<PlacementGroup<'a>> {
        let labels = spec.labels.as_ref()?;
        PlacementGroup::of_labels(|name| labels.get(name))
    }

    /// The same for any map of a service's labels.
    pub fn of_labels(label: impl Fn(&str) -> Option<&'a String>) -> Option<PlacementGroup<'a>> {
        let name = label(PLACEMENT_GROUP)?.trim();
        let stack = label(STACK).map(String::as_str);
        (!name.is_empty()).then_some(PlacementGroup { stack, name })
    }
}

/// A task's request to run in the network namespace of another service's task.
///
/// Such a task is on the network `none`, so a node that ignores the request gives it no network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SharedNetwork<'a> {
    /// The full name of the service that owns the namespace.
    pub owner: &'a str,
    /// Whether the owner must pass its health check before the task starts.
    pub needs_health: bool,
}

impl<'a> SharedNetwork<'a> {
    /// Reads the labels of a task's container.
    pub fn of(template: &'a docker::TaskSpec) -> Option<SharedNetwork<'a>> {
        let labels = template.container_spec.as_ref()?.labels.as_ref()?;
        let owner = labels.get(NETWORK_OF)?;
        let needs_health = labels.get(NETWORK_WAIT).is_some_and(|value| word(value) != "started");
        Some(SharedNetwork { owner, needs_health })
    }

    /// The request of a service's new tasks.
    pub fn of_service(spec: &'a docker::ServiceSpec) -> Option<SharedNetwork<'a>> {
        SharedNetwork::of(spec.task_template.as_ref()?)
    }
}

impl Service {
    /// Whether a task that exits with 0 by itself has done its work, and is not restarted.
    pub fn may_finish(&self) -> bool {
        is_on(&self.spec.labels, MAY_FINISH)
    }

    /// For a job of `compose run`: the full name of its service, which need not exist.
    pub fn run_of(&self) -> Option<&str> {
        self.spec.labels.as_ref()?.get(RUN_OF).map(String::as_str)
    }

    /// The name in its claims on volumes. A job of `compose run` uses its service's claims.
    pub fn claimant(&self) -> &str {
        self.run_of().unwrap_or(self.name())
    }
}

/// An entry of `GET /shoal/abilities`: what a node can do for tasks, beyond Docker's description.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeAbilities {
    /// The node's host name.
    pub hostname: String,
    /// Whether this node has answered the request.
    pub is_local: bool,
    /// Whether it is a manager.
    pub is_manager: bool,
    /// Whether it is ready and active.
    pub takes_tasks: bool,
    /// The devices and privileges that it has and allows to tasks.
    pub grants: Vec<String>,
    /// Its protocol level.
    pub level: crate::ProtocolLevel,
}

impl NodeAbilities {
    /// `None` for a node that has not described itself yet.
    pub fn of(node: &Node, local_id: &str) -> Option<NodeAbilities> {
        let description = node.description.as_ref()?;
        Some(NodeAbilities {
            hostname: description.hostname.clone(),
            is_local: node.id == local_id,
            is_manager: node.role == crate::Role::Manager,
            takes_tasks: node.status.state == crate::NodeState::Ready
                && node.availability == crate::Availability::Active,
            grants: description.grants.clone(),
            level: description.level,
        })
    }
}
