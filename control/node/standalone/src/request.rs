//! What a client asked for, as it is stored with the container. Pure.
//!
//! `ContainerSpec::request` has it in the form of Docker's API. So `inspect` returns it completely,
//! and clients can send it back to create a successor.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_containers::{ContainerDefaults, ContainerSpec, READ_ONLY_PATHS, masked_paths};
use shoal_model::docker::{self, HostConfigCgroupnsModeEnum as CgroupMode};
use shoal_network::BRIDGE;

use crate::error::StandaloneError;

/// Default size of `/dev/shm`, bytes.
const SHM_SIZE: i64 = 64 << 20;

/// A client's request, and what is remembered of the container's life.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Request {
    /// The body of the request without `HostConfig` and `NetworkingConfig`.
    pub(crate) config: docker::ContainerCreateBody,
    pub(crate) host_config: docker::HostConfig,
    /// The container's networks, by name.
    pub(crate) networking_config: docker::NetworkingConfig,
    /// Whether a user has stopped it since its last start.
    pub(crate) manually_stopped: bool,
    /// Restarts by its policy since a user started it.
    pub(crate) restart_count: u64,
    /// Whether it has ever run.
    pub(crate) started_before: bool,
    /// Whether its labels count for the HTTP proxy. Those from before 0.4.0 were not meant for it.
    pub(crate) gives_routes: bool,
    /// Whether mounts below read-only binds stay writable by default.
    #[serde(skip)]
    pub(crate) flat_read_only: bool,
}

impl Request {
    /// Which clients its published ports admit, by its labels.
    pub(crate) fn clients(&self) -> Result<shoal_model::ClientPolicy, StandaloneError> {
        let labels = self.config.labels.iter().flatten();
        shoal_model::ClientPolicy::parse(labels).or_else(|e| crate::error::invalid(e.to_string()))
    }

    /// Divides the body of a request to create a container.
    pub(crate) fn new(mut body: docker::ContainerCreateBody) -> Request {
        let host_config = body.host_config.take().unwrap_or_default();
        let networking_config = body.networking_config.take().unwrap_or_default();
        Request { config: body, host_config, networking_config, ..Request::default() }
    }

    /// The stored request of a container; `None` for the container of a task.
    pub(crate) fn of(spec: &ContainerSpec) -> Result<Option<Request>, StandaloneError> {
        let Some(stored) = &spec.request else { return Ok(None) };
        Request::deserialize(stored).map(Some).map_err(|error| {
            let id = &spec.id;
            StandaloneError::Internal(format!(
                "the stored request of container {id} is damaged: {error}"
            ))
        })
    }

    /// Changes the stored request of a container. Does nothing for the container of a task.
    pub(crate) fn edit(spec: &mut ContainerSpec, change: impl FnOnce(&mut Request)) {
        if let Ok(Some(mut request)) = Request::of(spec) {
            change(&mut request);
            spec.request = Some(request.to_json());
        }
    }

    /// The request with all fields that Docker's `inspect` returns.
    pub(crate) fn to_json(&self) -> Value {
        let mut all = serde_json::to_value(self).expect("all keys are strings");
        complete(&mut all["Config"], config_defaults());
        complete_host_config(&mut all["HostConfig"]);
        // As in Docker, privileged containers have none.
        let hidden = self.host_config.privileged != Some(true);
        let paths = |paths: Value| if hidden { paths } else { Value::Null };
        let (masked, read_only) = (paths(json!(masked_paths())), paths(json!(READ_ONLY_PATHS)));
        let paths = json!({ "MaskedPaths": masked, "ReadonlyPaths": read_only });
        complete(&mut all["HostConfig"], paths);
        complete(&mut all["NetworkingConfig"], json!({ "EndpointsConfig": {} }));
        all
    }
}

/// Replaces values that stand for a default. Clients send most fields as zero or empty, and read the
/// default from `inspect`.
pub(crate) fn resolve_defaults(host: &mut docker::HostConfig, defaults: &ContainerDefaults) {
    let empty = |text: &Option<String>| text.as_ref().is_none_or(String::is_empty);
    if empty(&host.ipc_mode) {
        let mode = if defaults.shareable_ipc { "shareable" } else { "private" };
        host.ipc_mode = Some(mode.to_owned());
    }
    if matches!(host.cgroupns_mode, None | Some(CgroupMode::EMPTY)) {
        let mode = if defaults.host_cgroupns { CgroupMode::HOST } else { CgroupMode::PRIVATE };
        host.cgroupns_mode = Some(mode);
    }
    if empty(&host.runtime) {
        host.runtime = Some("runc".to_owned());
    }
    if host.shm_size.is_none_or(|size| size == 0) {
        host.shm_size = Some(defaults.shm_size.unwrap_or(SHM_SIZE));
    }
}

/// Adds the fields to a `HostConfig` that Docker always returns.
pub fn complete_host_config(host_config: &mut Value) {
    complete(host_config, host_config_defaults());
    complete(host_config, resource_defaults());
    // The objects in it are complete, too.
    for (key, defaults) in [
        ("RestartPolicy", json!({ "Name": "no", "MaximumRetryCount": 0 })),
        ("LogConfig", json!({ "Type": "json-file", "Config": {} })),
    ] {
        if let Some(part) = host_config.get_mut(key) {
            complete(part, defaults);
        }
    }
    let ports = host_config.get_mut("PortBindings").and_then(Value::as_object_mut);
    let bindings = ports.into_iter().flat_map(|ports| ports.values_mut());
    for binding in bindings.filter_map(Value::as_array_mut).flatten() {
        complete(binding, json!({ "HostIp": "", "HostPort": "" }));
    }
}

