//! Converts a client's request to a container's specification. Pure.
//!
//! Every field is honoured, or refused by its name. Messages are Docker's where it has one.
//! Networks and published ports are not part of the specification: `endpoints` and `ports` read
//! them from the stored request at each start.

mod binds;
mod disks;
mod mounts;
mod namespaces;
mod process;
mod resources;
mod security;

use std::collections::BTreeSet;

use shoal_common::clean_path;
use shoal_container_spec::ulimit;
use shoal_containers::{
    ContainerDefaults, ContainerSpec, Controller, Device, DeviceRequest, LogConfig, Ulimit,
};
use shoal_model::docker::{self, HostConfigIsolationEnum as Isolation, RestartPolicyNameEnum};
use shoal_options::{check_device_rule, is_device_access};

use crate::endpoints;
use crate::error::{StandaloneError, invalid, unsupported};
use crate::hosts;
use crate::ports;
use crate::request::{Request, resolve_defaults};

pub(crate) use namespaces::NetworkMode;
pub(crate) use resources::{check_resources, merge_update, online, set_resources};

/// Names of the container runtime that clients may ask for. `shoal` is the one in `GET /info`.
const RUNTIMES: [&str; 5] = ["", "runc", "io.containerd.runc.v2", "crun", "shoal"];

/// What the conversion needs to know of this node.
#[derive(Clone, Copy)]
pub(crate) struct Node<'a> {
    pub(crate) hostname: &'a str,
    /// CPUs that are online. Empty if unknown.
    pub(crate) cpus: &'a BTreeSet<u32>,
    /// Memory nodes that are online. Empty if unknown.
    pub(crate) memory_nodes: &'a BTreeSet<u32>,
    /// Whether this host can limit the swap of a container.
    pub(crate) limits_swap: bool,
    /// The kinds of limits that this host cannot enforce.
    pub(crate) missing_controllers: &'a [Controller],
    /// Whether SELinux enforces its policy on this host.
    pub(crate) selinux: bool,
    /// Defaults for logs and limits of processes.
    pub(crate) defaults: &'a ContainerDefaults,
    /// Finds the specification of another container by name, id or id prefix.
    pub(crate) container: &'a dyn Fn(&str) -> Option<ContainerSpec>,
}

/// Checks a request, fills in Docker's defaults, and builds the container's specification without
/// its name and image. Also returns warnings for the client.
pub(crate) fn convert(
    id: &str,
    request: &mut Request,
    node: Node<'_>,
) -> Result<(ContainerSpec, Vec<String>), StandaloneError> {
    let mut spec = ContainerSpec { id: id.to_owned(), ..ContainerSpec::default() };
    spec.no_new_privileges = node.defaults.no_new_privileges;
    resolve_defaults(&mut request.host_config, node.defaults);
    namespaces::normalise(request, node.container);
    namespaces::check_network(request)?;
    let mut warnings = check_resources(&mut request.host_config, node, false)?;
    if let Some(path) = request.config.working_dir.as_mut().filter(|path| path.starts_with('/')) {
        *path = clean_path(path);
    }
    process::convert(&request.config, &request.host_config, &mut spec)?;
    check_restart_policy(&mut request.host_config)?;
    others(&request.host_config)?;
    spec.temporary = request.host_config.auto_remove == Some(true);
    let parent = request.host_config.cgroup_parent.as_deref().filter(|path| !path.is_empty());
    // Without `..` it stays in the hierarchy.
    spec.cgroup_parent = parent.map(|path| clean_path(&format!("/{path}")));
    set_resources(&request.host_config, &mut spec);
    namespaces::convert(request, node, &mut spec)?;
    security::convert(&request.host_config, &mut spec)?;
    warnings.extend(security::label_warning(&request.host_config).filter(|_| node.selinux));
    log(&request.host_config, &mut spec)?;
    devices(&request.host_config, &mut spec)?;
    set_defaults(node.defaults, &mut request.host_config, &mut spec)?;
    spec.mounts = mounts::convert(request, node.container)?;
    ports::expand_ranges(&mut request.config.exposed_ports)?;
    ports::fill_bindings(&mut request.host_config);
    ports::published(&request.config, &request.host_config)?;
    hosts::check(&request.host_config)?;
    namespaces::check_clients(request)?;
    namespaces::resolve_links(request, node)?;
    endpoints::check_all(request)?;
    for (name, value) in endpoints::sysctls(request)? {
        spec.sysctls.entry(name).or_insert(value);
    }
    let ports = request.host_config.port_bindings.as_ref().is_some_and(|ports| !ports.is_empty());
    if ports && NetworkMode::of(request) == NetworkMode::Host {
        warnings.push("Published ports are discarded when using host network mode".to_owned());
    }
    Ok((spec, warnings))
}

/// Checks a restart policy, and stores `no` if there is none.
pub(crate) fn check_restart_policy(host: &mut docker::HostConfig) -> Result<(), StandaloneError> {
    use RestartPolicyNameEnum as Name;
    let policy = host.restart_policy.get_or_insert_default();
    let name = match policy.name {
        None | Some(Name::EMPTY) => Name::NO,
        Some(name) => name,
    };
    let count = *policy.maximum_retry_count.get_or_insert(0);
    policy.name = Some(name);
    if host.auto_remove == Some(true) && name != Name::NO {
        return invalid("can't create 'AutoRemove' container with restart policy");
    }
    match (name, count) {
        (_, 0) => Ok(()),
        (Name::ON_FAILURE, 1..) => Ok(()),
        (Name::ON_FAILURE, _) => {
            invalid("invalid restart policy: maximum retry count cannot be negative")
        }
        (_, 1..) => invalid(
            "invalid restart policy: maximum retry count can only be used with 'on-failure'",
        ),
        _ => invalid(
            "invalid restart policy: maximum retry count can only be used with 'on-failure' and cannot be negative",
        ),
    }
}

