//! Checks what a deployer has written into a revision, before anybody relies on it.
use crate::{Refusal, Scope, Verdict, ensure, fields, scope::name_of};
use serde_json::json;
use shoal_decisions::network_of;
use shoal_model::{
    comparable,
    data::AnonymousOwner,
    docker, file_references,
    stacks::{MountRecord, RevisionContent},
};

/// A rollback may give an existing network other values for these fields.
const FREE_NETWORK_FIELDS: [&str; 3] = ["Attachable", "Internal", "Scope"];

impl Scope<'_> {
    /// Checks that the deployer could deploy this content now. `is_running` tells whether a service
    /// already has a specification.
    ///
    /// # Errors
    /// If the token does not allow it.
    pub fn check_revision(
        &self,
        content: &RevisionContent,
        is_running: impl Fn(&docker::ServiceSpec) -> bool,
    ) -> Verdict {
        for network in content.networks.iter().filter(|network| !self.has_such_network(network)) {
            self.check_network(network)?;
        }
        for service in &content.services {
            let present = self.state.service_named(name_of(&service.spec));
            let stays = present.is_some_and(|present| {
                self.has_service(present)
                    && (service.image_id.is_none() || service.image_id == present.image_id)
                    && is_running(&service.spec)
            });
            if !stays {
                self.check_recorded(&service.spec)?;
            }
        }
        Ok(())
    }

    /// Whether the deployer may state that a service has mounted this data.
    pub fn may_record(&self, mount: &MountRecord) -> bool {
        let is_open = match self.state.service_named(&mount.service) {
            Some(service) => !self.is_closed(service),
            None => self.has(&mount.service, None),
        };
        let has_data = match AnonymousOwner::of_data(&mount.data) {
            Some(owner) => self.has_anonymous_volumes(owner.as_str()),
            None => self.has_data(mount.data.as_str()),
        };
        is_open && has_data
    }

    fn has_such_network(&self, request: &docker::NetworkCreateRequest) -> bool {
        let Some(network) = self.state.network_named(&request.name) else { return false };
        let present = comparable(json!(network.spec));
        let wanted = comparable(json!(request));
        let mut fields = wanted.as_object().into_iter().flatten();
        self.has_network(network)
            && fields.all(|(name, value)| {
                FREE_NETWORK_FIELDS.contains(&name.as_str()) || present[name] == *value
            })
    }

    fn check_recorded(&self, spec: &docker::ServiceSpec) -> Verdict {
        let present = self.state.service_named(name_of(spec));
        ensure(present.is_none_or(|service| self.has_service(service)), || {
            format!("service {} does not belong to the token's stacks", name_of(spec))
        })?;
        // An update keeps the protection labels that it does not mention.
        let mut present = present.map(|service| service.spec.clone());
        if let Some(labels) = present.as_mut().and_then(|present| present.labels.as_mut()) {
            labels.retain(|name, _| spec.labels.as_ref().is_some_and(|new| new.contains_key(name)));
        }
        self.check_spec(&self.without_references(spec)?, present.as_ref())?;
        self.check_neighbours(spec, present.as_ref())
    }

    /// Checks and removes the references to secrets, configs and missing networks. A rollback finds
    /// or creates these by name.
    fn without_references(
        &self,
        spec: &docker::ServiceSpec,
    ) -> Result<docker::ServiceSpec, Refusal> {
        let mut rest = spec.clone();
        let Some(template) = &mut rest.task_template else { return Ok(rest) };
        for file in file_references(template) {
            let by_name = self.state.dependency_named(file.kind, file.name);
            let by_id = self.state.dependencies(file.kind).get(file.id);
            let is_own = by_name.iter().chain(&by_id).all(|found| self.has_dependency(found))
                && (by_name.is_some() || self.has(file.name, None));
            ensure(is_own, || {
                format!("the {} {} does not belong to the token's stacks", file.kind, file.name)
            })?;
        }
        let mut removed = json!({ "Networks": template.networks });
        if let Some(container) = &mut template.container_spec {
            removed["ContainerSpec"] =
                json!({ "Secrets": container.secrets.take(), "Configs": container.configs.take() });
        }
        fields::check("Service.TaskTemplate", &removed)?;
        if let Some(attachments) = &mut template.networks {
            attachments.retain(|attachment| {
                network_of(self.state, attachment).is_some()
                    || !attachment.target.as_ref().is_some_and(|name| self.has(name, None))
            });
        }
        Ok(rest)
    }
}
