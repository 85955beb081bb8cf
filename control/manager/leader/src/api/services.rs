//! Creates, updates and removes services, and reads their logs.
use crate::{
    Manager,
    api::{
        canary::check_canary,
        names,
        validate::{self, resolved},
    },
    clock, edit,
    error::{from_store, invalid, not_found, refuse},
    sessions::{broker::LogStream, images::image_name},
};
use parking_lot::Mutex;
use shoal_common::boxed;
use shoal_decisions::{TableBudget, calls, check_existence, check_ports, check_ports_unneeded};
use shoal_identity::id;
use shoal_model::{
    Change, ControlError, ErrorKind, LogOptions, LogSelector, Object, ObjectKind, RegistryAuth,
    Service, State, docker, requested_ports, with_scaled_replicas,
};
use std::sync::Arc;

/// Maximum number of names tried for a service that was created without a name.
const MAX_NAME_ATTEMPTS: usize = 8;

impl Manager {
    /// Creates a service and returns its id. The reconciler then creates its tasks.
    #[boxed]
    pub async fn create_service(&self, spec: docker::ServiceSpec) -> Result<String, ControlError> {
        self.create_service_with(spec, RegistryAuth::Present).await
    }

    /// Creates a service, with registry credentials for its image.
    #[boxed]
    pub async fn create_service_with(
        &self,
        mut spec: docker::ServiceSpec,
        auth: RegistryAuth,
    ) -> Result<String, ControlError> {
        let unnamed = spec.name.as_deref().is_none_or(str::is_empty);
        for attempt in 1.. {
            if unnamed {
                spec.name = Some(names::random());
            }
            match self.try_create(spec.clone(), auth.clone()).await {
                Err(refusal)
                    if unnamed
                        && attempt < MAX_NAME_ATTEMPTS
                        && refusal.kind == ErrorKind::AlreadyExists => {}
                result => return result,
            }
        }
        unreachable!("the last attempt returns")
    }

    async fn try_create(
        &self,
        spec: docker::ServiceSpec,
        auth: RegistryAuth,
    ) -> Result<String, ControlError> {
        let spec = admitted(spec)?;
        let service = self.store().read(|state| self.created(state, &self.0.budget, spec, auth))?;
        let service = Arc::new(service);
        let change = Change::Put(Object::Service(Arc::clone(&service)));
        self.store().propose(vec![change]).await.map_err(from_store)?;
        tracing::debug!(service = service.name(), id = service.id, "created a service");
        Ok(service.id.clone())
    }

    /// The new service for a specification that was [`admitted`].
    pub(super) fn created(
        &self,
        state: &State,
        budget: &Mutex<TableBudget>,
        spec: docker::ServiceSpec,
        auth: RegistryAuth,
    ) -> Result<Service, ControlError> {
        let spec = resolved(state, spec)?;
        let name = spec.name.as_deref().unwrap_or_default();
        if let Some(other) = state.service_with_dns_name(name) {
            let name = other.name();
            return Err(refuse(
                ErrorKind::AlreadyExists,
                format!("name conflicts with an existing object: service {name} already exists"),
            ));
        }
        check_against_others(state, None, &spec)?;
        budget.lock().check(state, None, &spec).map_err(invalid)?;
        let mut service = calls::new_service(state, id::new(), spec, auth, clock::now());
        service.image_id = self.loaded_image(&service.spec);
        validate::size(state, &service)?;
        Ok(service)
    }

    /// Replaces a service's specification by `spec`. With `rollback`, restores the previous
    /// specification and ignores `spec`. An update in progress is cancelled, and a job runs again.
    /// `version` is the version that the user read.
    #[boxed]
    pub async fn update_service(
        &self,
        id: &str,
        version: u64,
        spec: docker::ServiceSpec,
        rollback: bool,
    ) -> Result<(), ControlError> {
        self.update_service_with(id, version, spec, rollback, false, RegistryAuth::Present).await
    }

    /// [`update_service`](Self::update_service), with other credentials for its image. With
    /// `runs_image`, adding a digest to the image replaces no task.
    #[boxed]
    pub async fn update_service_with(
        &self,
        id: &str,
        version: u64,
        spec: docker::ServiceSpec,
        rollback: bool,
        runs_image: bool,
        auth: RegistryAuth,
    ) -> Result<(), ControlError> {
        if !rollback {
            validate::service(&spec)?;
        }
        let mut refusal = None;
        // The managers may change the service meanwhile, for example the status of its update.
        let changed = edit::change(self.store(), |state| {
            let spec = (!rollback).then(|| spec.clone());
            match self.updated(state, &self.0.budget, id, version, spec, auth.clone()) {
                Ok(mut service) => {
                    let present = &state.services[id];
                    if runs_image && !rollback {
                        calls::keep_tasks_for_digest(present, &mut service, clock::now());
                    }
                    Some(calls::replace_service(state, present, service))
                }
                Err(error) => {
                    refusal = Some(error);
                    None
                }
            }
        });
        changed.await.map_err(from_store)?;
        refusal.map_or(Ok(()), Err)
    }

