//! At the end the cluster is in the requested state on all hosts.
use super::{capacity, global, host_ports, may_be_current, secrets, slot_of, slots, tasks_by_slot};
use crate::{
    node::{ContainerState, Image},
    world::World,
};
use shoal_decisions::assignment;
use shoal_model::{
    Availability, Mode, Node, NodeState, Service, State, Task, TaskState, Timestamp, UpdateState,
};
use std::collections::BTreeSet;

impl World {
    /// Whether the cluster has converged. `Ok(true)`: some services restart for ever, because their
    /// tasks end by themselves.
    pub(crate) fn converged(&self) -> Result<bool, String> {
        let leaders: Vec<usize> = (0..self.config.managers).filter(|m| self.serves(*m)).collect();
        let [leader] = leaders[..] else {
            return Err(format!("{} managers serve", leaders.len()));
        };
        let state = &self.peers[leader].state;
        for (m, peer) in self.peers.iter().enumerate() {
            if peer.applied != self.peers[leader].applied {
                return Err(format!("manager {m} has not applied all that manager {leader} has"));
            }
        }
        for host in 0..self.config.hosts {
            self.node_matches_assignment(host, state)?;
        }
        self.identities_are_at_rest(leader)?;
        self.volumes_are_at_rest()?;
        let mut restless = false;
        for service in state.services.values() {
            if secrets::misses(state, service) {
                restless = true; // its tasks are refused repeatedly
                continue;
            }
            restless |= service_matches_request(state, service)?;
        }
        // A removed task keeps its addresses for a day, while its node is down.
        let is_kept = |t: &Task| {
            let node = t.occupied_node().and_then(|id| state.nodes.get(id));
            t.desired == TaskState::Remove
                && node.is_some_and(|n| n.status.state == NodeState::Down)
        };
        let orphans = |t: &&Task| !state.services.contains_key(&t.service_id) && !is_kept(t);
        if let Some(task) = state.tasks.values().find(orphans) {
            return Err(format!("task {} has no service", task.id));
        }
        Ok(restless)
    }

    fn node_matches_assignment(&self, host: usize, state: &State) -> Result<(), String> {
        let agent = &self.agents[host];
        let id = &agent.node_id;
        let node = state.nodes.get(id).ok_or(format!("{id} is not a node"))?;
        if node.status.state != NodeState::Ready || !agent.is_connected() {
            return Err(format!("{id} is {:?}", node.status.state));
        }
        self.holds_what_is_used(host, state)?;
        let due = assignment(state, id);
        let table = agent.plane.in_force.as_ref().map(|a| &a.table);
        if table != Some(&due.table) {
            return Err(format!("the table in force on {id} is not the newest"));
        }
        let runs =
            |t: &&Task| t.status.state == TaskState::Running && t.desired == TaskState::Running;
        let should: BTreeSet<&str> =
            state.tasks_of_node(id).filter(runs).map(|t| t.id.as_str()).collect();
        let running = agent.containers.iter().filter(|(_, c)| c.state == ContainerState::Running);
        let does: BTreeSet<&str> = running.map(|(task, _)| &**task).collect();
        if should != does {
            return Err(format!("{id} runs {does:?}, not {should:?}"));
        }
        let known: BTreeSet<&str> = state.tasks_of_node(id).map(|t| t.id.as_str()).collect();
        let stops = |t: &&Task| t.desired > TaskState::Running && !t.status.state.is_terminal();
        if let Some(task) = state.tasks_of_node(id).find(stops) {
            return Err(format!("{} has not stopped on {id}", task.id));
        }
        match agent.containers.keys().find(|task| !known.contains(&***task)) {
            Some(task) => Err(format!("{id} keeps a container of {task}, which is gone")),
            None => Ok(()),
        }
    }
}