/// Adds the fields that an object lacks.
fn complete(object: &mut Value, defaults: Value) {
    let (Value::Object(object), Value::Object(defaults)) = (object, defaults) else { return };
    for (key, value) in defaults {
        object.entry(key).or_insert(value);
    }
}

fn config_defaults() -> Value {
    json!({
        "Hostname": "", "Domainname": "", "User": "",
        "AttachStdin": false, "AttachStdout": false, "AttachStderr": false,
        "Tty": false, "OpenStdin": false, "StdinOnce": false,
        "Env": [], "Cmd": null, "Image": "", "Volumes": {}, "WorkingDir": "", "Entrypoint": null,
        "Labels": {},
    })
}

fn host_config_defaults() -> Value {
    json!({
        "Binds": null, "ContainerIDFile": "", "LogConfig": { "Type": "json-file", "Config": {} },
        "NetworkMode": BRIDGE, "PortBindings": {},
        "RestartPolicy": { "Name": "no", "MaximumRetryCount": 0 },
        "AutoRemove": false, "VolumeDriver": "", "VolumesFrom": null, "ConsoleSize": [0, 0],
        "CapAdd": null, "CapDrop": null, "CgroupnsMode": "private",
        "Dns": [], "DnsOptions": [], "DnsSearch": [], "ExtraHosts": null, "GroupAdd": null,
        "IpcMode": "private", "Cgroup": "", "Links": null, "OomScoreAdj": 0, "PidMode": "",
        "Privileged": false, "PublishAllPorts": false, "ReadonlyRootfs": false,
        "SecurityOpt": null, "UTSMode": "", "UsernsMode": "", "ShmSize": SHM_SIZE,
        "Runtime": "runc", "Isolation": "",
    })
}

/// The part of `HostConfig` that limits resources.
fn resource_defaults() -> Value {
    json!({
        "CpuShares": 0, "Memory": 0, "NanoCpus": 0, "CgroupParent": "", "BlkioWeight": 0,
        "BlkioWeightDevice": [], "BlkioDeviceReadBps": [], "BlkioDeviceWriteBps": [],
        "BlkioDeviceReadIOps": [], "BlkioDeviceWriteIOps": [],
        "CpuPeriod": 0, "CpuQuota": 0, "CpuRealtimePeriod": 0, "CpuRealtimeRuntime": 0,
        "CpusetCpus": "", "CpusetMems": "", "Devices": [], "DeviceCgroupRules": null,
        "DeviceRequests": null, "MemoryReservation": 0, "MemorySwap": 0, "MemorySwappiness": null,
        "OomKillDisable": null, "PidsLimit": null, "Ulimits": [],
        "CpuCount": 0, "CpuPercent": 0, "IOMaximumIOps": 0, "IOMaximumBandwidth": 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::gojson;

    #[test]
    fn a_stored_request_is_complete_and_can_be_sent_again() {
        let body = json!({
            "Image": "web:1", "Env": ["A=b"], "ExposedPorts": { "80/tcp": {} },
            "HostConfig": {
                "Memory": 9_000_000, "PortBindings": { "80/tcp": [{ "HostPort": "8080" }] },
                "RestartPolicy": { "Name": "always" },
            },
            "NetworkingConfig": { "EndpointsConfig": { "front": { "Aliases": ["www"] } } },
        });
        let request = Request::new(gojson::from_value(&body).unwrap());
        let stored = request.to_json();
        assert_eq!(stored["Config"]["Image"], "web:1");
        assert_eq!(stored["Config"]["Entrypoint"], Value::Null);
        assert_eq!(stored["HostConfig"]["LogConfig"]["Type"], "json-file");
        assert_eq!(stored["HostConfig"]["IpcMode"], "private");
        assert_eq!(
            stored["HostConfig"]["RestartPolicy"],
            json!({ "Name": "always", "MaximumRetryCount": 0 })
        );
        assert_eq!(
            stored["HostConfig"]["PortBindings"],
            json!({ "80/tcp": [{ "HostIp": "", "HostPort": "8080" }] })
        );
        assert_eq!(
            (&stored["ManuallyStopped"], &stored["RestartCount"]),
            (&json!(false), &json!(0))
        );

        // As a client would send it.
        let mut again = stored["Config"].clone();
        again["HostConfig"] = stored["HostConfig"].clone();
        again["NetworkingConfig"] = stored["NetworkingConfig"].clone();
        let again = Request::new(gojson::from_value(&again).unwrap());
        assert_eq!(again.to_json(), stored);
    }

    #[test]
    fn only_containers_without_privileges_have_hidden_paths() {
        let hidden = |privileged: bool| {
            let body = json!({ "Image": "web:1", "HostConfig": { "Privileged": privileged } });
            let mut stored = Request::new(gojson::from_value(&body).unwrap()).to_json();
            ["MaskedPaths", "ReadonlyPaths"].map(|key| stored["HostConfig"][key].take())
        };
        assert_eq!(hidden(false), [json!(masked_paths()), json!(READ_ONLY_PATHS)]);
        assert_eq!(hidden(true), [Value::Null, Value::Null]);
    }

    #[test]
    fn a_stored_request_is_read_changed_and_stored_again() {
        let mut spec = ContainerSpec::default();
        assert_eq!(Request::of(&spec).unwrap(), None);
        Request::edit(&mut spec, |request| request.restart_count = 9);
        assert!(spec.request.is_none(), "the container of a task has none");
        spec.request = Some(Request::default().to_json());
        Request::edit(&mut spec, |request| request.restart_count += 2);
        assert_eq!(Request::of(&spec).unwrap().unwrap().restart_count, 2);
        spec.request = Some(json!({ "Config": 7 }));
        assert!(Request::of(&spec).unwrap_err().to_string().contains("is damaged"));
    }
}
