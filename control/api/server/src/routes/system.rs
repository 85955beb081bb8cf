//! Ping, version, info.
use super::{methods::get, ok};
use crate::{
    api_version::{API_VERSION, ApiVersion, ENGINE_VERSION, MIN_API_VERSION},
    context::ApiContext,
    convert::{self, generic_resources},
    daemon::DaemonInfo,
    error::Answer,
    events::now,
};
use axum::{
    Extension, Router,
    extract::State,
    http::{HeaderMap, Method, header},
    response::IntoResponse,
};
use serde_json::{Map, Value, json};
use shoal_common::spawn_blocking;
use shoal_containers::{ContainerDefaults, Controller, Runtime};
use shoal_model::PluginKind;
use std::path::Path;

/// First API version without the fields that tell whether the host filters bridged packets.
const HAS_NO_BRIDGE_FILTER: ApiVersion = ApiVersion(1, 50);
/// First API version with `DiscoveredDevices`.
const HAS_DEVICES: ApiVersion = ApiVersion(1, 50);
/// First major version of Docker's client that leaves BuildKit to buildx.
const FIRST_CLIENT_WITH_BUILDX: u32 = 23;

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/_ping", get(ping))
        .route("/version", get(version))
        .route("/info", get(info))
}

async fn ping(
    State(ctx): State<ApiContext>,
    method: Method,
    request: HeaderMap,
) -> impl IntoResponse {
    let headers = [
        (header::CACHE_CONTROL, "no-cache, no-store, must-revalidate"),
        (header::PRAGMA, "no-cache"),
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
    ];
    let swarm = [("Swarm", convert::swarm::ping_word(&ctx.swarm.info()))];
    let builder = [("Builder-Version", builder_version(&request))];
    (headers, swarm, builder, if method == Method::HEAD { "" } else { "OK" })
}

/// The builder that a client should use: 2 is BuildKit, and 1 the classic one. Docker's older clients
/// would ask for BuildKit by `POST /build` without sending their context, which Shoal does not support.
fn builder_version(request: &HeaderMap) -> &'static str {
    match docker_client_major(request) {
        Some(major) if major < FIRST_CLIENT_WITH_BUILDX => {
            tracing::debug!(major, "recommending the classic builder to an old Docker client");
            "1"
        }
        _ => "2",
    }
}

/// Reads a user agent such as `Docker-Client/20.10.24 (linux)`. `None` for other clients.
fn docker_client_major(request: &HeaderMap) -> Option<u32> {
    let agent = request.get(header::USER_AGENT)?.to_str().ok()?;
    let version = agent.strip_prefix("Docker-Client/")?.trim_start_matches('v');
    version.split('.').next()?.parse().ok()
}

async fn version(State(ctx): State<ApiContext>) -> Answer {
    let e = &ctx.daemon;
    let (api, min) = (API_VERSION.to_string(), MIN_API_VERSION.to_string());
    Ok(ok(json!({
        "Platform": { "Name": "Shoal" },
        "Version": ENGINE_VERSION,
        "ApiVersion": api,
        "MinAPIVersion": min,
        "GitCommit": e.git_commit,
        "GoVersion": "",
        "Os": "linux",
        "Arch": go_arch(&e.architecture),
        "KernelVersion": e.kernel_version,
        "Components": [{
            "Name": "Engine",
            "Version": ENGINE_VERSION,
            "Details": {
                "ApiVersion": api,
                "MinAPIVersion": min,
                "GitCommit": e.git_commit,
                "Os": "linux",
                "Arch": go_arch(&e.architecture),
                "KernelVersion": e.kernel_version,
                "Experimental": "false",
            },
        }, {
            "Name": "Shoal",
            "Version": e.version,
            "Details": { "GitCommit": e.git_commit },
        }],
    })))
}

/// Go's name for a machine's architecture.
pub(super) fn go_arch(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

async fn info(State(ctx): State<ApiContext>, Extension(version): Extension<ApiVersion>) -> Answer {
    let e = ctx.daemon.clone();
    let containers = ctx.runtime.list();
    let count = |state: &str| {
        containers.iter().filter(|c| convert::containers::state_word(c) == state).count()
    };
    let (images, volumes) = (ctx.images.clone(), ctx.runtime.volumes().clone());
    let images = spawn_blocking(move || images.list()).await??;
    // Asks the plugins.
    let (volume_drivers, network_plugins) =
        spawn_blocking(move || (volumes.drivers(), volumes.network_plugins())).await?;
    let mut network_drivers = plugins(&e, PluginKind::Network);
    network_drivers.extend(network_plugins.iter().map(String::as_str));
    network_drivers.sort_unstable();
    let authorization = ctx.authorization.plugins();
    let membership = ctx.swarm.info();
    let swarm = match membership.control_available {
        true => {
            ctx.read(|state| convert::swarm::info(&membership, Some(state))).unwrap_or_else(|e| {
                let mut without = convert::swarm::info(&membership, None);
                without["Error"] = Value::String(e.message);
                without
            })
        }
        false => convert::swarm::info(&membership, None),
    };
    let mut out = host(&e);
    out.extend(constants());
    out.extend(limits(&ctx.runtime));
    out.extend(object(convert::registries::proxies(&ctx.puller.registries().config())));
    let runtime = ctx.runtime.clone();
    let devices = spawn_blocking(move || runtime.cdi_devices()).await?;
    if version >= HAS_DEVICES && !devices.is_empty() {
        let devices = devices.iter().map(|name| json!({ "Source": "cdi", "ID": name }));
        out.insert("DiscoveredDevices".to_owned(), devices.collect());
    }
    if version < HAS_NO_BRIDGE_FILTER {
        for field in ["BridgeNfIptables", "BridgeNfIp6tables"] {
            out.insert(field.to_owned(), false.into());
        }
    }
    out.extend(object(json!({
        "Containers": containers.len(),
        "ContainersRunning": count("running"),
        "ContainersPaused": count("paused"),
        "ContainersStopped": containers.len() - count("running") - count("paused"),
        "Images": images.len(),
        "Plugins": {
            "Volume": volume_drivers,
            "Network": network_drivers,
            "Authorization": (!authorization.is_empty()).then_some(&authorization[..]),
            "Log": plugins(&e, PluginKind::Log),
        },
        "SecurityOptions": security_options(ctx.runtime.defaults()),
        "LoggingDriver": ctx.runtime.defaults().log.driver.name(),
        "RegistryConfig": convert::registries::config(&ctx.puller.registries().config()),
        "SystemTime": crate::times::rfc3339(now()),
        "Swarm": swarm,
        "CDISpecDirs": ctx.runtime.cdi_directories(),
        "NFd": std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count),
        // Docker's goroutines correspond to the tasks of this program.
        "NGoroutines": tokio::runtime::Handle::current().metrics().num_alive_tasks(),
        "NEventsListener": ctx.events.subscribers(),
        "Warnings": Some(&e.warnings).filter(|warnings| !warnings.is_empty()),
    })));
    Ok(ok(Value::Object(out)))
}

