//! The share of a published port's new clients that each task gets. Pure.
use crate::{Contents, Protocol};
use shoal_maps::{CANDIDATES, PortTasksKey, PublishedPort, SUBSET_RANGE};
use std::{collections::BTreeMap, sync::Arc};

/// For each published port the share of each task, by the hash of its id. The shares of one port
/// add up to 1.
pub type PortShares = BTreeMap<(Protocol, u16), Arc<BTreeMap<u64, f64>>>;

/// Computes them from the tables.
pub(crate) fn port_shares(contents: &Contents) -> PortShares {
    let mut all = PortShares::new();
    // All ports of a service have the same tasks.
    let mut by_service = BTreeMap::new();
    for (key, port) in &contents.ports {
        let protocol = match key.protocol {
            6 => Protocol::Tcp,
            17 => Protocol::Udp,
            _ => continue,
        };
        let shares = by_service.entry(port.service).or_insert_with(|| {
            let mut shares: BTreeMap<u64, f64> = BTreeMap::new();
            for (key, share) in of_keys(contents, port) {
                if let Some(task) = contents.ingress_tasks.get(&key) {
                    *shares.entry(task.task).or_default() += share;
                }
            }
            Arc::new(shares)
        });
        all.insert((protocol, u16::from_be_bytes(key.port)), Arc::clone(shares));
    }
    all
}

/// The tasks behind a port of the routing mesh by their keys, with their shares.
fn of_keys(contents: &Contents, port: &PublishedPort) -> Vec<(u32, f64)> {
    let (mut all, mut before) = (Vec::new(), 0);
    for (subset, tasks) in (0..).zip(&port.subsets).filter(|(_, tasks)| tasks.count > 0) {
        let weight = f64::from(tasks.until - before) / f64::from(SUBSET_RANGE);
        let share = weight / f64::from(tasks.count);
        before = tasks.until;
        let key = |position: u32| {
            let key = PortTasksKey { service: port.service, subset, group: position / CANDIDATES };
            let group = contents.port_tasks.get(&key)?;
            group.tasks.get((position % CANDIDATES) as usize).copied()
        };
        all.extend((0..tasks.count).filter_map(key).map(|key| (key, share)));
    }
    all
}
