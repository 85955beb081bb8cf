//! What is to be done so that the services of a Docker Swarm run here. Pure.

mod cluster;
mod services;
#[cfg(test)]
mod tests;
mod text;
mod volumes;

use super::{
    service::{Places, Stage, needs_stages, networks, references},
    side::Side,
};
use crate::{
    commands::archive::with_tag,
    text::{at, list, natural},
};
use cluster::Cluster;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

/// Label of the services of a stack.
const STACK: &str = "com.docker.stack.namespace";

/// What the user has chosen.
#[derive(Clone, Default, Debug)]
pub(crate) struct Options {
    /// Services and stacks. Empty: all.
    pub(crate) names: Vec<String>,
    /// Files with the contents of secrets, by name.
    pub(crate) secrets: BTreeMap<String, PathBuf>,
    /// Whether Docker's services run on.
    pub(crate) keep_running: bool,
}

/// Steps in the order in which they are taken, and what is left for the user.
#[derive(Clone, Default, PartialEq, Debug)]
pub(crate) struct Plan {
    pub(crate) steps: Vec<Step>,
    /// Objects that are not moved, each with the reason.
    pub(crate) left: Vec<String>,
    /// Differences that the user should know of.
    pub(crate) notes: Vec<String>,
}

/// One change.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Step {
    /// Create a volume on this node.
    Volume(Value),
    /// Add labels to a node.
    Labels {
        node: String,
        labels: BTreeMap<String, String>,
    },
    Network(Value),
    Config(Value),
    Secret {
        spec: Value,
        content: Content,
    },
    /// Copy an image from Docker. The number is that of the daemon that has it.
    Image {
        name: String,
        daemon: usize,
    },
    Service(Box<Move>),
}

/// Where the content of a secret is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Content {
    File(PathBuf),
    /// A file in a container of one of Docker's daemons.
    Container {
        daemon: usize,
        container: String,
        path: String,
    },
}

/// A service that changes over.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Move {
    pub(crate) name: String,
    /// Id in Docker.
    pub(crate) id: String,
    /// Specification for here, in its last stage.
    pub(crate) spec: Value,
    /// How far an earlier attempt came.
    pub(crate) present: Option<Stage>,
    /// Files that both copies would write to. If there are any, Docker's tasks end first.
    pub(crate) shared: Vec<String>,
    /// Whether Docker's service is to be stopped.
    pub(crate) stops: bool,
    /// Published ports for its start, which neither side uses.
    pub(crate) temporary: Vec<i64>,
    pub(crate) data: Data,
}

/// What a service has on its nodes. Empty if it can start anywhere.
#[derive(Clone, Default, PartialEq, Debug)]
pub(crate) struct Data {
    /// Where Docker's tasks have it.
    pub(crate) places: Places,
    /// Constraints that hold the first tasks there.
    pub(crate) constraints: Vec<String>,
    /// Its volumes: host name and name.
    pub(crate) volumes: BTreeSet<(String, String)>,
}

impl Move {
    /// Whether the service gets its ports only when its tasks run.
    pub(crate) fn staged(&self) -> bool {
        self.shared.is_empty() && needs_stages(&self.spec)
    }

    /// Whether the service must stay in Docker if this step has failed.
    pub(crate) fn needs(&self, step: &Step) -> bool {
        let spec = &self.spec;
        let refers = |kind, to: &Value| references(spec, kind).any(|name| name == at(to, "/Name"));
        match step {
            Step::Volume(volume) => {
                self.data.volumes.iter().any(|(_, name)| name == at(volume, "/Name"))
            }
            Step::Labels { labels, .. } => {
                let constraints = list(spec, "/TaskTemplate/Placement/Constraints").iter();
                let mut constraints = constraints.filter_map(Value::as_str);
                constraints.any(|text| labels.keys().any(|key| text.contains(key)))
            }
            Step::Network(network) => networks(spec).any(|name| name == at(network, "/Name")),
            Step::Config(config) => refers("config", config),
            Step::Secret { spec: secret, .. } => refers("secret", secret),
            Step::Image { name, .. } => {
                *name == with_tag(at(spec, "/TaskTemplate/ContainerSpec/Image"))
            }
            Step::Service(_) => false,
        }
    }
}

/// Compares Docker's daemons with the one here. The swarm is that of the first manager among them.
pub(crate) fn plan(daemons: &[Side], here: &Side, options: &Options) -> Plan {
    let mut plan = Plan::default();
    let swarm = daemons.iter().find(|daemon| daemon.manager);
    let wanted = |service: &&Value| is_wanted(&service["Spec"], &options.names);
    let services = swarm.map(|swarm| swarm.services.as_slice()).unwrap_or_default();
    let mut services: Vec<&Value> = services.iter().filter(wanted).collect();
    services.sort_by(|a, b| natural(at(a, "/Spec/Name"), at(b, "/Spec/Name")));
    for name in &options.names {
        let name = std::slice::from_ref(name);
        if !services.iter().any(|service| is_wanted(&service["Spec"], name)) {
            plan.left.push(format!("{}: Docker has no service or stack of this name", name[0]));
        }
    }
    if let Some(daemon) = daemons.iter().find(|daemon| daemon.hostname == here.hostname) {
        volumes::give(&mut plan, daemon, swarm, here);
    }
    match (swarm, here.manager) {
        (Some(swarm), true) => {
            let chosen = (!options.names.is_empty()).then_some(&services[..]);
            Cluster { daemons, swarm, here, options, chosen }.plan(&mut plan, &services);
        }
        (None, _) => {
            plan.notes.push("the services are moved on a manager of Docker's swarm".to_owned());
        }
        (_, false) => {
            let text =
                "the services are moved on a manager of the swarm here, once this node has joined";
            plan.notes.push(text.to_owned());
        }
    }
    volumes::warn_of_prune(&mut plan);
    plan
}

/// Whether a service or its stack is among the names. All are if there are none.
fn is_wanted(spec: &Value, names: &[String]) -> bool {
    let stack = spec["Labels"][STACK].as_str();
    names.is_empty()
        || names.iter().any(|name| at(spec, "/Name") == name || stack == Some(name.as_str()))
}
