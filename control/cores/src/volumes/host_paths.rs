//! The host paths that keep a service's tasks on one node. Only a label turns that on, so services
//! that rely on moving freely are not changed by an upgrade.
use crate::schedules::label;
use shoal_common::clean_path;
use shoal_labels::{BIND_PATHS, BINDS, word};
use shoal_model::{
    Service,
    binds::{bind_source, is_system_path, mounts_of, overlap},
    docker,
};

pub(crate) struct KeptPath {
    pub(crate) path: String,
    pub(crate) is_written: bool,
}

/// The paths that the tasks of this template stay with.
pub(crate) fn kept(service: &Service, template: &docker::TaskSpec) -> Vec<KeptPath> {
    let is_asked = label(&service.spec, BINDS).is_some_and(|value| word(value) == "keep");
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

/// The sources of writable bind mounts that may hold an application's data.
pub(crate) fn written(template: &docker::TaskSpec) -> impl Iterator<Item = String> {
    let writable = mounts_of(template).iter().filter(|mount| mount.read_only != Some(true));
    let sources = writable.filter_map(bind_source).map(clean_path);
    sources.filter(|path| !is_system_path(path) && !path.contains("{{"))
}

/// A path as one word of a shell command.
pub(super) fn quoted(path: &str) -> String {
    if path.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
        path.to_owned()
    } else {
        format!("'{}'", path.replace('\'', r"'\''"))
    }
}
