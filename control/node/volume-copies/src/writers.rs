//! The containers that can change a volume.
use shoal_containers::{ContainerInfo, Runtime};

/// The containers that have the volume mounted for writing.
pub fn writers(runtime: &Runtime, volume: &str) -> Vec<ContainerInfo> {
    let ids = runtime.volumes().usage(volume).into_iter().flat_map(|usage| usage.containers);
    let all = ids.filter_map(|id| runtime.inspect(&id).ok());
    all.filter(|one| one.mounts.iter().any(|m| m.name == volume && m.read_write)).collect()
}

/// The id of the service, if this is a task's container.
pub(crate) fn service_of(container: &ContainerInfo) -> Option<&String> {
    container.labels.get("com.docker.swarm.service.id").filter(|_| container.spec.request.is_none())
}
