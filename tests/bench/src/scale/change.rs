//! What one more task costs a real node, in a large cluster and in a small one. The node has the HTTP
//! proxy and every network has routes, so its table has all tasks. Also what a scrape of that node costs.

use super::{
    PORT, QUIET, TIMEOUT, hosts,
    load::{make_room, network, post, service},
    say,
};
use crate::{
    report::{Aim, Row, median, middle},
    usage::Threads,
};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_tests::{Agents, Cluster, Node, metric_sum, patiently, shoal, wait_for, web_image};
use std::{
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

const NODES: usize = 200;
const REPLICAS: usize = 10;
const ON_A_NETWORK: usize = 10;
/// Tasks that are added in a turn, and the time that each one gets to start and reach the node.
const TURN: (u32, Duration) = (4, Duration::from_millis(500));
const TASK_AIM_MS: f64 = 10.0;
const SCRAPE_AIM_MS: f64 = 500.0;
/// Aims against 0.3.0.
const TASK_AIM: f64 = 1.0 / 3.0;
const SCRAPE_AIM: f64 = 0.2;

pub(crate) fn run(quick: bool) -> anyhow::Result<Vec<Row>> {
    let (services, runs) = services_and_runs(quick);
    let both = [Fleet::start(&shoal()?, services)?, Fleet::start(&shoal()?, 50)?];
    sleep(QUIET);
    let kinds = [
        ("with a policy, elsewhere", "s1"),
        ("with a route, elsewhere", "s0"),
        ("on the node", "own"),
    ];
    let (mut rows, mut elsewhere) = (Vec::new(), Vec::new());
    for (kind, name) in kinds {
        say(&format!("adding tasks {kind}"));
        let run = |_| Ok([both[0].cost(name)?, both[1].cost(name)?]);
        let costs: Vec<[f64; 2]> = (0..runs).map(run).collect::<anyhow::Result<_>>()?;
        if name != "own" {
            elsewhere.extend(costs.iter().map(|[large, _]| *large));
        }
        let [ours, peer] = middle(costs)?;
        let what = format!("a node's CPU time for a task {kind}: {services} services / 50");
        rows.push(Row { what, unit: "ms", ours, aim: Aim::RatioAtMost { peer, most: 2.0 } });
    }
    let what = format!("a node's CPU time for any task elsewhere: {services} services");
    rows.push(Row { what, unit: "ms", ours: median(elsewhere)?, aim: Aim::AtMost(TASK_AIM_MS) });
    let backends = services * REPLICAS;
    let scrapes = (0..runs).map(|_| both[0].scrape(backends)).collect::<anyhow::Result<_>>()?;
    let what = format!("a node's CPU time for a scrape of {backends} backends");
    rows.push(Row { what, unit: "ms", ours: median(scrapes)?, aim: Aim::AtMost(SCRAPE_AIM_MS) });
    Ok(rows)
}

/// Compares the large cluster with one of an earlier version.
pub(crate) fn compare(earlier: &Path, quick: bool) -> anyhow::Result<Vec<Row>> {
    let (services, runs) = services_and_runs(quick);
    let both = [Fleet::start(&shoal()?, services)?, Fleet::start(earlier, services)?];
    sleep(QUIET);
    let row = |what: &str, most: f64, measure: &dyn Fn(&Fleet) -> anyhow::Result<f64>| {
        say(&format!("measuring {what}"));
        let run = |_| Ok([measure(&both[0])?, measure(&both[1])?]);
        let [ours, peer] = middle((0..runs).map(run).collect::<anyhow::Result<_>>()?)?;
        let what =
            format!("a node's CPU time for {what}: {services} services / the earlier version");
        let most = crate::aim_against_earlier(most);
        anyhow::Ok(Row { what, unit: "ms", ours, aim: Aim::RatioAtMost { peer, most } })
    };
    Ok(vec![
        row("a task with a policy, elsewhere", TASK_AIM, &|fleet| fleet.cost("s1"))?,
        row("a task with a route, elsewhere", TASK_AIM, &|fleet| fleet.cost("s0"))?,
        row("a scrape", SCRAPE_AIM, &|fleet| fleet.scrape(services * REPLICAS))?,
    ])
}

fn services_and_runs(quick: bool) -> (usize, usize) {
    if quick { (500, 1) } else { (5_000, 5) }
}

struct Fleet {
    _agents: Agents,
    cluster: Cluster,
}

/// Of ten services one has a route and one a policy.
fn spec(index: usize) -> Value {
    let name = format!("s{index}");
    let mut spec = service(&name, REPLICAS, Some(&format!("net{}", index / ON_A_NETWORK)));
    let next = format!("s{}", index + 1);
    spec["TaskTemplate"]["Placement"] = json!({ "Constraints": ["node.labels.real!=yes"] });
    spec["Labels"] = match index % ON_A_NETWORK {
        0 => json!({
            "traefik.enable": "true",
            format!("traefik.http.routers.{name}.rule"): format!("Host(`{name}.example`)"),
            format!("traefik.http.services.{name}.loadbalancer.server.port"): "80",
        }),
        1 => json!({ "shoal.policy.allow-from": next }),
        _ => json!({}),
    };
    spec
}

impl Fleet {
    fn start(program: &Path, services: usize) -> anyhow::Result<Fleet> {
        let cluster = hosts(program, 2)?;
        cluster.form_swarm(2)?;
        cluster.load_image(&web_image()?)?;
        let (manager, node) = (cluster.node(0), cluster.node(1));
        manager.docker(&["node", "update", "--availability", "drain", manager.name()])?.ok()?;
        manager.docker(&["node", "update", "--label-add", "real=yes", node.name()])?.ok()?;
        let token = manager.docker(&["swarm", "join-token", "-q", "worker"])?.ok()?;
        // Checks of whole tables of this size would delay the heartbeats of all simulated nodes.
        let mut agents =
            Agents::start(cluster.client(0), &[(manager.addr(), PORT).into()], &token, NODES, 0)?;
        agents.wait("all nodes to join", TIMEOUT, |p| p.sessions == NODES as u64)?;
        for index in 0..services {
            make_room(&agents, index * REPLICAS)?;
            if index % ON_A_NETWORK == 0 {
                network(&cluster, index / ON_A_NETWORK)?;
            }
            post(&cluster, 0, "/services/create", &spec(index))?;
        }
        let tasks = services * REPLICAS;
        agents.wait("all tasks to run", TIMEOUT, |p| p.running >= tasks as u64)?;
        say(&format!("{tasks} tasks run: {:?}", agents.progress()));
        let mut own = service("own", 1, Some("net0"));
        own["TaskTemplate"]["Placement"] = json!({ "Constraints": ["node.labels.real==yes"] });
        post(&cluster, 0, "/services/create", &own)?;
        manager.shoal(&["http", "enable", "--ca", "own", "--node-label", "real=yes"])?.ok()?;
        wait_for("the node to know all tasks", patiently(), || {
            let known = endpoints(node)?;
            ensure!(known > tasks as f64, "it knows {known}");
            Ok(())
        })?;
        Ok(Fleet { _agents: agents, cluster })
    }

    /// Milliseconds of the node's processes for one scrape.
    fn scrape(&self, backends: usize) -> anyhow::Result<f64> {
        let node = self.cluster.node(1);
        let pids = node.processes()?;
        let before = Threads::of(&pids);
        let text = node.metrics()?;
        let used = Threads::of(&pids).cpu_seconds_since(&before);
        let series = text.matches("\nshoal_lb_connections_total{").count();
        ensure!(series >= backends, "the scrape has only {series} backends");
        Ok(used * 1e3)
    }

    /// Milliseconds for each task, of the processes that ran before, beyond what they use when idle.
    fn cost(&self, name: &str) -> anyhow::Result<f64> {
        let (node, (tasks, pause)) = (self.cluster.node(1), TURN);
        let (known, pids) = (endpoints(node)?, node.processes()?);
        let (start, before) = (Instant::now(), Threads::of(&pids));
        for _ in 0..tasks {
            let mut service = self.cluster.object(&format!("/services/{name}"))?;
            let path = format!("/services/{name}/update?version={}", service["Version"]["Index"]);
            let replicas = &mut service["Spec"]["Mode"]["Replicated"]["Replicas"];
            *replicas = json!(replicas.as_u64().context("it has no replicas")? + 1);
            post(&self.cluster, 0, &path, &service["Spec"])?;
            sleep(pause);
        }
        // The node saves its table within this time.
        sleep(Duration::from_secs(1));
        let (length, after) = (start.elapsed(), Threads::of(&pids));
        sleep(length);
        let idle = Threads::of(&pids).cpu_seconds_since(&after);
        ensure!(endpoints(node)? >= known + f64::from(tasks), "the node lacks new tasks of {name}");
        Ok((after.cpu_seconds_since(&before) - idle) * 1e3 / f64::from(tasks))
    }
}

/// Entries of a node's map of endpoints.
fn endpoints(node: &Node) -> anyhow::Result<f64> {
    metric_sum(&node.metrics()?, "shoal_lb_table_entries", &[("table", "ENDPOINTS")])
}
