//! Bridge networks whose containers must not reach each other (`enable_icc=false`). Pure.
use super::network_key;
use crate::NetworkDefinition;
use shoal_lb::LbTable;
use std::collections::BTreeSet;

/// The keys of those among these networks.
pub(crate) fn closed_networks(networks: &[NetworkDefinition]) -> BTreeSet<String> {
    let closed = networks.iter().filter(|network| network.is_closed());
    closed.map(|network| network_key(network).to_owned()).collect()
}

/// Gives each container a network of its own in place of such a one, so that the programs keep the
/// containers apart as they do those of different networks.
pub(super) fn separate_containers(lb: &mut LbTable, closed: &BTreeSet<String>) {
    for endpoint in lb.endpoints.iter_mut().filter(|endpoint| closed.contains(&endpoint.network)) {
        if let Some(task) = &endpoint.task {
            endpoint.network = format!("{}/{task}", endpoint.network);
        }
    }
}
