//! Finds the source of a conversion, and the services that use it.
use super::{ConvertError, switch};
use crate::{
    diagnosis::list,
    volumes::{Constraints, claims, local_volumes, mounts, succession::Site, suitable_nodes},
};
use shoal_model::{
    Node, Service, State, Task,
    binds::{is_system_path, mounts_of},
    data::{AnonymousOwner, Conversion, DataId, NodeId},
};
use std::collections::BTreeSet;

/// The one piece of data that the user means.
pub(super) fn resolve(state: &State, given: &DataId) -> Result<DataId, ConvertError> {
    match given {
        DataId::HostPath(path) => {
            let path = shoal_common::clean_path(path);
            if is_system_path(&path) { Err(ConvertError::SystemPath) } else { Ok(path.into()) }
        }
        DataId::Anonymous(_) => {
            let reports = state.nodes.values().flat_map(|node| &node.description);
            let names = reports.flat_map(|report| &report.volumes).map(String::as_str);
            let parts =
                BTreeSet::from_iter(names.filter(|name| given.contains(&DataId::parse(name))));
            match Vec::from_iter(parts).as_slice() {
                [] => Ok(given.clone()),
                [only] => Ok(DataId::parse(only)),
                several => Err(ConvertError::SeveralVolumes(list(several))),
            }
        }
        DataId::Volume(_) | DataId::ProjectFiles(_) => Ok(given.clone()),
    }
}

/// The node with the current copy.
pub(super) fn node<'a>(
    state: &'a State,
    source: &DataId,
    chosen: Option<&NodeId>,
) -> Result<&'a Node, ConvertError> {
    let is_managed = source.abilities().is_managed;
    let has_claims = !claims::current(state, source).is_empty();
    let is_claimed =
        |node: &Node| node.volume_claims.iter().any(|claim| claim.data().overlaps(source));
    let is_used = |node: &Node| {
        let live = state.tasks_of_node(&node.id).filter(|task| claims::is_live(task));
        let mut mounted = live.flat_map(|task| mounts_of(&task.spec)).filter_map(DataId::of_mount);
        mounted.any(|data| source.contains(&data))
    };
    let has_it = |node: &&Node| {
        if is_managed {
            node.has_volume(source) && (!has_claims || is_claimed(node))
        } else {
            chosen.is_some()
                || is_claimed(node)
                || is_used(node)
                || !has_claims && node.has_volume(source)
        }
    };
    let allowed = state.nodes.values().filter(|node| chosen.is_none_or(|id| id.0 == node.id));
    match Vec::from_iter(allowed.filter(has_it)).as_slice() {
        [] if is_managed || has_claims => Err(ConvertError::NoCopy),
        [] => Err(ConvertError::UnknownPath),
        [only] => Ok(*only),
        several => {
            let hosts = Vec::from_iter(several.iter().map(|node| node.hostname()));
            Err(ConvertError::SeveralNodes(list(&hosts)))
        }
    }
}

/// The path at which a service's containers have this anonymous volume. Its name only has a digest.
pub(super) fn anonymous_target(
    state: &State,
    source: &DataId,
) -> Result<Option<String>, ConvertError> {
    let Some(owner) = AnonymousOwner::of_data(source) else { return Ok(None) };
    let mut services = state.services.values();
    let Some(service) =
        services.find(|service| AnonymousOwner::kept_by(service).as_ref() == Some(&owner))
    else {
        return Ok(None);
    };
    if !service.is_single() {
        return Err(ConvertError::Spread(service.name().to_owned()));
    }
    // Another slot's volume is an old one.
    let slot = owner.first_slot(state, Some(service))?;
    let containers = state.tasks_of_service(&service.id).flat_map(|task| &task.status.container);
    let reported = containers.flat_map(|container| &container.anonymous_volumes);
    let declared =
        service.spec.task_template.iter().flat_map(mounts_of).flat_map(|mount| &mount.target);
    let mut targets = reported
        .chain(declared)
        .flat_map(|target| [target.clone(), shoal_common::clean_path(target)]);
    let target = targets.find(|target| owner.volume(slot, target) == *source);
    target.map(Some).ok_or_else(|| ConvertError::UnknownTarget(service.name().to_owned()))
}

/// Whether a service that mounts the source's name has it on the conversion's node, or could.
pub(super) fn is_on_node(state: &State, conversion: &Conversion, service: &Service) -> bool {
    let id = &conversion.node.0;
    let is_there = |task: &Task| task.occupied_node() == Some(id.as_str());
    conversion.services.iter().any(|name| name == service.name())
        || state.tasks_of_service(&service.id).any(is_there)
        || match Site::of(state, service, &conversion.source) {
            Site::Open => {
                state.nodes.get(id).is_some_and(|node| Constraints::of(service).admit(node))
            }
            site => site.is(state, &conversion.node),
        }
}

/// The services whose next tasks would mount the source.
pub(super) fn users<'a>(state: &'a State, conversion: &Conversion) -> Vec<&'a Service> {
    let mut found: Vec<&Service> = Vec::new();
    for service in state.services.values() {
        let Some(template) = &service.spec.task_template else { continue };
        let mounts_it = switch::mounts_source(template, conversion)
            || switch::gets_anonymous(service, template, conversion);
        if mounts_it && is_on_node(state, conversion, service) {
            found.push(service);
        }
    }
    found
}

/// The same, if all their tasks would get the volume with its content.
pub(super) fn check_users<'a>(
    state: &'a State,
    conversion: &Conversion,
) -> Result<Vec<&'a Service>, ConvertError> {
    let source = &conversion.source;
    for service in state.services.values().filter(|_| source.abilities().is_managed) {
        let live = state.tasks_of_service(&service.id).filter(|task| claims::is_live(task));
        let mut unnamed = live.filter(|task| {
            !switch::mounts_source(&task.spec, conversion)
                && !switch::gets_anonymous(service, &task.spec, conversion)
        });
        let is_named = service
            .spec
            .task_template
            .iter()
            .any(|template| switch::mounts_source(template, conversion));
        if unnamed.any(|task| local_volumes(state, task).iter().any(|name| name == source.as_str()))
            || !is_named && mounts::of_service(service).contains_key(source)
        {
            return Err(ConvertError::Template(service.name().to_owned()));
        }
    }
    let users = users(state, conversion);
    // Replicas follow the volume only if one task owns it, or if it stands for a project's path.
    let is_owned = users.iter().any(|user| {
        let switched =
            Service { spec: switch::specification(user, conversion), ..Service::clone(user) };
        mounts::of_service(&switched)
            .get(&conversion.volume)
            .is_some_and(|mounted| mounted.is_owned_by(user))
    });
    let is_spread = |user: &Service| {
        let mut nodes = state.tasks_of_service(&user.id).filter_map(Task::occupied_node);
        let can_leave = user
            .spec
            .task_template
            .iter()
            .any(|template| suitable_nodes(state, template).len() > 1);
        user.mode().is_global()
            || !user.is_single()
                && (nodes.any(|node| node != conversion.node.0) || !is_owned && can_leave)
    };
    match users.iter().find(|user| is_spread(user)) {
        Some(user) => Err(ConvertError::Spread(user.name().to_owned())),
        None => Ok(users),
    }
}
