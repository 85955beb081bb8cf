//! Stops tasks that are not on the node of their [placement group](crate::groups). The scheduler
//! then puts their successors there.
use super::plan::Plan;
use crate::{
    groups::{Groups, by_group, home, placed_tasks},
    volumes::Volumes,
};
use shoal_model::{Service, State, Task, TaskState};
use std::collections::BTreeSet;

/// `grouped` has the ids of all services that are in a group.
pub(super) fn regroup(plan: &mut Plan<'_>, grouped: &BTreeSet<String>) {
    let state = plan.state;
    let volumes = Volumes::of(state);
    let groups = Groups::of(state);
    let all = by_group(grouped.iter().filter_map(|id| state.services.get(id)));
    for members in all.values().filter(|members| !is_gathered(state, members)) {
        // One task at a time, or two could swap their nodes.
        let misplaced = members.iter().find_map(|service| {
            placed_tasks(state, service).find(|task| {
                plan.is_current(service, task)
                    && may_interrupt(service, task)
                    && groups.is_misplaced(&volumes, service, task)
            })
        });
        if let Some(task) = misplaced {
            plan.stop_for_move(task);
        }
    }
}

/// Whether all tasks are on one node, which is their home if they have one. This is the usual case.
fn is_gathered(state: &State, members: &[&Service]) -> bool {
    let tasks = members.iter().flat_map(|service| placed_tasks(state, service));
    let ids: BTreeSet<&str> = tasks.filter_map(Task::occupied_node).collect();
    let mut nodes = ids.iter().filter_map(|id| state.nodes.get(*id));
    ids.len() <= 1 && home(members).is_none_or(|home| nodes.all(|node| node.hostname() == home))
}

fn may_interrupt(service: &Service, task: &Task) -> bool {
    !service.mode().is_job() || task.status.state < TaskState::Starting
}
