//! Standalone containers that write the data of a running task.
use crate::{Docker, own};
use shoal_containers::{ContainerInfo, ContainerState, Runtime};
use shoal_model::{
    NodeHealth, Timestamp,
    binds::is_system_path,
    engines::{Container, ContainerMount, SecondWriter},
};

/// The second writers at this moment. `task_of` returns the id of a container's task.
pub fn second_writers(
    runtime: &Runtime,
    task_of: fn(&ContainerInfo) -> Option<&str>,
    now: Timestamp,
) -> Vec<SecondWriter> {
    let all = runtime.list();
    let mut standalone = None;
    let mut found = Vec::new();
    for info in all.iter().filter(|info| info.state == ContainerState::Running) {
        let Some(task) = task_of(info) else { continue };
        for mount in own::mounts(runtime, info).iter().filter(|mount| is_written_data(mount)) {
            let others = standalone
                .get_or_insert_with(|| [own::containers(runtime, &all), of_docker()].concat());
            let rivals = others.iter().filter(|other| is_rival(other, &info.image, mount));
            found.extend(rivals.map(|rival| SecondWriter {
                task: task.to_owned(),
                engine: rival.engine,
                container: rival.name.clone(),
                data: mount.volume.as_ref().unwrap_or(&mount.path).clone(),
                since: now,
            }));
        }
    }
    found.sort_by(|one, other| (&one.container, &one.task).cmp(&(&other.container, &other.task)));
    found.dedup_by(|one, other| one.container == other.container && one.engine == other.engine);
    found.truncate(NodeHealth::MAX_ENTRIES);
    found
}

fn of_docker() -> Vec<Container> {
    let mut containers = Vec::new();
    if let Some(docker) = Docker::find().transpose()
        && let Err(error) = docker.and_then(|docker| docker.add_containers(&mut containers))
    {
        tracing::debug!(%error, "some of Docker's containers are not checked for second writers");
    }
    containers
}

fn is_written_data(mount: &ContainerMount) -> bool {
    mount.is_writable
        && !mount.path.is_empty()
        && (mount.volume.is_some() || !is_system_path(&mount.path))
}

/// Whether a container looks like another instance of the task. A different program that sees the
/// data at another path, such as a backup tool or a file browser, is there on purpose.
pub(crate) fn is_rival(container: &Container, image: &str, of_task: &ContainerMount) -> bool {
    let has_same_image = image.split('@').next() == Some(container.image.as_str());
    let mut written = container.mounts.iter().filter(|mount| mount.is_writable);
    container.is_running
        && written.any(|mount| {
            mount.path == of_task.path && (has_same_image || mount.target == of_task.target)
        })
}
