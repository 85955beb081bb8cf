//! Tasks whose processes stand still. Their kernel still accepts connections, and no health check runs in
//! a paused container, so nothing else notices them.
use crate::container::task_of;
use procfs::process::Process;
use shoal_containers::{ContainerInfo, ContainerState, Runtime};
use shoal_model::{FrozenBy, FrozenTask, NodeHealth, Timestamp};
use shoal_volume_copies::is_frozen_for_backup;

/// The tasks that are frozen at this moment.
pub(super) fn frozen_tasks(runtime: &Runtime, now: Timestamp) -> Vec<FrozenTask> {
    let containers = runtime.list();
    let running = containers.iter().filter(|container| container.state == ContainerState::Running);
    let frozen = running.filter_map(|container| {
        let (task, by) = (task_of(container)?.to_owned(), frozen_by(container)?);
        Some(FrozenTask { task, container: container.name.clone(), by, since: now })
    });
    frozen.take(NodeHealth::MAX_ENTRIES).collect()
}

fn frozen_by(container: &ContainerInfo) -> Option<FrozenBy> {
    match container.paused {
        true if is_frozen_for_backup(container) => Some(FrozenBy::Backup),
        true => Some(FrozenBy::Pause),
        false => {
            let stat = Process::new(container.pid?).ok()?.stat().ok()?;
            (stat.state == 'T').then_some(FrozenBy::Signal)
        }
    }
}
