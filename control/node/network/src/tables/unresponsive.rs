//! Leaves tasks on nodes that do not answer out of the tables. Pure.
use super::{Endpoints, NodeLinks, addresses, serves};
use shoal_decisions::traffic::pooled_with;
use shoal_model::{NodeTable, TableList, TablePeer, TableService, TableTask};
use std::{collections::BTreeSet, net::IpAddr};

/// Returns the table without backends on unresponsive nodes, whose public keys are given. A service
/// that would lose all its backends keeps them, because a connection may still succeed.
pub(crate) fn without_unresponsive(
    mut table: NodeTable,
    unresponsive: &BTreeSet<String>,
    node: &NodeLinks,
    local: &Endpoints,
) -> NodeTable {
    let nodes = node_ids(&table.peers, unresponsive);
    let answers = |task: &TableTask| !nodes.contains(task.node_id.as_str());
    let is_usable = |task: &TableTask| answers(task) && serves(task, node, local);
    let pooled = pooled_with(&table, is_usable);
    for service in table.services.iter_mut() {
        // The task of a node that is down looks like a starting one.
        if service.tasks.iter().any(|task| task.is_starting() && !answers(task)) {
            service.options.stack_networks.clear();
        }
        if pooled.contains(&service.id) || service.tasks.iter().any(is_usable) {
            service.tasks.iter_mut().for_each(|task| task.serving &= answers(task));
        }
    }
    table
}

/// Addresses of the lost tasks: those on unresponsive nodes that the manager has removed as
/// backends. It does so after it has marked the node as down. A service without other backends has
/// none: its clients have nowhere else to go, and their connections may outlast the silence.
pub(crate) fn lost_addresses(
    table: &NodeTable,
    unresponsive: &BTreeSet<String>,
) -> BTreeSet<IpAddr> {
    let nodes = node_ids(&table.peers, unresponsive);
    if nodes.is_empty() {
        return BTreeSet::new();
    }
    let has_backends = has_backends_in(table);
    let tasks = table.services.iter().filter(|s| has_backends(s)).flat_map(|s| &s.tasks);
    let lost = tasks.filter(|task| is_lost(task, &nodes));
    lost.flat_map(|task| &task.networks).flat_map(addresses).collect()
}

/// Returns the table without lost tasks. They never report that they have ended, so the manager
/// lists them for a day, and each datagram of a UDP sender would keep its flow to such a task.
pub(crate) fn without_lost(mut table: NodeTable, unresponsive: &BTreeSet<String>) -> NodeTable {
    let nodes = node_ids(&table.peers, unresponsive);
    let has_backends = has_backends_in(&table);
    for service in table.services.iter_mut().filter(|service| has_backends(service)) {
        service.tasks.retain(|task| !is_lost(task, &nodes));
    }
    table
}

/// Returns a test of whether a service or its group has a serving task.
fn has_backends_in(table: &NodeTable) -> impl Fn(&TableService) -> bool + use<> {
    let pooled = pooled_with(table, |task| task.serving);
    move |service| pooled.contains(&service.id) || service.tasks.iter().any(|task| task.serving)
}

fn is_lost(task: &TableTask, unresponsive: &BTreeSet<&str>) -> bool {
    // Without a quorum no manager removes a dead primary, but its successor withdraws it.
    let is_unused = task.admission.is_withdrawn && !task.admission.serves_second_name;
    (!task.serving || is_unused) && unresponsive.contains(task.node_id.as_str())
}

/// Ids of the nodes with these public keys.
fn node_ids<'a>(peers: &'a TableList<TablePeer>, keys: &BTreeSet<String>) -> BTreeSet<&'a str> {
    let peers = peers.iter().filter(|peer| keys.contains(&peer.public_key));
    peers.map(|peer| peer.node_id.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{
        lb_table,
        tests::{attached_endpoint, node, table, task},
    };

    #[test]
    fn an_unresponsive_nodes_backends_are_left_out_unless_there_are_no_others() {
        let both = table(vec![task("a", "n1", true, 11), task("b", "n2", true, 12)]);
        let unresponsive = BTreeSet::from(["k".to_owned()]);
        let local = Endpoints::from([("a".into(), attached_endpoint())]);
        let lb = lb_table(
            &without_unresponsive(both.clone(), &unresponsive, &node(), &local),
            &node(),
            &local,
        );
        assert_eq!(*lb.ports[0].tasks, [11]);
        assert!(lb.endpoints.iter().any(|e| e.task.as_deref() == Some("b")), "it is reached");
        // The local task ended: only the unresponsive node's is left.
        let none = Endpoints::new();
        assert_eq!(without_unresponsive(both.clone(), &unresponsive, &node(), &none), both);
        let other = BTreeSet::from(["other".to_owned()]);
        assert_eq!(without_unresponsive(both.clone(), &other, &node(), &local), both);
    }

    #[test]
    fn a_lost_nodes_tasks_are_removed_once_the_manager_has_replaced_them() {
        let unresponsive = BTreeSet::from(["k".to_owned()]);
        let running = table(vec![task("a", "n1", false, 11), task("b", "n2", true, 12)]);
        assert!(lost_addresses(&running, &unresponsive).is_empty());
        let alone = table(vec![task("a", "n1", false, 11), task("b", "n2", false, 12)]);
        assert!(lost_addresses(&alone, &unresponsive).is_empty(), "it may return");
        assert_eq!(without_lost(alone.clone(), &unresponsive), alone);
        let replaced = table(vec![task("a", "n1", true, 11), task("b", "n2", false, 12)]);
        assert!(
            lost_addresses(&replaced, &BTreeSet::new()).is_empty(),
            "it answers, and may be draining"
        );
        let addresses = [[10, 0, 0, 12], [10, 0, 1, 12]].map(IpAddr::from);
        assert_eq!(lost_addresses(&replaced, &unresponsive), BTreeSet::from(addresses));
        let left = without_lost(replaced, &unresponsive);
        let left = left.services[0].tasks.iter().map(|task| task.id.as_str());
        assert_eq!(left.collect::<Vec<_>>(), ["a"], "datagrams go to it no longer");
    }
}
