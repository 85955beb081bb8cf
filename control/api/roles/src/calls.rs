//! The changes of the cluster that a deployer may ask for.
use crate::{
    Refusal, STACK_LABEL, Scope, Verdict, admin_only, ensure, fields,
    scope::{label_of, name_of},
    service::image_of,
};
use serde_json::json;
use shoal_labels::Labels;
use shoal_model::{
    ControlCall, Dependency, DependencyKind, DependencySpec, MTU_OPTION, RegistryAuth, Service,
    Task, access::TokenRole, borrowed_labels, docker,
};

impl<'a> Scope<'a> {
    /// Checks a change.
    ///
    /// # Errors
    /// If the token does not allow it.
    pub fn check_call(&self, call: &ControlCall) -> Verdict {
        ensure(self.permit.role >= TokenRole::Deployer, || "it may only read".to_owned())?;
        match call {
            ControlCall::CreateService { spec, .. } => {
                self.check_spec(spec, None).and_then(|()| self.check_neighbours(spec, None))
            }
            ControlCall::UpdateService { id, spec, rollback, auth, .. } => {
                self.check_update(self.open_service(id)?, (!rollback).then_some(spec), auth)
            }
            ControlCall::RemoveService { id } => self.open_service(id).map(drop),
            ControlCall::CreateNetwork { request } => self.check_network(request),
            ControlCall::RemoveNetwork { id } | ControlCall::SetAttachable { id, .. } => {
                let network = self.state.networks.get(id);
                let is_own = network.is_some_and(|it| self.has_network(it) && !it.ingress);
                ensure(is_own, || "the network does not belong to the token's stacks".to_owned())
            }
            ControlCall::CreateDependency { kind, spec } => self.check_file(*kind, spec, None),
            ControlCall::UpdateDependency { kind, id, spec, .. } => {
                self.check_file(*kind, spec, Some(self.open_file(*kind, id)?))
            }
            ControlCall::RemoveDependency { kind, id } => self.open_file(*kind, id).map(drop),
            _ => Err(Refusal(admin_only("this call"))),
        }
    }

    /// Checks a command in a task's container, which may be older than its service's specification.
    ///
    /// # Errors
    /// If the token does not allow it.
    pub fn check_exec(&self, task: &Task, exec: &docker::ExecConfig) -> Verdict {
        ensure(exec.privileged != Some(true), || admin_only("a privileged exec"))?;
        let service = self.open_service(&task.service_id)?;
        let task_template = Some((*task.spec).clone());
        let spec = docker::ServiceSpec { task_template, ..service.spec.clone() };
        self.check_path_users(&spec)?;
        self.check_open(service, &spec).and_then(|()| self.check_group(&spec))
    }

    fn open_service(&self, id: &str) -> Result<&'a Service, Refusal> {
        let service = self.state.services.get(id);
        let service = service.ok_or_else(|| Refusal("the service was removed".to_owned()))?;
        self.check_open(service, &service.spec).map(|()| service)
    }

    /// `spec` is `None` for a rollback.
    fn check_update(
        &self,
        present: &Service,
        spec: Option<&docker::ServiceSpec>,
        auth: &RegistryAuth,
    ) -> Verdict {
        let previous = present.previous_spec.clone();
        let previous =
            previous.map(|it| shoal_decisions::protection::after_rollback(&present.spec, it));
        // The leader refuses a rollback that has no earlier specification.
        let Some(new) = spec.or(previous.as_ref()) else { return Ok(()) };
        let stack = |spec| self.stack_of(name_of(spec), label_of(spec));
        ensure(stack(new) == stack(&present.spec), || {
            "a service's stack cannot change".to_owned()
        })?;
        self.check_spec(new, Some(&present.spec))?;
        self.check_neighbours(new, Some(&present.spec))?;
        // Nodes send stored credentials to whichever registry the image names.
        let given_for = match auth {
            RegistryAuth::Present if spec.is_some() => {
                present.registry_auth.as_ref().and(Some(&present.spec))
            }
            RegistryAuth::Previous => {
                present.previous_registry_auth.as_ref().and(present.previous_spec.as_ref())
            }
            RegistryAuth::Present | RegistryAuth::New(_) => None,
        };
        let repository = |spec| image_of(spec).map(|image| image.repository);
        ensure(given_for.is_none_or(|old| repository(old) == repository(new)), || {
            "the service has credentials for another repository: send new ones \
             (--with-registry-auth), or remove the service first"
                .to_owned()
        })
    }

    pub(crate) fn check_network(&self, request: &docker::NetworkCreateRequest) -> Verdict {
        let labels = borrowed_labels(request.labels.as_ref());
        let stack =
            self.check_name("network", &request.name, labels.get(STACK_LABEL).copied(), true)?;
        fields::check("Network", &json!(request))?;
        ensure(request.driver.as_deref() == Some("overlay"), || {
            admin_only("another network driver than overlay")
        })?;
        let ipam = request.ipam.as_ref().and_then(|ipam| ipam.driver.as_deref());
        ensure(matches!(ipam, None | Some("" | "default")), || admin_only("an IPAM plugin"))?;
        for (key, _) in request.options.iter().flatten() {
            ensure(["encrypted", MTU_OPTION].contains(&key.as_str()), || {
                admin_only(format_args!("the driver option {key}"))
            })?;
        }
        self.check_labels(stack, &labels, &Labels::new())
    }

    fn open_file(&self, kind: DependencyKind, id: &str) -> Result<&'a Dependency, Refusal> {
        let found = self.state.dependencies(kind).get(id).filter(|one| self.has_dependency(one));
        let one = found
            .ok_or_else(|| Refusal(format!("the {kind} does not belong to the token's stacks")))?;
        let labels = Some(one.labels.clone());
        let spec = DependencySpec { name: one.name.clone(), labels, ..DependencySpec::default() };
        self.check_file(kind, &spec, Some(one)).map(|()| &**one)
    }

    fn check_file(
        &self,
        kind: DependencyKind,
        spec: &DependencySpec,
        present: Option<&Dependency>,
    ) -> Verdict {
        // Templates read only the secrets of the service that mounts them.
        let DependencySpec { name, labels, driver, data: _, templating: _ } = spec;
        let (name, labels) =
            (present.map_or(name, |it| &it.name), borrowed_labels(labels.as_ref()));
        let label = labels.get(STACK_LABEL).copied();
        let stack = self.check_name(kind.as_str(), name, label, present.is_none())?;
        ensure(driver.as_ref().is_none_or(|it| it.name.is_empty()), || admin_only("a driver"))?;
        ensure(kind == DependencyKind::Secret || !self.proxy_configs().contains(name), || {
            admin_only(format_args!("the config {name}, from which the proxy reads routes"))
        })?;
        self.check_labels(stack, &labels, &borrowed_labels(present.map(|it| &it.labels)))
    }
}
