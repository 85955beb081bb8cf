//! Shoal and Debian's Docker, each as the only daemon of a host, with the default settings.

use crate::control::docker;
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_tests::{Cluster, Outcome, WEB_IMAGE, engine_api, web_image};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
};

/// A daemon on a host of its own.
pub(super) struct Daemon {
    cluster: Cluster,
    socket: PathBuf,
}

impl Daemon {
    pub(super) fn shoal() -> anyhow::Result<Daemon> {
        let cluster = Cluster::builder().start()?;
        let socket = cluster.node(0).api_socket();
        Ok(Daemon { cluster, socket })
    }

    pub(super) fn docker() -> anyhow::Result<Daemon> {
        let cluster = docker()?;
        let socket = cluster.node(0).api_socket();
        Ok(Daemon { cluster, socket })
    }

    /// Loads [`WEB_IMAGE`].
    pub(super) fn load_image(&self) -> anyhow::Result<()> {
        let archive = self.cluster.directory().join("image.tar");
        fs::write(&archive, web_image()?)?;
        Outcome::of(self.client().args(["load", "-i"]).arg(archive))?.ok().map(drop)
    }

    /// Returns a command of the docker client. Both daemons get the same client.
    pub(super) fn client(&self) -> Command {
        self.cluster.node(0).docker_command()
    }

    /// Creates and starts containers that do nothing, all at once. Returns their ids.
    pub(super) fn start_containers(&self, count: usize) -> anyhow::Result<Vec<String>> {
        let spec = json!({ "Image": WEB_IMAGE, "Cmd": ["sleep", "1000000"] }).to_string();
        at_once(0..count, |_| {
            let created = call(&self.socket, "POST", "/containers/create", &spec)?;
            let created: Value = serde_json::from_str(&created)?;
            let id = created["Id"].as_str().context("a container has an id")?;
            call(&self.socket, "POST", &format!("/containers/{id}/start"), "")?;
            Ok(id.to_owned())
        })
    }

    /// Kills and removes containers.
    pub(super) fn remove_containers(&self, ids: Vec<String>) -> anyhow::Result<()> {
        let remove = |id: String| {
            call(&self.socket, "DELETE", &format!("/containers/{id}?force=1"), "").map(drop)
        };
        at_once(ids.into_iter(), remove).map(drop)
    }

    /// Returns all processes of the host: daemons, shims and containers.
    pub(super) fn processes(&self) -> anyhow::Result<Vec<u32>> {
        self.cluster.node(0).processes()
    }

    /// Removes the host with everything on it.
    pub(super) fn remove(self) -> anyhow::Result<()> {
        let left = self.cluster.remove();
        ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
        Ok(())
    }
}

/// Sends a request to a daemon's API, which must succeed. Returns the response's body.
pub(super) fn call(socket: &Path, method: &str, path: &str, body: &str) -> anyhow::Result<String> {
    let answer = engine_api(socket, method, path, body)?;
    ensure!(answer.status < 300, "{method} {path} answers {}: {}", answer.status, answer.body);
    Ok(answer.body)
}

/// Calls a function for each item in a thread of its own.
fn at_once<I: Send, T: Send>(
    items: impl Iterator<Item = I>,
    act: impl Fn(I) -> anyhow::Result<T> + Sync,
) -> anyhow::Result<Vec<T>> {
    let act = &act;
    thread::scope(|scope| {
        let all: Vec<_> = items.map(|item| scope.spawn(move || act(item))).collect();
        all.into_iter().map(|thread| thread.join().ok().context("a thread panicked")?).collect()
    })
}
