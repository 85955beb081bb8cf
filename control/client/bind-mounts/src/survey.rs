//! What a client and a manager tell each other about a stack's data.
mod history;

use crate::{PathMap, objection::listed, past::software};
use serde::{Deserialize, Serialize};
use shoal_files::{PathKind, PathReport};
use shoal_model::{
    SiteId, Timestamp,
    data::{AnonymousOwner, Conversion, Danger, DataId},
    docker,
    engines::EngineReport,
    protection::Protection,
    stacks::{MountRecord, Origin},
};
use std::collections::{BTreeMap, BTreeSet};

pub use shoal_model::data::NodeId;

pub(crate) type Nodes = BTreeSet<NodeId>;

/// What the client wants to know.
#[derive(Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SurveyRequest {
    /// The stack's name.
    pub stack: String,
    /// The host paths that each node should describe.
    pub paths: BTreeSet<String>,
    /// The placement and the mounts of each service, by its full name.
    pub services: BTreeMap<String, docker::TaskSpec>,
    /// The name that Compose gives the project.
    pub project: String,
    /// Where the project is. `None` in a request that is not for a deployment.
    pub origin: Option<Origin>,
    /// The parts of each service that the rules about data need.
    pub specs: Vec<docker::ServiceSpec>,
    /// Whether these come from a revision, whose volumes may have been replaced since.
    pub is_rollback: bool,
    /// The volumes that the stack mounts, has mounted, or may have had under Compose.
    pub volumes: BTreeSet<String>,
    /// Whether nodes should describe their containers and the content of these volumes. That is
    /// needless while no service or mount is new.
    pub wants_engines: bool,
    /// The images whose `VOLUME` paths they should add.
    pub images: BTreeSet<String>,
}

impl SurveyRequest {
    pub(crate) fn add(&mut self, data: &DataId) {
        let names = if data.host_path().is_some() { &mut self.paths } else { &mut self.volumes };
        names.insert(data.to_string());
    }

    /// The services that the client may ask about.
    pub fn visible_specs(&self, sees: &dyn Fn(&str) -> bool) -> Vec<docker::ServiceSpec> {
        let visible = self.specs.iter().filter(|spec| spec.name.as_deref().is_some_and(sees));
        visible.cloned().collect()
    }

    /// Its paths and volumes.
    pub fn data(&self) -> PathMap<()> {
        self.paths.iter().chain(&self.volumes).map(|name| (name, ())).collect()
    }
}

/// What the cluster has.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Survey {
    /// The manager that has responded.
    pub manager: NodeId,
    /// All nodes.
    pub nodes: BTreeMap<NodeId, NodeSurvey>,
    /// The requested services.
    pub services: BTreeMap<String, ServiceSurvey>,
    /// The claims on the stack's volumes, and on host paths that concern it.
    pub claims: Vec<Claim>,
    /// The nodes that have a copy of each of the stack's volumes.
    pub copies: BTreeMap<String, BTreeSet<NodeId>>,
    /// The images with the stack's project files that the manager has, the current ones first.
    pub files: Vec<String>,
    /// The mounts of the stack's revisions, newest first, and the last mounts of the project's other stacks.
    pub earlier: Vec<PastMount>,
    /// The stacks that ran while each of the project's stacks was deployed. `earlier` and `owners`
    /// leave out this stack's companions, because they have their own data.
    pub companions: BTreeMap<String, BTreeSet<String>>,
    /// The finished conversions of any of this data.
    pub conversions: Vec<Conversion>,
    /// The backups and standbys that any of this data has, also from removed services.
    pub protections: Vec<Protection>,
    /// The kept anonymous volumes of these stacks, newest first.
    pub owners: Vec<Owner>,
    /// The services of other stacks that write any of this data.
    pub neighbours: Vec<Neighbour>,
    /// Where the stack's services run that the request does not name.
    pub orphan_nodes: BTreeMap<String, BTreeSet<NodeId>>,
    /// The stack's services that have no task, and will get none.
    pub idle: BTreeSet<String>,
    /// Always set. Only 0.7.0 clients read it, and they set no label for copies without it.
    #[serde(default)]
    pub is_enforced: bool,
    /// What these rules say about the requested services.
    #[serde(default)]
    pub dangers: Vec<Danger>,
    /// The requested services whose replicas will share one copy of each volume.
    #[serde(default)]
    pub with_one_copy: BTreeSet<String>,
    /// The volumes that belong to other stacks, and so not to a Compose project of this name.
    #[serde(default)]
    pub foreign: BTreeSet<DataId>,
    /// The last mounts of removed stacks whose project only has the same name.
    #[serde(default)]
    pub namesakes: Vec<PastMount>,
}

/// A mount of a revision.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PastMount {
    /// The revision's stack.
    pub stack: String,
    /// Whether that stack still has services.
    pub is_running: bool,
    /// When the revision began.
    pub started: Timestamp,
    /// 1 for its last revision, 2 for the one before, and so on.
    pub age: u32,
    /// The mount.
    pub record: MountRecord,
    /// Its service's image, if the revision lists it.
    pub image: Option<String>,
}

impl PastMount {
    pub(crate) fn software(&self) -> Option<&str> {
        software(&self.stack, self.image.as_ref()?)
    }
}

