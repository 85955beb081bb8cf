//! Specifications of a service while it is moved. Pure.
//!
//! A service that publishes ports goes through three stages here:
//!
//! 1. **Starting:** its tasks start under other published ports, while Docker serves its own.
//! 2. **Publishing:** it has its own ports, which the tasks that run already serve at once. New
//!    connections arrive here from then on.
//! 3. **Settled:** its specification is the one that it has in Docker.
//!
//! Any other service is **unconfirmed** until its tasks run, and then settled.
//!
//! Until it is settled, constraints hold its tasks on the nodes where Docker's have their data.
//!
//! Labels show how far it is, so that an interrupted move continues. Docker's service keeps its
//! specification, too. It is only stopped, and can be started again.

use super::side::attachments;
use crate::text::{at, list, number};
use serde_json::{Value, json};
pub(crate) use shoal_labels::MIGRATE_FROM as MOVED_FROM;
use shoal_labels::{
    MIGRATE_REPLICAS as REPLICAS, MIGRATE_TASKS as PLACES, MIGRATE_UNFINISHED as UNFINISHED,
};
use std::collections::{BTreeMap, BTreeSet};

/// Constraint of a stopped global service in Docker. No node satisfies it.
const NOWHERE: &str = "node.labels.shoal.migrate==nowhere";

/// Slots of tasks, each with the host name of its node. Tasks of a global service have slot 0.
pub(crate) type Places = BTreeSet<(i64, String)>;

/// A stage of the service here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    Unconfirmed,
    Starting,
    Publishing,
    Settled,
}

/// The specification in a stage. `spec` is the settled one. `temporary` are ports for its start that
/// neither side uses.
pub(crate) fn at_stage(spec: &Value, stage: Stage, temporary: &[i64]) -> Value {
    let mut spec = spec.clone();
    if stage == Stage::Settled {
        return spec;
    }
    spec["Labels"][UNFINISHED] = "true".into();
    if stage == Stage::Unconfirmed {
        return spec;
    }
    // The present tasks serve until the new ones run.
    spec["UpdateConfig"] =
        json!({ "Parallelism": 1, "Order": "start-first", "FailureAction": "pause" });
    if stage == Stage::Starting {
        let ports = spec.pointer_mut("/EndpointSpec/Ports").and_then(Value::as_array_mut);
        for (port, number) in ports.into_iter().flatten().zip(temporary) {
            port["PublishedPort"] = (*number).into();
        }
    }
    spec
}

/// The specification with further constraints. Their removal later replaces no task.
pub(crate) fn constrained(spec: &Value, constraints: &[String]) -> Value {
    let mut spec = spec.clone();
    if !constraints.is_empty() {
        let mut all = list(&spec, "/TaskTemplate/Placement/Constraints").to_vec();
        all.extend(constraints.iter().map(|constraint| constraint.as_str().into()));
        spec["TaskTemplate"]["Placement"]["Constraints"] = all.into();
    }
    spec
}

/// Whether the service here has to go through the stages: its tasks can run twice, and the ports are
/// those of the routing mesh.
pub(crate) fn needs_stages(spec: &Value) -> bool {
    let mut ports = list(spec, "/EndpointSpec/Ports").iter().peekable();
    ports.peek().is_some() && ports.all(|port| at(port, "/PublishMode") != "host")
}

/// Whether a service here was moved from Docker's service with this id, and how far.
pub(crate) fn moved_from(service: &Value, id: &str) -> Option<Stage> {
    let label = |name: &str| service["Spec"]["Labels"][name].as_str();
    (label(MOVED_FROM) == Some(id)).then(|| match label(UNFINISHED) {
        Some(_) => Stage::Unconfirmed,
        None => Stage::Settled,
    })
}

/// The specification for here: networks by name, the ports that Docker has chosen, and the label that
/// shows the origin.
pub(crate) fn translated(service: &Value, networks: &BTreeMap<&str, &str>) -> Value {
    let mut spec = restarted(&service["Spec"]);
    let ports = spec.pointer_mut("/EndpointSpec/Ports").and_then(Value::as_array_mut);
    for port in ports.into_iter().flatten().filter(|port| number(port, "/PublishedPort") == 0) {
        let same = |other: &&Value| {
            ["TargetPort", "Protocol", "PublishMode"].iter().all(|key| other[*key] == port[*key])
        };
        if let Some(chosen) = list(service, "/Endpoint/Ports").iter().find(same) {
            port["PublishedPort"] = chosen["PublishedPort"].clone();
        }
    }
    for pointer in ["/TaskTemplate/Networks", "/Networks"] {
        let attached = spec.pointer_mut(pointer).and_then(Value::as_array_mut);
        for attachment in attached.into_iter().flatten() {
            if let Some(name) = networks.get(at(attachment, "/Target")) {
                attachment["Target"] = (*name).into();
            }
        }
    }
    spec["Labels"][MOVED_FROM] = at(service, "/ID").into();
    spec
}

/// Docker's specification with no tasks. [`restarted`] reverses it.
pub(crate) fn stopped(spec: &Value) -> Value {
    let mut spec = restarted(spec);
    if spec.pointer("/Mode/Replicated").is_some() {
        let replicas = number(&spec, "/Mode/Replicated/Replicas");
        spec["Labels"][REPLICAS] = replicas.to_string().into();
        spec["Mode"]["Replicated"]["Replicas"] = 0.into();
        return spec;
    }
    constrained(&spec, &[NOWHERE.to_owned()])
}

