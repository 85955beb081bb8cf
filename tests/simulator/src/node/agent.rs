//! State of an agent in memory and on disk.
mod assignment;
mod reports;
mod session;

use super::{
    runner::Runner,
    runtime::{Container, ContainerState},
};
use crate::{time::Ns, world::World};
use session::FIRST_PAUSE;
use shoal_model::{NodeAssignment, Payload, Rows, TaskStatus};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    rc::Rc,
    sync::Arc,
};

pub(crate) struct Agent {
    /// The node's id. It changes when the host joins again.
    pub(crate) node_id: String,
    /// Whether the node is not in the cluster yet.
    joining: bool,
    /// Connection of its present or attempted session.
    conn: Option<u64>,
    /// Whether the manager has answered in this session.
    connected: bool,
    /// When its last session ended, or its daemon started.
    pub(super) offline_since: Ns,
    pause: Ns,
    /// Number of attempts. Managers are tried in turn.
    attempts: usize,
    reports: BTreeMap<String, TaskStatus>,
    unsent: BTreeSet<String>,
    sending: bool,
    assignment: Option<Rc<NodeAssignment>>,
    /// The assignment before it.
    previous: Option<Rc<NodeAssignment>>,
    /// The newest assignment on disk, without secrets and configs.
    kept: Option<Rc<NodeAssignment>>,
    /// Rows of its last assignment.
    pub(crate) rows: Rc<Rows>,
    /// Whether it has received its assignment since it started, and so has all secrets and configs
    /// of its tasks.
    pub(super) has_session_assignment: bool,
    pub(crate) plane: Plane,
    pub(crate) runners: BTreeMap<Rc<str>, Runner>,
    /// Containers by task. They survive the daemon.
    pub(crate) containers: BTreeMap<Rc<str>, Container>,
    /// Number of faults that slow down the data plane.
    pub(crate) slow: u32,
}

/// Tables of the node's data plane.
#[derive(Default)]
pub(crate) struct Plane {
    wanted: Option<Rc<NodeAssignment>>,
    pub(crate) in_force: Option<Rc<NodeAssignment>>,
    busy: bool,
}

impl Agent {
    pub(crate) fn new(host: usize) -> Agent {
        Agent {
            node_id: format!("node-{host}"),
            joining: false,
            conn: None,
            connected: false,
            offline_since: 0,
            pause: FIRST_PAUSE,
            attempts: host,
            reports: BTreeMap::new(),
            unsent: BTreeSet::new(),
            sending: false,
            assignment: None,
            previous: None,
            kept: None,
            rows: Rc::default(),
            has_session_assignment: false,
            plane: Plane::default(),
            runners: BTreeMap::new(),
            containers: BTreeMap::new(),
            slow: 0,
        }
    }

    /// The last status of a task.
    pub(crate) fn reported(&self, task: &str) -> Option<&TaskStatus> {
        self.reports.get(task)
    }

    pub(super) fn forget(&mut self, task: &str) {
        self.reports.remove(task);
        self.unsent.remove(task);
    }

    pub(crate) fn is_joining(&self) -> bool {
        self.joining
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.connected
    }

    /// The connection of its session, if it has one.
    pub(crate) fn session(&self) -> Option<u64> {
        self.conn.filter(|_| self.connected)
    }

    /// Secrets and configs of its assignment.
    pub(crate) fn knows(&self) -> impl Iterator<Item = &Arc<Payload>> {
        self.assignment.iter().flat_map(|a| &a.dependencies)
    }

    /// All its secrets and configs, including those in containers' files.
    pub(crate) fn holds(&self) -> impl Iterator<Item = &Arc<Payload>> {
        self.knows().chain(self.containers.values().flat_map(|c| &c.files))
    }

    /// Ids of the tasks that run without an order to stop.
    pub(crate) fn running_tasks(&self) -> BTreeSet<&str> {
        let tasks =
            self.assignment.iter().flat_map(|all| &all.tasks).map(|assigned| &assigned.task);
        let runs = |id: &&str| {
            self.containers.get(*id).is_some_and(|own| own.state == ContainerState::Running)
        };
        tasks.filter(|task| task.is_wanted()).map(|task| task.id.as_str()).filter(runs).collect()
    }

    /// Whether the newest table has the task as a backend.
    fn wants_backend(&self, task: &str) -> bool {
        let tables = self.plane.wanted.iter().flat_map(|a| &a.table.services);
        tables.flat_map(|s| &s.tasks).any(|t| t.id == task && t.serving)
    }

    /// The host becomes a new node without data of the old one.
    pub(crate) fn join_anew(&mut self, node_id: String) {
        *self = Agent {
            node_id,
            joining: true,
            attempts: self.attempts,
            slow: self.slow,
            ..Agent::new(0)
        };
    }

    /// What is left when a daemon ends: files, containers and maps.
    pub(crate) fn stop(&mut self, power: bool) {
        if power {
            for container in self.containers.values_mut() {
                container.lose_power();
            }
            self.plane.in_force = None;
        }
        let plane = Plane { in_force: self.plane.in_force.take(), ..Plane::default() };
        *self = Agent {
            node_id: mem::take(&mut self.node_id),
            joining: self.joining,
            attempts: self.attempts,
            kept: self.kept.take(),
            containers: mem::take(&mut self.containers),
            slow: self.slow,
            plane,
            ..Agent::new(0)
        };
    }

    /// All files are lost except the node's identity.
    pub(crate) fn lose_files(&mut self) {
        self.kept = None;
        self.containers.clear();
    }
}

impl World {
    pub(crate) fn start_agent(&mut self, host: usize) {
        let agent = &mut self.agents[host];
        agent.assignment = agent.kept.clone();
        agent.offline_since = self.now;
        self.start_node_identity(host);
        self.dispatch(host);
        self.connect(host);
    }
}
