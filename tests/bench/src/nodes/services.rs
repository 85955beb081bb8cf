//! The steps that create, change and inspect services.

use super::{RUNS, fleet::Fleet, requests::Entrance, steps::Step};
use crate::{
    control::post,
    report::{Aim, Measured, median},
};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_tests::{WEB_IMAGE, scrape_all};
use std::time::{Duration, Instant};

pub(super) const NETWORK: &str = "app";
pub(super) const GLOBAL: &str = "agent";
/// It has as many replicas as there are nodes.
pub(super) const PUBLISHED: &str = "web";
pub(super) const PUBLISHED_PORT: u16 = 8080;
pub(super) const SITE: &str = "web.internal";

/// The page is the host name, which is that of the task's node.
const SERVE: &str = "hostname >/www/index.html; trap 'exit 0' TERM; httpd -f -h /www & wait";
/// Nodes still apply tables and contact peers after the last task runs. That belongs to the cost.
const AFTERMATH: Duration = Duration::from_secs(3);
const UPDATE_PARALLELISM: usize = 5;
const UPDATE_MONITOR_NANOS: u64 = 1_000_000_000;

pub(super) fn create_global(step: &mut Step<'_>) -> anyhow::Result<()> {
    step.fleet.shoal(&format!("network create -d overlay --subnet 10.50.0.0/16 {NETWORK}"))?;
    create(step, GLOBAL, json!({ "Mode": { "Global": {} } }))?;
    step.fleet.pause(AFTERMATH);
    Ok(())
}

pub(super) fn create_published(step: &mut Step<'_>) -> anyhow::Result<()> {
    // An update must leave some replicas running, even in a small cluster.
    let parallelism = UPDATE_PARALLELISM.min(step.fleet.size() / 2);
    let spec = json!({
        "Mode": { "Replicated": { "Replicas": step.fleet.size() } },
        "Labels": { "shoal.http.host": SITE },
        "EndpointSpec": { "Ports": [{ "TargetPort": 80, "PublishedPort": PUBLISHED_PORT }] },
        "UpdateConfig": { "Parallelism": parallelism, "Monitor": UPDATE_MONITOR_NANOS },
    });
    create(step, PUBLISHED, spec)?;
    Entrance::PublishedPort.wait_on_all_nodes(step.fleet)
}

fn create(step: &mut Step<'_>, name: &str, mut spec: Value) -> anyhow::Result<()> {
    spec["Name"] = name.into();
    spec["TaskTemplate"] = json!({
        "ContainerSpec": {
            "Image": WEB_IMAGE,
            "Args": ["sh", "-c", SERVE],
            "Hostname": "{{.Node.Hostname}}",
        },
        "Networks": [{ "Target": NETWORK }],
    });
    let began = Instant::now();
    post(&step.fleet.cluster, 0, "/services/create", &spec)?;
    step.fleet.wait("all tasks to run", || check_running(step.fleet))?;
    let seconds = began.elapsed().as_secs_f64();
    step.row("until all tasks run", "s", seconds.into(), Aim::Shown { peer: None });
    Ok(())
}

/// Fails unless each service has a running task for each node. The counts cost the manager much
/// less than a list of tasks.
pub(super) fn check_running(fleet: &Fleet) -> anyhow::Result<()> {
    let services = fleet.cluster.object("/services?status=true")?;
    let services = services.as_array().context("/services is no list")?;
    ensure!(!services.is_empty(), "there is no service");
    for service in services {
        let running = &service["ServiceStatus"]["RunningTasks"];
        ensure!(*running == fleet.size(), "{running} tasks of {} run", service["Spec"]["Name"]);
    }
    Ok(())
}

pub(super) fn enable_proxy(step: &mut Step<'_>) -> anyhow::Result<()> {
    step.fleet.shoal("http enable --ca own")?;
    let proxy = step.fleet.wait("the root certificate", || Entrance::proxy(step.fleet))?;
    proxy.wait_on_all_nodes(step.fleet)
}

pub(super) fn add_readiness_check(step: &mut Step<'_>) -> anyhow::Result<()> {
    relabel(step.fleet, "--label-add shoal.lb.check=http:80/index.html")
}

pub(super) fn remove_readiness_check(step: &mut Step<'_>) -> anyhow::Result<()> {
    relabel(step.fleet, "--label-rm shoal.lb.check")
}

fn relabel(fleet: &Fleet, flag: &str) -> anyhow::Result<()> {
    fleet.shoal(&format!("service update -d --no-resolve-image {flag} {PUBLISHED}"))?;
    Entrance::PublishedPort.wait_on_all_nodes(fleet)
}

pub(super) fn update(step: &mut Step<'_>) -> anyhow::Result<()> {
    let fleet = &*step.fleet;
    let path = format!("/services/{PUBLISHED}");
    let status = || anyhow::Ok(fleet.cluster.object(&path)?["UpdateStatus"].take());
    let earlier = status()?;
    fleet.shoal(&format!("service update -d --no-resolve-image --force {PUBLISHED}"))?;
    let ended = fleet.wait("the update to end", || {
        let status = status()?;
        let has_begun = status != earlier && status["State"].is_string();
        ensure!(has_begun && status["State"] != "updating", "its status is {status}");
        Ok(status)
    })?;
    ensure!(ended["State"] == "completed", "the update ended with {ended}");
    fleet.wait("all tasks to run", || check_running(fleet))
}

pub(super) fn scrape(step: &mut Step<'_>) -> anyhow::Result<()> {
    let mut bytes = 0;
    let seconds = median_seconds(|| {
        let pages = scrape_all(&step.fleet.cluster.node(0).api_socket())?;
        ensure!(pages.len() == step.fleet.size(), "there are {} targets", pages.len());
        bytes = pages.values().map(String::len).sum();
        Ok(())
    })?;
    step.row("all nodes in turn", "s", seconds, Aim::Shown { peer: None });
    let kilobytes = bytes as f64 / 1e3 / step.fleet.size() as f64;
    step.row("a node's page", "kB", kilobytes.into(), Aim::Shown { peer: None });
    Ok(())
}

/// `shoal status` fails if it finds a problem.
pub(super) fn status(step: &mut Step<'_>) -> anyhow::Result<()> {
    let seconds = median_seconds(|| step.fleet.shoal("status").map(drop))?;
    step.row("one call", "s", seconds, Aim::Shown { peer: None });
    Ok(())
}

fn median_seconds(mut act: impl FnMut() -> anyhow::Result<()>) -> anyhow::Result<Measured> {
    let mut runs = Vec::new();
    for _ in 0..RUNS {
        let began = Instant::now();
        act()?;
        runs.push(began.elapsed().as_secs_f64());
    }
    median(runs)
}
