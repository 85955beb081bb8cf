//! A service of ten tasks on one node that has the image, started by Shoal and by Docker Swarm.

use super::daemon::call;
use crate::{
    control::{swarm, until},
    report::{Aim, Row, median},
};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_tests::{Cluster, Outcome, WEB_IMAGE, patiently, wait_for, web_image};
use std::{fs, path::Path, time::Instant};

const TASKS: u64 = 10;
const AIM: f64 = 0.25;
const SERVICE: &str = "start";

pub(super) fn row(runs: usize) -> anyhow::Result<Row> {
    let ours = Cluster::builder().nodes(1).swarm().start()?;
    ours.load_image(&web_image()?)?;
    let (docker, sockets) = swarm(1)?;
    let archive = docker.directory().join("image.tar");
    fs::write(&archive, web_image()?)?;
    let mut load = docker.node(0).docker_command();
    load.env("DOCKER_HOST", format!("unix://{}", sockets[0].display()));
    Outcome::of(load.arg("load").arg("-i").arg(archive))?.ok()?;
    let (mut taken, mut peer_runs) = (Vec::new(), Vec::new());
    for _ in 0..runs {
        taken.push(start(&ours.node(0).api_socket())?);
        peer_runs.push(start(&sockets[0])?);
    }
    for cluster in [ours, docker] {
        let left = cluster.remove();
        ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    }
    Ok(Row {
        what: format!(
            "service of {TASKS} tasks on one node, request → all running (peer: Docker Swarm)"
        ),
        unit: "s",
        ours: median(taken)?,
        aim: Aim::RatioAtMost { peer: median(peer_runs)?, most: AIM },
    })
}

/// Returns the time from the request until all tasks run. Then removes the service.
fn start(socket: &Path) -> anyhow::Result<f64> {
    let spec = json!({
        "Name": SERVICE,
        "TaskTemplate": { "ContainerSpec": { "Image": WEB_IMAGE } },
        "Mode": { "Replicated": { "Replicas": TASKS } },
    });
    let started = Instant::now();
    call(socket, "POST", "/services/create", &spec.to_string())?;
    let taken = until("all tasks to run", started, || {
        let tasks: Vec<Value> = serde_json::from_str(&call(socket, "GET", "/tasks", "")?)?;
        let runs = |task: &&Value| task.pointer("/Status/State") == Some(&Value::from("running"));
        let running = tasks.iter().filter(runs).count();
        ensure!(running as u64 == TASKS, "{running} run");
        Ok(())
    })?;
    call(socket, "DELETE", &format!("/services/{SERVICE}"), "")?;
    wait_for("its containers to be gone", patiently(), || {
        let left: Vec<Value> =
            serde_json::from_str(&call(socket, "GET", "/containers/json?all=1", "")?)?;
        ensure!(left.is_empty(), "{} are left", left.len());
        Ok(())
    })
    .context("a service that was removed")?;
    Ok(taken)
}
