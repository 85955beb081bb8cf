//! The namespaces that a container uses: its own, the host's, or those of another container.

use rustix::system::uname;
use serde_json::{Value, json};
use shoal_common::short_id;

use crate::error::RuntimeError;
use crate::runtime::Shared;
use crate::spec::{ContainerSpec, Namespace};

/// The containers whose namespaces a container joins: the process id of each one's first process on
/// the host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Joined {
    pub(crate) pid: Option<i32>,
    pub(crate) ipc: Option<i32>,
}

/// Checks the domain name, which is also in `/etc/hosts`.
pub(crate) fn check(spec: &ContainerSpec) -> Result<(), RuntimeError> {
    let name = spec.domainname.as_deref().unwrap_or_default();
    // The kernel's maximum length.
    if name.len() <= 64 && name.chars().all(|c| c.is_ascii_graphic() && c != '#') {
        return Ok(());
    }
    let reason = format!("{name:?} must have at most 64 printable characters, and no '#'");
    Err(RuntimeError::Invalid { field: "domain name", reason })
}

/// Finds the containers whose namespaces a container joins. They must run. Errors have Docker's
/// wording.
pub(crate) fn joined(shared: &Shared, spec: &ContainerSpec) -> Result<Joined, String> {
    let find = |kind: &str, namespace| {
        first_process(shared, namespace)
            .map_err(|id| format!("failed to join {kind} namespace: container {id} is not running"))
    };
    Ok(Joined { pid: find("PID", &spec.pid)?, ipc: find("IPC", &spec.ipc)? })
}

/// The error is the id of a container that does not run.
fn first_process<'a>(shared: &Shared, namespace: &'a Namespace) -> Result<Option<i32>, &'a str> {
    let Namespace::Container(id) = namespace else { return Ok(None) };
    let Ok(other) = shared.find(id) else { return Err(id) };
    let life = other.life.borrow().clone();
    match life.started {
        Some(started) if other.running() => Ok(Some(started.pid)),
        _ => Err(id),
    }
}

/// The namespaces in OCI form. The host's are absent.
pub(crate) fn oci(spec: &ContainerSpec, joined: Joined) -> Vec<Value> {
    let own = |kind: &str| json!({ "type": kind });
    let of =
        |kind: &str, pid: i32| json!({ "type": kind, "path": format!("/proc/{pid}/ns/{kind}") });
    let network = match &spec.netns {
        Some(path) => json!({ "type": "network", "path": path }),
        None => own("network"),
    };
    let mut all = vec![network, own("mount")];
    for (kind, namespace, process) in
        [("pid", &spec.pid, joined.pid), ("ipc", &spec.ipc, joined.ipc)]
    {
        if *namespace != Namespace::Host {
            all.push(process.map_or_else(|| own(kind), |process| of(kind, process)));
        }
    }
    all.extend((!spec.host_uts).then(|| own("uts")));
    all.extend((!spec.host_cgroupns).then(|| own("cgroup")));
    all
}

/// The host name that a container sees.
pub(crate) fn hostname(spec: &ContainerSpec) -> String {
    if spec.host_uts {
        return uname().nodename().to_string_lossy().into_owned();
    }
    spec.hostname.clone().unwrap_or_else(|| short_id(&spec.id).to_owned())
}

/// The names of a container in `/etc/hosts`, as Docker writes them: `host.domain host`.
pub(crate) fn full_name(hostname: &str, domainname: &str) -> String {
    let full = format!("{hostname}.{domainname}");
    let first = full.split('.').next().unwrap_or_default();
    format!("{full} {first}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespaces_are_new_unless_they_are_the_hosts_or_another_containers() {
        let kinds = |spec: &ContainerSpec, joined| {
            let all = oci(spec, joined);
            all.iter().map(|n| n["type"].as_str().unwrap().to_owned()).collect::<Vec<_>>().join(" ")
        };
        let own = ContainerSpec::default();
        assert_eq!(kinds(&own, Joined::default()), "network mount pid ipc uts cgroup");
        assert!(oci(&own, Joined::default()).iter().all(|n| n.get("path").is_none()));
        let host = ContainerSpec {
            pid: Namespace::Host,
            ipc: Namespace::Host,
            host_uts: true,
            host_cgroupns: true,
            ..ContainerSpec::default()
        };
        assert_eq!(kinds(&host, Joined::default()), "network mount");
        let other = || Namespace::Container("x".to_owned());
        let shared = ContainerSpec { pid: other(), ipc: other(), ..ContainerSpec::default() };
        let all = oci(&shared, Joined { pid: Some(7), ipc: Some(8) });
        assert_eq!(all[2], json!({ "type": "pid", "path": "/proc/7/ns/pid" }));
        assert_eq!(all[3], json!({ "type": "ipc", "path": "/proc/8/ns/ipc" }));
    }

    #[test]
    fn a_domain_name_is_one_word() {
        let with = |name: &str| {
            check(&ContainerSpec { domainname: Some(name.to_owned()), ..ContainerSpec::default() })
        };
        with("example.org").unwrap();
        for wrong in ["two words", "line\n", "a#b", "x".repeat(65).as_str()] {
            with(wrong).unwrap_err();
        }
    }

    #[test]
    fn the_first_part_of_a_full_name_is_a_name_too() {
        assert_eq!(full_name("db", "example.org"), "db.example.org db");
        assert_eq!(full_name("db.one", "example.org"), "db.one.example.org db");
    }
}
