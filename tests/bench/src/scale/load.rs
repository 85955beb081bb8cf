//! The services of the benchmark: fifty tasks each, with four services on each overlay network.

use super::Size;
use anyhow::bail;
use serde_json::{Value, json};
use shoal_tests::{Agents, Cluster, WEB_IMAGE, patiently, wait_for};

/// Number of tasks of a service.
const REPLICAS: usize = 50;
/// Number of services on a network. Their tasks and virtual addresses fit into a /24.
const ON_A_NETWORK: usize = 4;
/// Maximum number of tasks that are requested but do not run yet. One process simulates all nodes.
/// With more pending tasks it falls seconds behind and sends heartbeats late, and nodes would be
/// considered down.
const MAX_PENDING_TASKS: u64 = 1_000;

/// The services to create.
pub(super) struct Load {
    pub(super) services: usize,
}

impl Load {
    pub(super) fn of(size: Size) -> Load {
        Load { services: size.tasks.div_ceil(REPLICAS) }
    }

    pub(super) fn tasks(&self) -> usize {
        self.services * REPLICAS
    }

    /// Creates all services one after another, as fast as the tasks start.
    pub(super) fn create(&self, cluster: &Cluster, agents: &Agents) -> anyhow::Result<()> {
        for index in 0..self.services {
            make_room(agents, index * REPLICAS)?;
            let number = index / ON_A_NETWORK;
            if index % ON_A_NETWORK == 0 {
                network(cluster, number)?;
            }
            let spec = service(&format!("s{index}"), REPLICAS, Some(&format!("net{number}")));
            post(cluster, 0, "/services/create", &spec)?;
        }
        Ok(())
    }
}

/// Waits until few enough of the requested tasks are still starting.
fn make_room(agents: &Agents, requested: usize) -> anyhow::Result<()> {
    let room = || match (requested as u64).saturating_sub(agents.progress().running) {
        waiting if waiting <= MAX_PENDING_TASKS => Ok(()),
        waiting => bail!("{waiting} of {requested} do not run"),
    };
    wait_for("tasks to run", patiently(), room)
}

/// Creates the overlay with this number. The subnets follow the routing mesh's.
fn network(cluster: &Cluster, number: usize) -> anyhow::Result<()> {
    let subnet = format!("10.{}.{}.0/24", 1 + number / 256, number % 256);
    let spec = json!({
        "Name": format!("net{number}"), "Driver": "overlay",
        "IPAM": { "Config": [{ "Subnet": subnet }] },
    });
    post(cluster, 0, "/networks/create", &spec)
}

/// Returns a typical service specification, with a command and settings.
pub(super) fn service(name: &str, replicas: usize, network: Option<&str>) -> Value {
    let networks: Vec<Value> = network.iter().map(|name| json!({ "Target": name })).collect();
    json!({
        "Name": name,
        "Labels": { "team": "shop", "tier": "backend" },
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": WEB_IMAGE,
                "Env": ["MODE=production", "LOG_LEVEL=info", format!("NAME={name}")],
                "Labels": { "version": "1.2.3" },
            },
            "Resources": {
                "Limits": { "MemoryBytes": 256 << 20 },
                "Reservations": { "NanoCPUs": 10_000_000, "MemoryBytes": 16 << 20 },
            },
            "Networks": networks,
        },
        "Mode": { "Replicated": { "Replicas": replicas } },
    })
}

/// Sends a `POST`, which must succeed.
pub(super) fn post(cluster: &Cluster, node: usize, path: &str, body: &Value) -> anyhow::Result<()> {
    let answer = cluster.node(node).api("POST", path, &body.to_string())?;
    match answer.status {
        200 | 201 => Ok(()),
        other => bail!("POST {path} answers {other}: {}", answer.body),
    }
}
