//! Leases for the [sole writers](crate::volumes::sole_writers) of shared storage.
//!
//! Each node with such tasks is the writer of one pair. The standby has no copy to keep. It grants
//! leases, so that a lost quorum stops no task, and it stops doing so before a successor starts.
use super::{Reports, groups::is_needed_now, report_of};
use crate::volumes::{Constraints, sole_writers::is_sole_writer};
use shoal_model::{
    Change, Node, NodeState, Object, State, Task, TaskState, Timestamp,
    binds::mounts_of,
    standby::{Pair, Policy, STORAGE_LEASES, SharedStorage, Step, Takeover},
};
use std::collections::{BTreeMap, BTreeSet};

/// The next changes of the pairs for shared storage, and of the tasks whose leases have ended.
pub fn plan_storage_leases(state: &State, reports: &Reports, now: Timestamp) -> Vec<Change> {
    let pairs = STORAGE_LEASES.values(state);
    let mut wanted = slots_by_node(state);
    let mut changes = Vec::new();
    for pair in &pairs {
        let slots = wanted.remove(pair.writer.as_str());
        changes.extend(match (state.nodes.get(&pair.writer), slots) {
            (Some(writer), _) if writer.status.state != NodeState::Ready => {
                take_over(state, reports, pair, now)
            }
            (Some(writer), Some(slots)) if can_lease(state, writer) => {
                followed(state, reports, pair, slots)
            }
            _ => STORAGE_LEASES.remove(state, &pair.writer),
        });
    }
    let first_id = pairs.iter().map(|pair| pair.id + 1).fold(now.0, i64::max);
    for (id, (writer, slots)) in (first_id..).zip(wanted) {
        if !can_lease(state, &state.nodes[writer]) {
            continue;
        }
        let Some(standby) = best_standby(state, &pairs, writer) else { continue };
        tracing::debug!(writer, standby = standby.id, ?slots, "shared storage gets a lease");
        let pair = Pair {
            id,
            service: String::new(),
            volumes: slots.into_iter().collect(),
            writer: writer.to_owned(),
            standby: standby.id.clone(),
            policy: Policy::default(),
            lease: Some(now),
            takeover: None,
            shared: Some(SharedStorage::default()),
        };
        changes.extend(put(state, &pair));
    }
    changes
}

/// Whether the task's lease ends if its node stays silent.
pub(crate) fn will_be_stopped(state: &State, task: &Task) -> bool {
    let pair = task.occupied_node().and_then(|node| STORAGE_LEASES.get(state, node).ok()?);
    pair.is_some_and(|pair| {
        is_bound(&pair, task) && state.nodes.get(&pair.standby).is_some_and(Node::is_alive)
    })
}

/// The slots that need a lease. One that no other node could take over would only be a risk.
fn slots_by_node(state: &State) -> BTreeMap<&str, BTreeSet<String>> {
    let mut all: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for service in state.services.values() {
        if service.spec.task_template.as_ref().is_none_or(|it| mounts_of(it).is_empty()) {
            continue;
        }
        let constraints = Constraints::of(service);
        for task in state.tasks_of_service(&service.id) {
            if let Some(node) = task.occupied_node()
                && obeys_lease(task)
                && is_sole_writer(state, service, task)
                && state.nodes.values().any(|other| other.id != node && constraints.admit(other))
            {
                all.entry(node).or_default().insert(task.slot_lease());
            }
        }
    }
    all
}

fn obeys_lease(task: &Task) -> bool {
    task.status.container.as_ref().is_none_or(|container| container.obeys_lease)
}

fn is_bound(pair: &Pair, task: &Task) -> bool {
    obeys_lease(task) && pair.shared.iter().any(|it| it.confirmed.contains(&task.slot_lease()))
}

/// Without a node that the quorum needs, nobody could replace the writer or grant it a lease.
fn can_lease(state: &State, node: &Node) -> bool {
    node.status.state == NodeState::Ready
        && node.description.as_ref().is_some_and(|said| said.level.leases_shared_storage())
        && !is_needed_now(state, &node.id)
}

