//! Tasks: one attempt to run a container for a slot of a service.
use crate::{
    docker,
    generic::GenericResource,
    objects::{Meta, NetAddresses, Service},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, sync::Arc, time::Duration};

/// States of a task; they only increase. Numbers are swarmkit's.
///
/// Each transition has one owner. The orchestrator creates a task (`New`) and sets its desired
/// state. The allocator moves `New` → `Pending`, the scheduler `Pending` → `Assigned`, and the
/// node's agent does all later ones. The orchestrator sets `Orphaned`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[repr(u16)]
pub enum TaskState {
    /// Made by the orchestrator.
    New = 0,
    /// It has its addresses and waits for a node.
    Pending = 64,
    /// It has a node.
    Assigned = 192,
    /// The node's agent has accepted it.
    Accepted = 256,
    /// Image and networks are being prepared.
    Preparing = 320,
    /// Everything is prepared.
    Ready = 384,
    /// The container is being started.
    Starting = 448,
    /// The container runs (and is healthy, if it has a health check).
    Running = 512,
    /// It ended successfully by itself.
    Complete = 576,
    /// It ended on request.
    Shutdown = 640,
    /// It ended with an error.
    Failed = 704,
    /// It could not be prepared or started.
    Rejected = 768,
    /// Only as a desired state: it is to be removed.
    Remove = 800,
    /// Its node was removed, or was down for too long.
    Orphaned = 832,
}

impl TaskState {
    /// Whether a task in this state will never run again.
    pub fn is_terminal(self) -> bool {
        self > TaskState::Running
    }

    /// Docker's name.
    pub fn as_str(self) -> &'static str {
        match self {
            TaskState::New => "new",
            TaskState::Pending => "pending",
            TaskState::Assigned => "assigned",
            TaskState::Accepted => "accepted",
            TaskState::Preparing => "preparing",
            TaskState::Ready => "ready",
            TaskState::Starting => "starting",
            TaskState::Running => "running",
            TaskState::Complete => "complete",
            TaskState::Shutdown => "shutdown",
            TaskState::Failed => "failed",
            TaskState::Rejected => "rejected",
            TaskState::Remove => "remove",
            TaskState::Orphaned => "orphaned",
        }
    }

    /// All states, in order.
    pub const ALL: [TaskState; 14] = [
        TaskState::New,
        TaskState::Pending,
        TaskState::Assigned,
        TaskState::Accepted,
        TaskState::Preparing,
        TaskState::Ready,
        TaskState::Starting,
        TaskState::Running,
        TaskState::Complete,
        TaskState::Shutdown,
        TaskState::Failed,
        TaskState::Rejected,
        TaskState::Remove,
        TaskState::Orphaned,
    ];
}

/// Status of a task.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct TaskStatus {
    /// State.
    pub state: TaskState,
    /// Since when.
    pub since: Timestamp,
    /// What happened, in Docker's words ("started", "preparing").
    pub message: String,
    /// Why it cannot continue or failed; empty without an error.
    pub err: String,
    /// The cause of a failure, if its node has reported one. Read it by [`TaskStatus::failure`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<crate::FailureCause>,
    /// The container, once there is one.
    pub container: Option<ContainerStatus>,
}

impl TaskStatus {
    /// A status without a message, an error or a container.
    pub fn new(state: TaskState, since: Timestamp) -> TaskStatus {
        TaskStatus {
            state,
            since,
            message: String::new(),
            err: String::new(),
            cause: None,
            container: None,
        }
    }
}

/// The container of a task.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ContainerStatus {
    /// Container id, 64 hex digits.
    pub id: String,
    /// Its host name while it runs, unless that is the beginning of its id.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub hostname: String,
    /// Process id on its node while it runs.
    pub pid: i64,
    /// Exit code once it has ended.
    pub exit_code: Option<i64>,
    /// Its health check has failed finally: it still runs, but is being stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unhealthy: bool,
    /// What its readiness checks say. `None` without a check, and from nodes of 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<crate::checks::Readiness>,
    /// Those of its routed and published ports at which it has been seen to serve.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub served: Vec<u16>,
    /// The paths of its writable anonymous volumes. Only its node knows the ones of its image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub anonymous_volumes: Vec<String>,
    /// The names of the kept ones among them that have been written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub written_volumes: Vec<String>,
    /// Whether it is killed when its [slot's lease](Task::slot_lease) ends. One of 0.7.0 is not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub obeys_lease: bool,
    /// Ports of its node that lead to it while it runs (publish mode `host`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(with = "crate::port_ranges::list")]
    pub ports: Vec<PublishedPort>,
    /// Its addresses on node-local networks while it runs. Its node has assigned them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<NetAddresses>,
}

