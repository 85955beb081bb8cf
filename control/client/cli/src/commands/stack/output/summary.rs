//! The tables at the end of a deployment: where each service runs, and what data it has.

use super::{
    board::Board,
    data::{DataUser, UsedData},
};
use crate::{
    client::Client,
    commands::{
        published,
        stack::{label, labelled},
    },
    error::{CliError, CliResult},
    table::Table,
    text::{at, list, number, sort_by_name},
};
use serde_json::Value;
use shoal_labels::{HTTP_HOST, TRAEFIK_ENABLE, parse_traefik_flag};
use shoal_model::{
    api::{HostConflict, HostConflicts},
    data::{DataId, Naming, StorageKind},
    docker::Mount,
    gojson,
};
use shoal_routes::{Reach, ServiceLabels};
use std::collections::{BTreeMap, BTreeSet};

/// Names in one cell. The rest are counted.
const MAX_NAMES: usize = 3;

/// A stack as the API lists it.
pub(super) struct Deployed {
    services: Vec<Value>,
    tasks: Vec<Value>,
    nodes: Vec<Value>,
    conflicts: Vec<HostConflict>,
}

impl Deployed {
    pub(super) async fn fetch(client: &Client, stack: &str) -> CliResult<Deployed> {
        let filter = labelled(&label(stack)?);
        let mut services: Vec<Value> = client.get(&format!("/services?{filter}")).await?;
        sort_by_name(&mut services, "/Spec/Name");
        let tasks = client.get(&format!("/tasks?{filter}")).await?;
        let mut conflicts = Vec::new();
        if services.iter().any(|service| !routed_hosts(service).is_empty()) {
            conflicts = match client.get::<HostConflicts>("/shoal/http/routes?conflicts=1").await {
                // Docker's daemon lacks the route, and a socket proxy may too.
                Err(CliError::Daemon { status: 403 | 404 | 501, .. }) => Vec::new(),
                response => response?.conflicts,
            };
            conflicts.retain(|conflict| {
                services.iter().any(|service| at(service, "/Spec/Name") == conflict.service)
            });
        }
        Ok(Deployed { services, tasks, nodes: client.get("/nodes").await?, conflicts })
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = &str> {
        self.conflicts.iter().map(|conflict| conflict.message.as_str())
    }

    /// The hosts of a service's routes, without those that another service gets.
    fn served_hosts(&self, service: &Value) -> BTreeSet<String> {
        let mut hosts = routed_hosts(service);
        for conflict in &self.conflicts {
            if conflict.is_lost && conflict.service == at(service, "/Spec/Name") {
                hosts.remove(&conflict.host);
            }
        }
        hosts
    }

    /// The host names by the nodes' ids.
    fn hosts(&self) -> BTreeMap<&str, &str> {
        self.nodes.iter().map(|node| (at(node, "/ID"), at(node, "/Description/Hostname"))).collect()
    }

    /// The sites by the nodes' ids. Empty unless the cluster has several.
    fn sites(&self) -> BTreeMap<&str, String> {
        let sites = self
            .nodes
            .iter()
            .filter_map(|node| Some((at(node, "/ID"), node["Site"].as_u64()?.to_string())));
        let sites = BTreeMap::from_iter(sites);
        if BTreeSet::from_iter(sites.values()).len() > 1 { sites } else { BTreeMap::new() }
    }

    fn tasks_by_service(&self) -> BTreeMap<&str, Vec<&Value>> {
        let mut tasks: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
        for task in &self.tasks {
            tasks.entry(at(task, "/ServiceID")).or_default().push(task);
        }
        tasks
    }

    pub(super) fn data_users(&self) -> Vec<DataUser> {
        let hosts = self.hosts();
        let mut tasks = self.tasks_by_service();
        let mut users = Vec::new();
        for service in &self.services {
            let name = at(service, "/Spec/Name");
            for task in current(tasks.remove(at(service, "/ID")).unwrap_or_default()) {
                let Some(node) = hosts.get(at(task, "/NodeID")) else { continue };
                let slot = number(task, "/Slot").unsigned_abs();
                let mounts = list(task, "/Spec/ContainerSpec/Mounts").iter();
                users.push(DataUser {
                    service: name.to_owned(),
                    node: (*node).to_owned(),
                    mounts: mounts.filter_map(|mount| used_data(name, mount, slot)).collect(),
                });
            }
        }
        users
    }

    pub(super) fn table(&self, board: &Board) -> String {
        let hosts = self.hosts();
        let mut tasks = self.tasks_by_service();
        let sites = self.sites();
        let mut table = if sites.is_empty() {
            Table::new(&["SERVICE", "STATE", "NODE", "ADDRESS"])
        } else {
            Table::new(&["SERVICE", "STATE", "NODE", "SITE", "ADDRESS"])
        };
        for service in &self.services {
            let name = at(service, "/Spec/Name");
            let tasks = current(tasks.remove(at(service, "/ID")).unwrap_or_default());
            let nodes = tasks.iter().filter_map(|task| hosts.get(at(task, "/NodeID")).copied());
            let running = tasks.iter().filter(|task| at(task, "/Status/State") == "running");
            let state = match board.result(name).and_then(|text| text.rsplit(": ").next()) {
                Some(result) => result.to_owned(),
                None => format!("{} running", running.count()),
            };
            let mut row = vec![name.to_owned(), state, cell(nodes)];
            if !sites.is_empty() {
                let own = tasks.iter().filter_map(|task| sites.get(at(task, "/NodeID")));
                row.push(cell(own.map(String::as_str)));
            }
            row.push(addresses(service, self.served_hosts(service), &tasks));
            table.row(row);
        }
        table.render()
    }
}

fn used_data(service: &str, mount: &Value, slot: u64) -> Option<UsedData> {
    let mount: Mount = gojson::from_value(mount).ok()?;
    let is_remote = StorageKind::of(&mount).is_shared();
    let data = Naming::by_service_name(DataId::of_mount(&mount)?, service, slot).data()?;
    Some(UsedData { name: data.into(), is_remote })
}

/// The tasks that should run, or else the last task if it has completed.
fn current(mut tasks: Vec<&Value>) -> Vec<&Value> {
    let last = tasks.iter().copied().max_by_key(|task| at(task, "/CreatedAt"));
    tasks.retain(|task| ["ready", "running"].contains(&at(task, "/DesiredState")));
    if tasks.is_empty() {
        tasks.extend(last.filter(|task| at(task, "/Status/State") == "complete"));
    }
    tasks
}

/// The addresses for clients outside the cluster, or else the addresses for other services.
fn addresses(service: &Value, hosts: BTreeSet<String>, tasks: &[&Value]) -> String {
    let mut public = vec![published::of_service(service)];
    public.extend(hosts);
    public.extend(tasks.iter().map(|task| published::of_task(task)));
    public.retain(|address| !address.is_empty());
    if !public.is_empty() {
        return cell(public.iter().map(String::as_str));
    }
    let vips = list(service, "/Endpoint/VirtualIPs").iter();
    let mut internal = Vec::from_iter(vips.map(|vip| at(vip, "/Addr")));
    if internal.is_empty() {
        internal.extend(tasks.iter().map(|task| at(task, "/NetworksAttachments/0/Addresses/0")));
    }
    cell(internal.iter().filter_map(|address| address.split('/').next()))
}

fn routed_hosts(service: &Value) -> BTreeSet<String> {
    let labels = service["Spec"]["Labels"].as_object().into_iter().flatten();
    let labels = labels.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)));
    let mut labels = Vec::from_iter(labels);
    // `Reach` counts Traefik's labels even where they are disabled.
    if !labels
        .iter()
        .any(|(name, value)| *name == TRAEFIK_ENABLE && parse_traefik_flag(value) == Some(true))
    {
        labels.retain(|(name, _)| *name == HTTP_HOST);
    }
    let service = ServiceLabels { name: at(service, "/Spec/Name"), labels, ..Default::default() };
    Reach::of(&service).hosts
}

pub(super) fn cell<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names = Vec::from_iter(BTreeSet::from_iter(names.filter(|name| !name.is_empty())));
    match names.len() {
        0 => "-".to_owned(),
        1..=MAX_NAMES => names.join(", "),
        count => format!("{} and {} more", names[..MAX_NAMES].join(", "), count - MAX_NAMES),
    }
}
