//! Turns the decisions into mounts, labels, requests and messages.
mod files;
mod host;
mod other_volumes;
mod project;

pub(crate) use project::project_volume;

use crate::{
    KeepPath, NodeId, Objection, Objections, PathMap, PlanError, Project, Service, Stack, Survey,
    groups::{Homes, Places},
    objection::listed,
    rollback, rules,
    sites::Site,
    storage::{Bind, Facts, Storage},
};
use shoal_files::Settlement;
use shoal_labels::{ANONYMOUS, BIND_PATHS, BINDS_IN_PLACE, FIRST_NODE};
use shoal_model::{
    binds::{FilesImage, Original, bind_source, seed_of},
    data::DataId,
    docker,
    stacks::MountRecord,
};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// What a deployment does about a stack's data.
#[derive(Default, Debug)]
pub struct Plan {
    /// The changes to each service's specification, by its full name.
    pub services: BTreeMap<String, ServiceChange>,
    /// The host paths to create and record before any service changes.
    pub paths: Vec<KeepPath>,
    /// The existing volumes that get project files, by name.
    pub seeds: BTreeMap<String, Seed>,
    /// What the user is told.
    pub notes: Vec<Note>,
    /// The data behind each mount.
    pub mounts: Vec<PlannedMount>,
    /// The targets of each new service's anonymous volumes, which get their names with the service.
    pub new_anonymous: BTreeMap<String, Vec<String>>,
    /// The pruned services whose tasks must have stopped before any service starts on their data.
    pub stop_first: BTreeSet<String>,
    /// The services whose tasks will wait until the user acts, each with the reason and the remedy.
    pub blocked: BTreeMap<String, String>,
    /// The volumes that the user lets the stack share with other stacks.
    pub shared: BTreeSet<DataId>,
    /// A plan that has any is not handed out.
    pub(crate) objections: Vec<Objection>,
}

/// The data behind one mount.
#[derive(Clone, Debug)]
pub struct PlannedMount {
    /// What the revision stores.
    pub record: MountRecord,
    /// Whether the deployment creates the data.
    pub is_new: bool,
}

/// The changes to one specification.
#[derive(Default, Debug)]
pub struct ServiceChange {
    /// The mounts that replace the mount at each target.
    pub mounts: BTreeMap<String, Vec<docker::Mount>>,
    /// Further labels of the service.
    pub labels: BTreeMap<&'static str, String>,
    /// Labels that the service must not have.
    pub removed_labels: Vec<&'static str>,
    /// Changes when a file that is mounted in place has been edited.
    pub stamp: Option<String>,
}

/// Project files for a volume that exists. They may conflict with what its tasks have written.
#[derive(Debug)]
pub struct Seed {
    /// The path on the client's machine.
    pub source: String,
    /// The same as the user would write it.
    pub shown: String,
    /// The nodes that have the volume.
    pub nodes: BTreeSet<NodeId>,
    /// Whether the files differ from the deployed ones.
    pub has_changed: bool,
    /// What the nodes must be told about the files that this checkout lacks.
    pub settlement: Settlement,
}

/// A line for the user.
#[derive(Debug)]
pub struct Note {
    /// How much it matters.
    pub weight: Weight,
    /// It names the service and the mount.
    pub text: String,
}

/// When a note is shown.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Weight {
    /// Only in a dry run.
    Detail,
    /// Also in a deployment.
    Action,
    /// Always: the result differs from Compose on one host.
    Warning,
}

struct Planner<'a> {
    facts: &'a Facts<'a>,
    project: &'a mut dyn Project,
    /// The services that mount each project path.
    users: PathMap<&'a str>,
    /// Whether a node suits all users of a project path, once that is known.
    can_share: HashMap<String, bool>,
    /// The deployed seed of each volume.
    seeds: HashMap<&'a str, &'a str>,
    /// By service.
    sites: HashMap<&'a str, PathMap<&'a Site<'a>>>,
    homes: &'a Homes<'a>,
    /// The originals of each service's read-only files, by their targets.
    originals: HashMap<String, BTreeMap<String, Original>>,
    /// Writable project paths that may only hold configuration.
    maybe_read_only: BTreeSet<String>,
    plan: Plan,
}