    /// The service with a new specification, or for `None` with its previous one.
    pub(super) fn updated(
        &self,
        state: &State,
        budget: &Mutex<TableBudget>,
        id: &str,
        version: u64,
        spec: Option<docker::ServiceSpec>,
        auth: RegistryAuth,
    ) -> Result<Service, ControlError> {
        let present = calls::service_at(state, id, version)?;
        let rollback = spec.is_none();
        let admit = |spec: docker::ServiceSpec| {
            shoal_model::admit_labels(&spec, Some(&present.spec)).map_err(invalid)?;
            resolved(state, validate::filled(spec))
        };
        let spec = spec.map(admit).transpose()?;
        let image_id = |spec: &docker::ServiceSpec| {
            // A new leader may not have received the nodes' lists of images yet.
            let same = image_name(spec) == image_name(&present.spec);
            let known = if same { present.image_id.clone() } else { None };
            self.loaded_image(spec).or(known)
        };
        let service = calls::updated_service(state, present, spec, auth, clock::now(), image_id)?;
        if rollback {
            check_rollback(state, &service)?;
        } else {
            check_against_others(state, Some(id), &service.spec)?;
        }
        budget.lock().check(state, Some(id), &service.spec).map_err(invalid)?;
        validate::size(state, &service)?;
        Ok(service)
    }

    /// Removes a service. Its tasks are stopped after that, and removed when they have ended.
    #[boxed]
    pub async fn remove_service(&self, id: &str) -> Result<(), ControlError> {
        if !self.store().read(|state| state.services.contains_key(id)) {
            return Err(not_found(ObjectKind::Service, id));
        }
        let removed = edit::change(self.store(), |state| calls::remove_service(state, id).ok());
        removed.await.map_err(from_store)
    }

    /// Streams the logs of tasks. The stream ends when all nodes have delivered their lines; its
    /// last item is an error if a node could not. With `follow`, the stream ends when the tasks
    /// have ended, and for a service it never ends. Dropping the stream stops the delivery at the
    /// nodes.
    pub fn service_logs(
        &self,
        selector: LogSelector,
        options: LogOptions,
    ) -> Result<LogStream, ControlError> {
        self.term()?.log_broker.subscribe(selector, options)
    }
}

/// A new service's specification with its defaults, after the checks that need no state.
pub(super) fn admitted(spec: docker::ServiceSpec) -> Result<docker::ServiceSpec, ControlError> {
    shoal_model::admit_labels(&spec, None).map_err(invalid)?;
    validate::service(&spec)?;
    Ok(with_scaled_replicas(None, validate::filled(spec)))
}

/// Checks a specification against the other objects of the cluster. `id` is that of its service, if
/// it exists already.
fn check_against_others(
    state: &State,
    id: Option<&str>,
    spec: &docker::ServiceSpec,
) -> Result<(), ControlError> {
    check_ingress(state, spec)?;
    check_ports(state, id, spec).map_err(invalid)?;
    check_ports_unneeded(state, id, spec, clock::now().max(state.latest())).map_err(invalid)?;
    crate::http::check_service(state, id, spec)?;
    validate::balancing(state, id, spec)?;
    validate::egress_policy(state, spec)?;
    validate::exit(state, id, spec)?;
    shoal_decisions::check_policy_gaps(state, id, spec)
        .map_err(|gap| invalid(format!("{gap}: {}", shoal_decisions::PolicyGap::REMEDY)))?;
    validate::fixed_addresses(state, id, spec)?;
    validate::wildcards(state, id, spec)?;
    check_canary(state, id, spec)?;
    shoal_decisions::check_schedule(state, spec, clock::now()).map_err(invalid)?;
    shoal_decisions::standby::check_labels(state, spec).map_err(invalid)?;
    shoal_decisions::backups::check_labels(spec).map_err(invalid)?;
    shoal_decisions::anonymous::check_handover(spec).map_err(invalid)?;
    shoal_decisions::dangers::check(state, spec).map_err(invalid)?;
    check_dependencies(state, spec)
}

/// Refuses a rollback to a specification whose networks, secrets, configs or ports are gone.
fn check_rollback(state: &State, service: &Service) -> Result<(), ControlError> {
    let networks = resolved(state, service.spec.clone()).map_err(|error| invalid(error.message));
    let checked = networks.and_then(|spec| check_against_others(state, Some(&service.id), &spec));
    checked.map_err(|ControlError { kind, message, .. }| {
        let name = service.name();
        let remedy = "change it with `service update` instead";
        ControlError::new(
            kind,
            format!("{message}; so service {name} cannot be rolled back: {remedy}"),
        )
    })
}

/// Refuses published ports while there is no ingress network, with SwarmKit's text.
fn check_ingress(state: &State, spec: &docker::ServiceSpec) -> Result<(), ControlError> {
    if state.ingress().is_some() || requested_ports(spec).is_empty() {
        return Ok(());
    }
    let text = "service needs ingress network, but no ingress network is present";
    Err(refuse(ErrorKind::FailedPrecondition, text))
}

/// Refuses secrets and configs that do not exist.
fn check_dependencies(state: &State, spec: &docker::ServiceSpec) -> Result<(), ControlError> {
    let mut template = spec.task_template.iter();
    template.try_for_each(|t| check_existence(state, t)).map_err(calls::dependency_error)
}
