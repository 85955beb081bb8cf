//! The keys of Compose's schema that a cluster does not apply, and what the user is told of each.

use super::{Remarks, values::scalar};
use serde_json::Value;

#[derive(Clone, Copy)]
enum Verdict {
    /// It is for one container, one machine, development or Windows.
    Named,
    /// A protection or a function is lost, so it gets a line of its own.
    Warned(&'static str),
    /// The service must not start without it.
    Refused(&'static str),
}
use Verdict::{Named, Refused, Warned};

const SERVICE: &str = "services.*";
/// Where the keys stand, with `*` for each entry of a list or mapping, and their names.
const KEYS: &[(&str, &str, Verdict)] = &[
    (
        SERVICE,
        "annotations attach build cgroup cgroupns_mode cgroup_parent cpu_count cpu_percent \
         cpu_rt_period cpu_rt_runtime cpu_shares credential_spec develop domainname external_links \
         isolation mac_address oom_kill_disable platform pull_policy pull_refresh_after uts",
        Named,
    ),
    (SERVICE, "blkio_config storage_opt", Warned("tasks have no disk limits")),
    (SERVICE, "cpuset", Warned("tasks run on all CPUs; limit them with `cpus`")),
    (SERVICE, "userns_mode", Warned("tasks run in the host's user namespace")),
    (SERVICE, "device_cgroup_rules", Warned("name each device under `devices`")),
    (SERVICE, "models", Warned("a cluster has no model runner; run one as a service")),
    (SERVICE, "use_api_socket", Warned("mount /var/run/docker.sock instead")),
    (SERVICE, "provider", Refused("it is a plugin of Compose, and a cluster runs only images")),
    (SERVICE, "runtime", Refused("Shoal has one runtime, which isolates as runc does")),
    (
        SERVICE,
        "pre_start",
        Refused(
            "a task has one container; make it a service, and wait for it with `depends_on` with \
             `condition: service_completed_successfully`",
        ),
    ),
    (
        "services.*.networks.*",
        "link_local_ips mac_address interface_name priority gw_priority driver_opts",
        Named,
    ),
    ("services.*.volumes.*", "consistency image", Named),
    ("services.*.volumes.*.bind", "selinux", Named),
    ("services.*.gpus.*", "options", Named),
    ("services.*.deploy.resources.reservations.devices.*", "options", Named),
    ("networks.*", "enable_ipv4", Warned("an overlay always has IPv4")),
    ("networks.*.ipam", "driver options", Named),
    ("secrets.*", "driver driver_opts", Warned("the cluster keeps secrets itself")),
];

/// Takes these keys out of a file.
pub(super) fn remove(file: &mut Value, remarks: &mut Remarks) -> Result<(), String> {
    for (place, keys, verdict) in KEYS {
        for (path, found) in find(file, place) {
            for key in keys.split(' ') {
                let value = found.as_object_mut().and_then(|fields| fields.remove(key));
                let Some(value) = value.filter(|value| !value.is_null()) else { continue };
                let verdict = match (key, scalar(&value).as_deref()) {
                    ("enable_ipv4", Ok("true")) | ("driver", Ok("default")) => continue,
                    ("runtime", Ok("" | "runc" | "crun" | "io.containerd.runc.v2"))
                    | ("userns_mode", Ok("host"))
                    | ("use_api_socket", Ok("false")) => Named,
                    ("runtime", Ok("nvidia")) => Warned("request GPUs with `gpus`"),
                    _ => *verdict,
                };
                match verdict {
                    Named => remarks.ignored.push(format!("{path}{key}")),
                    Warned(why) => remarks.lose(&format!("{path}{key}"), why),
                    Refused(why) => return Err(format!("{path}{key} cannot work: {why}")),
                }
            }
        }
    }
    Ok(())
}

/// The values at a place, each with its path and a dot.
pub(super) fn find<'a>(file: &'a mut Value, place: &str) -> Vec<(String, &'a mut Value)> {
    place.split('.').fold(vec![(String::new(), file)], |found, step| {
        let below = |(path, value): (String, &'a mut Value)| match value {
            Value::Object(fields) => {
                let fitting = fields.iter_mut().filter(|(key, _)| step == "*" || *key == step);
                fitting.map(|(key, value)| (format!("{path}{key}."), value)).collect()
            }
            Value::Array(all) if step == "*" => all.iter_mut().map(|v| (path.clone(), v)).collect(),
            _ => Vec::new(),
        };
        found.into_iter().flat_map(below).collect()
    })
}