/// A published port: of a service (publish mode `ingress`), or of one task (`host`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct PublishedPort {
    /// IP protocol number: 6 TCP, 17 UDP.
    pub protocol: u8,
    /// Port on every node, or on the task's. For an assigned task, 0 means that the node chooses
    /// one.
    pub published: u16,
    /// Port in the container.
    pub target: u16,
}

/// Why a task was made.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MadeBy {
    /// Its slot had no task.
    #[default]
    Scale,
    /// Its predecessor ended by itself, or lost its node.
    Restart,
    /// Its predecessor had an older specification. If this task fails, the update counts the
    /// failure.
    Update,
    /// It is part of rebalancing, and is made for one node.
    Rebalance,
}

/// Times of a task's changes, by the managers' clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TaskTimes {
    /// When it was first seen running.
    pub running: Option<Timestamp>,
    /// When it was first seen ended.
    pub ended: Option<Timestamp>,
    /// When it was asked to stop, if it had not ended before; by the clock of the manager that did
    /// so.
    #[serde(default, rename = "told")]
    pub stop_requested: Option<Timestamp>,
    /// When its addresses were released, some seconds after its end. From then on it is in no
    /// node's table, and another task may get the addresses.
    #[serde(default)]
    pub released: Option<Timestamp>,
    /// When the first of its predecessors ended, if they have ended by themselves one after another.
    /// The history has only the last ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<Timestamp>,
    /// Whether it was asked to stop only so that its volume could move.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped_for_move: bool,
}

/// A port of a node that one task there uses (publish mode `host`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct HostPort {
    /// IP protocol number: 6 TCP, 17 UDP, 132 SCTP.
    pub protocol: u8,
    /// Port on the node.
    pub port: u16,
}

/// One attempt to run a container for a slot of a service. It never changes its node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Task {
    /// Id, 25 characters.
    pub id: String,
    /// Version and times.
    pub meta: Meta,
    /// Service it belongs to.
    pub service_id: String,
    /// Slot in the service: from 1, from 0 for replicated jobs, 0 for global services and jobs.
    pub slot: u64,
    /// Its node, from `Assigned` on. Before that, the only node that it may be assigned to (global
    /// services, rebalancing).
    pub node_id: Option<String>,
    /// The service's template when the task was made. All tasks of one template share it in the
    /// state.
    pub spec: Arc<docker::TaskSpec>,
    /// [`crate::Service::spec_version`] it was made from.
    pub spec_version: u64,
    /// Container name: `service.slot.id`, or `service.node.id` for global services and jobs.
    pub name: String,
    /// Desired state: `Ready` (prepare and wait), `Running` (for a job's task, until it completes),
    /// `Shutdown` or `Remove`.
    pub desired: TaskState,
    /// The task is not started before this time (restart delay).
    pub not_before: Timestamp,
    /// Actual status.
    pub status: TaskStatus,
    /// Its addresses, one entry per network, from `Pending` on. Those on node-local networks are in
    /// its status.
    pub networks: Vec<NetAddresses>,
    /// Whether `networks` is incomplete, because a subnet is full until the task that it
    /// [replaces](Task::replaces) has ended. Its node prepares it, but creates no container yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_addresses: bool,
    /// Why it was made.
    #[serde(default)]
    pub made_by: MadeBy,
    /// Id of the task in its slot that keeps running until this one is prepared, and that must stop
    /// before this one starts. Until then both may hold the same ports and reservations of a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<Box<str>>,
    /// `None` if its predecessors have served no port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expectation: Option<Box<crate::Expectation>>,
    /// Restarts of the same specification in its slot so far, this one included.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub restarts: u64,
    /// The job's iteration it belongs to; `None` when its service is no job.
    #[serde(default)]
    pub job_iteration: Option<u64>,
    /// When its state changed. [`crate::State::apply`] sets it.
    #[serde(default)]
    pub times: TaskTimes,
    /// Generic resources assigned to it, from `Assigned` on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub assigned_generic_resources: Vec<GenericResource>,
    /// Ports of its node (publish mode `host`), from `Assigned` on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(with = "crate::port_ranges::list")]
    pub host_ports: Vec<PublishedPort>,
    /// The addresses of these ports, as a text of [`crate::PortAddresses`]. The service may have other
    /// ports and another label by the time that the task starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_addresses: Option<Box<str>>,
    /// The lost volumes without whose data an operator lets it start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub empty_volumes: Vec<String>,
    /// The files of an earlier container that it gets if it runs on their node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_files: Option<Box<KeptFiles>>,
}

/// What a container has written outside its mounts. It passes from task to task on one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeptFiles {
    /// Id of the first task that had the files.
    pub origin: String,
    /// Id of their node.
    pub node: String,
}

