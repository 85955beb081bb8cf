//! Containers of this node: tasks' and single ones.
mod config;
mod inspect;
mod networks;
mod view;

pub(crate) use inspect::{Details, container};
pub(crate) use view::{ContainerView, TASK_LABEL};

use crate::times;
use chrono::{DateTime, Utc};
use serde_json::{Value, json};
use shoal_common::durations;
use shoal_containers::{
    ContainerInfo, ContainerSpec, ContainerState, HOST_NETNS, Health, HealthStatus, MountPoint,
};
use shoal_model::Timestamp;
use shoal_standalone::parse_link;
use std::{borrow::Cow, path::Path};

/// A container's state, as Docker names it.
pub(crate) fn state_word(container: &ContainerInfo) -> &'static str {
    match container.state {
        ContainerState::Running if container.paused => "paused",
        ContainerState::Running => "running",
        _ if container.restarting => "restarting",
        ContainerState::Created => "created",
        ContainerState::Exited(_) if container.has_never_run() => "created",
        ContainerState::Exited(_) => "exited",
    }
}

/// Whether a container counts as running in Docker's lists and filters: also while it is paused, or
/// waits for its next start.
pub(crate) fn is_active(container: &ContainerInfo) -> bool {
    container.state == ContainerState::Running || container.restarting
}

/// A container as `GET /containers/json` lists it.
pub(crate) fn summary(view: &ContainerView, now: DateTime<Utc>) -> Value {
    let c = &view.info;
    let mut out = json!({
        "Id": c.id,
        "Names": view.names(),
        "Image": if view.image_is_current { &c.image } else { &c.image_id },
        "ImageID": c.image_id,
        "Command": command(c),
        "Created": c.created.timestamp(),
        "Ports": view.port_list(),
        "Labels": view.labels(),
        "State": state_word(c),
        "Status": status(c, now),
        "HostConfig": { "NetworkMode": network_mode(&c.spec) },
        "NetworkSettings": { "Networks": view.networks() },
        "Mounts": view.mounts(),
    });
    if let Some(annotations) = annotations(&c.spec) {
        out["HostConfig"]["Annotations"] = annotations.clone();
    }
    if let Some((written, root)) = view.sizes {
        out["SizeRw"] = written.into();
        out["SizeRootFs"] = root.into();
    }
    out
}

fn annotations(spec: &ContainerSpec) -> Option<&Value> {
    let all = &spec.request.as_ref()?["HostConfig"]["Annotations"];
    all.as_object().is_some_and(|all| !all.is_empty()).then_some(all)
}

/// A container's links on the default bridge: the other container, and its alias. On other networks
/// links are aliases only, as in Docker.
pub(crate) fn links(spec: &ContainerSpec) -> Vec<(&str, &str)> {
    let Some(request) = spec.request.as_ref().filter(|_| network_mode(spec) == "bridge") else {
        return Vec::new();
    };
    let links = request["HostConfig"]["Links"].as_array().into_iter().flatten();
    links.filter_map(|link| parse_link(link.as_str()?).ok()).collect()
}

/// The command in one line. As in Docker, arguments with spaces are in quotes.
fn command(c: &ContainerInfo) -> String {
    let quoted = |(n, word): (usize, &String)| match n > 0 && word.contains(' ') {
        true => format!("'{word}'"),
        false => word.clone(),
    };
    c.command.iter().enumerate().map(quoted).collect::<Vec<_>>().join(" ")
}

/// `HostConfig.NetworkMode`. Of a single container it is the name of its first network, if it has
/// one. Of a task's container, `default` means networks of its own.
fn network_mode(spec: &ContainerSpec) -> Cow<'_, str> {
    if let Some(request) = &spec.request {
        return match request["HostConfig"]["NetworkMode"].as_str().unwrap_or_default() {
            "" | "default" => "bridge".into(),
            mode => mode.into(),
        };
    }
    match spec.netns.as_deref() {
        None => "none".into(),
        Some(netns) if netns == Path::new(HOST_NETNS) => "host".into(),
        Some(_) => "default".into(),
    }
}

