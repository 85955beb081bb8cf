//! The cluster with its clients, and the services of the trials.

use super::{
    client::{Load, Sample},
    haproxy::{self, Haproxy},
    in_parallel,
    replica::{self, PORT, State},
    scenario::{Frontend, Scenario},
};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_tests::{
    Cluster, Outcome, RunningTask, WEB_IMAGE, patiently, program_directories, wait_for, web_image,
};
use std::{env, net::SocketAddr};

pub(super) const NODES: usize = 3;
pub(super) const REPLICAS: usize = 6;
const NETWORK: &str = "bench";
/// The default of 254 addresses is too small for two batches.
const SUBNET: &str = "10.77.0.0/20";
/// Each service takes the next port, so that no flow of an earlier service matches it.
const FIRST_PORT: u16 = 9_000;
/// The port of the entry point `web`.
const ROUTE_PORT: u16 = 80;
const LIMIT_LABEL: &str = "shoal.http.max-requests";

pub(super) struct Ground<'a> {
    pub(super) cluster: &'a Cluster,
    network_id: String,
    /// A task on each node, in the order of the nodes. Clients run in their networks.
    callers: Vec<RunningTask>,
    next_port: u16,
}

/// A service whose replicas listen.
pub(super) struct Service {
    pub(super) name: String,
    pub(super) scenario: Scenario,
    pub(super) frontend: Frontend,
    pub(super) tasks: Vec<RunningTask>,
    /// Where the client of each node connects.
    pub(super) addresses: Vec<SocketAddr>,
    _peer: Option<Haproxy>,
}

/// A service that is yet to start.
struct Plan {
    name: String,
    scenario: Scenario,
    frontend: Frontend,
    /// The published port, or HAProxy's.
    port: u16,
}

/// The name that a service's route matches.
pub(super) fn host(service: &str) -> String {
    format!("{service}.internal")
}

impl Ground<'_> {
    pub(super) fn new(cluster: &Cluster) -> anyhow::Result<Ground<'_>> {
        cluster.load_image(&web_image()?)?;
        let script = format!(
            "shoal network create -d overlay --subnet {SUBNET} {NETWORK}; \
             shoal http enable --ca own; \
             shoal service create -d --network {NETWORK} --mode global --name caller {WEB_IMAGE}"
        );
        cluster.node(0).shell(&script)?.ok()?;
        let mut callers = cluster.wait_for_tasks("caller", NODES, patiently())?;
        callers.sort_by_key(|task| task.node);
        let network_id = cluster.network_id(NETWORK)?;
        Ok(Ground { cluster, network_id, callers, next_port: FIRST_PORT })
    }

    /// Creates a service for each frontend of each scenario, and waits for their replicas.
    pub(super) fn deploy(&mut self, scenarios: &[Scenario]) -> anyhow::Result<Vec<Service>> {
        let mut plans = Vec::new();
        for &scenario in scenarios {
            for frontend in scenario.frontends() {
                let port = self.next_port;
                self.next_port += 1;
                let name = format!("{scenario:?}-{frontend:?}-{port}").to_lowercase();
                let plan = Plan { name, scenario, frontend, port };
                if self.create(&plan)? {
                    plans.push(plan);
                }
            }
        }
        plans.into_iter().map(|plan| self.wait_for_service(plan)).collect()
    }

    /// Removes the services, and waits until their containers have ended.
    pub(super) fn remove(&self, services: Vec<Service>) -> anyhow::Result<()> {
        for service in services {
            self.delete(&service.name)?;
        }
        wait_for("the end of the replicas", patiently(), || {
            for node in self.cluster.nodes() {
                let listed = node.api("GET", "/containers/json", "")?;
                let containers: Vec<Value> = serde_json::from_str(&listed.body)?;
                ensure!(containers.len() == 1, "{} runs more than its caller", node.name());
            }
            Ok(())
        })
    }

    /// Runs one client through each node, and returns the samples of all.
    pub(super) fn send(&self, frontend: Frontend, loads: &[Load]) -> anyhow::Result<Vec<Sample>> {
        let program = env::current_exe()?;
        let nodes: Vec<_> = (0..NODES).collect();
        let samples = in_parallel(&nodes, |&node| {
            let mut command = match frontend {
                Frontend::PublishedPort | Frontend::Route => {
                    self.cluster.client(0).command(&program)
                }
                _ => self.callers[node].command(&program)?,
            };
            command.arg("trouble-client").arg(serde_json::to_string(&loads[node])?);
            Ok(serde_json::from_str::<Vec<Sample>>(&Outcome::of(&mut command)?.ok()?)?)
        })?;
        Ok(samples.into_iter().flatten().collect())
    }

    /// Returns false if the service needs [`LIMIT_LABEL`], and the program does not know it.
    fn create(&self, plan: &Plan) -> anyhow::Result<bool> {
        let response = self.cluster.node(0).api("POST", "/services/create", &plan.spec()?)?;
        let is_created = response.status < 300;
        // An unknown label is named in an error or in a warning.
        if response.body.contains(LIMIT_LABEL) {
            eprintln!("Skipping the {}: {}", plan.frontend.name(), response.body.trim());
            if is_created {
                self.delete(&plan.name)?;
            }
            return Ok(false);
        }
        ensure!(is_created, "cannot create {}: {}", plan.name, response.body);
        Ok(true)
    }

    fn delete(&self, name: &str) -> anyhow::Result<()> {
        let response = self.cluster.node(0).api("DELETE", &format!("/services/{name}"), "")?;
        ensure!(response.status < 300, "cannot remove {name}: {}", response.body);
        Ok(())
    }

    fn wait_for_service(&self, plan: Plan) -> anyhow::Result<Service> {
        let Plan { name, scenario, frontend, port } = plan;
        let tasks = self.cluster.wait_for_tasks(&name, REPLICAS, patiently())?;
        // A connection before a replica listens would count against its task.
        for task in &tasks {
            wait_for("a replica", patiently(), || replica::set_state(task, State::Healthy))?;
        }
        let on_nodes = |port| {
            self.cluster.nodes().iter().map(|node| SocketAddr::new(node.addr(), port)).collect()
        };
        let addresses = match frontend {
            Frontend::Vip | Frontend::Mesh | Frontend::MeshWithoutLimit => {
                vec![SocketAddr::from((self.cluster.vip(&name, NETWORK)?, PORT)); NODES]
            }
            Frontend::PublishedPort => on_nodes(port),
            Frontend::Route => on_nodes(ROUTE_PORT),
            Frontend::TunedHaproxy | Frontend::DefaultHaproxy => {
                vec![SocketAddr::from((self.callers[0].address_on(&self.network_id)?, port)); NODES]
            }
        };
        let peer = match frontend {
            Frontend::TunedHaproxy => Some(self.start_peer(port, &haproxy::tuned(), &tasks)?),
            Frontend::DefaultHaproxy => Some(self.start_peer(port, &haproxy::untuned(), &tasks)?),
            _ => None,
        };
        Ok(Service { name, scenario, frontend, tasks, addresses, _peer: peer })
    }

    fn start_peer(
        &self,
        port: u16,
        settings: &str,
        tasks: &[RunningTask],
    ) -> anyhow::Result<Haproxy> {
        let servers = tasks.iter().map(|task| task.address_on(&self.network_id));
        let servers = servers.collect::<anyhow::Result<Vec<_>>>()?;
        Haproxy::start(&self.callers[0], port, settings, &servers, self.cluster.directory())
    }
}

