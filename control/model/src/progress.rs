//! Mode of a service, and the progress of its updates and jobs.
use crate::{
    docker,
    objects::{Node, Service},
    state::State,
    task::{Task, TaskState},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// Mode of a service, with Docker's defaults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// A number of tasks that run for ever.
    Replicated {
        /// Number of slots, numbered from 1.
        replicas: u64,
    },
    /// One task on each suitable node.
    Global,
    /// Tasks that run to completion.
    ReplicatedJob {
        /// Maximum number of active tasks.
        concurrent: u64,
        /// Number of tasks that must complete, in slots numbered from 0.
        total: u64,
    },
    /// One task on each suitable node, run to completion.
    GlobalJob,
}

impl Mode {
    /// The mode of a specification. Docker's defaults are 1 replica, 1 concurrent task of a job,
    /// and as many completions as concurrent tasks.
    pub fn of(spec: &docker::ServiceSpec) -> Mode {
        let Some(mode) = &spec.mode else { return Mode::Replicated { replicas: 1 } };
        let count = |n: Option<i64>| n.and_then(|n| u64::try_from(n).ok());
        if mode.global.is_some() {
            Mode::Global
        } else if let Some(job) = &mode.replicated_job {
            let concurrent = count(job.max_concurrent).unwrap_or(1);
            Mode::ReplicatedJob {
                concurrent,
                total: count(job.total_completions).unwrap_or(concurrent),
            }
        } else if mode.global_job.is_some() {
            Mode::GlobalJob
        } else {
            let replicas = mode.replicated.as_ref().and_then(|r| count(r.replicas)).unwrap_or(1);
            Mode::Replicated { replicas }
        }
    }

    /// Whether its tasks run to completion.
    pub fn is_job(self) -> bool {
        matches!(self, Mode::ReplicatedJob { .. } | Mode::GlobalJob)
    }

    /// Whether its slots are nodes instead of numbers.
    pub fn is_global(self) -> bool {
        matches!(self, Mode::Global | Mode::GlobalJob)
    }

    /// Docker's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Mode::Replicated { .. } => "replicated",
            Mode::Global => "global",
            Mode::ReplicatedJob { .. } => "replicated-job",
            Mode::GlobalJob => "global-job",
        }
    }
}

/// States of an update; names are Docker's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateState {
    /// Slots are being replaced and monitored.
    Updating,
    /// The update stopped after a failure.
    Paused,
    /// All slots were replaced and monitored.
    Completed,
    /// Slots are returning to the previous specification.
    RollbackStarted,
    /// The rollback stopped after a failure.
    RollbackPaused,
    /// All slots have the previous specification again.
    RollbackCompleted,
}

/// The last update of a service. Which slots are done and which failed is read from its tasks, so
/// that another manager can continue it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UpdateStatus {
    /// State.
    pub state: UpdateState,
    /// Start of the update. An automatic rollback keeps it.
    pub started: Timestamp,
    /// When it was completed.
    pub completed: Option<Timestamp>,
    /// Docker's text.
    pub message: String,
    /// Start of the present direction, update or rollback. Tasks made before it do not count.
    pub began: Timestamp,
    /// Number of slots to replace when it began. The failure ratio refers to it. `None` until
    /// counted.
    pub slots: Option<u64>,
    /// End of monitoring, once all slots are replaced.
    pub monitored_until: Option<Timestamp>,
    /// What has paused it, or has begun the automatic rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<UpdateFailure>,
    /// The verdicts on its steps, if it is verified. An automatic rollback keeps them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification: Option<crate::Verification>,
}

/// The failure that has stopped an update. It outlasts the task, which leaves the history after some
/// restarts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UpdateFailure {
    /// Name of the task. Empty after a verdict, whose figures are the error.
    pub task: String,
    /// Its error; empty if it has ended without one.
    pub err: String,
    /// When it has ended.
    pub ended: Timestamp,
}

impl UpdateStatus {
    /// An update or rollback that begins at `now`.
    pub fn begin(state: UpdateState, message: impl Into<String>, now: Timestamp) -> UpdateStatus {
        UpdateStatus {
            state,
            started: now,
            completed: None,
            message: message.into(),
            began: now,
            slots: None,
            monitored_until: None,
            failure: None,
            verification: None,
        }
    }

