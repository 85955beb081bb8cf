//! The workload with sites: pairs of a database that is held at one site, and its caller.
use anyhow::{Context as _, ensure};
use shoal_model::{IdKey, NodeSite, Service, SiteDistance, SiteId, State, TaskState};
use std::collections::BTreeSet;

/// The pairs' databases are held in this many zones, which lie at different sites.
const DATABASE_ZONES: usize = 3;

/// A zone lies at one site. On one LAN, nodes have none.
pub(super) fn of_node(number: usize, sites: u8) -> Option<NodeSite> {
    if sites == 1 {
        return None;
    }
    let zone = super::zone_of(number);
    let id = (1..=sites).cycle().nth(zone).map(SiteId)?;
    let is_first_of_site = zone < sites.into() && number == zone * super::ZONE_RUN;
    if !is_first_of_site {
        return Some(NodeSite::member(id));
    }
    let distances = (1..id.0).map(|lower| SiteDistance { site: SiteId(lower), round_trip_ms: 40 });
    Some(NodeSite { distances: distances.collect(), ..NodeSite::landmark(id) })
}

/// Makes a service with an even number a database, and the next one its caller.
pub(super) fn pair(service: &mut Service, number: usize) {
    let placement =
        service.spec.task_template.get_or_insert_default().placement.get_or_insert_default();
    placement.preferences = None;
    if number.is_multiple_of(2) {
        let constraint = format!("node.labels.zone == zone-{}", number / 2 % DATABASE_ZONES);
        placement.constraints.get_or_insert_default().push(constraint);
    } else {
        service.observed_callees.push(super::service_name(number - 1));
    }
}

/// Checks that all tasks are placed, and each caller's at its callee's site.
pub(super) fn check(state: &State) -> anyhow::Result<()> {
    let is_placed = state.tasks.values().all(|task| task.status.state == TaskState::Assigned);
    ensure!(is_placed, "not all are placed");
    let sites = |service: &Service| {
        let nodes = state.spread(&IdKey::from(&service.id));
        BTreeSet::from_iter(nodes.map(|(node, _)| state.sites().of_node(node)))
    };
    for caller in state.services.values() {
        for callee in &caller.observed_callees {
            let callee = state.service_named(callee).context("a callee is missing")?;
            ensure!(sites(caller) == sites(callee), "{} is far from its callee", caller.name());
        }
    }
    Ok(())
}
