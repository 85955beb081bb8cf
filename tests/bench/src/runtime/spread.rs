//! A service on ten nodes that lack its image, compared with ten nodes that pull the image
//! themselves. The registry is outside: all nodes reach it through one link.

use super::registry::Registry;
use crate::{
    control::until,
    report::{Aim, Row, median},
};
use anyhow::{Context as _, ensure};
use shoal_tests::{Cluster, patiently, wait_for};
use std::{collections::BTreeSet, thread, time::Instant};

const NODES: usize = 10;
const AIM: f64 = 0.4;
/// Speeds of the registry's link. On a machine with two cores a node has a fifth of one, and the CPUs
/// are the bound at the first speed. The second is a fifth of it.
const LINKS_MBIT: [u32; 2] = [1_000, 200];
const SERVICE: &str = "spread";

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().nodes(NODES).clients(1).swarm().start()?;
    let registry = Registry::start(&cluster)?;
    registry.allow(&cluster)?;
    let mut rows = Vec::new();
    for mbit in LINKS_MBIT {
        Registry::slow_down(cluster.client(0), mbit)?;
        rows.extend(compare(&cluster, &registry, mbit, runs)?);
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(rows)
}

fn compare(
    cluster: &Cluster,
    registry: &Registry,
    mbit: u32,
    runs: usize,
) -> anyhow::Result<[Row; 2]> {
    let (mut ours, mut pulls, mut downloads) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..runs {
        let before = registry.given()?;
        ours.push(serve(cluster, registry)?);
        let served = registry.given()?;
        forget(cluster)?;
        pulls.push(pull(cluster, registry)?);
        let pulled = registry.given()?;
        forget(cluster)?;
        let image = (pulled - served) as f64 / NODES as f64;
        downloads.push((served - before) as f64 / image);
    }
    Ok([
        Row {
            what: format!(
                "the same image on {NODES} nodes, registry at {mbit} Mbit/s, request → all running \
                 (peer: {NODES} pulls)"
            ),
            unit: "s",
            ours: median(ours)?,
            aim: Aim::RatioAtMost { peer: median(pulls)?, most: AIM },
        },
        Row {
            what: "the same, downloads from the registry".to_owned(),
            unit: "images",
            ours: median(downloads)?,
            // The aim allows for small responses of a few hundred bytes.
            aim: Aim::AtMost(1.01),
        },
    ])
}

fn serve(cluster: &Cluster, registry: &Registry) -> anyhow::Result<f64> {
    let first = cluster.node(0);
    let start = Instant::now();
    let fixed = ["service", "create", "-d", "--mode", "global", "--name", SERVICE];
    first.docker(&[&fixed[..], &[&registry.image]].concat())?.ok()?;
    until("a task on every node", start, || {
        // Starting the docker client again and again would take CPU time from the nodes.
        let services = first.api("GET", "/services?status=true", "")?.body;
        let services: serde_json::Value = serde_json::from_str(&services)?;
        let running = &services[0]["ServiceStatus"]["RunningTasks"];
        ensure!(*running == NODES, "{running} tasks run");
        Ok(())
    })
}

fn pull(cluster: &Cluster, registry: &Registry) -> anyhow::Result<f64> {
    let start = Instant::now();
    thread::scope(|scope| {
        let pull =
            |node: &'_ shoal_tests::Node| node.docker(&["pull", "--quiet", &registry.image])?.ok();
        let all: Vec<_> =
            cluster.nodes().iter().map(|node| scope.spawn(move || pull(node))).collect();
        all.into_iter()
            .try_for_each(|thread| thread.join().ok().context("a thread panicked")?.map(drop))
    })?;
    Ok(start.elapsed().as_secs_f64())
}

/// Removes the service, if there is one, and all images on all nodes.
fn forget(cluster: &Cluster) -> anyhow::Result<()> {
    // After pulls there is no service.
    cluster.node(0).docker(&["service", "rm", SERVICE])?;
    wait_for("the image to be gone everywhere", patiently(), || {
        for node in cluster.nodes() {
            // A layer cannot be removed while a container uses it.
            let containers = node.docker(&["ps", "-aq"])?.ok()?;
            ensure!(containers.is_empty(), "there are still containers");
            // Images pulled for a service have no name.
            let ids = node.docker(&["images", "-aq"])?.ok()?;
            for id in ids.lines().collect::<BTreeSet<_>>() {
                node.docker(&["rmi", "-f", id])?.ok()?;
            }
        }
        Ok(())
    })
}
