//! Data that a service writes, and that its backups or its standby leave out.
use super::{
    Series,
    data::{is_excluded, is_on_network, kept_path, node_of, with_mounts},
    has_backups,
};
use crate::{
    diagnosis::{finding, list},
    volumes::{conversion::suggested_name, owned_by_slot},
};
use shoal_common::clean_path;
use shoal_labels::{BACKUP, BACKUP_EXCLUDE};
use shoal_model::{
    Fault, Finding, Node, Service, Severity, State, Task, TaskState,
    backups::{MAX_ANONYMOUS_PATH, MAX_ANONYMOUS_VOLUMES, is_named, volume_and_service},
    binds::{bind_source, is_system_path, is_within, mounts_of},
    data::{AnonymousOwner, DataId, StorageKind},
    docker::Mount,
};
use std::collections::BTreeMap;

/// System paths that services mount to talk to their host or to read its time zone. They store nothing.
const INTERFACES: [&str; 7] =
    ["/dev", "/proc", "/run", "/sys", "/var/run", "/etc/localtime", "/etc/timezone"];

/// What is left out, by its path in the container.
type LeftOut<'a> = BTreeMap<&'a str, String>;

fn running<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = &'a Task> {
    let tasks = state.tasks_of_service(&service.id);
    tasks.filter(|task| task.is_wanted() && task.status.state == TaskState::Running)
}

fn nodes<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = &'a Node> {
    running(state, service).filter_map(|task| node_of(state, task))
}

fn anonymous_volumes(task: &Task) -> &[String] {
    task.status.container.as_ref().map_or(&[], |container| &container.anonymous_volumes)
}

fn target(mount: &Mount) -> &str {
    mount.target.as_deref().unwrap_or_default()
}

pub(super) fn holds_data(mount: &&Mount) -> bool {
    if mount.read_only == Some(true) {
        return false;
    }
    if let Some(path) = bind_source(mount).map(clean_path) {
        let is_interface = INTERFACES.iter().any(|tree| is_within(&path, tree));
        return !(path.ends_with(".sock") || is_interface && is_system_path(&path));
    }
    StorageKind::of(mount).holds_data()
}

fn data_mounts(service: &Service) -> impl Iterator<Item = &Mount> {
    service.spec.task_template.iter().flat_map(mounts_of).filter(holds_data)
}

fn why_not_path(state: &State, service: &Service, path: &str) -> Option<&'static str> {
    if is_system_path(path) {
        Some("is a system path")
    } else if DataId::parse(path).is_template() {
        Some("has a template in its path")
    } else if nodes(state, service).any(|node| is_on_network(node, path)) {
        Some("is on a network file system")
    } else if !service.is_single() && kept_path(service, path).is_none() {
        Some("differs from node to node")
    } else {
        None
    }
}

fn why_not_volume(
    state: &State,
    service: &Service,
    mount: &Mount,
    all: &[Series],
) -> Option<&'static str> {
    let is_saved = |volume: &String| all.iter().any(|series| is_named(&series.name, volume));
    let alone = with_mounts(service, |other| other == mount);
    if owned_by_slot(&alone, 1).is_empty() {
        let is_left = !mount.source.iter().any(is_saved);
        return is_left.then_some("is not a local volume of one task");
    }
    // A volume that was created beforehand may have a driver or options that the mount does not show.
    let is_elsewhere = |task: &Task| {
        let is_local = |it: &String| node_of(state, task).is_none_or(|node| node.has_volume(it));
        mounts_of(&task.spec).contains(mount)
            && owned_by_slot(&alone, task.slot).iter().any(|it| !is_saved(it) && !is_local(it))
    };
    running(state, service).any(is_elsewhere).then_some("is disposable, or not stored on its node")
}

fn not_saved<'a>(state: &'a State, service: &'a Service, all: &[Series]) -> LeftOut<'a> {
    let mut left_out = LeftOut::new();
    for mount in data_mounts(service) {
        let source = mount.source.as_deref().unwrap_or_default();
        let why = match bind_source(mount) {
            Some(path) => why_not_path(state, service, &clean_path(path)),
            None if source.is_empty() => None,
            None => why_not_volume(state, service, mount, all),
        };
        left_out.extend(why.map(|why| (target(mount), format!("{source} {why}"))));
    }
    for paths in running(state, service).map(anonymous_volumes) {
        for path in paths.iter().filter(|path| path.len() >= MAX_ANONYMOUS_PATH) {
            left_out.insert(path, "the path of this anonymous volume is too long".to_owned());
        }
        if paths.len() >= MAX_ANONYMOUS_VOLUMES {
            let why = format!("only the first {MAX_ANONYMOUS_VOLUMES} are saved");
            left_out.insert("further anonymous volumes", why);
        }
    }
    left_out
}

