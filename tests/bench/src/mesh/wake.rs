//! The first answer of a service without tasks, and the start of a task, in turn. Three nodes have the image.

use crate::report::{Aim, Row, median};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_tests::{Cluster, Outcome, RunningTask, WEB_IMAGE, patiently, wait_for, web_image};
use std::{
    thread::sleep,
    time::{Duration, Instant},
};

const AIM_MS: f64 = 50.0;
/// Interval at which the task's state is read.
const POLL: Duration = Duration::from_millis(4);
/// Time for the last task's removal, so that it disturbs no measurement.
const REST: Duration = Duration::from_millis(700);

pub(super) fn rows(quick: bool) -> anyhow::Result<Vec<Row>> {
    let sleeps =
        json!({"shoal.http.ports": "80", "shoal.scale.min": "0", "shoal.scale.down-after": "1s"});
    measure(sleeps, AIM_MS, quick)
}

/// `sleeps` are the labels of the service that is woken.
pub(crate) fn measure(sleeps: Value, aim_ms: f64, quick: bool) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().nodes(3).swarm().start()?;
    cluster.load_image(&web_image()?)?;
    cluster.node(0).docker(&["network", "create", "-d", "overlay", "bench"])?.ok()?;
    for (name, replicas, labels) in
        [("caller", 1, json!({})), ("plain", 0, json!({})), ("woken", 0, sleeps)]
    {
        post(&cluster, "/services/create", &spec(name, replicas, labels))?;
    }
    let caller = cluster.wait_for_tasks("caller", 1, patiently())?.remove(0);
    let url = format!("http://{}/", cluster.vip("woken", "bench")?);
    wait_for("a first answer", patiently(), || answer(&caller, &url))?;
    let (mut starts, mut answers) = (Vec::new(), Vec::new());
    for _ in 0..if quick { 1 } else { 11 } {
        rest(&cluster)?;
        starts.push(start(&cluster)?);
        scale(&cluster, 0)?;
        rest(&cluster)?;
        answers.push(answer(&caller, &url)?);
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    let more = median(answers.iter().zip(&starts).map(|(answer, start)| answer - start).collect())?;
    let row = |what: &str, ours, aim| Row { what: what.to_owned(), unit: "ms", ours, aim };
    let peer = Some(median(starts)?);
    Ok(vec![
        row(
            "first answer of a service at 0 / a task's start",
            median(answers)?,
            Aim::Shown { peer },
        ),
        row("first answer of a service at 0, more than a task's start", more, Aim::AtMost(aim_ms)),
    ])
}

fn spec(name: &str, replicas: u64, labels: Value) -> Value {
    let template =
        json!({"ContainerSpec": {"Image": WEB_IMAGE}, "Networks": [{"Target": "bench"}]});
    let mode = json!({"Replicated": {"Replicas": replicas}});
    json!({"Name": name, "Labels": labels, "TaskTemplate": template, "Mode": mode})
}

fn post(cluster: &Cluster, path: &str, body: &Value) -> anyhow::Result<()> {
    let answer = cluster.node(0).api("POST", path, &body.to_string())?;
    ensure!(answer.status < 300, "POST {path} answers {}: {}", answer.status, answer.body);
    Ok(())
}

/// Returns when the request was sent.
fn scale(cluster: &Cluster, replicas: u64) -> anyhow::Result<Instant> {
    let version = &cluster.object("/services/plain")?["Version"]["Index"];
    let (path, sent) = (format!("/services/plain/update?version={version}"), Instant::now());
    post(cluster, &path, &spec("plain", replicas, json!({}))).map(|()| sent)
}

fn running(cluster: &Cluster) -> anyhow::Result<usize> {
    let tasks = cluster.object("/tasks")?;
    let tasks = tasks.as_array().context("/tasks is no list")?.iter();
    Ok(tasks.filter(|task| task["Status"]["State"] == "running").count())
}

/// Waits until only the caller runs.
fn rest(cluster: &Cluster) -> anyhow::Result<()> {
    wait_for("both services at 0", patiently(), || {
        ensure!(running(cluster)? == 1, "a task runs");
        Ok(())
    })?;
    sleep(REST);
    Ok(())
}

/// Milliseconds from the request for a replica until the manager knows that its task runs.
fn start(cluster: &Cluster) -> anyhow::Result<f64> {
    let sent = scale(cluster, 1)?;
    while running(cluster)? < 2 {
        ensure!(sent.elapsed() < patiently(), "the task does not start");
        sleep(POLL);
    }
    Ok(sent.elapsed().as_secs_f64() * 1e3)
}

/// Milliseconds of one request of the caller, by curl's clock.
fn answer(caller: &RunningTask, url: &str) -> anyhow::Result<f64> {
    let mut curl = caller.command("curl")?;
    curl.args(["-q", "-sS", "--fail", "--noproxy", "*", "--max-time", "30", "-o", "/dev/null"]);
    let seconds: f64 = Outcome::of(curl.args(["-w", "%{time_total}", url]))?.ok()?.parse()?;
    Ok(seconds * 1e3)
}
