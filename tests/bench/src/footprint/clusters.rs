//! The measured clusters. Each has three managers and one worker.

use crate::control;
use anyhow::{Context as _, ensure};
use serde_json::json;
use shoal_tests::{Cluster, WEB_IMAGE, patiently, wait_for, web_image};
use std::{env, path::Path};

/// The first nodes of a cluster are its managers.
pub(super) const MANAGERS: usize = 3;
const NODES: usize = MANAGERS + 1;
pub(super) const SERVICES: usize = 12;
const REPLICAS: usize = 2;

pub(super) fn docker() -> anyhow::Result<Cluster> {
    let programs = env::var_os("SHOAL_DOCKERD").context(
        "SHOAL_DOCKERD does not name Docker's directory: cargo xtask bench footprint unpacks it",
    )?;
    let cluster = Cluster::builder().nodes(NODES).without_daemons().start()?;
    // The unpacked Docker warns about a missing docker-init every 20 s, which would count as writes.
    let arguments = ["--iptables=false", "--bridge=none", "--log-level=error"];
    for node in cluster.nodes() {
        node.start_dockerd(Path::new(&programs), &arguments)?;
    }
    let version = cluster.node(0).docker(&["version", "--format", "{{.Server.Version}}"])?.ok()?;
    eprintln!("The peer in every row is Docker Swarm {version} without services.");
    control::join(&cluster, MANAGERS)?;
    Ok(cluster)
}

pub(super) fn shoal() -> anyhow::Result<Cluster> {
    let cluster = Cluster::builder().nodes(NODES).start()?;
    control::join(&cluster, MANAGERS)?;
    Ok(cluster)
}

/// Two of the services have a route in the proxy, and one has an HTTP port in the service mesh.
pub(super) fn shoal_with_services() -> anyhow::Result<Cluster> {
    let cluster = shoal()?;
    cluster.load_image(&web_image()?)?;
    cluster.node(0).shoal(&["http", "enable", "--ca", "own"])?.ok()?;
    cluster.node(0).docker(&["network", "create", "-d", "overlay", "app"])?.ok()?;
    for number in 1..=SERVICES {
        let name = format!("web{number}");
        let host = format!("{name}.internal");
        let labels = match number {
            1 | 2 => json!({ "shoal.http.host": host, "shoal.http.port": "80" }),
            3 => json!({ "shoal.http.ports": "80" }),
            _ => json!({}),
        };
        let spec = json!({
            "Name": name,
            "Labels": labels,
            "TaskTemplate": {
                "ContainerSpec": { "Image": WEB_IMAGE },
                "Networks": [{ "Target": "app" }],
            },
            "Mode": { "Replicated": { "Replicas": REPLICAS } },
        });
        control::post(&cluster, 0, "/services/create", &spec)?;
    }
    wait_for("the services and the proxies", patiently(), || check_services(&cluster))?;
    Ok(cluster)
}

/// Fails unless all tasks run and every node has its proxy.
pub(super) fn check_services(cluster: &Cluster) -> anyhow::Result<()> {
    let listing = cluster.node(0).docker(&["service", "ls", "--format", "{{.Replicas}}"])?.ok()?;
    let complete = format!("{REPLICAS}/{REPLICAS}");
    let running = listing.lines().filter(|line| line.starts_with(&complete)).count();
    ensure!(running == SERVICES, "only {running} of {SERVICES} services have all their tasks");
    cluster.nodes().iter().try_for_each(|node| node.pid_of("http").map(drop))
}