fn not_copied<'a>(state: &'a State, service: &'a Service) -> LeftOut<'a> {
    let declared = data_mounts(service).filter(|it| it.source.iter().all(String::is_empty));
    let reported = running(state, service).flat_map(anonymous_volumes).map(String::as_str);
    let anonymous = declared.map(target).chain(reported);
    let mut left_out = LeftOut::from_iter(anonymous.map(|it| (it, "an anonymous volume".into())));
    for mount in data_mounts(service) {
        let Some(path) = bind_source(mount).map(clean_path) else { continue };
        if !is_system_path(&path) && nodes(state, service).any(|it| !is_on_network(it, &path)) {
            left_out.insert(target(mount), format!("the host path {path}"));
        }
    }
    left_out
}

fn warning(fault: Fault, service: &Service, what: String, remedy: String) -> Finding {
    finding(Severity::Warning, fault, &format!("service {}", service.name()), what, remedy)
}

/// The data at this path in the container, if a conversion can make it a named volume.
fn convertible(state: &State, service: &Service, path: &str) -> Option<DataId> {
    let task = running(state, service).next().filter(|_| service.is_single())?;
    match data_mounts(service).find(|mount| target(mount) == path).and_then(DataId::of_mount) {
        Some(data) => why_not_path(state, service, data.host_path()?).is_none().then_some(data),
        None => Some(AnonymousOwner::kept_by(service)?.volume(task.slot, path))
            .filter(|data| node_of(state, task).is_some_and(|node| node.has_volume(data))),
    }
}

fn report(
    state: &State,
    fault: Fault,
    service: &Service,
    lead: &str,
    mut all: LeftOut<'_>,
) -> Option<Finding> {
    all.retain(|target, _| !is_excluded(service, target));
    let entries = Vec::from_iter(all.iter().map(|(target, why)| format!("{target} ({why})")));
    let what = format!("{lead} {}", list(&Vec::from_iter(entries.iter().map(String::as_str))));
    let command = all.keys().find_map(|path| {
        let source = convertible(state, service, path)?.quoted();
        Some(format!(": `shoal volume convert {source} {}`", suggested_name(service, path)))
    });
    let command = command.unwrap_or_default();
    let remedy = format!(
        "move the data into a named local volume{command}; if it needs no copy, add its path in the \
         container to the service's label {BACKUP_EXCLUDE}"
    );
    (!all.is_empty()).then(|| warning(fault, service, what, remedy))
}

/// A warning for each service whose backups leave out some of its data.
pub(super) fn of_backups(state: &State, all: &[Series]) -> Vec<Finding> {
    let services = state.services.values().filter(|service| has_backups(service));
    let found = services.filter_map(|service| {
        let left_out = not_saved(state, service, all);
        report(state, Fault::BackupIncomplete, service, "the service's backups leave out", left_out)
            .or_else(|| without_data(state, service, all))
    });
    found.collect()
}

fn without_data(state: &State, service: &Service, all: &[Series]) -> Option<Finding> {
    nodes(state, service).next()?;
    let is_own = |series: &Series| volume_and_service(&series.name).1 == service.name();
    let has_mounts = data_mounts(service).any(|mount| {
        mount.source.iter().any(|it| !it.is_empty()) && !is_excluded(service, target(mount))
    });
    if has_mounts || all.iter().any(is_own) {
        return None;
    }
    let remedy = format!("mount a volume where it stores its data, or set its label {BACKUP}=none");
    let what = "the service has no volume or bind mount that can be backed up".to_owned();
    Some(warning(Fault::BackupIncomplete, service, what, remedy))
}

/// A warning for each service that would lose some of its data in a takeover.
pub(super) fn of_standbys(state: &State) -> impl Iterator<Item = Finding> {
    let has_standby = |service: &&Service| crate::protection::Kind::Standby.is_on(&service.spec);
    state.services.values().filter(has_standby).filter_map(|service| {
        let left_out = not_copied(state, service);
        report(
            state,
            Fault::StandbyIncomplete,
            service,
            "the service's standby does not copy",
            left_out,
        )
    })
}