    /// Whether slots are being replaced or monitored.
    pub fn in_progress(&self) -> bool {
        matches!(self.state, UpdateState::Updating | UpdateState::RollbackStarted)
    }

    /// Whether it stopped after a failure and waits for the user.
    pub fn is_paused(&self) -> bool {
        matches!(self.state, UpdateState::Paused | UpdateState::RollbackPaused)
    }

    /// Whether it is a rollback.
    pub fn is_rollback(&self) -> bool {
        matches!(
            self.state,
            UpdateState::RollbackStarted
                | UpdateState::RollbackPaused
                | UpdateState::RollbackCompleted
        )
    }
}

/// The present iteration of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct JobStatus {
    /// Increases with every update. Tasks of earlier iterations are stopped.
    pub iteration: u64,
    /// When the present iteration was requested.
    pub last_execution: Timestamp,
    /// Set while the job runs on a schedule. Then only that begins iterations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleStatus>,
}

/// Where a job stands in its schedule. A run begins in the transaction that moves `next` on, so no
/// leader begins it a second time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduleStatus {
    /// Digest of the schedule that `next` follows from.
    pub digest: u64,
    /// Time of the next run.
    pub next: Timestamp,
    /// Whether the present iteration is still to be finished.
    pub is_running: bool,
    /// Runs that were left out because this one had not ended.
    pub skipped: u32,
    /// The iteration that has ended last, if it has failed.
    pub failed: Option<u64>,
    /// Tasks of a run, for a replicated service that is no job itself.
    pub replicas: u64,
}

impl Service {
    /// Its mode. On a schedule every service is a job.
    pub fn mode(&self) -> Mode {
        match (Mode::of(&self.spec), self.schedule()) {
            (Mode::Replicated { .. }, Some(ScheduleStatus { replicas, .. })) => {
                Mode::ReplicatedJob { concurrent: replicas, total: replicas }
            }
            (Mode::Global, Some(_)) => Mode::GlobalJob,
            (mode, _) => mode,
        }
    }

    /// Where it stands in its schedule, if it has one.
    pub fn schedule(&self) -> Option<ScheduleStatus> {
        self.job_status?.schedule
    }

    /// Whether it has at most one task that should run.
    pub fn is_single(&self) -> bool {
        matches!(
            self.mode(),
            Mode::Replicated { replicas: 0 | 1 } | Mode::ReplicatedJob { total: 0 | 1, .. }
        )
    }

    /// The iteration of its tasks; `None` when it is no job.
    pub fn iteration(&self) -> Option<u64> {
        self.mode().is_job().then(|| self.job_status.map_or(0, |j| j.iteration))
    }
}

/// Number of a service's tasks, as in `docker service ls`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ServiceTaskCounts {
    /// Running tasks that are wanted, on nodes that are alive.
    pub running: u64,
    /// Wanted tasks; for a replicated job, the maximum of active ones.
    pub desired: u64,
    /// Completed tasks of the job's present iteration.
    pub completed: u64,
}

impl ServiceTaskCounts {
    /// Counts the tasks of a service; for a job those of its present iteration.
    pub fn of(state: &State, service: &Service) -> ServiceTaskCounts {
        let mode = service.mode();
        let mut counts = ServiceTaskCounts::default();
        let present = |t: &&Task| t.job_iteration == service.iteration();
        for task in state.tasks_of_service(&service.id).filter(present) {
            let node = task.node_id.as_ref().and_then(|n| state.nodes.get(n));
            let up = node.is_some_and(Node::is_alive);
            let wanted = task.desired <= TaskState::Running && !state.awaits_handover(task);
            let done = task.status.state == TaskState::Complete;
            let runs = task.status.state == TaskState::Running;
            counts.running += u64::from(runs && task.desired == TaskState::Running && up);
            counts.completed += u64::from(done && mode.is_job());
            counts.desired += u64::from(mode.is_global() && wanted && !(done && mode.is_job()));
        }
        match mode {
            _ if service.schedule().is_some_and(|status| !status.is_running) => counts.desired = 0,
            Mode::Replicated { replicas } => counts.desired = replicas,
            Mode::ReplicatedJob { concurrent, .. } => counts.desired = concurrent,
            Mode::Global | Mode::GlobalJob => {}
        }
        counts
    }
}
