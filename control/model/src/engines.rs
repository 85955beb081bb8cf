//! A node's standalone containers and their volumes, under Shoal and under Docker. The cluster's state
//! knows neither, but they may write a stack's data, or have its former data.
use crate::{Timestamp, binds::is_system_path, data::DataId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The daemon that has a container or a volume.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Engine {
    /// The node's own.
    #[default]
    Shoal,
    /// Docker's, on the same host.
    Docker,
}

/// What one node has outside the cluster's services.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EngineReport {
    /// Whether the lists include Docker's objects.
    pub docker: DockerState,
    /// All containers except Shoal's tasks, also stopped ones.
    pub containers: Vec<Container>,
    /// Docker's local volumes, and the volumes that Compose or a container has under Shoal.
    pub volumes: Vec<EngineVolume>,
    /// The names of Docker's images, with their tags.
    pub images: BTreeSet<String>,
    /// The Compose projects that have left a network in either engine, or a built image in Shoal.
    pub projects: BTreeSet<String>,
    /// The takeovers that have begun on this node, and were not undone.
    pub takeovers: Vec<TakeoverMark>,
    /// The paths that each requested image declares with `VOLUME`, if Shoal has the image here.
    pub image_volumes: BTreeMap<String, BTreeSet<String>>,
}

/// Docker on a node.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DockerState {
    /// The host has no data of Docker.
    #[default]
    Absent,
    /// Its daemon runs.
    Running,
    /// Its daemon does not run. The lists are complete all the same.
    Stopped,
    /// Its data exists, but the lists may be incomplete for this reason.
    Unreadable(String),
}

/// A standalone container.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Container {
    /// Who runs it.
    pub engine: Engine,
    /// Its id.
    pub id: String,
    /// Its name, without a slash.
    pub name: String,
    /// Its image, as it was named.
    pub image: String,
    /// `None` unless Compose has created it.
    pub compose: Option<ComposeLabels>,
    /// Whether it runs, is paused, or waits for a restart.
    pub is_running: bool,
    /// Whether its restart policy starts it when its daemon starts.
    pub starts_at_boot: bool,
    /// Its volumes and bind mounts.
    pub mounts: Vec<ContainerMount>,
}

/// What Compose has noted on a container.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ComposeLabels {
    /// The project's name.
    pub project: String,
    /// The service's key in the file.
    pub service: String,
    /// The project's directory.
    pub directory: String,
    /// The number of the replica, from 1.
    pub number: u64,
    /// Whether `compose run` has created it.
    pub is_one_off: bool,
    /// The services that start before it.
    pub depends_on: BTreeSet<String>,
}

/// A volume or bind mount of a container.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerMount {
    /// The path in the container.
    pub target: String,
    /// The volume's name in the container's engine. `None` for a bind mount.
    pub volume: Option<String>,
    /// Where the data is on the host. Empty for a plugin's volume.
    pub path: String,
    /// Whether the container may write.
    pub is_writable: bool,
}

/// A volume of either engine. Volumes of different engines are different data, whatever their names.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EngineVolume {
    /// Who has it.
    pub engine: Engine,
    /// Its name. Compose chooses `PROJECT_KEY`, unless the file has a name.
    pub name: String,
    /// Whether it is known to have no files.
    pub is_empty: bool,
    /// Set if it only mounts something else, such as a host path or a file server.
    pub device: Option<VolumeDevice>,
}

/// The options of a local volume that mounts something.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VolumeDevice {
    /// The option `type`.
    pub mount_type: String,
    /// The option `device`.
    pub mount_device: String,
    /// The option `o`.
    pub mount_opts: String,
}

/// A stack takes over a Compose project on this node, or has done so.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TakeoverMark {
    /// The project's name.
    pub project: String,
    /// The stack's name.
    pub stack: String,
    /// Whether the stack has run. The volumes that were copied from the project are then stale.
    pub is_finished: bool,
}

/// A standalone container that writes the same data as a task on its node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SecondWriter {
    /// Id of the task.
    pub task: String,
    /// Who runs the container.
    pub engine: Engine,
    /// Name of the container.
    pub container: String,
    /// The task's volume or host path.
    pub data: String,
    /// Since when.
    pub since: Timestamp,
}

impl Engine {
    /// The client that talks to it.
    pub fn program(self) -> &'static str {
        match self {
            Engine::Shoal => "shoal",
            Engine::Docker => "docker",
        }
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl EngineReport {
    /// The containers of a Compose project.
    pub fn containers_of<'a>(&'a self, project: &'a str) -> impl Iterator<Item = &'a Container> {
        self.containers.iter().filter(move |container| container.project() == Some(project))
    }

    /// An engine's volume with this name.
    pub fn volume(&self, engine: Engine, name: &str) -> Option<&EngineVolume> {
        self.volumes.iter().find(|volume| volume.engine == engine && volume.name == name)
    }
}

impl Container {
    /// The name of its Compose project.
    pub fn project(&self) -> Option<&str> {
        self.compose.as_ref().map(|labels| labels.project.as_str())
    }

    /// Whether it runs, or will run after a reboot.
    pub fn is_active(&self) -> bool {
        self.is_running || self.starts_at_boot
    }

    /// Whether it can write a task's data on its node. Mounts such as `/` do not count.
    pub fn writes(&self, data: &DataId) -> bool {
        let mut written = self.mounts.iter().filter(|mount| mount.is_writable);
        written.any(|mount| match data {
            DataId::HostPath(_) => {
                !is_system_path(&mount.path) && DataId::parse(&mount.path).overlaps(data)
            }
            _ => {
                let volume = mount.volume.as_deref().map(DataId::parse);
                self.engine == Engine::Shoal && volume.is_some_and(|volume| volume.overlaps(data))
            }
        })
    }
}

impl ContainerMount {
    /// Whether it is a volume whose name the engine has chosen.
    pub fn is_anonymous(&self) -> bool {
        const RANDOM_NAME_LENGTH: usize = 64;
        self.volume.as_ref().is_some_and(|name| {
            name.len() == RANDOM_NAME_LENGTH && name.bytes().all(|byte| byte.is_ascii_hexdigit())
        })
    }
}
