//! What tasks ask of their host beyond Docker's fields for services. It is in the labels of their
//! containers, so that every client can say it, and a change replaces the tasks.
use crate::{Node, docker};
use shoal_labels::{DEVICES, GPUS, IPC, PID, PRIVILEGED, SHM_SIZE};

/// The labels: devices, GPUs, all privileges, the host's processes, its IPC, the size of `/dev/shm`.
pub const PRIVILEGE_LABELS: [&str; 6] = [DEVICES, GPUS, PRIVILEGED, PID, IPC, SHM_SIZE];

/// The grants that are no devices.
const POWERS: [&str; 3] = ["privileged", "pid=host", "ipc=host"];

/// What the labels of a task's container ask for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Privileges {
    /// As for `docker run --device`: `/dev/a:/dev/b:rw`, or `vendor.com/class=name`.
    pub devices: Vec<String>,
    /// GPUs.
    pub gpus: Option<Gpus>,
    /// All capabilities and devices.
    pub privileged: bool,
    /// The host's PID namespace.
    pub host_pid: bool,
    /// The host's IPC namespace.
    pub host_ipc: bool,
    /// Size of `/dev/shm`, such as `1g`. It needs no grant.
    pub shm_size: Option<String>,
}

/// Which of a node's GPUs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Gpus {
    /// All that it grants.
    All,
    /// The first ones.
    Count(usize),
    /// Those with these numbers or UUIDs.
    Named(Vec<String>),
}

impl Privileges {
    /// Reads the labels.
    ///
    /// # Errors
    /// The label that is not understood, with what it takes.
    pub fn of(template: &docker::TaskSpec) -> Result<Privileges, String> {
        let labels = template.container_spec.as_ref().and_then(|spec| spec.labels.as_ref());
        let Some(labels) = labels else { return Ok(Privileges::default()) };
        let [devices, gpus, privileged, pid, ipc, shm_size] = PRIVILEGE_LABELS
            .map(|key| (key, labels.get(key).map_or("", |v| v.trim().trim_matches('"'))));
        let wrong = |(key, value): (&str, &str), want: &str| {
            format!("invalid label {key}={value}: expected {want}")
        };
        let switch = |label @ (_, value): (&str, &str), on: &str, off: &str| {
            let is = |word| value.eq_ignore_ascii_case(word);
            (is(on) || is(off) || is(""))
                .then(|| is(on))
                .ok_or_else(|| wrong(label, &format!("{on} or {off}")))
        };
        let list = |text: &str| {
            Vec::from_iter(
                text.split([',', '\n'])
                    .map(str::trim)
                    .filter(|one| !one.is_empty())
                    .map(str::to_owned),
            )
        };
        if !list(devices.1).iter().all(|one| is_device(one)) {
            return Err(wrong(devices, "paths below /dev, or names such as vendor.com/class=name"));
        }
        let gpus = match (gpus.1.strip_prefix("device="), gpus.1.trim_start_matches("count=")) {
            (Some(names), _) => Some(Gpus::Named(list(names))),
            (_, "" | "0") => None,
            (_, all) if all.eq_ignore_ascii_case("all") || all == "-1" => Some(Gpus::All),
            (_, count) => Some(Gpus::Count(
                count.parse().map_err(|_| wrong(gpus, "all, a number, or device=0,1"))?,
            )),
        };
        Ok(Privileges {
            devices: list(devices.1),
            gpus,
            privileged: switch(privileged, "true", "false")?,
            host_pid: switch(pid, "host", "private")?,
            host_ipc: switch(ipc, "host", "private")?,
            shm_size: Some(shm_size.1.to_owned()).filter(|size| !size.is_empty()),
        })
    }

    /// The first thing that a node does not grant, as `--allow-tasks` names it.
    pub fn missing_on(&self, node: &Node) -> Option<&str> {
        self.missing(node.description.as_ref().map_or(&[], |said| &said.grants))
    }