/// `Mounts`. As in Docker, an entry has only the fields of its type, and `HostConfig.Tmpfs` has no
/// entries here.
fn mounts(c: &ContainerInfo) -> Vec<Value> {
    let host = c.spec.request.as_ref().map(|request| &request["HostConfig"]);
    let tmpfs = host.and_then(|host| host["Tmpfs"].as_object());
    let is_listed = |mount: &&MountPoint| {
        !tmpfs.into_iter().flatten().any(|(target, _)| Path::new(target) == mount.destination)
    };
    let one = |mount: &MountPoint| {
        let mut entry = json!({
            "Type": mount.kind,
            "Source": mount.source,
            "Destination": mount.destination,
            "Mode": requested_mode(c, &mount.destination).unwrap_or(mount.mode),
            "RW": mount.read_write,
            "Propagation": mount.propagation,
        });
        if !mount.name.is_empty() {
            entry["Name"] = json!(mount.name);
        }
        if !mount.driver.is_empty() {
            entry["Driver"] = json!(mount.driver);
        }
        entry
    };
    c.mounts.iter().filter(is_listed).map(one).collect()
}

/// The options that a client has given with `--volume`, such as `ro,z`.
fn requested_mode<'c>(c: &'c ContainerInfo, destination: &Path) -> Option<&'c str> {
    let binds = c.spec.request.as_ref()?["HostConfig"]["Binds"].as_array()?;
    binds.iter().filter_map(Value::as_str).find_map(|bind| {
        let mut parts = bind.split(':').skip(1);
        let is_here = Path::new(parts.next()?) == destination;
        parts.next().filter(|_| is_here)
    })
}

fn health(health: &Health) -> Value {
    let results = health.log.iter().map(|result| {
        json!({
            "Start": time(Some(result.start)),
            "End": time(Some(result.end)),
            "ExitCode": result.exit_code,
            "Output": result.output,
        })
    });
    json!({
        "Status": health.status.as_str(),
        "FailingStreak": health.failing_streak,
        "Log": results.collect::<Vec<_>>(),
    })
}

fn time(t: Option<DateTime<Utc>>) -> String {
    let nanos = t.and_then(|t| t.timestamp_nanos_opt());
    nanos.map_or_else(|| times::ZERO.to_owned(), |n| times::rfc3339(Timestamp(n)))
}

/// A container's `Health` in a list.
pub(crate) fn health_summary(container: &ContainerInfo) -> Value {
    match &container.health {
        Some(health) => {
            json!({ "Status": health.status.as_str(), "FailingStreak": health.failing_streak })
        }
        None => json!({ "Status": "none", "FailingStreak": 0 }),
    }
}

/// `Up 5 minutes (healthy)`, `Exited (0) 2 seconds ago`, `Created`.
fn status(c: &ContainerInfo, now: DateTime<Utc>) -> String {
    let since = |t: Option<DateTime<Utc>>| {
        let span = t.map(|t| now.signed_duration_since(t)).and_then(|d| d.to_std().ok());
        durations::words(span.unwrap_or_default())
    };
    match &c.state {
        ContainerState::Created => "Created".to_owned(),
        ContainerState::Running => {
            let note = match c.health.as_ref().map(|h| h.status) {
                _ if c.paused => " (Paused)",
                None => "",
                Some(HealthStatus::Starting) => " (health: starting)",
                Some(HealthStatus::Healthy) => " (healthy)",
                Some(HealthStatus::Unhealthy) => " (unhealthy)",
            };
            format!("Up {}{note}", since(c.started_at))
        }
        // Its start has failed.
        ContainerState::Exited(_) if c.has_never_run() && !c.restarting => "Created".to_owned(),
        ContainerState::Exited(e) => {
            let word = if c.restarting { "Restarting" } else { "Exited" };
            format!("{word} ({}) {} ago", e.code, since(Some(e.finished_at)))
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
