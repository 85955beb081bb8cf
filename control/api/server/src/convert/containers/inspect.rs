//! A container as `GET /containers/{id}/json` returns it.
use super::{ContainerView, config, health, is_active, networks, state_word, time};
use crate::api_version::ApiVersion;
use serde_json::{Value, json};
use shoal_containers::ContainerState;
use std::path::Path;

/// What an inspection shows besides the [`ContainerView`].
pub(crate) struct Details<'a> {
    /// How often its restart policy has started the container.
    pub(crate) restarts: u64,
    /// Ids of its execs.
    pub(crate) execs: Vec<String>,
    /// State directory of the daemon.
    pub(crate) data_root: &'a Path,
    pub(crate) version: ApiVersion,
}

/// The whole answer.
pub(crate) fn container(view: &ContainerView, details: &Details<'_>) -> Value {
    let c = &view.info;
    let file = |name: &str| details.data_root.join("containers").join(&c.id).join(name);
    let mut answer = json!({
        "Id": c.id,
        "Created": time(Some(c.created)),
        "Path": c.command.first(),
        "Args": c.command.get(1..).unwrap_or_default(),
        "State": state(view),
        "Image": c.image_id,
        "ResolvConfPath": file("resolv.conf"),
        "HostnamePath": file("hostname"),
        "HostsPath": file("hosts"),
        "LogPath": c.log_path,
        "Name": format!("/{}", c.name),
        "RestartCount": details.restarts,
        "Driver": "overlay2",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": "",
    });
    answer["ExecIDs"] = json!(Some(&details.execs).filter(|execs| !execs.is_empty()));
    answer["HostConfig"] = config::host_config(view);
    answer["GraphDriver"] = graph_driver(&c.id, details.data_root);
    answer["Mounts"] = view.mounts().into();
    answer["Config"] = config::config(view);
    answer["NetworkSettings"] = networks::settings(view, details.version);
    if let Some((written, root)) = view.sizes {
        answer["SizeRw"] = written.into();
        answer["SizeRootFs"] = root.into();
    }
    answer
}

fn state(view: &ContainerView) -> Value {
    let c = &view.info;
    let (code, oom, error) = match &c.state {
        ContainerState::Exited(e) => (e.code, e.oom, e.error.clone().unwrap_or_default()),
        _ => (0, c.oom_kills.count > 0, String::new()),
    };
    let word = state_word(c);
    let mut state = json!({
        "Status": word,
        "Running": is_active(c),
        "Paused": word == "paused",
        "Restarting": word == "restarting",
        "OOMKilled": oom,
        "Dead": false,
        "Pid": c.pid.unwrap_or(0),
        "ExitCode": code,
        "Error": error,
        "StartedAt": time(c.started_at),
        "FinishedAt": time(c.finished_at),
    });
    if let Some(health) = &c.health {
        state["Health"] = self::health(health);
    }
    state
}

/// The directories of the container's root, at Docker's paths.
fn graph_driver(id: &str, data_root: &Path) -> Value {
    let directory = data_root.join("overlay2").join(id);
    json!({
        "Name": "overlay2",
        "Data": {
            "ID": id,
            "MergedDir": directory.join("merged"),
            "UpperDir": directory.join("diff"),
            "WorkDir": directory.join("work"),
        },
    })
}
