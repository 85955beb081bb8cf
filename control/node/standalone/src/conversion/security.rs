//! Privileges: capabilities, `SecurityOpt`, hidden paths, kernel parameters.

use shoal_common::parse_bool;
use shoal_containers::{ContainerSpec, Seccomp};
use shoal_model::docker;
use shoal_options::{capabilities, check_sysctl};

use crate::error::{StandaloneError, invalid, unsupported};

pub(super) fn convert(
    host: &docker::HostConfig,
    spec: &mut ContainerSpec,
) -> Result<(), StandaloneError> {
    spec.privileged = host.privileged == Some(true);
    spec.cap_add = host.cap_add.clone().unwrap_or_default();
    spec.cap_drop = host.cap_drop.clone().unwrap_or_default();
    capabilities(&spec.cap_add, &spec.cap_drop).map_err(StandaloneError::Invalid)?;
    spec.masked_paths = host.masked_paths.clone();
    spec.read_only_paths = host.readonly_paths.clone();
    for (name, value) in host.sysctls.iter().flatten() {
        check_sysctl(name, value).map_err(StandaloneError::Invalid)?;
        spec.sysctls.insert(name.clone(), value.clone());
    }
    host.security_opt.iter().flatten().try_for_each(|text| option(text, spec))
}

/// The warning for a request that relies on labels of SELinux, on a host that enforces them.
pub(super) fn label_warning(host: &docker::HostConfig) -> Option<String> {
    let mut labels = host.security_opt.iter().flatten().filter(|text| text.starts_with("label"));
    let label = labels.find(|text| !text.ends_with("disable"))?;
    Some(format!("--security-opt {label} has no effect: containers get no SELinux labels"))
}

/// An entry of `SecurityOpt`: `KEY=VALUE`, or in an older form `KEY:VALUE`.
fn option(text: &str, spec: &mut ContainerSpec) -> Result<(), StandaloneError> {
    let parts = text.split_once('=').or_else(|| text.split_once(':'));
    // Docker numbers its messages: the first is for entries without a value.
    let number = if parts.is_some() { 2 } else { 1 };
    let wrong = || invalid(format!("invalid --security-opt {number}: {text:?}"));
    match parts.unwrap_or((text, "")) {
        ("no-new-privileges", "") if parts.is_none() => spec.no_new_privileges = true,
        ("no-new-privileges", value) => match parse_bool(value) {
            Some(set) => spec.no_new_privileges = set,
            None => return wrong(),
        },
        ("seccomp", "unconfined") => spec.seccomp = Seccomp::Unconfined,
        ("seccomp", "") if parts.is_some() => spec.seccomp = Seccomp::Default,
        ("seccomp", "builtin") => spec.seccomp = Seccomp::Builtin,
        ("seccomp", profile) if parts.is_some() => {
            spec.seccomp = Seccomp::parse(profile.as_bytes()).map_err(StandaloneError::Invalid)?;
        }
        ("apparmor", "unconfined") => spec.no_app_armor = true,
        // Docker's name for the default profile selects Shoal's.
        ("apparmor", "" | "docker-default" | "shoal-default") if parts.is_some() => {
            spec.no_app_armor = false;
        }
        ("apparmor", profile) if parts.is_some() => {
            return unsupported(&format!("the AppArmor profile {profile:?}"));
        }
        // Docker's command line resolves this itself.
        ("systempaths", "unconfined") => {
            spec.masked_paths = Some(Vec::new());
            spec.read_only_paths = Some(Vec::new());
        }
        // Containers get no labels of SELinux; see `label_warning`.
        ("label", _) if parts.is_some() => {}
        ("disable", "") => {}
        ("writable-cgroups", "") if parts.is_none() => spec.writable_cgroups = true,
        ("writable-cgroups", "true") => spec.writable_cgroups = true,
        ("writable-cgroups", "false") => spec.writable_cgroups = false,
        _ => return wrong(),
    }
    Ok(())
}