    /// The same, for a list of grants.
    pub fn missing(&self, grants: &[String]) -> Option<&str> {
        let powers = POWERS.into_iter().zip([self.privileged, self.host_pid, self.host_ipc]);
        let devices = self.devices.iter().map(|device| match device.split_once(':') {
            Some((host, _)) if host.starts_with('/') => host.trim_end_matches('/'),
            _ => device.trim_end_matches('/'),
        });
        let mut needed =
            powers.filter_map(|(power, is_asked)| is_asked.then_some(power)).chain(devices);
        let lacking = needed.find(|need| grants.iter().all(|grant| grant != need));
        lacking.or_else(|| self.gpus_among(grants).is_none().then_some("gpus"))
    }

    /// The full names of its GPUs. `None` if the grants do not have them.
    pub fn gpus_among<'a>(&self, grants: &'a [String]) -> Option<Vec<&'a String>> {
        let gpus = grants.iter().filter_map(|full| Some((full, full.split_once("/gpu=")?.1)));
        match &self.gpus {
            None => Some(Vec::new()),
            Some(Gpus::All) => {
                Some(Vec::from_iter(gpus.map(|gpu| gpu.0))).filter(|all| !all.is_empty())
            }
            Some(Gpus::Count(count)) => {
                // Files name each GPU several times, but only once by a number.
                let mut numbered = gpus.filter(|(_, name)| name.parse::<u32>().is_ok());
                (0..*count).map(|_| Some(numbered.next()?.0)).collect()
            }
            Some(Gpus::Named(names)) => {
                names.iter().map(|name| Some(gpus.clone().find(|gpu| gpu.1 == name)?.0)).collect()
            }
        }
    }
}

fn is_device(text: &str) -> bool {
    text.starts_with("/dev/")
        || text.split_once('=').is_some_and(|(kind, _)| kind.find('/').is_some_and(|at| at > 0))
}

/// Reads a value of `--allow-tasks`, as a pattern for grants.
///
/// # Errors
/// What it takes.
pub fn parse_allowance(text: &str) -> Result<String, &'static str> {
    match text.trim().trim_end_matches('/') {
        "gpus" => Ok("*/gpu=*".to_owned()),
        known if known.is_empty() || POWERS.contains(&known) || is_device(known) => {
            Ok(known.to_owned())
        }
        _ => Err("expected privileged, pid=host, ipc=host, gpus, a path below /dev or a CDI name"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(label: &str, value: &str) -> Result<Option<String>, String> {
        let json = serde_json::json!({ "ContainerSpec": { "Labels": { format!("shoal.{label}"): value } } });
        let grants = ["/dev/dri", "a.com/gpu=0", "a.com/gpu=0:1", "a.com/gpu=all", "pid=host"];
        let asked = Privileges::of(&serde_json::from_value(json).unwrap())?;
        Ok(asked.missing(&grants.map(str::to_owned)).map(str::to_owned))
    }

    #[test]
    fn a_task_gets_only_what_is_granted_to_the_letter() {
        for (label, value, lacking) in [
            ("devices", " /dev/dri/:/dev/x:r, a.com/gpu=0:1,", None),
            ("devices", "/dev/dri/../sda", Some("/dev/dri/../sda")),
            ("gpus", "1", None),
            ("gpus", "2", Some("gpus")),
            ("gpus", "\"device=0,1\"", Some("gpus")),
            ("gpus", "ALL", None),
            ("pid", "host", None),
            ("ipc", "host", Some("ipc=host")),
            ("privileged", "True", Some("privileged")),
            ("privileged", "false", None),
        ] {
            assert_eq!(missing(label, value).unwrap().as_deref(), lacking, "{label}={value}");
        }
        for (label, value) in [("devices", "sda"), ("gpus", "many"), ("pid", "service:a")] {
            assert!(missing(label, value).unwrap_err().contains(label));
        }
    }
}
