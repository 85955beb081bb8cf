//! Builds the DNS names of services from the node's table. Pure.
mod owners;
mod scopes;

pub(crate) use owners::service_parts;
pub(crate) use scopes::add_scopes;

use ipnetwork::IpNetwork;
use owners::Owners;
use shoal_decisions::traffic::TaskStates;
use shoal_dns::{NameTable, NamedPort, PublicZone, ServiceNames, TASK_TTL, VIP_TTL};
use shoal_labels::FrontendKind;
use shoal_model::{ADDRESS_CACHE_TIME, NetAddresses, NodeTable, PublishedPort, TableService};
use std::{collections::HashMap, net::IpAddr};

/// The part of [`ADDRESS_CACHE_TIME`] in which a change has to reach every node's name server.
const PROPAGATION_SECONDS: u64 = 5;

// The leader reuses a freed address after that time, so no answer may outlast it.
const _: () = {
    let longest_ttl = ADDRESS_CACHE_TIME.as_secs() - PROPAGATION_SECONDS;
    assert!(VIP_TTL as u64 <= longest_ttl, "a cached VIP could lead to another service");
    assert!(TASK_TTL as u64 <= longest_ttl, "a cached task address could lead to another service");
};

/// The names for containers. The ingress network has none, as it carries only the routing mesh.
pub(crate) fn name_table(table: &NodeTable, states: &TaskStates<'_>) -> NameTable {
    let mut names = NameTable::default();
    let owners = Owners::of(table);
    for network in table.networks.iter().filter(|network| !network.ingress) {
        let v6 = network.subnet6.map(IpNetwork::V6);
        let subnets = [IpNetwork::V4(network.subnet)].into_iter().chain(v6).collect();
        let allows = |service: &TableService, name: &str| owners.allows(service, &network.id, name);
        let mut services = Vec::new();
        let mut aliases = Vec::new();
        let mut added = Vec::new();
        for service in &table.services {
            let Some(own) = names_on(&network.id, service, states) else { continue };
            aliases.push(Vec::from_iter(
                own.aliases.iter().filter(|alias| allows(service, alias)).cloned(),
            ));
            services.push(own);
            added.extend(
                added_names(&network.id, service, states)
                    .into_iter()
                    .filter(|added| allows(service, added.name)),
            );
        }
        let services = services
            .into_iter()
            .zip(&aliases)
            .map(|(own, aliases)| ServiceNames { aliases, ..own });
        names.add_network(&network.id, &network.name, subnets, services.chain(added));
        for (name, (_, addresses)) in host_names(table.services.iter(), states, &network.id, allows)
        {
            names.add_host_name(&network.id, &name, addresses);
        }
    }
    names
}

/// The host names of the tasks on a network, with whether these serve and their addresses. Of tasks
/// with the same name only those count that serve, if any does.
fn host_names<'s>(
    services: impl Iterator<Item = &'s TableService>,
    states: &TaskStates<'_>,
    network: &str,
    allows: impl Fn(&TableService, &str) -> bool,
) -> HashMap<String, (bool, Vec<IpAddr>)> {
    let mut names: HashMap<String, (bool, Vec<IpAddr>)> = HashMap::new();
    for (service, (task, state)) in
        services.flat_map(|service| std::iter::repeat(service).zip(states.of(service).listed()))
    {
        let Some(at) = task.networks.iter().find(|at| at.network_id == network) else { continue };
        for name in task.host_names.iter().filter(|name| allows(service, name)) {
            let (serving, addresses) = names.entry(name.to_ascii_lowercase()).or_default();
            if state.is_named() && !*serving {
                (*serving, *addresses) = (true, Vec::new());
            }
            if state.is_named() == *serving {
                addresses.extend(both(at));
            }
        }
    }
    names
}

/// The ports that other hosts may reach: all but those at loopback addresses alone.
pub(crate) fn public_ports(
    service: &TableService,
) -> impl DoubleEndedIterator<Item = &PublishedPort> {
    let bound = service.options.bound.iter();
    let bound = bound.filter(|bound| bound.addresses.iter().any(|at| !at.ip().is_loopback()));
    service.ports.iter().chain(bound.flat_map(|bound| &bound.ports))
}

/// Whether an address means nothing outside its own site.
pub(crate) fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_private() || v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_unicast_link_local(),
    }
}

/// Adds a service with published ports to the names for clients outside, on all its networks.
/// `nodes` are addresses of the nodes where its tasks serve.
pub(crate) fn publish(zone: &mut PublicZone, service: &TableService, nodes: &[IpAddr]) {
    // If several ports lead to one target, the first counts.
    let published = public_ports(service).rev().map(|p| ((p.protocol, p.target), p.published));
    let published: HashMap<(u8, u16), u16> = published.collect();
    let ports = named_ports(service).filter_map(|named| {
        Some(NamedPort { port: *published.get(&(named.protocol, named.port))?, ..named })
    });
    let ports: Vec<NamedPort> = ports.collect();
    for network in &service.options.networks {
        zone.add(&service.name, network, nodes, &ports);
    }
}

/// `None` if the service was removed, or has neither a VIP nor a task on the network.
fn names_on<'s>(
    network: &str,
    service: &'s TableService,
    states: &TaskStates<'_>,
) -> Option<ServiceNames<'s>> {
    if service.options.is_removed {
        return None;
    }
    let on_network = |all: &'s [NetAddresses]| all.iter().find(|at| at.network_id == network);
    let vip = on_network(&service.vips);
    let states = states.of(service);
    let tasks = states.tasks().filter_map(|task| Some((task, on_network(&task.networks)?)));
    let mut places = vip.into_iter().chain(tasks.clone().map(|(_, at)| at)).peekable();
    places.peek()?;
    let aliases = places.map(|at| at.aliases.as_slice()).find(|aliases| !aliases.is_empty());
    let serving = tasks.filter(|(task, _)| states.state(task).is_named());
    Some(ServiceNames {
        name: &service.name,
        aliases: aliases.unwrap_or_default(),
        // The VIP of a group's member leads to the whole group.
        vips: vip.filter(|_| service.options.group().is_none()).map(both).unwrap_or_default(),
        tasks: serving.map(|(task, at)| (task.name.clone(), both(at))).collect(),
        ports: named_ports(service).collect(),
    })
}

/// The names that a service has by its labels. They lead to VIPs, so no DNS answer changes with a
/// readiness check.
fn added_names<'s>(
    network: &str,
    service: &'s TableService,
    states: &TaskStates<'_>,
) -> Vec<ServiceNames<'s>> {
    let names = service.options.added_names().filter_map(|added| {
        let vip = service.vips_of(added.kind).into_iter().find(|vip| vip.network_id == network)?;
        let mut names = names_on(network, service, states)?;
        if added.kind == FrontendKind::SecondName {
            names.tasks.clear();
        }
        Some(ServiceNames { name: added.name, aliases: &[], vips: both(vip), ..names })
    });
    names.collect()
}

/// Names and numbers of a service's ports. A published port also has its number in the container
/// as a name.
fn named_ports(service: &TableService) -> impl Iterator<Item = NamedPort> {
    let named = service.options.ports.iter().map(|p| (p.name.clone(), p.protocol, p.port));
    let published = service.all_ports().map(|p| (p.target.to_string(), p.protocol, p.target));
    named.chain(published).map(|(name, protocol, port)| NamedPort { name, protocol, port })
}

fn both(at: &NetAddresses) -> Vec<IpAddr> {
    std::iter::once(IpAddr::V4(at.v4)).chain(at.v6.map(IpAddr::V6)).collect()
}

#[cfg(test)]
mod tests;
