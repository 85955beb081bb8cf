//! The host paths that keep a service's tasks on one node. Only a label turns that on, so services
//! that rely on moving freely are not changed by an upgrade.
use super::{anonymous, claims};
use crate::schedules::label;
use shoal_common::clean_path;
use shoal_labels::{BIND_PATHS, BINDS, Binds};
use shoal_model::{
    Node, Service, State, Task,
    binds::{bind_source, is_system_path, mounts_of, overlap},
    data::DataId,
    docker,
};
use std::path::Path;

pub(crate) struct KeptPath {
    pub(crate) path: String,
    pub(crate) is_written: bool,
}

pub(super) struct FormerClaim<'a> {
    pub(super) path: &'a str,
    pub(super) node: &'a Node,
}

/// The paths that the tasks of this template stay with.
pub(crate) fn kept(service: &Service, template: &docker::TaskSpec) -> Vec<KeptPath> {
    let is_asked = Binds::Keep.is_in(&service.spec.labels);
    let paths: Vec<String> = match label(&service.spec, BIND_PATHS) {
        Some(list) => serde_json::from_str(list).unwrap_or_default(),
        None if is_asked && service.is_single() => written(template).collect(),
        None => Vec::new(),
    };
    let mounted = paths.into_iter().filter(|path| path.starts_with('/')).filter_map(|path| {
        let uses = |mount: &&docker::Mount| {
            bind_source(mount).is_some_and(|source| overlap(&clean_path(source), &path))
        };
        let writes = mounts_of(template).iter().filter(uses).map(|it| it.read_only != Some(true));
        let is_written = writes.max()?;
        Some(KeptPath { path, is_written })
    });
    mounted.collect()
}

/// The path that the service was kept with until it lost its labels, as by a rollback to a
/// specification from 0.4.0. Its next task must not start on an empty directory elsewhere.
pub(super) fn formerly_kept<'a>(state: &'a State, task: &Task) -> Option<FormerClaim<'a>> {
    let service = state.services.get(&task.service_id).filter(|service| service.is_single())?;
    written(&task.spec).find_map(|source| {
        let is_decided = [BINDS, BIND_PATHS].iter().any(|it| label(&service.spec, it).is_some())
            || crate::protection::Kind::Standby.is_on(&service.spec);
        let mut above =
            Path::new(&source).ancestors().filter_map(Path::to_str).filter(|_| !is_decided);
        let (claim, node) = above.find_map(|path| claims::of_service(state, service, path))?;
        // The task may have moved on since then.
        let started = state.tasks_of_service(&service.id).filter(|it| it.times.running.is_some());
        let last = started.max_by_key(|it| (it.times.running, it.meta.created))?;
        let node = node.filter(|node| last.node_id.as_ref() == Some(&node.id))?;
        anonymous::can_stay(state, task, node).then_some(FormerClaim { path: &claim.volume, node })
    })
}

/// The sources of writable bind mounts that may hold an application's data.
pub(crate) fn written(template: &docker::TaskSpec) -> impl Iterator<Item = String> {
    let writable = mounts_of(template).iter().filter(|mount| mount.read_only != Some(true));
    let sources = writable.filter_map(bind_source).map(clean_path);
    sources.filter(|path| !is_system_path(path) && !DataId::parse(path).is_template())
}