/// Plans the deployment of a stack's data.
pub fn plan(stack: &Stack, survey: &Survey, project: &mut dyn Project) -> Result<Plan, PlanError> {
    let facts = Facts::of(stack, survey);
    let mut homes = Homes::new();
    let mut plan = if stack.is_rollback {
        rollback::plan(&facts)
    } else if survey.nodes.is_empty() {
        without_survey(&facts)?
    } else {
        for_files(&facts, project, &mut homes)?
    };
    rules::check(&facts, project, &homes, &mut plan);
    if plan.objections.is_empty() {
        return Ok(plan);
    }
    let mut all = plan.objections;
    let mut seen = BTreeSet::new();
    all.retain(|objection| seen.insert(objection.danger.clone()));
    all.sort_by_key(|objection| objection.rule);
    let words: BTreeSet<&str> = all.iter().flat_map(|it| it.danger.split([' ', ','])).collect();
    let names = stack.services.iter().map(|service| service.name.clone());
    let mut subjects = Vec::from_iter(names.filter(|name| words.contains(name.as_str())));
    if subjects.is_empty() {
        subjects.push(stack.name.clone());
    }
    Err(PlanError::Stopped(Objections {
        subjects,
        command: stack.command.clone(),
        arguments: stack.arguments.clone(),
        all,
    }))
}

fn for_files<'a>(
    facts: &Facts<'a>,
    project: &mut dyn Project,
    homes: &mut Homes<'a>,
) -> Result<Plan, PlanError> {
    let binds = facts.binds(project)?;
    let sites = facts.sites(&binds)?;
    let Places { homes: chosen, first_nodes } = facts.places(&binds, &sites)?;
    *homes = chosen;
    let mut planner = Planner::new(facts, project, &binds, &sites, homes);
    planner.keep_paths(&sites);
    for bind in &binds {
        let mounts = match &bind.storage {
            Storage::Host(path) => vec![planner.host_mount(bind, path)?],
            Storage::Volume(_) => planner.volume_mounts(bind)?,
            Storage::Sent(packed) => vec![planner.image_mount(bind, packed)],
        };
        if !matches!(bind.storage, Storage::Sent(_)) {
            planner.check_formerly_sent(bind);
        }
        planner.warn_of_silent_nodes(bind);
        let target = bind.mount.target.clone().unwrap_or_default();
        planner.change(bind.service).mounts.insert(target, mounts);
    }
    for service in &facts.stack.services {
        planner.label_paths(service);
        planner.label_originals(service);
        if let Some(node) = first_nodes.get(&*service.name) {
            planner.label_first_node(service, node);
        }
        planner.anonymous_volumes(service);
        planner.label_copies(service);
        planner.warn_if_unplaceable(service);
        planner.warn_of_missing_directories(service);
    }
    planner.check_seeds()?;
    planner.suggest_read_only();
    Ok(planner.plan)
}

/// Docker's daemon and socket proxies give no survey, so bind mounts stay plain host paths.
fn without_survey(facts: &Facts<'_>) -> Result<Plan, PlanError> {
    let mut plan = Plan::default();
    for service in &facts.stack.services {
        let has_files = |it: &docker::Mount| FilesImage::named_by(it).or(seed_of(it)).is_some();
        if !facts.volume_roots.is_empty() || service.deployed_mounts().iter().any(has_files) {
            return Err(PlanError::NoSurvey);
        }
        let change = plan.services.entry(service.name.clone()).or_default();
        for name in [ANONYMOUS, BIND_PATHS, BINDS_IN_PLACE, FIRST_NODE] {
            change.labels.extend(service.deployed_label(name).map(|value| (name, value.clone())));
        }
        for source in service.mounts().iter().filter_map(bind_source) {
            let is_relative = facts.stack.sources.get(source).is_some_and(|it| it.is_relative);
            let text = format!(
                "{}: {source} must exist on every node, and its task may move without it, because \
                 the daemon is Docker's or is behind a socket proxy",
                service.name
            );
            let weight = if is_relative { Weight::Warning } else { Weight::Detail };
            plan.notes.push(Note { weight, text });
        }
    }
    Ok(plan)
}

