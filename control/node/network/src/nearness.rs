//! Which tasks of a service are nearest to this node, and when traffic spills over to the rest. Pure.
pub(crate) mod schedule;

use crate::tables::{Endpoints, NodeLinks, task_states};
use shoal_decisions::traffic::{Backend, FrontendKind, TaskStates, TrafficState, Viewpoint};
use shoal_model::{NodeTable, SAME_SITE, TableService, TableTask};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A stored round trip changes only by more than this and a quarter, so that jitter rewrites no table.
const JITTER: Duration = Duration::from_millis(2);

/// What this node has measured. Empty while no service prefers near tasks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Nearness {
    /// By node id. A node without a measurement counts as farthest.
    pub(crate) round_trips: BTreeMap<String, Duration>,
    /// Ids of the services whose connections go to all tasks.
    pub(crate) spilling: BTreeSet<String>,
}

/// The round trip to store after a measurement.
pub(crate) fn steadied(stored: Option<Duration>, measured: Option<Duration>) -> Option<Duration> {
    match stored.zip(measured) {
        Some((stored, measured)) if stored.abs_diff(measured) <= JITTER.max(stored / 4) => {
            Some(stored)
        }
        _ => measured.or(stored),
    }
}

/// The state of one near task.
pub(crate) struct TaskLoad {
    pub(crate) open: u64,
    /// The ports at which it refuses or ignores connections.
    pub(crate) failing: BTreeSet<u16>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SpillReason {
    Failing,
    Overloaded,
}

/// Why the near tasks are not enough. Spilling continues down to half of the limit, because the
/// spilling itself lowers the load.
pub(crate) fn spill_reason(
    near: &[TaskLoad],
    limit: u16,
    is_spilling: bool,
) -> Option<SpillReason> {
    let all_fail = |port: &u16| near.iter().all(|task| task.failing.contains(port));
    if near.first()?.failing.iter().any(all_fail) {
        return Some(SpillReason::Failing);
    }
    let limit = if is_spilling { limit.div_ceil(2) } else { limit };
    let open: u64 = near.iter().map(|task| task.open).sum();
    (open >= u64::from(limit) * near.len() as u64).then_some(SpillReason::Overloaded)
}

/// Ids of the serving tasks that are about as near as the nearest. Empty without the label.
pub(crate) fn near(service: &TableService, here: &Here<'_>) -> BTreeSet<String> {
    near_among(service, here.states.of(service).with_state(TrafficState::Serving), here.node)
}

fn near_among<'a>(
    service: &TableService,
    serving: impl Iterator<Item = &'a TableTask> + Clone,
    node: &NodeLinks,
) -> BTreeSet<String> {
    if service.options.near_limit.is_none() {
        return BTreeSet::new();
    }
    let round_trip = |task: &TableTask| {
        if task.node_id == node.node_id {
            return Some(Duration::ZERO);
        }
        node.nearness.round_trips.get(&task.node_id).copied()
    };
    let Some(nearest) = serving.clone().filter_map(round_trip).min() else {
        return BTreeSet::new();
    };
    let reach = nearest + nearest / 2 + SAME_SITE;
    let near = serving.filter(|task| round_trip(task).is_some_and(|time| time <= reach));
    near.map(|task| task.id.clone()).collect()
}

/// This node's view of the tasks.
pub(crate) struct Here<'a> {
    pub(crate) node: &'a NodeLinks,
    pub(crate) states: TaskStates<'a>,
}

