//! A `start-first` update stops an old task first if only that task's room can take the new one.
//! No update waits for replicas that the nodes have no room for.
use super::{
    handover,
    plan::{NewTask, Plan, SlotId},
    reconcile_slot::{Outdated, waiting_task},
    slots::{Slots, is_live, live},
    updater::{Settings, is_of_update},
};
use crate::{
    filters::{Filters, Refusal},
    port_swaps,
    stale_nodes::reason_in,
    volumes::{Placement, Volumes},
};
use shoal_model::{Load, Node, Service, State, Task, TaskState, UpdateStatus, host_mode_ports};
use std::collections::BTreeSet;

/// Begins the note in the update's message, which ends with the next `)`.
const NOTE: &str = " (stop-first, as no node has room for an extra task: ";

/// Whether the load of any node may decide how the service's update goes on.
pub(super) fn matters(service: &Service) -> bool {
    service.update_status.as_ref().is_some_and(UpdateStatus::in_progress)
        && (Settings::of(service).start_first || needs_room(service))
}

/// Whether a node can be too full for the service's tasks.
fn needs_room(service: &Service) -> bool {
    let template = service.spec.task_template.as_ref();
    let reservations = template.and_then(|task| task.resources.as_ref()?.reservations.as_ref());
    let max_replicas = template.and_then(|task| task.placement.as_ref()?.max_replicas);
    reservations.is_some_and(|reserved| *reserved != Default::default())
        || max_replicas.is_some_and(|max| max > 0)
        || !host_mode_ports(&service.spec).is_empty()
}

/// The note in an update's message, or an empty text.
pub(crate) fn note_in(message: &str) -> &str {
    let rest = message.find(NOTE).map_or("", |at| &message[at..]);
    rest.split_inclusive(')').next().unwrap_or_default()
}

/// Has old tasks stop first that are in the way of their successors. Returns whether there were any.
pub(super) fn make<'a>(
    plan: &mut Plan<'a>,
    service: &Service,
    status: &UpdateStatus,
    slots: &Slots<'a>,
    outdated: &[Outdated<'a>],
) -> bool {
    let mut cause = None;
    for slot_id in outdated.iter().filter(|slot| slot.overlaps).map(|slot| slot.slot_id) {
        let [new, old] = Vec::from_iter(live(&slots[&slot_id]))[..] else { continue };
        if !is_refused(new) || plan.is_touched(new) || plan.holds_update(service, old).is_some() {
            continue;
        }
        match room(plan.state, new, old) {
            Room::Nowhere => continue,
            Room::Coming => {}
            Room::OfOldTask(refusal) => {
                cause = Some(refusal);
                let replaces = handover::can_wait(plan, old).then_some(old);
                if replaces.is_none() {
                    plan.retire(old, "its replacement fits on no node while it runs");
                }
                if new.desired == TaskState::Running || replaces.is_some() {
                    // It would start while the old task still drains.
                    plan.retire(new, "the old task must stop first");
                    let waiting = waiting_task(slot_id, plan.now.max(new.not_before), new.made_by);
                    let expectation = new.expectation.clone();
                    let failing_since = new.times.failing_since;
                    let restarts = new.restarts;
                    plan.create(
                        service,
                        NewTask { replaces, expectation, failing_since, restarts, ..waiting },
                    );
                }
            }
        }
        // Any replica may take the room that is coming, so the others wait until one has.
        if new.node_id.is_none() || plan.is_full() {
            break;
        }
    }
    if let Some(cause) = cause.filter(|_| note_in(&status.message).is_empty()) {
        let update_status = Some(with_note(status, cause));
        plan.put_service(Service { update_status, ..service.clone() });
    }
    cause.is_some()
}

/// Whether the scheduler has found no node for a task that waits for no other task.
fn is_refused(task: &Task) -> bool {
    task.status.state == TaskState::Pending
        && task.replaces.is_none()
        && !task.status.err.is_empty()
        && reason_in(&task.status.err).is_none()
}