impl Plan {
    fn spec(&self) -> anyhow::Result<String> {
        let program = env::current_exe()?;
        let program = program.to_str().context("the benchmark's path is not UTF-8")?;
        let bind = |source: &str, target: &str| json!({"Type": "bind", "Source": source, "Target": target, "ReadOnly": true});
        let mut mounts: Vec<_> = program_directories().map(|path| bind(path, path)).collect();
        mounts.push(bind(program, "/shoal-bench"));
        let container = json!({
            "Image": WEB_IMAGE,
            "Command": ["/shoal-bench", "trouble-replica"],
            "Mounts": mounts,
            // The first process of a container ignores SIGTERM by default.
            "StopSignal": "SIGKILL",
        });
        let mut spec = json!({
            "Name": self.name,
            "Labels": self.labels(),
            "TaskTemplate": {"ContainerSpec": container, "Networks": [{"Target": NETWORK}]},
            "Mode": {"Replicated": {"Replicas": REPLICAS}},
        });
        if self.frontend == Frontend::PublishedPort {
            let protocol = if self.scenario == Scenario::Udp { "udp" } else { "tcp" };
            let port =
                json!({"Protocol": protocol, "TargetPort": PORT, "PublishedPort": self.port});
            spec["EndpointSpec"] = json!({"Ports": [port]});
        }
        Ok(spec.to_string())
    }

    fn labels(&self) -> Value {
        let name = &self.name;
        let port = PORT.to_string();
        match self.frontend {
            Frontend::Mesh => json!({"shoal.http.ports": port}),
            Frontend::MeshWithoutLimit => json!({"shoal.http.ports": port, LIMIT_LABEL: "off"}),
            Frontend::Route => json!({
                "traefik.enable": "true",
                format!("traefik.http.routers.{name}.rule"): format!("Host(`{}`)", host(name)),
                format!("traefik.http.routers.{name}.entrypoints"): "web",
                format!("traefik.http.services.{name}.loadbalancer.server.port"): port,
            }),
            _ => json!({}),
        }
    }
}
