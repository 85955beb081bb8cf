//! Draining. A stopping task gets its stop signal only when no node sends it new connections.
//!
//! ```text
//!            asked to stop             every node has applied
//! (backend) ──────────────▶ draining ──────────────────────────▶ released ──▶ (ended, forgotten)
//!                              │       a node it waits for is down     ▲
//!                              └───────────────────────────────────────┘
//! ```
//! A released task may get its stop signal. The task's node decides how long it waits for the
//! release.
use crate::{
    liveness::applies_tables,
    tables::{Tables, Touched},
};
use shoal_model::{State, Task, TaskState};
use std::collections::{BTreeMap, BTreeSet};

/// State of all draining tasks. It is bounded by the number of stopping tasks and of nodes.
///
/// `follow` and `handle_*` take input; `poll_released` gives output.
#[derive(Debug, Default)]
pub struct Drains {
    tasks: BTreeMap<String, Drain>,
    /// Generation that each node has reported as applied in its present session.
    applied: BTreeMap<String, u64>,
    /// Draining tasks by the nodes that they wait for.
    waiting: BTreeMap<String, BTreeSet<String>>,
    released: Vec<(String, String)>,
    /// Draining tasks that wait for no node, by their own nodes.
    released_by_node: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Debug)]
struct Drain {
    /// The task's own node.
    node: String,
    /// First generation without the task as a backend.
    generation: u64,
    /// Nodes that have not applied it yet.
    nodes: BTreeSet<String>,
}

impl Drains {
    /// Processes changes of the state. The tables must be updated before.
    pub fn follow(&mut self, state: &State, tables: &Tables, touched: &Touched) {
        if touched.all {
            let over = |id: &&String| !state.tasks.get(id).is_some_and(is_stopping);
            let over: Vec<String> = self.tasks.keys().filter(over).cloned().collect();
            over.iter().for_each(|task| self.forget(task));
            let gone = |id: &&String| !state.nodes.contains_key(*id);
            let gone: Vec<String> = self.waiting.keys().filter(gone).cloned().collect();
            gone.iter().for_each(|node| self.stop_waiting_for(node));
            for task in state.tasks.values().filter(|task| is_stopping(task)) {
                self.follow_task(&task.id, Some(task), tables);
            }
            state.nodes.keys().for_each(|id| self.follow_node(state, id));
        }
        for id in &touched.tasks {
            self.follow_task(id, state.tasks.get(id), tables);
        }
        touched.nodes.iter().for_each(|id| self.follow_node(state, id));
    }

    fn follow_task(&mut self, id: &str, task: Option<&Task>, tables: &Tables) {
        match task.filter(|task| is_stopping(task)) {
            Some(task) if !self.tasks.contains_key(id) => self.begin(task, tables),
            Some(_) => {}
            None => self.forget(id),
        }
    }

    fn follow_node(&mut self, state: &State, id: &str) {
        match state.nodes.get(id) {
            Some(node) if applies_tables(node) => {}
            Some(_) => self.stop_waiting_for(id),
            None => {
                self.stop_waiting_for(id);
                self.applied.remove(id);
            }
        }
    }

    /// Handles a generation that a node has applied.
    pub fn handle_applied(&mut self, node: &str, generation: u64) {
        let known = self.applied.entry(node.to_owned()).or_default();
        *known = generation.max(*known);
        let generation = *known;
        let waiting = self.waiting.get(node).into_iter().flatten();
        let done = |task: &&String| {
            self.tasks.get(*task).is_some_and(|drain| drain.generation <= generation)
        };
        let done: Vec<String> = waiting.filter(done).cloned().collect();
        for task in done {
            self.done(&task, node);
        }
    }

    /// Handles a node's new session, after which the reports of earlier sessions do not count.
    /// Returns the node's released tasks, which must be sent again.
    pub fn handle_reconnect(&mut self, node: &str) -> Vec<String> {
        self.applied.remove(node);
        self.released_by_node.get(node).into_iter().flatten().cloned().collect()
    }

    /// Tasks released since the last call, by their own nodes.
    pub fn poll_released(&mut self) -> BTreeMap<String, Vec<String>> {
        let mut by_node: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (node, task) in self.released.drain(..) {
            by_node.entry(node).or_default().push(task);
        }
        by_node
    }

    /// Nodes that a task waits for; `None` if it is not draining.
    pub fn waits_for(&self, task: &str) -> Option<&BTreeSet<String>> {
        self.tasks.get(task).map(|drain| &drain.nodes)
    }

    fn begin(&mut self, task: &Task, tables: &Tables) {
        let removal = tables.backend_removal(&task.id);
        let behind =
            |node: &String| self.applied.get(node).is_none_or(|at| *at < removal.generation);
        let nodes: BTreeSet<String> = removal.nodes.into_iter().filter(behind).collect();
        for node in &nodes {
            self.waiting.entry(node.clone()).or_default().insert(task.id.clone());
        }
        let node = task.node_id.clone().unwrap_or_default();
        if nodes.is_empty() {
            self.release(&node, &task.id);
        }
        let drain = Drain { node, generation: removal.generation, nodes };
        self.tasks.insert(task.id.clone(), drain);
    }

    fn forget(&mut self, task: &str) {
        let Some(drain) = self.tasks.remove(task) else { return };
        for node in drain.nodes {
            remove_task(&mut self.waiting, &node, task);
        }
        remove_task(&mut self.released_by_node, &drain.node, task);
    }

    /// Stops waiting for a node that is down. It is assumed to send no connections to any task.
    fn stop_waiting_for(&mut self, node: &str) {
        for task in self.waiting.get(node).cloned().into_iter().flatten() {
            self.done(&task, node);
        }
    }

    fn done(&mut self, task: &str, node: &str) {
        remove_task(&mut self.waiting, node, task);
        let Some(drain) = self.tasks.get_mut(task) else { return };
        drain.nodes.remove(node);
        if drain.nodes.is_empty() {
            let node = drain.node.clone();
            self.release(&node, task);
        }
    }

    fn release(&mut self, node: &str, task: &str) {
        self.released.push((node.to_owned(), task.to_owned()));
        self.released_by_node.entry(node.to_owned()).or_default().insert(task.to_owned());
    }
}

/// Removes a task from a node's set.
fn remove_task(of_nodes: &mut BTreeMap<String, BTreeSet<String>>, node: &str, task: &str) {
    if let Some(tasks) = of_nodes.get_mut(node) {
        tasks.remove(task);
        if tasks.is_empty() {
            of_nodes.remove(node);
        }
    }
}

/// Whether the task has a node, is asked to stop, and has not ended.
fn is_stopping(task: &Task) -> bool {
    task.is_assigned() && task.desired > TaskState::Running && !task.status.state.is_terminal()
}

#[cfg(test)]
mod tests;