/// The IDs of the update's tasks that wait for room in slots where nothing runs. There are none if
/// the new specification would not even fit in the place of a running task: that update is at fault.
pub(crate) fn surplus<'a>(state: &'a State, service: &Service) -> BTreeSet<&'a str> {
    let live = || state.tasks_of_service(&service.id).filter(|task| is_live(task));
    let running = || live().filter(|task| task.status.state == TaskState::Running);
    let refused: Vec<&Task> =
        live().filter(|task| is_of_update(service, task) && is_refused(task)).collect();
    let Some(first) = refused.first() else { return BTreeSet::new() };
    let filters = Filters::of(state, first);
    let refusal = |node, leaving| refusal(state, &filters, &service.id, node, leaving);
    let fits = running().any(|task| {
        let home = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
        home.is_some_and(|home| refusal(home, Some(task)).is_none())
    });
    if !fits {
        return BTreeSet::new();
    }
    let are_full = |nodes: Vec<_>| {
        let refusals: Option<Vec<Refusal>> =
            nodes.into_iter().map(|node| refusal(node, None)).collect();
        refusals.into_iter().flatten().any(|refusal| {
            matches!(refusal, Refusal::Resources | Refusal::HostPort | Refusal::MaxReplicas)
        })
    };
    let is_cluster_full = are_full(state.nodes.values().collect());
    let volumes = Volumes::of(state);
    let lacks_room = |task: &&Task| match &task.node_id {
        Some(id) => are_full(Vec::from_iter(state.nodes.get(id))),
        None => match volumes.placement(task) {
            Placement::Anywhere | Placement::Preferably(_) => is_cluster_full,
            Placement::On(nodes, _) => are_full(nodes),
            Placement::Waits(_) => false,
        },
    };
    let serving: BTreeSet<SlotId<'_>> = running().map(|task| SlotId::of(service, task)).collect();
    let idle = refused.into_iter().filter(|task| !serving.contains(&SlotId::of(service, task)));
    idle.filter(lacks_room).map(|task| task.id.as_str()).collect()
}

enum Room {
    /// Stopping the old task would not help.
    Nowhere,
    /// A node takes the new task, at the latest when its stopping tasks have ended.
    Coming,
    OfOldTask(Refusal),
}

fn room(state: &State, new: &Task, old: &Task) -> Room {
    let filters = Filters::of(state, new);
    let refusal = |node, leaving| refusal(state, &filters, &new.service_id, node, leaving);
    let home = old.node_id.as_ref().and_then(|id| state.nodes.get(id));
    let Some(home) = home.filter(|home| refusal(home, Some(old)).is_none()) else {
        return Room::Nowhere;
    };
    let nodes = match &new.node_id {
        Some(id) => Vec::from_iter(state.nodes.get(id)),
        None => match Volumes::of(state).placement(new) {
            Placement::Anywhere | Placement::Preferably(_) => state.nodes.values().collect(),
            Placement::On(nodes, _) => nodes,
            Placement::Waits(_) => Vec::new(),
        },
    };
    if nodes.iter().all(|node| node.id != home.id) {
        return Room::Nowhere;
    }
    let is_full = nodes.iter().all(|node| refusal(node, None).is_some());
    refusal(home, None).filter(|_| is_full).map_or(Room::Coming, Room::OfOldTask)
}

/// Why the node cannot take a task of the service once its stopping tasks and `leaving` have ended.
fn refusal(
    state: &State,
    filters: &Filters,
    service_id: &str,
    node: &Node,
    leaving: Option<&Task>,
) -> Option<Refusal> {
    let mut load = Load::default();
    let mut replicas = 0;
    let staying = state.tasks_of_node(&node.id).filter(|task| {
        task.occupied_node().is_some()
            && task.is_wanted()
            && leaving.is_none_or(|leaving| leaving.id != task.id)
    });
    for task in staying {
        load.add(task);
        replicas += u64::from(task.service_id == service_id);
    }
    if let Some(leaving) = leaving {
        port_swaps::discount(state, leaving, &mut load);
    }
    filters.refusal(node, &load, || replicas)
}

fn with_note(status: &UpdateStatus, cause: Refusal) -> UpdateStatus {
    let cause = match cause {
        Refusal::HostPort => "host-mode port",
        Refusal::MaxReplicas => "max replicas per node",
        _ => "reserved resources",
    };
    // The reason for waiting for a daemon has to stay last.
    let message = &status.message;
    let (own, rest) = message.split_at(message.find("; ").unwrap_or(message.len()));
    UpdateStatus { message: format!("{own}{NOTE}{cause}){rest}"), ..status.clone() }
}
