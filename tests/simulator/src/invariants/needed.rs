//! A node gets only what it needs: its own tasks, and networks, services, names and peers of its
//! networks. Only nodes with a task on the routing mesh get all peers, because every node may send
//! to them. A landmark is also a peer of all, because it measures them.
use super::Verdict;
use shoal_model::{NodeAssignment, State, Task};
use std::{collections::BTreeSet, net::Ipv4Addr};

/// A node gets an assignment that was made from a state.
pub(super) fn check_assignment(state: &State, node: &str, assignment: &NodeAssignment) -> Verdict {
    let ingress = state.networks.values().find(|n| n.ingress).map(|n| n.id.as_str());
    let mut joined: BTreeSet<&str> = BTreeSet::new();
    for assigned in &assignment.tasks {
        let task = &assigned.task;
        if task.node_id.as_deref() != Some(node) {
            let owner = task.node_id.as_deref().unwrap_or("no node");
            return Err(format!("{node} gets task {}, which is {owner}'s", task.id));
        }
        let own: BTreeSet<&str> = task.networks.iter().map(|n| n.network_id.as_str()).collect();
        if let Some(other) = assigned.networks.iter().find(|n| !own.contains(n.id.as_str())) {
            return Err(format!("{node} gets network {} with task {}", other.id, task.id));
        }
        if !task.status.state.is_terminal() {
            joined.extend(own);
        }
    }
    let on_mesh = ingress.is_some_and(|id| joined.contains(id));
    joined.extend(ingress);
    let table = &assignment.table;
    if let Some(other) = table.networks.iter().find(|n| !joined.contains(n.id.as_str())) {
        return Err(format!("{node} gets network {}, and has nothing there", other.name));
    }
    for service in &table.services {
        let addresses = service.tasks.iter().flat_map(|t| &t.networks).chain(&service.vips);
        for address in addresses {
            if !joined.contains(address.network_id.as_str()) {
                let (name, network) = (&service.name, &address.network_id);
                return Err(format!("{node} gets {name} on network {network}"));
            }
        }
        if service.vips.is_empty() && service.tasks.is_empty() && service.ports.is_empty() {
            return Err(format!("{node} gets {}, and has nothing to do with it", service.name));
        }
    }
    let subnets: Vec<_> = joined.iter().filter_map(|id| state.network_of_tasks(id)).collect();
    let is_joined = |ip: Ipv4Addr| subnets.iter().any(|n| n.subnet.contains(ip));
    for peer in &table.peers {
        let shared =
            |task: &Task| task.networks.iter().any(|at| joined.contains(at.network_id.as_str()));
        let is_measured =
            state.sites().landmarks().any(|(id, _)| id == node || *id == peer.node_id);
        if !on_mesh && !is_measured && !state.tasks_of_node(&peer.node_id).any(shared) {
            let other = &peer.node_id;
            return Err(format!("{node} gets {other}, and shares no network with it"));
        }
        for allowed in &peer.allowed_ips {
            if let std::net::IpAddr::V4(ip) = allowed.ip()
                && ip != peer.overlay
                && !is_joined(ip)
            {
                return Err(format!("{node} gets {ip} behind {}", peer.node_id));
            }
        }
    }
    Ok(())
}
