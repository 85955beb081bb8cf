//! Privileges of a container's processes on this host: capabilities and system calls.

use std::collections::BTreeSet;
use std::fs;

use rustix::system::uname;
use rustix::thread::{CapabilitySet, capability_is_in_bounding_set};
use serde_json::{Value, json};
use shoal_options::{Host, capabilities, seccomp};

use crate::error::RuntimeError;
use crate::seccomp as filter;
use crate::spec::{ContainerSpec, Seccomp};

/// Contains 1 if SELinux enforces its policy. Does not exist without SELinux.
const SELINUX: &str = "/sys/fs/selinux/enforce";
/// Field of an OCI `process` object that gets no seccomp filter. The shim removes it.
pub(crate) const UNFILTERED: &str = "unfiltered";

/// The capabilities of a container's processes.
pub(crate) fn capabilities_of(spec: &ContainerSpec) -> Result<BTreeSet<String>, RuntimeError> {
    if spec.privileged {
        return Ok(all_capabilities());
    }
    let mut set = capabilities(&spec.cap_add, &spec.cap_drop)
        .map_err(|reason| RuntimeError::Invalid { field: "capabilities", reason })?;
    if spec.cap_add.iter().any(|name| name.eq_ignore_ascii_case("ALL")) {
        set.retain(|name| is_available(name));
    }
    Ok(set)
}

/// All capabilities that a process on this host can have.
fn all_capabilities() -> BTreeSet<String> {
    let all = capabilities(&["ALL".to_owned()], &[]).unwrap_or_default();
    all.into_iter().filter(|name| is_available(name)).collect()
}

/// Whether this process may pass the capability on to others.
fn is_available(name: &str) -> bool {
    let capability = name.strip_prefix("CAP_").and_then(CapabilitySet::from_name);
    capability.is_some_and(|it| capability_is_in_bounding_set(it).unwrap_or(false))
}

/// Gives an OCI `process` object of an exec all capabilities and no seccomp filter
/// (`docker exec --privileged`). As with Docker, it keeps the container's AppArmor profile.
pub(crate) fn make_privileged(process: &mut Value) {
    let all = all_capabilities();
    process["capabilities"] = json!({ "bounding": all, "effective": all, "permitted": all });
    process[UNFILTERED] = json!(true);
}

/// The seccomp filter for a container with these capabilities, in OCI form; null for no filter.
/// `default` is the node's profile.
pub(crate) fn system_calls(
    spec: &ContainerSpec,
    default: &Seccomp,
    capabilities: &BTreeSet<String>,
) -> Result<Value, RuntimeError> {
    let chosen = match &spec.seccomp {
        Seccomp::Default | Seccomp::Builtin if spec.privileged => &Seccomp::Unconfined,
        Seccomp::Default => default,
        own => own,
    };
    match chosen {
        Seccomp::Default | Seccomp::Builtin => Ok(filter::profile(capabilities)),
        Seccomp::Unconfined => Ok(Value::Null),
        Seccomp::Profile(profile) => {
            let host = uname();
            let text = |text: &std::ffi::CStr| text.to_string_lossy().into_owned();
            let host = Host { machine: text(host.machine()), kernel: text(host.release()) };
            seccomp(profile, capabilities, &host)
                .map(filter::for_libcontainer)
                .map_err(|reason| RuntimeError::Invalid { field: "seccomp profile", reason })
        }
    }
}

/// Whether SELinux enforces its policy on this host. Containers get no labels of it.
pub fn enforces_selinux() -> bool {
    fs::read_to_string(SELINUX).is_ok_and(|mode| mode.trim() == "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_privileged_process_has_all_of_the_hosts_capabilities_and_no_filter() {
        let mut process = json!({ "capabilities": { "bounding": ["CAP_KILL"] } });
        make_privileged(&mut process);
        let all = process["capabilities"]["effective"].as_array().unwrap();
        let own = rustix::thread::capabilities(None).unwrap().permitted;
        assert_eq!(all.len(), own.iter().count());
        assert_eq!(process["capabilities"]["bounding"], process["capabilities"]["permitted"]);
        assert_eq!(process[UNFILTERED], true);
        let spec = ContainerSpec { privileged: true, ..ContainerSpec::default() };
        assert!(system_calls(&spec, &Seccomp::Default, &BTreeSet::new()).unwrap().is_null());
        assert!(crate::app_armor::for_start(&spec).is_none());
    }
}
