//! `Config` and `HostConfig` of containers. Clients send them back to create a successor, so they
//! are complete, and valid as a request.
use super::{ContainerView, links, network_mode};
use serde_json::{Map, Value, json};
use shoal_common::short_id;
use shoal_containers::{HealthCheck, Mount, Propagation, Ulimit};
use shoal_standalone::complete_host_config;
use std::time::Duration;

/// Beginning of the MAC addresses that a node chooses. Clients copy them from earlier containers.
const OWN_MAC: &str = "06:";

/// `Config`. That of a single container is stored completely.
pub(super) fn config(view: &ContainerView) -> Value {
    let mut config = match view.request() {
        Some(request) => request["Config"].clone(),
        None => of_task(view),
    };
    if config["Hostname"].as_str().is_none_or(str::is_empty) {
        config["Hostname"] = hostname(view).into();
    }
    // As in Docker, in the same words as an image's: clients compare them.
    if config["Volumes"].as_object().is_some_and(Map::is_empty) {
        config["Volumes"] = Value::Null;
    }
    if config.get("OnBuild").is_none() {
        config["OnBuild"] = Value::Null;
    }
    if let Some(address) = chosen_mac(view) {
        config["MacAddress"] = address.into();
    }
    config
}

/// The MAC address that a user has chosen for one of the container's networks. Docker returns it in
/// this older place, too.
fn chosen_mac(view: &ContainerView) -> Option<&str> {
    let networks = view.request()?.pointer("/NetworkingConfig/EndpointsConfig")?.as_object()?;
    let mut addresses = networks.values().filter_map(|network| network["MacAddress"].as_str());
    addresses.find(|address| !address.is_empty() && !address.starts_with(OWN_MAC))
}

/// The container's host name, by default its short id.
pub(super) fn hostname(view: &ContainerView) -> String {
    let short = || short_id(&view.info.id).to_owned();
    view.info.spec.hostname.clone().unwrap_or_else(short)
}

/// `HostConfig`.
pub(super) fn host_config(view: &ContainerView) -> Value {
    let mut config = match view.request() {
        Some(request) => request["HostConfig"].clone(),
        None => host_config_of_task(view),
    };
    config["NetworkMode"] = network_mode(&view.info.spec).into();
    let links = links(&view.info.spec);
    if !links.is_empty() {
        let own = &view.info.name;
        config["Links"] =
            links.iter().map(|(other, alias)| format!("/{other}:/{own}/{alias}")).collect();
    }
    config
}

/// `Config` of a task's container.
fn of_task(view: &ContainerView) -> Value {
    let (c, spec) = (&view.info, &view.info.spec);
    let entrypoint = spec.entrypoint.as_ref().map(|e| json!(e));
    // If the container has its own entry point, the image's command is not used.
    let command = match (&spec.command, &entrypoint) {
        (Some(command), _) => json!(command),
        (None, Some(_)) => Value::Null,
        (None, None) => view.image["Cmd"].clone(),
    };
    let exposed: Map<String, Value> = view.ports().into_keys().map(|p| (p, json!({}))).collect();
    let mut config = json!({
        "Domainname": "",
        "User": view.text(spec.user.as_ref(), "User"),
        "AttachStdin": false,
        "AttachStdout": false,
        "AttachStderr": false,
        "Tty": spec.tty,
        "OpenStdin": spec.open_stdin,
        "StdinOnce": false,
        "Env": view.env(),
        "Cmd": command,
        "Entrypoint": entrypoint.unwrap_or_else(|| view.image["Entrypoint"].clone()),
        "Image": c.image,
        "WorkingDir": view.text(spec.working_dir.as_ref(), "WorkingDir"),
        "Labels": view.labels(),
        "Volumes": view.image["Volumes"],
        "ExposedPorts": exposed,
    });
    if let Some(check) = &c.health_check {
        config["Healthcheck"] = health_check(check);
    }
    let signal = view.text(spec.stop_signal.as_ref(), "StopSignal");
    if !signal.is_empty() {
        config["StopSignal"] = signal.into();
    }
    config
}

/// Settings of a service that are not in the records of its containers.
const UNKNOWN: [&str; 5] = ["Dns", "DnsOptions", "DnsSearch", "ExtraHosts", "SecurityOpt"];