impl<'a> Planner<'a> {
    fn new(
        facts: &'a Facts<'a>,
        project: &'a mut dyn Project,
        binds: &'a [Bind<'a>],
        sites: &'a [Site<'a>],
        homes: &'a Homes<'a>,
    ) -> Planner<'a> {
        let mut by_service: HashMap<&str, PathMap<&Site<'_>>> = HashMap::new();
        for site in sites {
            for service in &site.services {
                by_service.entry(service).or_default().insert(&site.path, site);
            }
        }
        let of_project = binds.iter().filter(|bind| bind.is_of_project);
        let deployed = facts.stack.services.iter().flat_map(Service::deployed_mounts);
        Planner {
            facts,
            project,
            users: of_project.map(|bind| (&bind.source, &*bind.service.name)).collect(),
            can_share: HashMap::new(),
            seeds: deployed
                .filter_map(|mount| mount.source.as_deref().zip(seed_of(mount)))
                .collect(),
            sites: by_service,
            homes,
            originals: HashMap::new(),
            maybe_read_only: BTreeSet::new(),
            plan: Plan::default(),
        }
    }

    fn change(&mut self, service: &Service) -> &mut ServiceChange {
        self.plan.services.entry(service.name.clone()).or_default()
    }

    fn note(&mut self, weight: Weight, bind: &Bind<'_>, text: &str) {
        let source = if bind.is_of_project {
            self.facts.stack.shown(&bind.source)
        } else {
            bind.source.clone()
        };
        let target = bind.mount.target.as_deref().unwrap_or_default();
        let text = format!("{}: {source} at {target}: {text}", bind.service.name);
        self.plan.notes.push(Note { weight, text });
    }

    fn suggest_read_only(&mut self) {
        if !self.maybe_read_only.is_empty() {
            let paths = listed(&self.maybe_read_only);
            let text = format!(
                "Paths that tasks only read need :ro to reach other nodes and to roll back. Check {paths}"
            );
            self.plan.notes.push(Note { weight: Weight::Action, text });
        }
    }

    /// A node that has not responded may have the project, or data for this path.
    fn warn_of_silent_nodes(&mut self, bind: &Bind<'_>) {
        let Storage::Volume(root) = &bind.storage else { return };
        let silent = self.facts.survey.silent_nodes();
        if silent.is_empty() || self.facts.volume_roots.has(root) {
            return;
        }
        let nodes = self.facts.survey.hostnames(&silent);
        let text = format!("{nodes} did not respond, so a copy of this path there is not used");
        self.note(Weight::Warning, bind, &text);
    }

    /// Compose ignores placement constraints, so a file may have some that were never met.
    fn warn_if_unplaceable(&mut self, service: &Service) {
        if self.facts.survey.suitable([&*service.name]).is_empty() {
            let text = format!(
                "{} cannot start until a node meets its placement constraints: change them, or \
                 label a node with `shoal node update --label-add`",
                service.name
            );
            self.plan.notes.push(Note { weight: Weight::Warning, text });
        }
    }

    /// The label only matters for new volumes, so it is not added to a service that has all of its own.
    fn label_first_node(&mut self, service: &Service, first: &NodeId) {
        let replaced = self.change(service).mounts.values().flatten().cloned().collect::<Vec<_>>();
        let mut volumes =
            service.mounts().iter().chain(&replaced).filter_map(crate::groups::local_volume);
        let has_new = volumes
            .any(|name| self.facts.volume_nodes(name).len() != 1 || self.facts.is_adopted(name));
        let node = if has_new { Some(&first.0) } else { service.deployed_label(FIRST_NODE) };
        self.change(service).labels.extend(node.map(|node| (FIRST_NODE, node.clone())));
    }
}
