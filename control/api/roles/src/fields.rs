//! The fields that a deployer may set in a service, and in a network.
use crate::{Verdict, admin_only, ensure};
use serde_json::Value;

/// For each object its path, the fields that a deployer may set, and those that it may not. A field that
/// is no object of this table counts as a whole. `service.rs` and `calls.rs` check the values of some.
pub const FIELDS: &[(&str, &str, &str)] = &[
    (
        "Service",
        "Name Labels TaskTemplate Mode UpdateConfig RollbackConfig Networks EndpointSpec",
        "",
    ),
    ("Service.Mode", "Replicated Global ReplicatedJob GlobalJob", ""),
    ("Service.Mode.Replicated", "Replicas", ""),
    ("Service.Mode.ReplicatedJob", "MaxConcurrent TotalCompletions", ""),
    ("Service.UpdateConfig", UPDATE, ""),
    ("Service.RollbackConfig", UPDATE, ""),
    ("Service.Networks", "Target Aliases", "DriverOpts"),
    ("Service.EndpointSpec", "Mode Ports", ""),
    ("Service.EndpointSpec.Ports", "Name Protocol TargetPort PublishedPort PublishMode", ""),
    (
        "Service.TaskTemplate",
        "ContainerSpec Resources RestartPolicy Placement ForceUpdate Runtime Networks LogDriver",
        "PluginSpec NetworkAttachmentSpec",
    ),
    ("Service.TaskTemplate.Networks", "Target Aliases", "DriverOpts"),
    ("Service.TaskTemplate.LogDriver", "Name Options", ""),
    ("Service.TaskTemplate.RestartPolicy", "Condition Delay MaxAttempts Window", ""),
    ("Service.TaskTemplate.Placement", "Constraints Preferences MaxReplicas Platforms", ""),
    ("Service.TaskTemplate.Placement.Preferences", "Spread", ""),
    ("Service.TaskTemplate.Placement.Preferences.Spread", "SpreadDescriptor", ""),
    ("Service.TaskTemplate.Placement.Platforms", "Architecture OS", ""),
    ("Service.TaskTemplate.Resources", "Limits Reservations SwapBytes MemorySwappiness", ""),
    ("Service.TaskTemplate.Resources.Limits", "NanoCPUs MemoryBytes Pids", ""),
    // Generic resources stand for devices.
    ("Service.TaskTemplate.Resources.Reservations", "NanoCPUs MemoryBytes", "GenericResources"),
    (
        "Service.TaskTemplate.ContainerSpec",
        "Image Labels Command Args Hostname Env Dir User Groups Privileges TTY OpenStdin ReadOnly Mounts \
         StopSignal StopGracePeriod HealthCheck Hosts DNSConfig Secrets OomScoreAdj Configs Isolation Init \
         Sysctls CapabilityAdd CapabilityDrop Ulimits",
        "",
    ),
    (
        "Service.TaskTemplate.ContainerSpec.Privileges",
        "NoNewPrivileges Seccomp AppArmor",
        "CredentialSpec SELinuxContext",
    ),
    ("Service.TaskTemplate.ContainerSpec.Privileges.Seccomp", "Mode", "Profile"),
    ("Service.TaskTemplate.ContainerSpec.Privileges.AppArmor", "Mode", ""),
    (
        "Service.TaskTemplate.ContainerSpec.Mounts",
        "Target Source Type ReadOnly Consistency VolumeOptions TmpfsOptions ImageOptions",
        "BindOptions",
    ),
    ("Service.TaskTemplate.ContainerSpec.Mounts.ImageOptions", "Subpath", ""),
    (
        "Service.TaskTemplate.ContainerSpec.Mounts.VolumeOptions",
        "NoCopy Labels Subpath DriverConfig",
        "",
    ),
    // With `o=bind` a local volume is any directory of the host.
    ("Service.TaskTemplate.ContainerSpec.Mounts.VolumeOptions.DriverConfig", "Name", "Options"),
    ("Service.TaskTemplate.ContainerSpec.Mounts.TmpfsOptions", "SizeBytes Mode Options", ""),
    (
        "Service.TaskTemplate.ContainerSpec.HealthCheck",
        "Test Interval Timeout Retries StartPeriod StartInterval",
        "",
    ),
    ("Service.TaskTemplate.ContainerSpec.DNSConfig", "Nameservers Search Options", ""),
    ("Service.TaskTemplate.ContainerSpec.Secrets", "File SecretID SecretName", ""),
    ("Service.TaskTemplate.ContainerSpec.Secrets.File", FILE, ""),
    ("Service.TaskTemplate.ContainerSpec.Configs", "File ConfigID ConfigName", "Runtime"),
    ("Service.TaskTemplate.ContainerSpec.Configs.File", FILE, ""),
    ("Service.TaskTemplate.ContainerSpec.Ulimits", "Name Soft Hard", ""),
    (
        "Network",
        "Name Driver Scope Internal Attachable IPAM EnableIPv4 EnableIPv6 Options Labels",
        "Ingress ConfigOnly ConfigFrom",
    ),
    // A subnet of its own choice could be that of a LAN, or use up the cluster's pool.
    ("Network.IPAM", "Driver", "Config Options"),
];

const UPDATE: &str = "Parallelism Delay FailureAction Monitor MaxFailureRatio Order";
const FILE: &str = "Name UID GID Mode";

/// Refuses the first field of the object at this path that is set, and not allowed.
pub(crate) fn check(path: &str, value: &Value) -> Verdict {
    let Some((_, allowed, _)) = FIELDS.iter().find(|row| row.0 == path) else { return Ok(()) };
    if let Some(items) = value.as_array() {
        return items.iter().try_for_each(|item| check(path, item));
    }
    for (key, value) in value.as_object().into_iter().flatten().filter(|(_, it)| is_set(it)) {
        let path = format!("{path}.{key}");
        ensure(allowed.split_whitespace().any(|field| field == key), || {
            admin_only(path.split_once('.').map_or(&*path, |(_, field)| field))
        })?;
        check(&path, value)?;
    }
    Ok(())
}

/// Clients send many fields with Go's zero value. A map with an empty value is set.
fn is_set(value: &Value) -> bool {
    let is_field = |key: &str| key.starts_with(|c: char| c.is_ascii_uppercase());
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(all) => all.iter().any(|(key, value)| !is_field(key) || is_set(value)),
        Value::Bool(true) | Value::Number(_) => true,
    }
}