/// Every slot has its task, running or with a valid reason. `Ok(true)`: it restarts for ever.
fn service_matches_request(state: &State, service: &Service) -> Result<bool, String> {
    let name = service.name();
    let tasks_by_slot = tasks_by_slot(state, service);
    match service.mode() {
        Mode::Replicated { replicas } => {
            if tasks_by_slot.len() as u64 != replicas {
                return Err(format!("{name} has {} slots of {replicas}", tasks_by_slot.len()));
            }
            for (slot, tasks) in &tasks_by_slot {
                is_up_to_date(service, tasks)?;
                slot_is_healthy(state, tasks).map_err(|e| format!("slot {slot} of {name}: {e}"))?;
            }
        }
        Mode::ReplicatedJob { .. } | Mode::GlobalJob => {
            // Remaining slots have a reason: the invariant `jobs` checks that they are tried.
            for (slot, tasks) in &tasks_by_slot {
                let living =
                    tasks.iter().filter(|t| slots::is_wanted(t) && !t.status.state.is_terminal());
                for task in living {
                    let ends = matches!(image(task), Image::Task | Image::Moody | Image::Once);
                    if ends && task.status.state >= TaskState::Assigned {
                        return Err(format!("{} of slot {slot} of {name} is to end", task.id));
                    }
                    task_is_healthy(state, task).map_err(|e| format!("{slot} of {name}: {e}"))?;
                }
            }
            return Ok(false);
        }
        Mode::Global => {
            for node in state.nodes.values() {
                let tasks =
                    tasks_by_slot.get(node.id.as_str()).map(Vec::as_slice).unwrap_or_default();
                let idle = !tasks.iter().any(|t| slots::is_wanted(t));
                let may_be_idle =
                    node.availability == Availability::Pause || !global::suits(service, node);
                if !(idle && may_be_idle) {
                    slot_is_healthy(state, tasks)
                        .map_err(|e| format!("{name} on {}: {e}", node.id))?;
                }
            }
        }
    }
    Ok(tasks_by_slot.values().flatten().any(|t| image(t) == Image::Once))
}

/// After a complete update or rollback no task has another version. An old one may stay
/// if its successor failed and is not retried.
fn is_up_to_date(service: &Service, tasks: &[&Task]) -> Result<(), String> {
    use UpdateState::{Completed, RollbackCompleted};
    let state = service.update_status.as_ref().map(|u| u.state);
    let given_up = |old: &Task| {
        tasks.iter().any(|t| {
            t.status.state.is_terminal()
                && slot_of(t) == slot_of(old)
                && may_be_current(service, t)
                && slots::may_give_up(t, Timestamp(i64::MAX))
        })
    };
    let old = |t: &&&Task| {
        let runs = slots::is_wanted(t) && t.status.state == TaskState::Running;
        runs && !may_be_current(service, t) && !given_up(t)
    };
    match tasks.iter().find(old) {
        Some(task) if matches!(state, None | Some(Completed | RollbackCompleted)) => {
            Err(format!("{} is of an older version, and the update is {state:?}", task.id))
        }
        _ => Ok(()),
    }
}

fn slot_is_healthy(state: &State, tasks: &[&Task]) -> Result<(), String> {
    let wanted: Vec<&Task> = tasks.iter().copied().filter(|t| slots::is_wanted(t)).collect();
    match wanted[..] {
        [] if tasks.iter().any(|t| slots::may_give_up(t, Timestamp(i64::MAX))) => Ok(()),
        [] => Err("it has no task".to_owned()),
        [task] => task_is_healthy(state, task),
        // The update is stuck, and the old task continues.
        [a, b] => {
            let waits = |t: &Task| t.status.state < TaskState::Assigned || is_swapping(state, t);
            if !(waits(a) || waits(b)) {
                return Err("it has two tasks".to_owned());
            }
            task_is_healthy(state, a)?;
            task_is_healthy(state, b)
        }
        _ => Err(format!("it has {} tasks", wanted.len())),
    }
}

/// Whether the task waits for a port of a service whose own update has no prepared task.
fn is_swapping(state: &State, task: &Task) -> bool {
    state.tasks.values().any(|holder| {
        let is_prepared = |new: &Task| {
            new.replaces.as_deref() == Some(&holder.id) && new.status.state == TaskState::Ready
        };
        host_ports::waits_for_port(task, holder) && !state.tasks.values().any(is_prepared)
    })
}

fn image(task: &Task) -> Image {
    let container = task.spec.container_spec.as_ref();
    Image::of(container.and_then(|c| c.image.as_deref()).unwrap_or_default())
}

fn task_is_healthy(state: &State, task: &Task) -> Result<(), String> {
    if image(task) == Image::Once {
        return Ok(()); // the task restarts repeatedly
    }
    match task.status.state {
        TaskState::Running if task.desired == TaskState::Running => Ok(()),
        TaskState::New if !task.status.err.is_empty() => Ok(()),
        TaskState::Ready if is_swapping(state, task) => Ok(()),
        TaskState::Pending => {
            let could = |n: &&Node| {
                task.node_id.as_ref().is_none_or(|own| *own == n.id)
                    && capacity::refusal(state, task, n, None).is_none()
            };
            match state.nodes.values().find(could) {
                Some(node) => Err(format!("{} waits, and {} could take it", task.id, node.id)),
                None if task.status.err.is_empty() => {
                    Err(format!("{} waits without a reason", task.id))
                }
                None => Ok(()),
            }
        }
        // A prepared task may wait because another one in the slot is preferred.
        other => Err(format!("{} is {other:?}, but should be {:?}", task.id, task.desired)),
    }
}
