//! The names that a task finds before the common ones: its own, then those of its stack. Pure.
use super::{added_names, both, host_names, names_on};
use crate::tables::Endpoints;
use shoal_decisions::traffic::{TaskStates, TrafficState};
use shoal_dns::{NameTable, Scope, ServiceNames, is_wildcard};
use shoal_model::{NodeTable, TableService, TableTask};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// Adds the names of all stacks, and of this node's tasks. Returns the ids of each such task's
/// scopes. They do not depend on the task's state, since a change restarts its name server.
pub(crate) fn add_scopes<'t>(
    names: &mut NameTable,
    table: &'t NodeTable,
    states: &TaskStates<'_>,
    local: &Endpoints,
) -> BTreeMap<&'t str, Vec<String>> {
    let mut stacks: BTreeMap<&str, Vec<&TableService>> = BTreeMap::new();
    for service in &table.services {
        if let Some(stack) = &service.options.stack {
            stacks.entry(stack).or_default().push(service);
        }
    }
    for (stack, services) in stacks {
        add_stack(names, stack, &services, states);
    }
    let mut scopes = BTreeMap::new();
    let is_local = |task: &&TableTask| local.get(&task.id).is_some_and(|at| at.container.is_none());
    for service in &table.services {
        let stack = service.options.stack.as_deref().map(Scope::Stack);
        for task in service.tasks.iter().filter(is_local) {
            add_own_names(names, service, task, states);
            let own = [Scope::Task(&task.id)].into_iter().chain(stack);
            scopes.insert(task.id.as_str(), own.map(Scope::id).collect());
        }
    }
    scopes
}

fn add_stack(
    names: &mut NameTable,
    stack: &str,
    services: &[&TableService],
    states: &TaskStates<'_>,
) {
    let addresses = services.iter().flat_map(|service| {
        states.of(service).tasks().flat_map(|task| &task.networks).chain(&service.vips)
    });
    for network in BTreeSet::from_iter(addresses.map(|at| at.network_id.as_str())) {
        let named = services.iter().filter_map(|service| names_in_stack(network, service, states));
        let added = services.iter().flat_map(|service| added_names(network, service, states));
        let hosts = host_names(services.iter().copied(), states, network, |_, _| true);
        let hosts = hosts.into_iter().map(|(name, (_, addresses))| (name, addresses));
        names.add_scope(Scope::Stack(stack), network, named.chain(added), hosts);
        // Containers outside stacks get the wildcard aliases by joining the stack's own network.
        let at_home = services.iter().filter(|service| is_of_stack(service, network));
        let at_home = at_home.filter_map(|service| names_on(network, service, states));
        let with_wildcards =
            at_home.filter(|own| own.aliases.iter().any(|alias| is_wildcard(alias)));
        names.add_scope(Scope::NoStack, network, with_wildcards, []);
    }
}

/// A VIP leads to starting tasks by itself. The name must stay with the VIP, since a client such as
/// nginx keeps its first answer.
fn names_in_stack<'s>(
    network: &str,
    service: &'s TableService,
    states: &TaskStates<'_>,
) -> Option<ServiceNames<'s>> {
    let mut names = names_on(network, service, states)?;
    let states = states.of(service);
    let mut early = states.unready_members();
    if names.vips.is_empty() && states.offers_starting_tasks() {
        early.extend(states.with_state(TrafficState::Starting));
    }
    if is_of_stack(service, network) {
        names.tasks.extend(early.iter().map(|task| (task.name.clone(), on(network, task))));
    }
    Some(names)
}

fn is_of_stack(service: &TableService, network: &str) -> bool {
    service.options.stack_networks.iter().any(|own| own == network)
}

/// Lets the names of a service lead one of its tasks to itself, so that the task can listen there
/// and check its health there. Once another replica serves, the task may be looking for that one.
fn add_own_names(
    names: &mut NameTable,
    service: &TableService,
    task: &TableTask,
    states: &TaskStates<'_>,
) {
    // The tasks of a global service have no slots.
    let same_slot = |other: &TableTask| {
        other.slot == task.slot && (task.slot != 0 || other.node_id == task.node_id)
    };
    let of_service = states.of(service);
    let mut replicas = of_service.listed().filter(|(other, _)| !same_slot(other));
    if replicas.clone().any(|(_, state)| state.is_named()) {
        return;
    }
    let offers_others = of_service.offers_starting_tasks()
        && replicas.any(|(_, state)| state == TrafficState::Starting);
    for at in &task.networks {
        if offers_others && is_of_stack(service, &at.network_id) {
            continue;
        }
        let Some(common) = names_on(&at.network_id, service, states) else { continue };
        let mut own = Vec::new();
        if !of_service.state(task).is_named() {
            own.push(service.name.clone());
        }
        // Without a health check a task serves at once, long before its program looks for the
        // address to listen on. So in a stack the short names stay with the task, as in Compose.
        // Members of a cluster find each other by an alias that their services share.
        if let Some(stack) = &service.options.stack {
            let view = [Scope::Stack(stack).id(), at.network_id.clone()];
            let of_service = names.find(&view, &service.name.to_ascii_lowercase());
            let is_own =
                |alias: &&String| names.find(&view, &alias.to_ascii_lowercase()) == of_service;
            own.extend(common.aliases.iter().filter(is_own).cloned());
        }
        let hosts = own.into_iter().map(|name| (name, both(at)));
        names.add_scope(Scope::Task(&task.id), &at.network_id, [], hosts);
    }
}

fn on(network: &str, task: &TableTask) -> Vec<IpAddr> {
    task.networks.iter().filter(|at| at.network_id == network).flat_map(both).collect()
}

#[cfg(test)]
mod tests;
