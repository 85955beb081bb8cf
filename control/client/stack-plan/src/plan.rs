//! The steps of a deployment.
mod lines;
mod settling;

use crate::{
    Cluster, LocalNetwork, PlanError, Request, Spec as _, StoredFile, as_compose, bridges, data,
    images, jobs, labels, networks, reference::made_name, revisions::Untouched, routes, stopping,
    takeover::Takeover, versions,
};
use shoal_bind_mounts::{Fate, Orphan, Project};
use shoal_labels::{ANONYMOUS_OF, CONTAINER_FILES, ContainerFiles};
use shoal_model::{
    DependencyKind, DependencySpec, Mode,
    docker::{NetworkCreateRequest, ServiceSpec},
    previews::{Deployment, Replaces},
};
use shoal_stackfile::{IMAGE, Need, TypedService};
use std::collections::BTreeSet;

/// What a deployment does, in the order of these fields. After any part of it, a new plan for the
/// same request has the rest.
#[derive(Default, Debug)]
pub struct Plan {
    /// The data behind each mount, and the paths and files to prepare.
    pub data: shoal_bind_mounts::Plan,
    /// The changes before any service is created or updated.
    pub steps: Vec<Step>,
    /// Each comes after the services that it waits for.
    pub services: Vec<ServicePlan>,
    /// Secrets and configs to remove after a success, unless a service or revision needs them.
    pub old_versions: Vec<StoredFile>,
    /// What the user is told.
    pub messages: Messages,
    pub(crate) networks: Vec<NetworkCreateRequest>,
    pub(crate) untouched: Untouched,
}

/// Lines for the user.
#[derive(Default, Debug)]
pub struct Messages {
    /// How the files are understood.
    pub notes: Vec<String>,
    /// What this deployment does, beyond its steps.
    pub changes: Vec<String>,
    /// What the user may not expect.
    pub warnings: Vec<String>,
}

/// One change that needs no running service.
#[derive(PartialEq, Debug)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Step {
    /// Gives a revision's image a name of its own, because its tag has moved to another image.
    NameImage { id: String, name: String },
    /// Replaces an unused local bridge with an overlay of the same name.
    ReplaceBridge { bridge: Box<LocalNetwork>, overlay: Box<NetworkCreateRequest> },
    /// Stops a Compose project and adopts its data. The project starts again if this step, a later one
    /// or a service fails. With `claims_volumes`, the adopted volumes become the current copies.
    TakeOver { takeover: Box<Takeover>, claims_volumes: bool },
    /// Creates a version of a secret or config.
    CreateFile { kind: DependencyKind, spec: Box<DependencySpec> },
    /// Changes the labels of one.
    LabelFile { stored: StoredFile, spec: Box<DependencySpec> },
    /// Creates a network.
    CreateNetwork(Box<NetworkCreateRequest>),
    /// Opens a network to standalone containers, or closes it.
    SetAttachable { name: String, id: String, attachable: bool },
    /// Removes a service.
    RemoveService { name: String, id: String },
    /// Waits until the tasks of these removed services no longer write their data.
    AwaitStop { service_ids: BTreeSet<String> },
}

/// What happens to one service.
#[derive(Debug)]
pub struct ServicePlan {
    /// Its name in the stack file.
    pub key: String,
    /// Complete, except for the ids of secrets and configs that a step creates.
    pub spec: ServiceSpec,
    /// What it waits for.
    pub needs: Vec<Need>,
    /// Whether another service waits for it to complete.
    pub has_to_end: bool,
    /// The request that it needs.
    pub action: Action,
    /// The fields that an update changes.
    pub fields: Vec<String>,
    /// The tasks that it replaces.
    pub replaces: Replaces,
    /// The id of its image, if that was built or loaded.
    pub image_id: Option<String>,
    /// Warnings that the daemon also returns, if it gets the specification.
    pub remarks: Vec<String>,
}

/// The request for a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// It does not exist.
    Create,
    /// It changes.
    Update,
    /// An update that is no release: it runs a job again, renews a login or clears a failed update.
    Repeat,
    /// None, so that `service rollback` still returns to the release before.
    Keep,
}

/// Plans a deployment or a rollback.
pub fn plan(
    request: &Request,
    cluster: &Cluster,
    project: &mut dyn Project,
) -> Result<Plan, PlanError> {
    crate::takeover::check_unfinished(request, cluster)?;
    let mut stack = request.stack.clone();
    let mut plan = Plan::default();
    if request.is_of_files() {
        routes::take(&mut stack, cluster, &mut plan.messages);
        as_compose::apply(&mut stack, cluster, &mut plan.messages)?;
    }
    plan.messages.warnings.extend(labels::of_objects(&stack));
    versions::choose(request, cluster, &mut stack, &mut plan)?;
    networks::plan(request, cluster, &mut plan)?;
    for TypedService { spec, has_to_end, .. } in stack.services.values_mut() {
        let present = cluster.spec_of(spec.name());
        if *has_to_end {
            jobs::run_once(spec, present);
        }
        if let Some(present) = present {
            jobs::check_mode(spec, present)?;
            inherit(spec, present);
        }
        // Docker's daemon lists no abilities, and would ignore the label.
        if request.is_compose && cluster.nodes.is_some() && spec.label(CONTAINER_FILES).is_none() {
            spec.set_label(CONTAINER_FILES, ContainerFiles::Keep.as_str());
        }
    }
    let described = data::describe(request, &stack, cluster);
    plan.data = shoal_bind_mounts::plan(&described, &cluster.survey, project)?;
    plan.make_way(request, cluster)?;
    plan.add_orphans(request, cluster, &described.orphans);
    plan.untouched = Untouched::of(request, cluster);
    for key in stack.order {
        if let Some(service) = stack.services.remove(&key).filter(|_| request.deploys(&key)) {
            plan.add_service(request, cluster, key, service)?;
        }
    }
    Ok(plan)
}

