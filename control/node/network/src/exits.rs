//! Where the outbound traffic of this node's tasks leaves, and whose traffic leaves here. Pure.
//!
//! A task's label decides *that* it needs an exit, and the leader's table *which* node that is. While the
//! two disagree, or the table says nothing, the task's traffic is rejected.
#[cfg(test)]
pub(crate) mod tests;

use crate::tables::{Endpoints, LocalEndpoint, NodeLinks, host_part};
use shoal_labels::EGRESS_VIA;
use shoal_lb::{Address, Endpoint, Exit, ExitCaller, ExitTable, Subnet, exit_way, id};
use shoal_model::{
    AssignedTask, NetAddresses, NodeTable, TableService,
    exits::{TableExit, Via, ViaError},
};
use shoal_net::NetEndpoint;
use std::{collections::BTreeMap, net::IpAddr};

/// The labels of the node's tasks, by their IDs. `None`: the task's service has no exit.
#[derive(Clone, Debug, Default)]
pub(crate) struct TaskExits(BTreeMap<String, Option<TaskVia>>);

#[derive(Clone, PartialEq, Debug)]
struct TaskVia {
    service_id: String,
    service_name: String,
    /// Only a later release accepts a label that this one cannot read. It closes all destinations.
    via: Result<Via, ViaError>,
}

/// What the kernel and the name servers get.
#[derive(Debug, Default)]
pub(crate) struct ExitTables {
    pub(crate) kernel: ExitTable,
    pub(crate) users: ExitUsers,
    pub(crate) statuses: Vec<ExitStatus>,
}

/// The local tasks with the label, each with the exit's resolvers if its queries leave there. With an empty
/// list, none is forwarded.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ExitUsers(BTreeMap<String, Option<Vec<IpAddr>>>);

/// The exit of a service that has tasks on this node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ExitStatus {
    /// The service's name.
    pub service: String,
    /// The node or floating IP that its label names.
    pub exit: String,
    /// Whether new connections of all these tasks can leave.
    pub is_usable: bool,
}

/// What a node knows.
#[derive(Clone, Copy)]
pub(crate) struct ExitInput<'a> {
    /// Whether the leader's table has arrived.
    pub(crate) has_table: bool,
    pub(crate) table: &'a NodeTable,
    pub(crate) node: &'a NodeLinks,
    pub(crate) local: &'a Endpoints,
}

impl TaskExits {
    /// Follows an assignment. A task keeps its label while it stops, also when its service is gone. Returns
    /// whether any task's label has changed.
    pub(crate) fn follow(&mut self, assigned: &[AssignedTask], local: &Endpoints) -> bool {
        let mut next = self.clone();
        next.0.retain(|task, _| local.contains_key(task));
        for task in assigned.iter().filter(|task| !task.service_removed) {
            let label = task.service_labels.get(EGRESS_VIA).map(|text| TaskVia {
                service_id: task.task.service_id.clone(),
                service_name: task.service_name.clone(),
                via: text.parse(),
            });
            next.0.insert(task.task.id.clone(), label);
        }
        let has_changed = !self.labelled().eq(next.labelled());
        *self = next;
        has_changed
    }

    fn labelled(&self) -> impl Iterator<Item = (&String, &TaskVia)> {
        self.0.iter().filter_map(|(task, label)| Some((task, label.as_ref()?)))
    }

    pub(crate) fn tables(&self, input: ExitInput<'_>) -> ExitTables {
        let mut tables = ExitTables::default();
        tables.kernel.is_provisional = !input.has_table;
        for (task, endpoint) in input.local {
            match self.0.get(task) {
                None => drop(tables.kernel.unknown.insert(id(task))),
                Some(None) => drop(tables.kernel.tasks.insert(id(task), None)),
                Some(Some(label)) => tables.add_task(input, task, endpoint, label),
            }
        }
        for service in &input.table.services {
            let exit = service.options.exit.as_deref();
            if let Some(exit) = exit.filter(|exit| exit.node_id == input.node.node_id) {
                tables.add_callers(input, service, exit);
            }
        }
        // An unusable exit sorts first, and so stands for its service.
        tables.statuses.sort();
        tables.statuses.dedup_by(|later, first| later.service == first.service);
        tables
    }
}