/// Like [`stopped`], with a record of where the tasks of the service ran.
pub(crate) fn stopped_at(service: &Value, places: &Places) -> Value {
    let mut spec = stopped(&service["Spec"]);
    if !places.is_empty() {
        let version = number(service, "/Version/Index").to_string();
        let places = places.iter().map(|(slot, host)| format!("{slot}={host}"));
        spec["Labels"][PLACES] =
            [version].into_iter().chain(places).collect::<Vec<_>>().join(" ").into();
    }
    spec
}

/// The record of [`stopped_at`]. Empty if the service was changed since: it may have run elsewhere.
pub(crate) fn recorded_places(service: &Value) -> Places {
    let [now, before] = ["Spec", "PreviousSpec"].map(|spec| &service[spec]["Labels"][PLACES]);
    let words = now.as_str().filter(|_| now != before).unwrap_or_default().split(' ');
    let places = words.filter_map(|word| word.split_once('='));
    places.filter_map(|(slot, host)| Some((slot.parse().ok()?, host.to_owned()))).collect()
}

/// Docker's specification as it was before [`stopped`]. `docker service scale` leaves the labels, so
/// they count only while there are no replicas.
pub(crate) fn restarted(spec: &Value) -> Value {
    let was_stopped = is_stopped(spec);
    let mut spec = spec.clone();
    let labels = spec.get_mut("Labels").and_then(Value::as_object_mut);
    let replicas = labels.and_then(|labels| {
        labels.remove(PLACES);
        labels.remove(REPLICAS)
    });
    let replicas = replicas.as_ref().and_then(Value::as_str).and_then(|n| n.parse::<i64>().ok());
    if let Some(replicas) = replicas.filter(|_| was_stopped) {
        spec["Mode"]["Replicated"]["Replicas"] = replicas.into();
    }
    let constraints = spec.pointer_mut("/TaskTemplate/Placement/Constraints");
    if let Some(constraints) = constraints.and_then(Value::as_array_mut) {
        constraints.retain(|constraint| constraint != NOWHERE);
    }
    spec
}

/// Whether a service is to have no tasks. Some may still be running.
pub(crate) fn is_stopped(spec: &Value) -> bool {
    let constraints = list(spec, "/TaskTemplate/Placement/Constraints");
    spec.pointer("/Mode/Replicated/Replicas").is_some_and(|replicas| replicas == 0)
        || constraints.iter().any(|constraint| constraint == NOWHERE)
}

/// Files that two running copies would both write to: volumes, and directories of the host.
pub(crate) fn written_files(spec: &Value) -> Vec<String> {
    let mounts = list(spec, "/TaskTemplate/ContainerSpec/Mounts").iter();
    let written = mounts.filter(|mount| mount["ReadOnly"] != true).filter_map(|mount| {
        let source = at(mount, "/Source");
        match at(mount, "/Type") {
            "volume" if !source.is_empty() => Some(format!("volume {source}")),
            "bind" if is_data(source) => Some(source.to_owned()),
            _ => None,
        }
    });
    written.collect()
}

/// Whether a directory of the host may contain a service's data. Sockets and the kernel's file
/// systems do not.
fn is_data(path: &str) -> bool {
    let system = ["/proc", "/sys", "/dev", "/run", "/var/run"];
    let below = |dir: &&str| {
        let rest = path.strip_prefix(*dir);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    !path.ends_with(".sock") && !system.iter().any(below)
}

/// Whether the service writes to a directory of the host.
pub(crate) fn writes_to_host(spec: &Value) -> bool {
    list(spec, "/TaskTemplate/ContainerSpec/Mounts").iter().any(|mount| {
        at(mount, "/Type") == "bind" && mount["ReadOnly"] != true && is_data(at(mount, "/Source"))
    })
}

/// The mounts of volumes, also of anonymous ones.
pub(crate) fn volume_mounts(spec: &Value) -> impl Iterator<Item = &Value> {
    let mounts = list(spec, "/TaskTemplate/ContainerSpec/Mounts").iter();
    mounts.filter(|mount| at(mount, "/Type") == "volume")
}

/// Why a service cannot be moved, as far as its specification shows.
pub(crate) fn obstacle(spec: &Value) -> Option<&'static str> {
    let has = |pointer: &str| spec.pointer(pointer).is_some_and(|value| !value.is_null());
    if has("/Mode/ReplicatedJob") || has("/Mode/GlobalJob") {
        return Some("it is a job, and a copy would run once more: create it here when it is due");
    }
    if has("/TaskTemplate/PluginSpec") {
        return Some(
            "it installs a plugin, which Shoal does not do: start the plugin on each node",
        );
    }
    if list(spec, "/EndpointSpec/Ports").iter().any(|port| at(port, "/Protocol") == "sctp") {
        return Some("it publishes an SCTP port, which Shoal does not support");
    }
    let mounts = list(spec, "/TaskTemplate/ContainerSpec/Mounts");
    if mounts.iter().any(|mount| ["cluster", "npipe", "image"].contains(&at(mount, "/Type"))) {
        return Some("it has a mount of a type that Shoal does not support");
    }
    None
}

/// Networks of a specification, by id.
pub(crate) fn networks(spec: &Value) -> impl Iterator<Item = &str> {
    attachments(spec).map(|attachment| at(attachment, "/Target"))
}

/// Names of the secrets, or of the configs, that a service uses.
pub(crate) fn references<'a>(spec: &'a Value, kind: &str) -> impl Iterator<Item = &'a str> {
    let (kind, name) = match kind {
        "secret" => ("Secrets", "/SecretName"),
        _ => ("Configs", "/ConfigName"),
    };
    let references = list(spec, &format!("/TaskTemplate/ContainerSpec/{kind}"));
    references.iter().map(move |reference| at(reference, name))
}

#[cfg(test)]
mod tests;
