//! The Container Device Interface: files in which vendors say what a container needs for a device.
//!
//! They are read at each start, as an update of a driver changes the paths of its libraries. Only the
//! variables and groups are those of the container's creation.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::runtime::Runtime;
use crate::spec::{ContainerSpec, Device};

/// Devices that a container asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceRequest {
    /// `vendor.com/class=name`.
    Named(String),
    /// The device of this name in any vendor's class `gpu`: a number, a UUID or `all`.
    Gpu(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct File {
    kind: String,
    devices: Vec<Described>,
    /// For each of its devices.
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Described {
    name: String,
    #[serde(default)]
    container_edits: Edits,
}

/// What devices add to a container.
#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Edits {
    env: Vec<String>,
    device_nodes: Vec<DeviceNode>,
    mounts: Vec<DeviceMount>,
    hooks: Vec<Hook>,
    additional_gids: Vec<u32>,
    intel_rdt: Option<IgnoredAny>,
    net_devices: Vec<IgnoredAny>,
}

#[derive(Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceNode {
    path: PathBuf,
    host_path: Option<PathBuf>,
    #[serde(default)]
    permissions: String,
}

#[derive(Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceMount {
    host_path: String,
    container_path: String,
    r#type: Option<String>,
    #[serde(default)]
    options: Vec<String>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Hook {
    #[serde(rename = "hookName", skip_serializing)]
    moment: String,
    path: String,
    args: Option<Vec<String>>,
    env: Option<Vec<String>>,
    timeout: Option<i64>,
}

/// The devices of a host by their full names, and what is wrong with its other files.
#[derive(Default)]
struct Catalogue {
    devices: BTreeMap<String, Edits>,
    faults: Vec<String>,
}

impl Runtime {
    /// The directories with files of the Container Device Interface.
    pub fn cdi_directories(&self) -> &[PathBuf] {
        &self.shared.config.cdi_directories
    }

    /// The full names of the devices in them. It blocks.
    pub fn cdi_devices(&self) -> Vec<String> {
        Catalogue::read(self.cdi_directories()).devices.into_keys().collect()
    }
}

impl Catalogue {
    fn read(directories: &[PathBuf]) -> Catalogue {
        let mut all = Catalogue::default();
        for directory in directories {
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
            paths.retain(|path| {
                path.extension().is_some_and(|end| {
                    ["json", "yaml", "yml"].iter().any(|known| end.eq_ignore_ascii_case(known))
                })
            });
            paths.sort();
            for path in paths {
                if let Err(reason) = all.add(&path) {
                    let reason = reason.lines().next().unwrap_or_default();
                    all.faults.push(format!("; {} cannot be read: {reason}", path.display()));
                }
            }
        }
        all
    }

    fn add(&mut self, path: &Path) -> Result<(), String> {
        let text = fs::read_to_string(path).map_err(|error| error.to_string())?;
        // JSON is YAML, too.
        let file: File = serde_saphyr::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|e| e.to_string())?;
        for device in file.devices {
            let mut edits = file.container_edits.clone();
            edits.add(&device.container_edits);
            self.devices.insert(format!("{}={}", file.kind, device.name), edits);
        }
        Ok(())
    }

    fn find(&self, request: &DeviceRequest) -> Vec<&Edits> {
        let gpus = self
            .devices
            .iter()
            .filter_map(|(full, edits)| Some((full.split_once("/gpu=")?.1, edits)));
        match request {
            DeviceRequest::Named(name) => self.devices.get(name).into_iter().collect(),
            DeviceRequest::Gpu(wanted) if wanted == "all" => gpus.map(|(_, edits)| edits).collect(),
            DeviceRequest::Gpu(wanted) => {
                gpus.filter(|(name, _)| name == wanted).map(|(_, edits)| edits).take(1).collect()
            }
        }
    }
}

/// The edits of all requested devices. The error is the reason why one is missing.
pub(crate) fn edits(directories: &[PathBuf], requests: &[DeviceRequest]) -> Result<Edits, String> {
    let catalogue = Catalogue::read(if requests.is_empty() { &[] } else { directories });
    let mut all = Edits::default();
    for request in requests {
        let found = catalogue.find(request);
        if found.is_empty() {
            let what = match request {
                DeviceRequest::Named(name) => format!("unresolvable CDI device {name}"),
                DeviceRequest::Gpu(name) => {
                    format!("no GPU for --gpus ({name}), see `nvidia-ctk cdi generate`")
                }
            };
            return Err(format!(
                "{what}: no file in {directories:?} has it{}",
                catalogue.faults.concat()
            ));
        }
        found.into_iter().for_each(|edits| all.add(edits));
    }
    match all.intel_rdt.is_none() && all.net_devices.is_empty() {
        true => Ok(all),
        false => Err("intelRdt and netDevices of CDI devices are not supported".to_owned()),
    }
}

impl Edits {
    fn add(&mut self, other: &Edits) {
        fn unite<T: Clone + PartialEq>(all: &mut Vec<T>, more: &[T]) {
            let new = Vec::from_iter(more.iter().filter(|one| !all.contains(one)).cloned());
            all.extend(new);
        }
        unite(&mut self.env, &other.env);
        unite(&mut self.device_nodes, &other.device_nodes);
        unite(&mut self.mounts, &other.mounts);
        unite(&mut self.hooks, &other.hooks);
        unite(&mut self.additional_gids, &other.additional_gids);
        self.net_devices.extend(&other.net_devices);
        self.intel_rdt = self.intel_rdt.or(other.intel_rdt);
    }

    /// Adds the variables and groups, which execs and health checks need, too.
    pub(crate) fn give_process(self, spec: &mut ContainerSpec) {
        spec.env.extend(self.env);
        spec.groups
            .extend(self.additional_gids.iter().filter(|gid| **gid != 0).map(u32::to_string));
    }

    pub(crate) fn devices(&self) -> impl Iterator<Item = Device> {
        self.device_nodes.iter().cloned().map(|node| Device {
            host: node.host_path.unwrap_or_else(|| node.path.clone()),
            container: node.path,
            access: node.permissions,
        })
    }

    /// An OCI configuration with the mounts and hooks.
    pub(crate) fn added_to(&self, mut config: Value) -> Value {
        let append = |list: &mut Value, item: Value| match list.as_array_mut() {
            Some(list) => list.push(item),
            None => *list = json!([item]),
        };
        for mount in &self.mounts {
            let entry = json!({
                "destination": mount.container_path, "source": mount.host_path,
                "type": mount.r#type.as_deref().unwrap_or("bind"), "options": mount.options,
            });
            append(&mut config["mounts"], entry);
        }
        self.hooks.iter().for_each(|hook| append(&mut config["hooks"][&hook.moment], json!(hook)));
        config
    }
}