/// Fields that have one value here.
fn others(host: &docker::HostConfig) -> Result<(), StandaloneError> {
    let given = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    let runtime = host.runtime.as_deref().unwrap_or_default();
    if !RUNTIMES.contains(&runtime) {
        return invalid(format!("unknown or invalid runtime name: {runtime}"));
    }
    if let Some(other @ (Isolation::PROCESS | Isolation::HYPERV)) = host.isolation {
        return invalid(format!("invalid isolation ({other}): linux only supports 'default'"));
    }
    if host.storage_opt.as_ref().is_some_and(|options| !options.is_empty()) {
        return unsupported("HostConfig.StorageOpt (--storage-opt)");
    }
    if given(&host.cgroup) {
        return unsupported("HostConfig.Cgroup");
    }
    if host.annotations.iter().flatten().any(|(key, _)| key.is_empty()) {
        return invalid(
            "invalid Annotations: the empty string is not permitted as an annotation key",
        );
    }
    Ok(())
}

fn log(host: &docker::HostConfig, spec: &mut ContainerSpec) -> Result<(), StandaloneError> {
    let log = host.log_config.clone().unwrap_or_default();
    let options = log.config.into_iter().flatten().collect();
    let parsed = LogConfig::parse(log.typ.as_deref().unwrap_or_default(), options);
    spec.log = parsed.map_err(StandaloneError::Invalid)?;
    Ok(())
}

/// Adds the node's defaults to the specification, and to the request, which `inspect` returns.
fn set_defaults(
    defaults: &ContainerDefaults,
    host: &mut docker::HostConfig,
    spec: &mut ContainerSpec,
) -> Result<(), StandaloneError> {
    defaults.apply(spec)?;
    host.log_config = Some(docker::HostConfigLogConfig {
        typ: Some(spec.log.driver.name().to_owned()),
        config: Some(spec.log.options.clone().into_iter().collect()),
    });
    let shown = |limit: &Ulimit| docker::ResourcesUlimits {
        name: Some(limit.name.clone()),
        soft: Some(limit.soft),
        hard: Some(limit.hard),
    };
    host.ulimits = Some(spec.ulimits.iter().map(shown).collect());
    Ok(())
}

fn devices(host: &docker::HostConfig, spec: &mut ContainerSpec) -> Result<(), StandaloneError> {
    for request in host.device_requests.iter().flatten() {
        spec.device_requests.extend(requested(request)?);
    }
    for rule in host.device_cgroup_rules.iter().flatten() {
        check_device_rule(rule).map_err(StandaloneError::Invalid)?;
        spec.device_rules.push(rule.clone());
    }
    for device in host.devices.iter().flatten() {
        spec.devices.push(self::device(device)?);
    }
    spec.ulimits.extend(host.ulimits.iter().flatten().map(ulimit));
    Ok(())
}

/// GPUs come from the host's CDI files, too, which give them all their capabilities.
fn requested(request: &docker::DeviceRequest) -> Result<Vec<DeviceRequest>, StandaloneError> {
    const MAX_GPUS: i64 = 1_024;
    let (driver, count) =
        (request.driver.as_deref().unwrap_or_default(), request.count.unwrap_or(0));
    let names = request.device_ids.clone().unwrap_or_default();
    let capabilities = request.capabilities.clone().unwrap_or_default();
    let gpu: fn(String) -> DeviceRequest = match driver {
        _ if request.options.iter().any(|options| !options.is_empty()) => {
            return unsupported("HostConfig.DeviceRequests.Options (options= of --gpus)");
        }
        "cdi" => return Ok(names.into_iter().map(DeviceRequest::Named).collect()),
        "nvidia" => |name| DeviceRequest::Named(format!("nvidia.com/gpu={name}")),
        "amd" => |name| DeviceRequest::Named(format!("amd.com/gpu={name}")),
        "" if capabilities.iter().flatten().any(|one| one == "gpu") => DeviceRequest::Gpu,
        _ => {
            return invalid(format!(
                "could not select device driver {driver:?} with capabilities: {capabilities:?}"
            ));
        }
    };
    match count {
        0 => Ok(names.into_iter().map(gpu).collect()),
        _ if !names.is_empty() => invalid("cannot set both Count and DeviceIDs on device request"),
        ..0 => Ok(vec![gpu("all".to_owned())]),
        _ => Ok((0..count.min(MAX_GPUS)).map(|number| gpu(number.to_string())).collect()),
    }
}

/// The API has the parts of `--device` apart, since a device's path may contain colons.
fn device(device: &docker::DeviceMapping) -> Result<Device, StandaloneError> {
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let host = given(&device.path_on_host).unwrap_or_default();
    let container = given(&device.path_in_container).unwrap_or_else(|| host.clone());
    let access = given(&device.cgroup_permissions).unwrap_or_else(|| "rwm".to_owned());
    if let Some(path) = [&host, &container].into_iter().find(|path| !path.starts_with('/')) {
        return invalid(format!("invalid device: {path:?} is not an absolute path"));
    }
    if !is_device_access(&access) {
        return invalid(format!("invalid device mode: {access}"));
    }
    Ok(Device { host: host.into(), container: container.into(), access })
}

#[cfg(test)]
mod tests;