/// `HostConfig` of a task's container.
fn host_config_of_task(view: &ContainerView) -> Value {
    let spec = &view.info.spec;
    let mut config = json!({
        "Memory": spec.memory.unwrap_or(0),
        "MemorySwap": memory_and_swap(spec.memory, spec.swap),
        "MemorySwappiness": spec.swappiness,
        "OomScoreAdj": spec.oom_score_adj.unwrap_or(0),
        "NanoCpus": spec.nano_cpus.unwrap_or(0),
        "PidsLimit": spec.pids,
        "ReadonlyRootfs": spec.read_only,
        "CapAdd": spec.cap_add,
        "CapDrop": spec.cap_drop,
        "LogConfig": { "Type": spec.log.driver.name(), "Config": spec.log.options },
        "Ulimits": spec.ulimits.iter().map(ulimit).collect::<Vec<_>>(),
        "Sysctls": spec.sysctls,
        "GroupAdd": spec.groups,
        "RestartPolicy": { "Name": "no", "MaximumRetryCount": 0 },
        "AutoRemove": false,
        "PortBindings": view.port_map(true),
        "Mounts": spec.mounts.iter().map(mount).collect::<Vec<_>>(),
    });
    // Without it, the node decides.
    if let Some(init) = spec.init {
        config["Init"] = init.into();
    }
    if let Some(bytes) = spec.shm_size {
        config["ShmSize"] = bytes.into();
    }
    if spec.host_cgroupns {
        config["CgroupnsMode"] = "host".into();
    }
    complete_host_config(&mut config);
    if let Some(config) = config.as_object_mut() {
        config.retain(|key, _| !UNKNOWN.contains(&key.as_str()));
    }
    config
}

/// Docker's sum of both limits; 0 without limits, −1 for unlimited swap.
fn memory_and_swap(memory: Option<i64>, swap: Option<i64>) -> i64 {
    match (memory, swap) {
        (None, _) => 0,
        (Some(_), Some(-1)) => -1,
        (Some(memory), swap) => memory.saturating_add(swap.unwrap_or(memory)),
    }
}

fn ulimit(limit: &Ulimit) -> Value {
    json!({ "Name": limit.name, "Soft": limit.soft, "Hard": limit.hard })
}

/// An entry of `Mounts`, with the options that are set.
fn mount(mount: &Mount) -> Value {
    let (kind, source, read_only, name, options) = match mount {
        Mount::Bind { source, read_only, options, .. } => {
            let propagation = Some(options.propagation).filter(|p| *p != Propagation::default());
            let options = given([
                ("Propagation", json!(propagation.map(Propagation::as_str))),
                ("NonRecursive", options.non_recursive.into()),
                ("CreateMountpoint", options.create_source.into()),
                ("ReadOnlyNonRecursive", options.read_only_non_recursive.into()),
            ]);
            ("bind", json!(source), *read_only, "BindOptions", options)
        }
        Mount::Tmpfs { size, mode, read_only, exec, .. } => {
            let options = given([
                ("SizeBytes", json!(size)),
                ("Mode", json!(mode)),
                ("Options", exec.then(|| json!([["exec"]])).into()),
            ]);
            ("tmpfs", json!(""), *read_only, "TmpfsOptions", options)
        }
        Mount::Volume(volume) => {
            let other = Some(&volume.driver).filter(|name| !["", "local"].contains(&name.as_str()));
            let options = given([
                ("NoCopy", volume.no_copy.into()),
                ("Subpath", json!(volume.subpath)),
                ("DriverConfig", other.map(|name| json!({ "Name": name })).into()),
            ]);
            ("volume", json!(volume.name), volume.read_only, "VolumeOptions", options)
        }
        Mount::Image(image) => {
            let options = given([("Subpath", json!(image.subpath))]);
            ("image", json!(image.image), true, "ImageOptions", options)
        }
    };
    let mut entry = json!({
        "Type": kind,
        "Source": source,
        "Target": mount.target(),
        "ReadOnly": read_only,
    });
    if !options.is_empty() {
        entry[name] = options.into();
    }
    entry
}

/// The options that are set.
fn given<const N: usize>(options: [(&str, Value); N]) -> Map<String, Value> {
    let is_set = |value: &Value| !matches!(value, Value::Null | Value::Bool(false));
    let set = options.into_iter().filter(|(_, value)| is_set(value));
    set.map(|(key, value)| (key.to_owned(), value)).collect()
}

fn health_check(check: &HealthCheck) -> Value {
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    json!({
        "Test": check.test,
        "Interval": nanos(check.interval),
        "Timeout": nanos(check.timeout),
        "StartPeriod": nanos(check.start_period),
        "StartInterval": nanos(check.start_interval),
        "Retries": check.retries,
    })
}