fn object(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(map) => map,
        _ => Map::new(),
    }
}

fn host(e: &DaemonInfo) -> Map<String, Value> {
    let settings = e.settings.read();
    let labels: Vec<_> = settings.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    object(json!({
        "ID": e.id,
        "Name": e.hostname,
        "ServerVersion": ENGINE_VERSION,
        // `docker info` prints these pairs, and clients decide nothing by them.
        "SystemStatus": [["Shoal Version", e.version]],
        "KernelVersion": e.kernel_version,
        "OperatingSystem": e.operating_system,
        "OSVersion": e.os_version,
        "OSType": "linux",
        "Architecture": e.architecture,
        "NCPU": e.cpus,
        "MemTotal": e.memory_bytes,
        "DockerRootDir": e.data_root.to_string_lossy(),
        "Labels": labels,
        "GenericResources": generic_resources(&e.generic_resources),
        "Debug": settings.debug,
    }))
}

/// Which limits of containers this host enforces.
fn limits(runtime: &Runtime) -> Map<String, Value> {
    let has = |controller| !runtime.missing_controllers().contains(&controller);
    object(json!({
        "MemoryLimit": has(Controller::Memory),
        "SwapLimit": runtime.limits_swap(),
        "CpuCfsPeriod": has(Controller::CpuQuota),
        "CpuCfsQuota": has(Controller::CpuQuota),
        "CPUShares": has(Controller::CpuShares),
        "CPUSet": has(Controller::Cpuset),
        "PidsLimit": has(Controller::Pids),
    }))
}

fn security_options(defaults: &ContainerDefaults) -> Vec<String> {
    let profile = defaults.seccomp_name.as_deref().unwrap_or("builtin");
    let mut all = vec![format!("name=seccomp,profile={profile}"), "name=cgroupns".to_owned()];
    all.extend(defaults.no_new_privileges.then(|| "name=no-new-privileges".to_owned()));
    all
}

fn plugins(e: &DaemonInfo, kind: PluginKind) -> Vec<&str> {
    e.plugins.iter().filter(|p| p.kind == kind).map(|p| p.name.as_str()).collect()
}

/// Whether the host has version 2 of cgroups alone.
pub(super) fn has_cgroup_v2() -> bool {
    Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

/// Fields that are the same on every node of this version.
fn constants() -> Map<String, Value> {
    object(json!({
        "Driver": "overlay2",
        "DriverStatus": [],
        "CgroupDriver": "cgroupfs",
        "CgroupVersion": if has_cgroup_v2() { "2" } else { "1" },
        // The option is discarded: version 2 of cgroups has no such switch.
        "OomKillDisable": false,
        "IPv4Forwarding": true,
        "IndexServerAddress": "https://index.docker.io/v1/",
        "ExperimentalBuild": false,
        // All are names of this program's own runtime. Clients expect Docker's.
        "Runtimes": {
            "io.containerd.runc.v2": { "path": "shoal" },
            "runc": { "path": "shoal" },
            "shoal": { "path": "shoal" },
        },
        "DefaultRuntime": "runc",
        "LiveRestoreEnabled": true,
        "Isolation": "",
        "InitBinary": "",
        "ContainerdCommit": { "ID": "" },
        "RuncCommit": { "ID": "" },
        "InitCommit": { "ID": "" },
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buildkit_is_recommended_to_all_but_dockers_clients_without_buildx() {
        for (agent, expected) in [
            ("Docker-Client/19.03.15 (linux)", "1"),
            ("Docker-Client/20.10.24+dfsg1 (linux)", "1"),
            ("Docker-Client/23.0.0 (darwin)", "2"),
            ("Docker-Client/unknown-version (linux)", "2"),
            ("curl/7.88.1", "2"),
        ] {
            let request = HeaderMap::from_iter([(header::USER_AGENT, agent.parse().unwrap())]);
            assert_eq!(builder_version(&request), expected, "{agent}");
        }
    }
}
