//! The running containers that lose processes for lack of memory, for the node's health.
use crate::container::{SERVICE_NAME_LABEL, task_of};
use shoal_containers::{ContainerInfo, ContainerState, Runtime};
use shoal_model::{NodeHealth, OomKilledContainer, Timestamp};
use std::time::{Duration, SystemTime};

/// How long a container is reported after its last kill.
const REPORTED_FOR: Duration = Duration::from_secs(600);

/// The containers to report now.
pub fn oom_kills(runtime: &Runtime, now: Timestamp) -> Vec<OomKilledContainer> {
    let containers = runtime.list();
    let reported = containers.iter().filter_map(|container| reported(container, now));
    reported.take(NodeHealth::MAX_ENTRIES).collect()
}

fn reported(container: &ContainerInfo, now: Timestamp) -> Option<OomKilledContainer> {
    let kills = container.oom_kills;
    let [first, last] = kills.times?.map(|time| Timestamp::from(SystemTime::from(time)));
    // A limit that was changed since is the remedy, until the next kill.
    let is_present = container.state == ContainerState::Running
        && kills.limit == container.spec.memory
        && now.since(last) < REPORTED_FOR;
    is_present.then(|| OomKilledContainer {
        name: container.name.clone(),
        service: task_of(container).and(container.labels.get(SERVICE_NAME_LABEL)).cloned(),
        limit: kills.limit,
        processes: kills.count,
        since: first,
    })
}
