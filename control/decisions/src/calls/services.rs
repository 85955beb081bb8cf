//! Calls on services.
use super::{not_found, out_of_sequence, refuse, revision};
use crate::{
    Revision, endpoint_without_allocation, protection, revise, roll_back, take_rebalance_once,
    usage,
};
use shoal_model::{
    Change, ControlError, ErrorKind, Mode, Object, ObjectKind, RegistryAuth, Service, State,
    Timestamp, docker,
};
use std::{mem::discriminant, sync::Arc};

/// The service for a valid specification.
pub fn new_service(
    state: &State,
    id: String,
    mut spec: docker::ServiceSpec,
    auth: RegistryAuth,
    now: Timestamp,
) -> Service {
    let rebalance = take_rebalance_once(&mut spec);
    // A service that needs neither a VIP nor a port is complete with this transaction.
    // Otherwise the allocator fills in its endpoint.
    let endpoint = endpoint_without_allocation(&spec);
    let new = Service::new(id, spec, now);
    let replaced_version = Some(state.version);
    let mut service = Service { rebalance, endpoint, replaced_version, ..new.clone() };
    auth.apply_to(&new, &mut service);
    service
}

/// The service to update, if it still has the specification that the user read at `version`.
pub fn service_at<'a>(
    state: &'a State,
    id: &str,
    version: u64,
) -> Result<&'a Service, ControlError> {
    let present = state.services.get(id).ok_or_else(|| not_found(ObjectKind::Service, id))?;
    // Docker also refuses the request if only the status of an update has changed. Deployments
    // in a row then fail by chance.
    if !present.has_specification_of(version) {
        return Err(out_of_sequence());
    }
    Ok(present)
}

/// The service with a new, valid specification, or for `None` with its previous one. `image_id`
/// chooses the image if the tasks are replaced.
pub fn updated_service(
    state: &State,
    present: &Service,
    spec: Option<docker::ServiceSpec>,
    auth: RegistryAuth,
    now: Timestamp,
    image_id: impl FnOnce(&docker::ServiceSpec) -> Option<String>,
) -> Result<Service, ControlError> {
    let mut service = if let Some(mut spec) = spec {
        let rebalance = take_rebalance_once(&mut spec) || present.rebalance;
        let revision = revision::revision(&present.spec, &spec);
        let mut service = Service { rebalance, ..revise(present, spec, revision, now) };
        if revision == Revision::Tasks {
            service.image_id = image_id(&service.spec);
        }
        if revision != Revision::None {
            revision::restore_version(state, present, &mut service);
        }
        service
    } else {
        roll_back(present, now).ok_or_else(|| {
            let text = format!("service {} does not have a previous spec", present.id);
            refuse(ErrorKind::FailedPrecondition, text)
        })?
    };
    let has_login = matches!(auth, RegistryAuth::New(_));
    auth.apply_to(present, &mut service);
    // A CI job sends a new token with each deployment, which is no release to roll back.
    if has_login
        && service.spec == present.spec
        && service.registry_auth != present.registry_auth
        && present.previous_spec.is_some()
    {
        service.previous_spec.clone_from(&present.previous_spec);
        service.previous_spec_version = present.previous_spec_version;
        service.previous_image_id.clone_from(&present.previous_image_id);
        // The earlier release may be from another registry, which must not get this login.
        service.previous_registry_auth.clone_from(&present.previous_registry_auth);
    }
    if service.spec.name != present.spec.name {
        let text = "renaming services is not supported";
        return Err(refuse(ErrorKind::Unimplemented, text));
    }
    if discriminant(&Mode::of(&service.spec)) != discriminant(&Mode::of(&present.spec)) {
        let text = "service mode change is not allowed";
        return Err(refuse(ErrorKind::Unimplemented, text));
    }
    Ok(service)
}

/// Stores an [`updated_service`], and updates the protection of its volumes.
pub fn replace_service(state: &State, present: &Service, updated: Service) -> Vec<Change> {
    let mut changes = protection::after_update(state, present, &updated);
    changes.extend(usage::record(state, present, Some(&updated)));
    changes.push(Change::Put(Object::Service(Arc::new(updated))));
    changes
}

/// Removes a service. Its volumes keep their protection, and remember its stack.
pub fn remove_service(state: &State, id: &str) -> Result<Vec<Change>, ControlError> {
    let service = state.services.get(id).ok_or_else(|| not_found(ObjectKind::Service, id))?;
    let mut changes = protection::before_removal(state, service);
    changes.extend(usage::record(state, service, None));
    changes.push(Change::Delete(ObjectKind::Service, id.to_owned()));
    Ok(changes)
}