/// One at another site is more likely to stay with the managers when the writer is cut off.
fn best_standby<'a>(state: &'a State, pairs: &[Pair], writer: &str) -> Option<&'a Node> {
    let site_of = |node: &Node| node.site.as_ref().map(|site| site.id);
    let others = state.nodes.values().filter(|node| node.id != writer && can_lease(state, node));
    others.min_by_key(|node| {
        let served = pairs.iter().filter(|pair| pair.standby == node.id).count();
        (node.manager_addr.is_none(), site_of(node) == site_of(&state.nodes[writer]), served)
    })
}

/// The pair of a writer that is ready. Another standby needs another pair, which the next call makes.
fn followed(state: &State, reports: &Reports, pair: &Pair, slots: BTreeSet<String>) -> Vec<Change> {
    if !state.nodes.get(&pair.standby).is_some_and(|standby| can_lease(state, standby)) {
        return STORAGE_LEASES.remove(state, &pair.writer);
    }
    let report = report_of(reports, &pair.writer).filter(|it| it.shared.contains_key(&pair.id));
    let before = pair.shared.clone().unwrap_or_default().confirmed;
    // A slot that is only now added cannot be in the report, except from an earlier time.
    let asked = BTreeSet::from_iter(pair.volumes.iter().cloned());
    let known = report.map_or(before, |report| &report.leased & &asked);
    let shared = Some(SharedStorage { confirmed: &known & &slots });
    if shared != pair.shared {
        tracing::debug!(writer = pair.writer, ?shared, "a writer has confirmed other leases");
    }
    let volumes = slots.into_iter().collect();
    put(state, &Pair { volumes, shared, takeover: None, ..pair.clone() })
}

/// Ends the leases of an absent writer once a successor waits for that, and then its tasks.
fn take_over(state: &State, reports: &Reports, pair: &Pair, now: Timestamp) -> Vec<Change> {
    let on_writer = state.tasks_of_node(&pair.writer).filter(|it| it.occupied_node().is_some());
    let bound = Vec::from_iter(on_writer.filter(|task| is_bound(pair, task)));
    if bound.is_empty() || !state.nodes.contains_key(&pair.standby) {
        return STORAGE_LEASES.remove(state, &pair.writer);
    }
    let Some(takeover) = &pair.takeover else {
        if !bound.iter().any(|task| has_successor(state, task)) {
            return Vec::new();
        }
        tracing::debug!(writer = pair.writer, "ending the leases on shared storage");
        let takeover = Some(Takeover { began: now, by_hand: false, step: Step::Fencing });
        return put(state, &Pair { takeover, ..pair.clone() });
    };
    let fenced = report_of(reports, &pair.standby).and_then(|it| *it.shared.get(&pair.id)?);
    if fenced != Some(takeover.began) {
        return Vec::new();
    }
    let ended = bound.into_iter().map(|task| {
        let mut task = task.clone();
        task.desired = task.desired.max(TaskState::Shutdown);
        task.status.state = TaskState::Orphaned;
        task.status.since = now;
        "its lease on shared storage has expired".clone_into(&mut task.status.message);
        Change::Put(Object::Task(task.into()))
    });
    ended.chain(STORAGE_LEASES.remove(state, &pair.writer)).collect()
}

fn has_successor(state: &State, old: &Task) -> bool {
    let mut tasks = state.tasks_of_service(&old.service_id);
    !old.is_wanted()
        && tasks.any(|task| {
            task.is_wanted()
                && task.slot == old.slot
                && task.occupied_node().is_some_and(|node| old.occupied_node() != Some(node))
        })
}

/// This fails only in data format 6. Successors then wait for the writer's node.
fn put(state: &State, pair: &Pair) -> Vec<Change> {
    STORAGE_LEASES.put(state, &pair.writer, pair).unwrap_or_else(|error| {
        tracing::debug!(writer = pair.writer, %error, "cannot record a lease on shared storage");
        Vec::new()
    })
}

#[cfg(test)]
mod tests;