impl<'a> Here<'a> {
    pub(crate) fn new(table: &'a NodeTable, node: &'a NodeLinks, local: &'a Endpoints) -> Here<'a> {
        Here { node, states: task_states(table, node, local) }
    }
}

impl Viewpoint for Here<'_> {
    fn states(&self) -> &TaskStates<'_> {
        &self.states
    }

    /// This node's tasks with `prefer-local`, or else the near ones.
    fn preferred(
        &self,
        service: &TableService,
        kind: FrontendKind,
        backends: &[Backend<'_>],
    ) -> BTreeSet<String> {
        let tasks = backends.iter().map(|backend| backend.task);
        if service.options.prefer_local && kind != FrontendKind::PublishedPort {
            let here = tasks.clone().filter(|task| task.node_id == self.node.node_id);
            let here: BTreeSet<String> = here.map(|task| task.id.clone()).collect();
            if !here.is_empty() {
                return here;
            }
        }
        // The proxies spill over by their own counts.
        let is_proxied = matches!(kind, FrontendKind::MeshPort | FrontendKind::Route);
        if !is_proxied && self.node.nearness.spilling.contains(&service.id) {
            return BTreeSet::new();
        }
        near_among(service, tasks, self.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{
        lb_table,
        tests::{attached_endpoint, node, table, task},
    };

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_nearest_site_with_a_serving_task_is_preferred() {
        let mut node = node();
        let mut tasks = vec![task("unmeasured", "new", true, 1)];
        for (id, milliseconds) in [("a", 1), ("b", 4), ("c", 40), ("d", 50), ("e", 150)] {
            node.nearness.round_trips.insert(id.to_owned(), MS * milliseconds);
            tasks.push(task(id, id, true, 1));
        }
        let mut service = table(tasks).services[0].clone();
        let here = Here { node: &node, states: TaskStates::default() };
        let near = |service: &TableService| Vec::from_iter(near(service, &here));
        assert!(near(&service).is_empty());
        service.options.near_limit = Some(100);
        assert_eq!(near(&service), ["a", "b"]);
        service.tasks[1..3].iter_mut().for_each(|task| task.serving = false);
        assert_eq!(near(&service), ["c", "d"]);
    }

    #[test]
    fn vips_and_published_ports_use_all_tasks_while_spilling() {
        let mut table = table(vec![task("a", "n1", true, 11), task("b", "n2", true, 12)]);
        table.services[0].options.near_limit = Some(100);
        let local = Endpoints::from([("a".into(), attached_endpoint())]);
        let mut node = node();
        node.nearness.round_trips.insert("n2".into(), 40 * MS);
        let lb = lb_table(&table, &node, &local);
        assert_eq!(*lb.ports[0].tasks, [11]);
        assert_eq!(lb.services[0].preferred, BTreeSet::from(["a".to_owned()]));
        assert_eq!(lb.vips[0].backends.len(), 2, "a refused connection is retried at the far task");
        node.nearness.spilling.insert("s".into());
        let lb = lb_table(&table, &node, &local);
        assert_eq!(*lb.ports[0].tasks, [11, 12]);
        assert!(lb.services.is_empty());
    }

    #[test]
    fn jitter_and_lost_probes_change_no_round_trip() {
        for measured in [Some(32 * MS), Some(49 * MS), None] {
            assert_eq!(steadied(Some(40 * MS), measured), Some(40 * MS));
        }
        assert_eq!(steadied(Some(MS / 5), Some(2 * MS)), Some(MS / 5));
        assert_eq!(steadied(Some(40 * MS), Some(MS)), Some(MS));
    }

    #[test]
    fn spilling_begins_at_the_limit_and_ends_below_half_of_it() {
        let spills = |open: [u64; 2], is_spilling| {
            let near = open.map(|open| TaskLoad { open, failing: BTreeSet::new() });
            spill_reason(&near, 10, is_spilling).is_some()
        };
        assert!(!spills([15, 4], false) && spills([15, 5], false));
        assert!(spills([5, 5], true) && !spills([5, 4], true));
    }

    #[test]
    fn failures_spill_only_if_all_near_tasks_fail_at_one_port() {
        let reason = |ports: [u16; 2]| {
            spill_reason(&ports.map(|port| TaskLoad { open: 0, failing: [port].into() }), 10, false)
        };
        assert_eq!(reason([80, 80]), Some(SpillReason::Failing));
        assert_eq!(reason([80, 443]), None);
    }
}
