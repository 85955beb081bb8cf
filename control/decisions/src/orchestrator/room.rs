//! A `start-first` update stops an old task first if only that task's room can take the new one.
use super::{
    handover,
    plan::{NewTask, Plan},
    reconcile_slot::{Outdated, waiting_task},
    slots::{Slots, live},
    updater::Settings,
};
use crate::{
    filters::{Filters, Refusal},
    port_swaps,
    stale_nodes::reason_in,
    volumes::{Placement, Volumes},
};
use shoal_model::{Load, Node, Service, State, Task, TaskState, UpdateStatus};

/// Begins the note in the update's message, which ends with the next `)`.
const NOTE: &str = " (stop-first, as no node has room for an extra task: ";

/// Whether the load of any node may decide how the service's update goes on.
pub(super) fn matters(service: &Service) -> bool {
    service.update_status.as_ref().is_some_and(UpdateStatus::in_progress)
        && Settings::of(service).start_first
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
        let is_refused = new.status.state == TaskState::Pending
            && new.replaces.is_none()
            && !new.status.err.is_empty()
            && reason_in(&new.status.err).is_none();
        if !is_refused || plan.is_touched(new) || plan.holds_update(service, old).is_some() {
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

enum Room {
    /// Stopping the old task would not help.
    Nowhere,
    /// A node takes the new task, at the latest when its stopping tasks have ended.
    Coming,
    OfOldTask(Refusal),
}

fn room(state: &State, new: &Task, old: &Task) -> Room {
    let filters = Filters::of(state, new);
    let refusal = |node: &Node, leaving: Option<&Task>| {
        let mut load = Load::default();
        let mut replicas = 0;
        let staying = state.tasks_of_node(&node.id).filter(|task| {
            task.occupied_node().is_some()
                && task.is_wanted()
                && leaving.is_none_or(|leaving| leaving.id != task.id)
        });
        for task in staying {
            load.add(task);
            replicas += u64::from(task.service_id == new.service_id);
        }
        if let Some(leaving) = leaving {
            port_swaps::discount(state, leaving, &mut load);
        }
        filters.refusal(node, &load, || replicas)
    };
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