/// One service's kept anonymous volumes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Owner {
    /// What they are named after.
    pub id: AnonymousOwner,
    /// The service's stack.
    pub stack: String,
    /// Its full name.
    pub service: String,
    /// Whether it was removed.
    pub is_removed: bool,
    /// Its image, if it exists or its stack's last revision has it.
    pub image: Option<String>,
    /// The slot whose volumes a single replica gets.
    pub slot: u64,
    /// The volumes that nodes have.
    pub volumes: BTreeSet<DataId>,
}

/// A writable mount in another stack.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Neighbour {
    /// That stack.
    pub stack: String,
    /// Always false. A 0.7.0 client ignores the value, but rejects a response without the field.
    #[serde(default)]
    pub is_same_project: bool,
    /// The mount, with the nodes of its tasks.
    pub record: MountRecord,
}

/// One node.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeSurvey {
    /// Its host name.
    pub hostname: String,
    /// Whether it takes new tasks.
    pub is_available: bool,
    /// Whether it was asked about its paths, and has not responded.
    pub is_silent: bool,
    /// The number of its tasks.
    pub tasks: usize,
    /// Its site, if the cluster has several.
    pub site: Option<SiteId>,
    /// Lacks the paths for which it has not responded. Empty for a deployer's token.
    pub paths: BTreeMap<String, PathReport>,
    /// `None` if it was not asked, or has not responded.
    pub engines: Option<EngineReport>,
    /// The requested volumes that it has described.
    pub volumes: BTreeMap<String, PathReport>,
}

/// One service.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceSurvey {
    /// The nodes that the new specification allows.
    pub suitable: BTreeSet<NodeId>,
    /// Where its tasks run, or where the last one ran.
    pub running: BTreeSet<NodeId>,
}

/// A node has the current copy of a volume or host path.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Claim {
    /// The volume or path.
    pub name: String,
    /// `None` if the node was removed.
    pub node: Option<NodeId>,
    /// The node's host name.
    pub hostname: String,
    /// The service that has made the claim. Empty for an operator's choice.
    pub service: String,
    /// Whether that service exists.
    pub is_in_use: bool,
}

/// The request to keep tasks with a path of one node.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct KeepPath {
    /// The path.
    pub path: String,
    /// The node that has it.
    pub node: NodeId,
    /// Directories that the node creates first.
    pub create: BTreeSet<String>,
    /// Whether this becomes the current copy for all services.
    pub choose: bool,
}

impl Survey {
    /// Whether two stacks have run side by side.
    pub(crate) fn are_companions(&self, one: &str, other: &str) -> bool {
        let lists = |stack: &str, name: &str| {
            self.companions.get(stack).is_some_and(|names| names.contains(name))
        };
        lists(one, other) || lists(other, one)
    }

    pub(crate) fn report(&self, node: &NodeId, path: &str) -> Option<&PathReport> {
        self.nodes.get(node)?.paths.get(path)
    }

    /// `None` if the node has not responded.
    pub(crate) fn kind(&self, node: &NodeId, path: &str) -> Option<PathKind> {
        self.report(node, path).map(|report| report.kind)
    }

    /// The nodes that have responded with a kind that is wanted.
    pub(crate) fn nodes_where(&self, path: &str, is_wanted: impl Fn(PathKind) -> bool) -> Nodes {
        self.nodes
            .keys()
            .filter(|id| self.kind(id, path).is_some_and(&is_wanted))
            .cloned()
            .collect()
    }

    /// A deployer's token sees no host, and may create nothing there.
    pub(crate) fn hides_hosts(&self) -> bool {
        self.nodes.values().all(|node| node.paths.is_empty())
    }

    pub(crate) fn engines(&self) -> impl Iterator<Item = (&NodeId, &EngineReport)> {
        self.nodes.iter().filter_map(|(id, node)| Some((id, node.engines.as_ref()?)))
    }

    /// The `VOLUME` paths of the first of these images that a node has.
    pub(crate) fn image_volumes(&self, names: &[String]) -> Option<&BTreeSet<String>> {
        let mut all = names.iter();
        all.find_map(|name| self.engines().find_map(|(_, report)| report.image_volumes.get(name)))
    }

    pub(crate) fn silent_nodes(&self) -> Nodes {
        self.nodes.iter().filter(|(_, node)| node.is_silent).map(|(id, _)| id.clone()).collect()
    }

    pub(crate) fn holders(&self, path: &str) -> Nodes {
        self.nodes_where(path, PathKind::has_content)
    }

    pub(crate) fn lacking(&self, path: &str) -> Nodes {
        self.nodes_where(path, |kind| kind == PathKind::Missing)
    }

    pub(crate) fn is_missing_everywhere(&self, path: &str) -> bool {
        self.lacking(path).len() == self.nodes.len()
    }

    /// The nodes that suit all of these services.
    pub(crate) fn suitable<'a>(&self, services: impl IntoIterator<Item = &'a str>) -> Nodes {
        let all = self.nodes.keys().cloned().collect();
        let known = services.into_iter().filter_map(|name| self.services.get(name));
        known.fold(all, |common, service| &common & &service.suitable)
    }

    pub(crate) fn hostnames<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
        let known = nodes.into_iter().filter_map(|id| self.nodes.get(id));
        let mut names = Vec::from_iter(known.map(|node| node.hostname.as_str()));
        names.sort_unstable();
        listed(names)
    }
}
