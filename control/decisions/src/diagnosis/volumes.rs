//! Tasks that wait for a volume, and tasks that run on another copy than the current one.
use super::{finding, nodes::selector, plural, services::is_stopped};
use crate::{
    copies::during_outage,
    volumes::{
        Volumes, Wait, dangers, generations, losses::Held, may_have_data, moves, one_copy,
        own_volumes, sole_writers,
    },
};
use shoal_labels::DISPOSABLE;
use shoal_model::{
    Fault, Finding, MovePhase, Service, ServiceTaskCounts, Severity, State, Task, binds::mounts_of,
    data::DataId, stack_in,
};

/// A task waits for the node of its volume, or for a volume that is gone.
pub(super) fn unavailable(
    state: &State,
    volumes: &Volumes<'_>,
    service: &Service,
) -> Option<Finding> {
    let tasks = with_volumes(state, service).filter(|task| task.awaits_scheduling());
    let waits = tasks.filter_map(|task| Some((task, volumes.wait(task)?)));
    let held = state.tasks_of_service(&service.id).filter_map(|task| Held::of(state, task));
    let waits = waits.chain(held.map(|held| (held.task, wait_on_node(state, &held))));
    let waits = waits.chain(sole_writers::waits(state, service));
    // Without a remedy the wait ends by itself, or has its cause in another service.
    let waits: Vec<_> = waits.filter(|(_, wait)| !wait.remedy.is_empty()).collect();
    let (first, wait) = waits.iter().min_by_key(|(task, _)| (task.meta.created, task.slot))?;
    let stopped = is_stopped(service, ServiceTaskCounts::of(state, service));
    let severity = if stopped { Severity::Critical } else { Severity::Warning };
    let what = format!("{} cannot start: {}", plural(waits.len(), "task"), wait.what);
    let object = format!("service {}", service.name());
    let remedy = during_outage(state, &own_volumes(state, service, first));
    let remedy = remedy.unwrap_or_else(|| wait.remedy.clone());
    let found = finding(severity, Fault::VolumeUnavailable, &object, what, remedy);
    Some(Finding { since: Some(first.meta.created), ..found })
}

fn wait_on_node(state: &State, held: &Held<'_>) -> Wait {
    let name = &held.volumes[0];
    let node = selector(state, held.node);
    let all = held.volumes.join(" ");
    Wait {
        what: format!(
            "volume {name} was on {}, and its data is gone from there",
            held.node.hostname()
        ),
        remedy: format!(
            "restore a backup: `shoal volume restore --node {node} -i FILE {name}`, or start \
             without the data: `shoal volume start-empty {all}`"
        ),
    }
}

/// A task began on its node before the volume had an owner, or under an earlier version. It is not
/// moved unasked, because it may have written to its copy.
pub(super) fn split(state: &State, volumes: &Volumes<'_>, service: &Service) -> Option<Finding> {
    let (task, here, (volume, current)) = with_volumes(state, service).find_map(|task| {
        let here = state.nodes.get(task.occupied_node().filter(|_| task.is_wanted())?)?;
        Some((task, here.hostname(), volumes.elsewhere(task).into_iter().next()?))
    })?;
    let what = format!(
        "the service's task on {here} has a different copy of volume {volume} than the one that \
         is written on {}",
        current.hostname()
    );
    let remedy = format!(
        "choose the right copy, and all its tasks move there: `shoal volume use {volume} NODE`; \
         if each node should have its own, give the volumes different names or the label \
         {DISPOSABLE}=true"
    );
    let object = format!("service {}", service.name());
    let found = finding(Severity::Warning, Fault::VolumeSplit, &object, what, remedy);
    Some(Finding { since: Some(task.meta.created), ..found })
}

/// The service asks for one copy, but its replicas made their own before it did.
pub(super) fn unmerged(state: &State, service: &Service) -> Option<Finding> {
    let (volume, nodes) = one_copy::split_volumes(state, service).pop_first()?;
    let hosts = dangers::hosts(&nodes);
    let what =
        format!("its replicas should share volume {volume}, but {hosts} have separate copies");
    let tasks = with_volumes(state, service).filter(|task| task.is_wanted());
    let placed = tasks.filter_map(|task| {
        Some((task, *nodes.iter().find(|node| task.occupied_node() == Some(&node.id))?))
    });
    let first = placed.min_by_key(|(task, _)| task.slot);
    let keeper = selector(state, first.map_or(nodes[0], |(_, node)| node));
    // In the other order, the tasks would still write to copies that are already merged.
    let choice = format!("run `shoal volume use {volume} {keeper}`, which deletes nothing");
    let remedy = match first.and_then(|(task, _)| copy_command(service, task, &volume)) {
        Some(copy) => format!(
            "{choice}; wait until all replicas run there, then add each other node's files: `shoal volume backup --node NODE {volume} | {copy}`"
        ),
        None => format!(
            "{choice}; wait until all replicas run there, then add the other nodes' files to that copy"
        ),
    };
    let object = format!("service {}", service.name());
    Some(finding(Severity::Warning, Fault::VolumeSplit, &object, what, remedy))
}

/// Unpacks an archive into the task's copy of the volume.
fn copy_command(service: &Service, task: &Task, volume: &DataId) -> Option<String> {
    let stack = stack_in(service.spec.labels.as_ref())?;
    let key = service.name().strip_prefix(stack)?.strip_prefix('_')?;
    let mount = mounts_of(&task.spec).iter().find(|mount| {
        let is_whole =
            mount.volume_options.as_ref().is_none_or(|options| options.subpath.is_none());
        DataId::of_mount(mount).as_ref() == Some(volume)
            && mount.read_only != Some(true)
            && is_whole
    })?;
    let target = DataId::parse(mount.target.as_ref()?).quoted();
    Some(format!("shoal compose -p {stack} cp -a --index {} - {key}:{target}", task.slot))
}

/// Also without a task that waits: the service may be scaled to 0, or run on.
pub(super) fn disputes(state: &State, volumes: &Volumes<'_>) -> Vec<Finding> {
    let found = generations::claimed_volumes(state).into_iter().filter_map(|name| {
        let (wait, object) = (volumes.compare(name).dispute()?.wait, format!("volume {name}"));
        Some(finding(Severity::Warning, Fault::VolumeDisputed, &object, wait.what, wait.remedy))
    });
    found.collect()
}

pub(super) fn failed_moves(state: &State) -> impl Iterator<Item = Finding> {
    let all = state.nodes.values().flat_map(|n| n.volume_moves.iter().map(move |one| (n, one)));
    all.filter_map(|(node, one)| {
        let (MovePhase::Failed(reason), Some(name)) = (&one.phase, one.volumes.first()) else {
            return None;
        };
        // A dispute has its own finding, whose remedy ends the move, too.
        moves::check_source(state, node, &one.volumes).ok()?;
        let what = format!("the volume stays on {}, because the move failed: {reason}", node.hostname());
        let remedy = format!(
            "try again: `shoal volume move {name} NODE`, or leave it: `shoal volume move --cancel {name}`"
        );
        let found = finding(Severity::Warning, Fault::MoveFailed, &format!("volume {name}"), what, remedy);
        Some(Finding { since: Some(one.began), ..found })
    })
}

fn with_volumes<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a Task> {
    let mounts = service.spec.task_template.as_ref().is_some_and(|it| may_have_data(service, it));
    mounts.then(|| state.tasks_of_service(&service.id)).into_iter().flatten()
}
