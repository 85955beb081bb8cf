//! Docker's containers and volumes, from the files in its data root.
use crate::{Docker, PROJECT_LABEL, ReadError, compose, installation::read_json, is_empty};
use serde::Deserialize;
use shoal_common::clean_path;
use shoal_model::engines::{Container, ContainerMount, Engine, EngineVolume, VolumeDevice};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

/// A container's `config.v2.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Stored {
    name: String,
    state: State,
    config: Config,
    mount_points: Option<BTreeMap<String, MountPoint>>,
    #[serde(default)]
    has_been_started_before: bool,
    #[serde(default)]
    has_been_manually_stopped: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct State {
    running: bool,
    pid: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    image: String,
    labels: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct MountPoint {
    r#type: String,
    name: String,
    driver: String,
    source: String,
    #[serde(rename = "RW")]
    is_writable: bool,
}

/// A container's `hostconfig.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HostConfig {
    restart_policy: RestartPolicy,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RestartPolicy {
    name: String,
}

/// A storage driver's `repositories.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ImageNames {
    /// Image ids by repository and full name.
    repositories: BTreeMap<String, BTreeMap<String, String>>,
}

impl Docker {
    /// The directory with a local volume's files. The caller checks the name.
    pub fn content(&self, volume: &str) -> PathBuf {
        self.data_root.join("volumes").join(volume).join("_data")
    }

    /// What a local volume mounts, including passwords.
    pub fn device(&self, volume: &str) -> Result<Option<VolumeDevice>, ReadError> {
        let options = read_json::<VolumeDevice>(&self.content(volume).with_file_name("opts.json"))?;
        Ok(options.filter(|device| !device.mount_device.is_empty()))
    }

    pub(crate) fn add_volumes(&self, volumes: &mut Vec<EngineVolume>) -> Result<(), ReadError> {
        for name in directories(&self.data_root.join("volumes"))? {
            let device = self.device(&name)?.map(without_secrets);
            let is_empty = device.is_none() && is_empty(&self.content(&name));
            volumes.push(EngineVolume { engine: Engine::Docker, name, is_empty, device });
        }
        Ok(())
    }

    /// Finds none if Docker keeps its images in containerd's store.
    pub(crate) fn add_images(&self, images: &mut BTreeSet<String>) -> Result<(), ReadError> {
        let stores = self.data_root.join("image");
        for driver in directories(&stores)? {
            let file = read_json::<ImageNames>(&stores.join(driver).join("repositories.json"))?;
            let repositories = file.into_iter().flat_map(|file| file.repositories.into_values());
            let names = repositories.flat_map(BTreeMap::into_keys);
            images.extend(names.filter(|name| !name.contains('@')));
        }
        Ok(())
    }

    /// The network database holds JSON. A search of its bytes also finds the networks that
    /// `compose down` has removed, until Docker reuses their pages.
    pub(crate) fn add_projects(&self, projects: &mut BTreeSet<String>) -> Result<(), ReadError> {
        let path = self.data_root.join("network/files/local-kv.db");
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(ReadError::new(&path, error)),
        };
        let key = format!(r#""{PROJECT_LABEL}":""#);
        for rest in String::from_utf8_lossy(&bytes).split(key.as_str()).skip(1) {
            projects.extend(rest.split_once('"').map(|(name, _)| name.to_owned()));
        }
        Ok(())
    }

    /// Adds all that can be read, even if it fails.
    pub(crate) fn add_containers(&self, containers: &mut Vec<Container>) -> Result<(), ReadError> {
        let mut result = Ok(());
        for id in directories(&self.data_root.join("containers"))? {
            result = result.and(self.container(id).map(|found| containers.extend(found)));
        }
        result
    }

    /// `None` while Docker creates or removes it.
    fn container(&self, id: String) -> Result<Option<Container>, ReadError> {
        let directory = self.data_root.join("containers").join(&id);
        let stored = read_json::<Stored>(&directory.join("config.v2.json"))?;
        let host = read_json::<HostConfig>(&directory.join("hostconfig.json"))?;
        let Some((stored, host)) = stored.zip(host) else { return Ok(None) };
        let mut mounts = Vec::new();
        for (target, point) in stored.mount_points.into_iter().flatten() {
            mounts.extend(self.mount(&target, point)?);
        }
        // Without a daemon, the file may date from before a power cut, or the container may run on.
        let has_process = || {
            let groups = self.processes.join(format!("{}/cgroup", stored.state.pid));
            fs::read_to_string(groups).is_ok_and(|groups| groups.contains(&id))
        };
        let restarts = match host.restart_policy.name.as_str() {
            "always" => true,
            "unless-stopped" => !stored.has_been_manually_stopped,
            _ => false,
        };
        Ok(Some(Container {
            engine: Engine::Docker,
            name: stored.name.trim_start_matches('/').to_owned(),
            image: stored.config.image,
            compose: stored.config.labels.as_ref().and_then(compose::parse),
            is_running: stored.state.running && (self.socket.is_some() || has_process()),
            starts_at_boot: restarts && stored.has_been_started_before,
            mounts,
            id,
        }))
    }

    fn mount(&self, target: &str, point: MountPoint) -> Result<Option<ContainerMount>, ReadError> {
        let path = match point.r#type.as_str() {
            "bind" => clean_path(&point.source),
            "volume" if point.driver == "local" => match self.device(&point.name)? {
                Some(device) if is_bind(&device.mount_opts) => clean_path(&device.mount_device),
                _ => self.content(&point.name).display().to_string(),
            },
            "volume" => String::new(),
            _ => return Ok(None),
        };
        Ok(Some(ContainerMount {
            target: clean_path(target),
            volume: (point.r#type == "volume").then_some(point.name),
            path,
            is_writable: point.is_writable,
        }))
    }
}

pub(crate) fn is_bind(options: &str) -> bool {
    options.split(',').any(|option| matches!(option, "bind" | "rbind"))
}

/// The options of a file server may have a password.
pub(crate) fn without_secrets(device: VolumeDevice) -> VolumeDevice {
    let mount_opts = if is_bind(&device.mount_opts) { "bind" } else { "" };
    VolumeDevice { mount_opts: mount_opts.to_owned(), ..device }
}

fn directories(parent: &Path) -> Result<Vec<String>, ReadError> {
    let entries = match fs::read_dir(parent).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(ReadError::new(parent, error)),
    };
    let found = entries.iter().filter(|entry| entry.path().is_dir());
    let mut names = Vec::from_iter(found.filter_map(|entry| entry.file_name().into_string().ok()));
    names.sort_unstable();
    Ok(names)
}
