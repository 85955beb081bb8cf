//! Shoal's own standalone containers, and their volumes.
use crate::{
    PROJECT_LABEL, compose,
    docker::{is_bind, without_secrets},
    is_empty,
};
use shoal_common::clean_path;
use shoal_containers::{ContainerInfo, ContainerState, MountPoint, Runtime};
use shoal_model::engines::{Container, ContainerMount, Engine, EngineVolume, VolumeDevice};
use std::collections::BTreeSet;

pub(crate) fn containers(runtime: &Runtime, all: &[ContainerInfo]) -> Vec<Container> {
    let describe = |info: &ContainerInfo| {
        // Tasks have no request.
        let policy = &info.spec.request.as_ref()?["HostConfig"]["RestartPolicy"]["Name"];
        let is_running = info.state == ContainerState::Running || info.restarting;
        Some(Container {
            engine: Engine::Shoal,
            id: info.id.clone(),
            name: info.name.clone(),
            image: info.image.clone(),
            compose: compose::parse(&info.labels),
            is_running,
            starts_at_boot: policy == "always" && !info.has_never_run()
                || policy == "unless-stopped" && is_running,
            mounts: mounts(runtime, info),
        })
    };
    all.iter().filter_map(describe).collect()
}

pub(crate) fn mounts(runtime: &Runtime, container: &ContainerInfo) -> Vec<ContainerMount> {
    let describe = |point: &MountPoint| {
        let source = point.source.to_string_lossy();
        let path = match point.kind {
            "bind" => clean_path(&source),
            "volume" if point.driver == "local" => match device(runtime, &point.name) {
                Some(device) if is_bind(&device.mount_opts) => clean_path(&device.mount_device),
                _ => source.into_owned(),
            },
            "volume" => String::new(),
            _ => return None,
        };
        Some(ContainerMount {
            target: clean_path(&point.destination.to_string_lossy()),
            volume: (point.kind == "volume").then(|| point.name.clone()),
            path,
            is_writable: point.read_write,
        })
    };
    container.mounts.iter().filter_map(describe).collect()
}

/// Asks no plugin, since one may hang.
pub(crate) fn volumes(runtime: &Runtime, containers: &[Container]) -> Vec<EngineVolume> {
    let mounts = containers.iter().flat_map(|container| &container.mounts);
    let local = mounts.filter(|mount| !mount.path.is_empty());
    let mut names = BTreeSet::from_iter(local.filter_map(|mount| mount.volume.clone()));
    let held = runtime.volumes().held().into_iter();
    let of_compose = held.filter(|volume| volume.labels.contains_key(PROJECT_LABEL));
    names.extend(of_compose.map(|volume| volume.name));
    let describe = |name: String| EngineVolume {
        engine: Engine::Shoal,
        is_empty: runtime.volumes().content(&name).is_ok_and(|content| is_empty(&content)),
        device: device(runtime, &name),
        name,
    };
    names.into_iter().map(describe).collect()
}

fn device(runtime: &Runtime, volume: &str) -> Option<VolumeDevice> {
    let mut options = runtime.volumes().inspect(volume).ok()?.options;
    Some(without_secrets(VolumeDevice {
        mount_device: options.remove("device")?,
        mount_type: options.remove("type").unwrap_or_default(),
        mount_opts: options.remove("o").unwrap_or_default(),
    }))
}