/// Keeps what records a service's past, and so is in no file.
fn inherit(spec: &mut ServiceSpec, present: &ServiceSpec) {
    if spec.force_update() != present.force_update() {
        spec.set_force_update(present.force_update());
    }
    if let Some(owner) = present.label(ANONYMOUS_OF) {
        spec.set_label(ANONYMOUS_OF, owner);
    }
    if let Some(files) = present.label(CONTAINER_FILES)
        && spec.label(CONTAINER_FILES).is_none()
    {
        spec.set_label(CONTAINER_FILES, files);
    }
    if let Some(id) =
        present.container().and_then(|container| container.labels.as_ref()?.get(IMAGE))
    {
        spec.container_mut().labels.get_or_insert_default().insert(IMAGE.to_owned(), id.clone());
    }
}

impl Plan {
    /// The changes for a manager to check, without registry credentials.
    pub fn deployment(&self) -> Deployment {
        let services = self.services.iter().map(|service| service.spec.clone()).collect();
        let mut deployment = Deployment { services, ..Deployment::default() };
        for step in &self.steps {
            match step {
                Step::CreateFile { kind: DependencyKind::Secret, spec } => {
                    deployment.secrets.push((**spec).clone())
                }
                Step::CreateFile { spec, .. } => deployment.configs.push((**spec).clone()),
                Step::CreateNetwork(network) | Step::ReplaceBridge { overlay: network, .. } => {
                    deployment.networks.push((**network).clone())
                }
                Step::RemoveService { name, .. } => deployment.removed.push(name.clone()),
                Step::NameImage { .. }
                | Step::TakeOver { .. }
                | Step::LabelFile { .. }
                | Step::SetAttachable { .. }
                | Step::AwaitStop { .. } => {}
            }
        }
        deployment
    }

    /// Adds the steps that free names, subnets and data for all others.
    fn make_way(&mut self, request: &Request, cluster: &Cluster) -> Result<(), PlanError> {
        let mut first = bridges::plan(request, cluster)?;
        if let Some(takeover) = &request.takeover {
            // Otherwise an interrupted client has claimed them, and a volume may have moved since.
            let claims_volumes = cluster.services.is_empty();
            first.push(Step::TakeOver { takeover: Box::new(takeover.clone()), claims_volumes });
        }
        self.steps.splice(..0, first);
        Ok(())
    }

    fn add_orphans(&mut self, request: &Request, cluster: &Cluster, orphans: &[Orphan]) {
        // A client that was killed may have left such tasks.
        let mut service_ids =
            BTreeSet::from_iter(cluster.stopping.iter().map(|task| task.service_id.clone()));
        let source = match &request.rollback {
            Some(target) => format!("revision {}", target.number),
            None => "the stack file".to_owned(),
        };
        for Orphan { name, fate, .. } in orphans {
            tracing::debug!(service = name, ?fate, "a deployment does not describe a service");
            let id = &cluster.services[name].id;
            match fate {
                Fate::Inactive => {}
                Fate::Stays => self.messages.warnings.push(format!(
                    "{name}: orphaned, as it is not in {source}. It stays until you add --prune"
                )),
                Fate::Pruned => {
                    self.steps.push(Step::RemoveService { name: name.clone(), id: id.clone() });
                    service_ids.extend(self.data.stop_first.contains(name).then(|| id.clone()));
                }
            }
        }
        if !service_ids.is_empty() {
            self.steps.push(Step::AwaitStop { service_ids });
        }
    }

    fn add_service(
        &mut self,
        request: &Request,
        cluster: &Cluster,
        key: String,
        service: TypedService,
    ) -> Result<(), PlanError> {
        let TypedService { mut spec, mut needs, has_to_end, .. } = service;
        needs.retain(|need| request.deploys(&need.service));
        let live = cluster.services.get(spec.name());
        let present = cluster.spec_of(spec.name());
        if let Some(change) = self.data.services.get(spec.name()) {
            change.apply(&mut spec);
        }
        let image_id = request.rollback.as_ref().and_then(|target| target.image_ids.get(&key));
        if let Some(present) = present.filter(|_| request.keeps(&key)) {
            spec = stopping::resumed(present)?;
        } else if request.is_of_files() {
            images::choose(request, cluster, &mut spec, &mut self.messages);
        } else if let Some((id, present)) = image_id.zip(present)
            && present.image() == made_name(&request.stack.name, &key, id)
        {
            // An earlier rollback has named this image.
            images::rename(&mut spec, present.image());
        }
        let run = request.run_of(&key);
        let is_single = Mode::of(&spec) == Mode::Replicated { replicas: 1 };
        let has_one_copy = cluster.survey.with_one_copy.contains(spec.name());
        if run.is_some() || is_single || has_one_copy {
            data::check_together(&spec, &self.data.mounts, &cluster.survey)?;
        }
        let service = ServicePlan {
            remarks: labels::of_service(&spec, present)?,
            action: if present.is_some() { Action::Update } else { Action::Create },
            fields: Vec::new(),
            replaces: Replaces::All,
            image_id: image_id.cloned(),
            key,
            spec,
            needs,
            has_to_end,
        };
        self.services.push(match run {
            Some(run) => run.job(service, live)?,
            None => service,
        });
        Ok(())
    }
}