impl KeptFiles {
    /// What a restart adds to `ForceUpdate`. That replaces the tasks like any other change of the
    /// counter, but they keep their files. Every client preserves the counter, unlike a label.
    pub const RESTART: u64 = 1_000_000;
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl PublishedPort {
    /// The port that it reserves on a node in publish mode `host`. `None` when the node chooses
    /// one.
    pub fn taken(&self) -> Option<HostPort> {
        (self.published != 0).then_some(HostPort { protocol: self.protocol, port: self.published })
    }
}

impl Task {
    /// A task that is to run, and has no name, slot, node or predecessor.
    pub fn new(
        id: String,
        service_id: String,
        spec: Arc<docker::TaskSpec>,
        status: TaskStatus,
    ) -> Task {
        Task {
            id,
            meta: Meta::default(),
            service_id,
            slot: 0,
            node_id: None,
            spec,
            spec_version: 0,
            name: String::new(),
            desired: TaskState::Running,
            not_before: Timestamp::default(),
            status,
            networks: Vec::new(),
            lacks_addresses: false,
            made_by: MadeBy::Scale,
            replaces: None,
            expectation: None,
            restarts: 0,
            job_iteration: None,
            times: TaskTimes::default(),
            assigned_generic_resources: Vec::new(),
            host_ports: Vec::new(),
            host_addresses: None,
            empty_volumes: Vec::new(),
            kept_files: None,
        }
    }

    /// The name of the lease under which its slot writes shared storage. A lease on the volume would
    /// also kill the other programs that write it.
    pub fn slot_lease(&self) -> String {
        format!("slot:{}.{}", self.service_id, self.slot)
    }

    /// Id of the first task that had its container's files. That may be itself.
    pub fn origin_of_files(&self) -> &str {
        match &self.kept_files {
            Some(kept) if self.node_id.as_ref() == Some(&kept.node) => &kept.origin,
            _ => &self.id,
        }
    }

    /// Whether the task that it succeeds passed no readiness check.
    pub fn succeeds_withdrawn_task(&self) -> bool {
        self.expectation.as_ref().is_some_and(|expected| expected.was_withdrawn)
    }

    /// A slot has recovered from its failures when its task has run for this time.
    pub const RECOVERY_TIME: Duration = Duration::from_secs(120);

    /// The first of the failures in a row that have led to this task's end. `None` until its end.
    pub fn failing_since(&self) -> Option<Timestamp> {
        let ended = self.times.ended?;
        let recovered = self.times.running.is_some_and(|at| ended.since(at) > Task::RECOVERY_TIME);
        Some(self.times.failing_since.filter(|_| !recovered).unwrap_or(ended))
    }

    /// This task with the specification that its successor would get. Use it to decide where a slot
    /// can go: a task outlives a change of its service's placement, and an update may be paused.
    pub fn with_current_spec(&self, service: &Service) -> Cow<'_, Task> {
        if self.spec_version == service.spec_version {
            return Cow::Borrowed(self);
        }
        let spec = Arc::new(service.spec.task_template.clone().unwrap_or_default());
        Cow::Owned(Task { spec, spec_version: service.spec_version, ..self.clone() })
    }

    /// Whether the allocator still has to give it addresses.
    pub fn awaits_addresses(&self) -> bool {
        self.status.state == TaskState::New
            || self.lacks_addresses && !self.status.state.is_terminal()
    }

    /// Whether its node may know it.
    pub fn is_assigned(&self) -> bool {
        self.node_id.is_some() && self.status.state >= TaskState::Assigned
    }

    /// All its addresses, also those that its node has assigned.
    pub fn addresses(&self) -> impl Iterator<Item = &NetAddresses> {
        let runs = !self.status.state.is_terminal();
        let container = self.status.container.iter().filter(move |_| runs);
        self.networks.iter().chain(container.flat_map(|container| &container.networks))
    }

    /// Desired state as Docker shows it: `Complete` for a job's task.
    pub fn docker_desired_state(&self) -> TaskState {
        match (self.desired, self.job_iteration) {
            (TaskState::Running, Some(_)) => TaskState::Complete,
            (desired, _) => desired,
        }
    }

    /// Time of its end, while it still holds addresses; else `None`.
    pub(crate) fn ended_with_addresses(&self) -> Option<Timestamp> {
        let holds = !self.networks.is_empty() && self.times.released.is_none();
        let ended = self.status.state.is_terminal() && holds;
        ended.then(|| self.times.ended.unwrap_or_default())
    }

    pub(crate) fn note_times(&mut self, now: Timestamp) {
        if self.status.state == TaskState::Running {
            self.times.running.get_or_insert(now);
        } else if self.status.state.is_terminal() {
            self.times.ended.get_or_insert(now);
        }
    }
}
