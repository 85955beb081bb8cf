//! Shows paths below `DockerRootDir`. Log collectors and backup tools mount that directory, and expect
//! the paths in responses to begin with it.
use crate::daemon::DaemonInfo;
use serde_json::Value;
use std::path::Path;

/// Changes a container's log path and the sources of its volumes.
pub(crate) fn of_container(daemon: &DaemonInfo, container: &mut Value) {
    if let Some(path) = container.get_mut("LogPath") {
        rebase(daemon, path);
    }
    let mounts = container.get_mut("Mounts").and_then(Value::as_array_mut).into_iter().flatten();
    for mount in mounts.filter(|mount| mount["Type"] == "volume") {
        rebase(daemon, &mut mount["Source"]);
    }
}

/// Changes a volume's mount point.
pub(crate) fn of_volume(daemon: &DaemonInfo, volume: &mut Value) {
    rebase(daemon, &mut volume["Mountpoint"]);
}

fn rebase(daemon: &DaemonInfo, path: &mut Value) {
    let Some(own) = path.as_str().map(Path::new) else { return };
    if let Ok(below) = own.strip_prefix(&daemon.own_data_root) {
        *path = daemon.data_root.join(below).to_string_lossy().into_owned().into();
    }
}
