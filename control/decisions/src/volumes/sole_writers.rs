//! Tasks that are the only writer of storage that other nodes can mount too.
//!
//! No claim holds such a task, so its successor can go anywhere. It must not start until this one is
//! known to have ended. If the node is silent, a [lease](crate::standby) ends it.
use super::{Wait, claims, mounts};
use crate::{HOST_SHUT_DOWN, NODE_LEFT, diagnosis::nodes::selector, standby::will_be_stopped};
use shoal_model::{
    Mode, Node, NodeState, Service, State, Task,
    binds::{is_within, mounts_of},
    data::{DataId, Naming, StorageKind},
    docker::{Mount, ServiceSpecUpdateConfigOrderEnum as Order, TaskSpec},
};

/// Whether no other task may run in this one's slot until it has ended.
pub(crate) fn is_sole_writer(state: &State, service: &Service, task: &Task) -> bool {
    let Some(node) = task.occupied_node().and_then(|id| state.nodes.get(id)) else { return false };
    let is_own_and_shared = |mount: &Mount| {
        let Some(written) = DataId::of_mount(mount) else { return false };
        let data = match Naming::of(written, service, task.slot) {
            Naming::Common(data) if service.is_single() => data,
            Naming::OfSlot(data) => data,
            Naming::Common(_) | Naming::Open => return false,
        };
        mount.read_only != Some(true) && is_shared(mount, &data, task, node)
    };
    // Data on its node keeps the successor there, unless a standby or an operator decides otherwise.
    let is_held = || {
        let mut volumes = mounts::of_task(state, service, task).into_keys();
        volumes.any(|name| !claims::current(state, &name).is_empty())
    };
    may_have_sole_writers(service, &task.spec)
        && mounts_of(&task.spec).iter().any(is_own_and_shared)
        && !is_held()
}

/// `start-first` says that two tasks of a slot may run together.
fn may_have_sole_writers(service: &Service, template: &TaskSpec) -> bool {
    let order = service.spec.update_config.as_ref().and_then(|config| config.order);
    let mut all = mounts_of(template).iter().filter_map(DataId::of_mount);
    matches!(service.mode(), Mode::Replicated { .. })
        && order != Some(Order::START_FIRST)
        && all.any(|data| service.is_single() || data.is_template())
}

fn is_shared(mount: &Mount, data: &DataId, task: &Task, node: &Node) -> bool {
    let Some(description) = &node.description else { return false };
    let is_on_network =
        |path: &str| description.network_mounts.iter().any(|point| is_within(path, point));
    match StorageKind::of(mount) {
        StorageKind::FileServer | StorageKind::Plugin => true,
        StorageKind::BoundVolume(directory) => is_on_network(directory),
        StorageKind::HostPath => is_on_network(data),
        // A node reports a local volume before its container, and never one that is on a server.
        StorageKind::Volume | StorageKind::Device => {
            task.status.container.is_some()
                && !node.has_unreported_volumes()
                && description.volumes.binary_search_by(|name| name.as_str().cmp(data)).is_err()
        }
        StorageKind::Disposable | StorageKind::Anonymous | StorageKind::Transient => false,
    }
}

/// The service's sole writers that are to stop, and may still run.
pub(crate) fn stopping<'a>(state: &'a State, service: &Service) -> Vec<&'a Task> {
    let template = service.spec.task_template.as_ref();
    if !template.is_some_and(|template| may_have_sole_writers(service, template)) {
        return Vec::new();
    }
    let unwanted = state.tasks_of_service(&service.id).filter(|task| !task.is_wanted());
    unwanted.filter(|task| is_sole_writer(state, service, task)).collect()
}

/// Whether the node has said that it stops all its containers.
pub(crate) fn has_signed_off(node: &Node) -> bool {
    [HOST_SHUT_DOWN, NODE_LEFT].contains(&node.status.message.as_str())
}

/// The tasks that wait for a predecessor of which only an operator can tell that it has ended.
pub(crate) fn waits<'a>(state: &'a State, service: &Service) -> Vec<(&'a Task, Wait)> {
    let waits = stopping(state, service).into_iter().filter_map(|old| {
        let node = state.nodes.get(old.occupied_node()?)?;
        if node.status.state != NodeState::Down
            || has_signed_off(node)
            || will_be_stopped(state, old)
        {
            return None;
        }
        let mut tasks = state.tasks_of_service(&service.id);
        let successor = tasks.find(|task| task.is_wanted() && task.slot == old.slot)?;
        let host = node.hostname();
        let what = format!("its predecessor may still write shared storage on {host}");
        let remedy = format!(
            "start {host}, or switch it off and remove it: `shoal node rm --force {}`",
            selector(state, node)
        );
        Some((successor, Wait { what, remedy }))
    });
    waits.collect()
}
