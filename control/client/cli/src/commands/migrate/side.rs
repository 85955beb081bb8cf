//! What one daemon has, with its swarm if it is a manager.

use super::service::{Places, recorded_places};
use crate::{
    client::Client,
    commands::balancer::supported,
    error::CliResult,
    text::{at, escape, list, number},
};
use chrono::DateTime;
use futures_util::future::join_all;
use serde_json::Value;
use shoal_model::api::NodeVolumes;
use std::collections::{BTreeMap, BTreeSet};

/// The objects of one daemon, as its API describes them.
#[derive(Clone, Default, Debug)]
pub(crate) struct Side {
    /// Id of the daemon.
    pub(crate) id: String,
    pub(crate) hostname: String,
    /// Id of its node in the swarm.
    pub(crate) node_id: String,
    /// Whether it is a manager. Only managers know the objects of the swarm.
    pub(crate) manager: bool,
    pub(crate) volumes: Vec<Value>,
    /// Containers that run.
    pub(crate) containers: Vec<Value>,
    /// Names with tags.
    pub(crate) images: BTreeSet<String>,
    pub(crate) nodes: Vec<Value>,
    /// Also those that every daemon has (`host`), if a service uses them.
    pub(crate) networks: Vec<Value>,
    pub(crate) configs: Vec<Value>,
    pub(crate) secrets: Vec<Value>,
    pub(crate) services: Vec<Value>,
    /// Tasks that run.
    pub(crate) tasks: Vec<Value>,
    /// Tasks that have run, or are ending.
    pub(crate) history: Vec<Value>,
    /// Volumes of the other nodes by host name, or why a node did not list them. Only Shoal's
    /// managers can ask for them.
    pub(crate) node_volumes: BTreeMap<String, Result<Vec<Value>, String>>,
}

impl Side {
    pub(crate) async fn read(client: &Client) -> CliResult<Side> {
        let info: Value = client.get("/info").await?;
        let volumes: Value = client.get("/volumes").await?;
        let images: Vec<Value> = client.get("/images/json").await?;
        let tags = images.iter().flat_map(|image| list(image, "/RepoTags"));
        let mut side = Side {
            id: at(&info, "/ID").to_owned(),
            hostname: at(&info, "/Name").to_owned(),
            node_id: at(&info, "/Swarm/NodeID").to_owned(),
            manager: info.pointer("/Swarm/ControlAvailable") == Some(&Value::Bool(true)),
            volumes: list(&volumes, "/Volumes").to_vec(),
            containers: client.get("/containers/json").await?,
            images: tags.filter_map(Value::as_str).map(str::to_owned).collect(),
            ..Side::default()
        };
        if !side.manager {
            return Ok(side);
        }
        side.nodes = client.get("/nodes").await?;
        side.networks = client.get("/networks").await?;
        side.configs = client.get("/configs").await?;
        side.secrets = client.get("/secrets").await?;
        side.services = client.get("/services").await?;
        side.set_tasks(client.get("/tasks").await?);
        let attached = side.services.iter().flat_map(|service| attachments(&service["Spec"]));
        let attached: BTreeSet<String> = attached.map(|a| at(a, "/Target").to_owned()).collect();
        // Lists do not contain the daemon's own networks as services name them.
        for id in attached {
            if side.networks.iter().all(|network| at(network, "/Id") != id) {
                let path = format!("/networks/{}?scope=swarm", escape(&id));
                let network: Value = client.get(&path).await?;
                // A service may name a network that the list has by its id.
                if side.networks.iter().all(|known| known["Id"] != network["Id"]) {
                    side.networks.push(network);
                }
            }
        }
        Ok(side)
    }

    pub(crate) fn set_tasks(&mut self, mut all: Vec<Value>) {
        all.retain(|task| !at(task, "/Status/ContainerStatus/ContainerID").is_empty());
        let runs = |task: &Value| {
            at(task, "/DesiredState") == "running" && at(task, "/Status/State") == "running"
        };
        (self.tasks, self.history) = all.into_iter().partition(runs);
    }

    /// Asks the other nodes of Shoal's swarm for their volumes.
    pub(crate) async fn read_node_volumes(&mut self, client: &Client) {
        let others = self.nodes.iter().map(hostname).filter(|host| *host != self.hostname);
        let listed = join_all(others.map(|host| async move {
            let path = format!("/shoal/nodes/{}/volumes", escape(host));
            let found =
                supported(client.get::<NodeVolumes>(&path).await).map_err(|e| e.to_string());
            (host.to_owned(), found.map(|found| found.volumes))
        }));
        self.node_volumes = listed.await.into_iter().collect();
    }

    /// Where the tasks of a service run, or ran last. Empty if nothing shows it.
    pub(crate) fn places(&self, service: &Value) -> Places {
        let of_service = |task: &&Value| task["ServiceID"] == service["ID"];
        let place = |task: &Value| {
            let node = self.nodes.iter().find(|node| node["ID"] == task["NodeID"]);
            (number(task, "/Slot"), node.map_or(at(task, "/NodeID"), hostname).to_owned())
        };
        let recorded = recorded_places(service);
        if !recorded.is_empty() {
            return recorded;
        }
        let mut places: Places = self.tasks.iter().filter(of_service).map(place).collect();
        let mut history: Vec<&Value> = self.history.iter().filter(of_service).collect();
        // The newest task of a slot has the current data.
        history.sort_by_key(|task| DateTime::parse_from_rfc3339(at(task, "/CreatedAt")).ok());
        let runs_nowhere = places.is_empty();
        for (slot, host) in history.into_iter().rev().map(place) {
            if slot == 0 && runs_nowhere || places.iter().all(|(known, _)| *known != slot) {
                places.insert((slot, host));
            }
        }
        places
    }
}

/// The host name of a node.
pub(crate) fn hostname(node: &Value) -> &str {
    at(node, "/Description/Hostname")
}

/// The object with this name.
pub(crate) fn named<'a>(all: &'a [Value], name: &str) -> Option<&'a Value> {
    all.iter().find(|one| [at(one, "/Spec/Name"), at(one, "/Name")].contains(&name))
}

/// Networks of a service's specification.
pub(crate) fn attachments(spec: &Value) -> impl Iterator<Item = &Value> {
    list(spec, "/TaskTemplate/Networks").iter().chain(list(spec, "/Networks"))
}
