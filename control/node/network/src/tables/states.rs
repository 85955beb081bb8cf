//! The states of a table's tasks, with what this node observes. Pure.
use super::{Endpoints, NodeLinks, addresses};
use shoal_decisions::traffic::{Observations, TaskStates, TrafficState};
use shoal_model::NodeTable;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

pub(crate) fn task_states<'a>(
    table: &'a NodeTable,
    node: &'a NodeLinks,
    local: &'a Endpoints,
) -> TaskStates<'a> {
    let running = local.iter().filter(|(_, endpoint)| endpoint.serving);
    let mut silent = BTreeMap::new();
    if !node.silent.is_empty() {
        silent.extend(
            table.peers.iter().filter_map(|peer| {
                Some((peer.node_id.as_str(), *node.silent.get(&peer.public_key)?))
            }),
        );
    }
    let observed = Observations {
        own_node: Some(&node.node_id),
        running: running.map(|(id, _)| id.as_str()).collect(),
        silent,
    };
    TaskStates::new(table, observed)
}

/// Addresses of the [lost](TrafficState::Lost) tasks.
pub(crate) fn lost_addresses(table: &NodeTable, node: &NodeLinks) -> BTreeSet<IpAddr> {
    if node.silent.is_empty() {
        return BTreeSet::new();
    }
    // This node's containers have no bearing on which tasks are lost.
    let local = Endpoints::new();
    let states = task_states(table, node, &local);
    let lost =
        table.services.iter().flat_map(|service| states.of(service).with_state(TrafficState::Lost));
    lost.flat_map(|task| &task.networks).flat_map(addresses).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{
        lb_table,
        tests::{attached_endpoint, node, table, task},
    };
    use shoal_decisions::traffic::{FrontendKind, Resolver, Silence, describe};
    use shoal_lb::LbTable;

    fn beside(key: &str, silence: Silence) -> NodeLinks {
        NodeLinks { silent: [(key.to_owned(), silence)].into(), ..node() }
    }

    fn is_reached(lb: &LbTable, task: &str) -> bool {
        lb.endpoints.iter().any(|endpoint| endpoint.task.as_deref() == Some(task))
    }

    #[test]
    fn a_silent_nodes_backends_are_left_out_unless_there_are_no_others() {
        let both = table(vec![task("a", "n1", true, 11), task("b", "n2", true, 12)]);
        let local = Endpoints::from([("a".into(), attached_endpoint())]);
        let lb = lb_table(&both, &beside("k", Silence::Brief), &local);
        assert_eq!(*lb.ports[0].tasks, [11]);
        assert!(is_reached(&lb, "b"));
        let without_local = lb_table(&both, &beside("k", Silence::Brief), &Endpoints::new());
        assert_eq!(*without_local.ports[0].tasks, [12]);
        let of_other = lb_table(&both, &beside("other", Silence::Brief), &local);
        assert_eq!(*of_other.ports[0].tasks, [11, 12]);
    }

    #[test]
    fn a_lost_nodes_tasks_are_removed_once_the_manager_has_replaced_them() {
        let node = beside("k", Silence::Lasting);
        let running = table(vec![task("a", "n1", false, 11), task("b", "n2", true, 12)]);
        assert!(lost_addresses(&running, &node).is_empty());
        let alone = table(vec![task("a", "n1", false, 11), task("b", "n2", false, 12)]);
        assert!(lost_addresses(&alone, &node).is_empty(), "it may return");
        assert!(is_reached(&lb_table(&alone, &node, &Endpoints::new()), "b"));
        let replaced = table(vec![task("a", "n1", true, 11), task("b", "n2", false, 12)]);
        let briefly = beside("k", Silence::Brief);
        assert!(lost_addresses(&replaced, &briefly).is_empty(), "it may be draining");
        let addresses = [[10, 0, 0, 12], [10, 0, 1, 12]].map(IpAddr::from);
        assert_eq!(lost_addresses(&replaced, &node), BTreeSet::from(addresses));
        let lb = lb_table(&replaced, &node, &Endpoints::new());
        assert!(!is_reached(&lb, "b"), "datagrams go to it no longer");
    }

    #[test]
    fn a_vip_is_described_with_the_starting_tasks_that_it_leads_to() {
        let mut table = table(vec![task("b", "n2", false, 12)]);
        table.services[0].tasks[0].host_names = vec!["b".into()];
        table.services[0].options.stack_networks = vec!["app".into()];
        let local = Endpoints::new();
        for (node, backends, text) in [
            (node(), 1, "VIP: 1 starting task, for its stack's networks"),
            (beside("k", Silence::Brief), 0, "VIP: 0 tasks"),
        ] {
            assert_eq!(lb_table(&table, &node, &local).vips[0].backends.len(), backends);
            let here = crate::nearness::Here::new(&table, &node, &local);
            let plan = Resolver::new(&table).resolve(&table.services[0], FrontendKind::Vip, &here);
            assert_eq!(describe(FrontendKind::Vip, plan), text);
        }
    }
}