impl ExitTables {
    fn add_task(
        &mut self,
        input: ExitInput<'_>,
        task: &str,
        endpoint: &LocalEndpoint,
        label: &TaskVia,
    ) {
        let via = label.via.as_ref().ok();
        let of_leader = input.table.services.get(&label.service_id).and_then(|service| {
            let exit = service.options.exit.as_deref()?;
            (Some(&exit.via.exit) == via.map(|via| &via.exit)).then_some(exit)
        });
        let closed = Exit {
            prefixes: self.kernel.add_prefixes(&via.map_or_else(Vec::new, subnets)),
            source: via.map_or(Address::NONE, source),
            way: exit_way::CLOSED,
            ..Exit::default()
        };
        let exit =
            of_leader.and_then(|exit| way_to(input, endpoint, exit, closed)).unwrap_or(closed);
        self.kernel.tasks.insert(id(task), Some(exit));
        let resolvers = via.is_none_or(|via| via.prefixes.is_empty()).then(|| {
            let has_v6 = endpoint.networks.iter().any(|at| at.v6.is_some());
            let resolvers = of_leader.into_iter().flat_map(|exit| &exit.resolvers).copied();
            let reachable = resolvers.filter(|resolver| resolver.is_ipv4() || has_v6);
            reachable.collect()
        });
        self.users.0.insert(task.to_owned(), resolvers);
        self.statuses.push(ExitStatus {
            service: label.service_name.clone(),
            exit: via.map_or_else(String::new, |via| via.exit.to_string()),
            is_usable: matches!(exit.way, exit_way::HERE | exit_way::REMOTE),
        });
    }

    fn add_callers(&mut self, input: ExitInput<'_>, service: &TableService, exit: &TableExit) {
        let prefixes = self.kernel.add_prefixes(&subnets(&exit.via));
        for task in service.tasks.iter().filter(|task| !task.ended) {
            let peer = input.table.peers.get(&task.node_id);
            let Some((peer, key)) = peer.zip(ingress_key(input.table, &task.networks)) else {
                continue;
            };
            let caller = ExitCaller {
                sender: Endpoint {
                    task: id(&task.id),
                    service: id(&service.id),
                    ..Endpoint::default()
                },
                node: IpAddr::from(peer.overlay).into(),
                source: source(&exit.via),
                prefixes,
            };
            self.kernel.callers.insert(key, caller);
        }
    }
}

/// Completes a closed exit with the way there. `None` if the task has none.
fn way_to(
    input: ExitInput<'_>,
    endpoint: &LocalEndpoint,
    exit: &TableExit,
    closed: Exit,
) -> Option<Exit> {
    if exit.node_id == input.node.node_id {
        return Some(Exit { way: exit_way::HERE, ..closed });
    }
    let peer = input.table.peers.get(&exit.node_id)?;
    // A task that is older than the label may have no address there. It is being replaced.
    let key = ingress_key(input.table, &endpoint.networks)?;
    let is_silent = exit.is_down || input.node.silent.contains_key(&peer.public_key);
    let way = if is_silent { exit_way::SILENT } else { exit_way::REMOTE };
    Some(Exit { node: IpAddr::from(peer.overlay).into(), key, way, ..closed })
}

fn ingress_key(table: &NodeTable, networks: &[NetAddresses]) -> Option<u32> {
    let ingress = table.networks.iter().find(|network| network.ingress)?;
    let own = networks.iter().find(|at| at.network_id == ingress.id)?;
    Some(host_part(ingress.subnet, own.v4))
}

fn subnets(via: &Via) -> Vec<Subnet> {
    via.prefixes.iter().map(|prefix| (prefix.ip(), prefix.prefix())).collect()
}

fn source(via: &Via) -> Address {
    via.exit.source().map_or(Address::NONE, Address::from)
}

impl ExitUsers {
    /// Makes a task's name server send its queries from the task's namespace, so that they take the exit.
    /// A service's own resolvers are asked that way already.
    pub(crate) fn apply_to(&self, endpoint: &mut NetEndpoint) {
        if let Some(Some(resolvers)) = self.0.get(&endpoint.task)
            && endpoint.resolvers.is_empty()
        {
            endpoint.resolvers.clone_from(resolvers);
            endpoint.outbound &= !resolvers.is_empty();
        }
    }
}
