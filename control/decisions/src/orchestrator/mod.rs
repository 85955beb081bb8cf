//! Makes, replaces and removes the tasks of services.
//!
//! For each service one module runs, depending on the mode ([`replicated`], [`global`], [`jobs`]).
//! It groups the service's tasks by slot and reconciles each slot ([`reconcile_slot`],
//! [`restart`]). The updater replaces outdated tasks ([`updater`]), and the reaper removes old ones
//! ([`reaper`]). For each node two modules run: one marks tasks on lost nodes ([`orphans`]), and
//! the other rejects tasks that the node may not keep ([`enforcer`]). All of them write into one
//! [`Plan`], which changes each object at most once in a call. The next call handles the
//! consequences of these changes.
mod enforcer;
mod global;
mod handover;
mod jobs;
mod kept_files;
pub mod offline;
mod orphans;
mod paused;
mod plan;
mod primary;
mod probation;
mod reaper;
mod rebalance;
mod reconcile_slot;
mod regroup;
mod replicated;
mod restart;
mod returning;
mod revision;
pub(crate) mod room;
mod scheduled;
mod shared_network;
mod slots;
mod stacks;
mod stop_wait;
mod updater;
mod work_queue;

pub(crate) use rebalance::nearer_move;
pub use rebalance::{REBALANCE_LABEL, take_rebalance_once};
pub use restart::finished_at;
pub use returning::continued_tasks;
pub use revision::{Revision, revise, roll_back};
pub(crate) use updater::monitor;

use plan::Plan;
use shoal_model::{
    Change, Mode, Service, State, Timestamp,
    bugs::{self, Bug},
};
use work_queue::{Subject, WorkQueue};

/// Maximum number of changes in one call; the rest follow in the next.
const MAX_CHANGES: usize = 2_000;

/// Changes for all nodes and services.
pub fn orchestrate(
    state: &State,
    now: Timestamp,
    new_id: &mut dyn FnMut() -> String,
) -> Vec<Change> {
    Orchestrator::default().orchestrate(state, now, new_id)
}

/// The next time after `now` at which [`orchestrate`] may return changes although the state has not
/// changed.
pub fn next_due(state: &State, now: Timestamp) -> Option<Timestamp> {
    let mut orchestrator = Orchestrator::default();
    orchestrator.orchestrate(state, now, &mut String::new);
    orchestrator.work_queue.next_due()
}

/// The orchestrator with memory of its last call. It processes only the nodes and services that a
/// change affects or whose due time has come.
#[derive(Debug)]
pub struct Orchestrator {
    work_queue: WorkQueue,
    /// Maximum number of tasks processed in one call of the initial pass.
    batch_size: usize,
}

/// Processes everything in the first call.
impl Default for Orchestrator {
    fn default() -> Orchestrator {
        Orchestrator::with_batch_size(usize::MAX)
    }
}

impl Orchestrator {
    /// Divides the initial pass over all nodes and services into calls of about `batch_size` tasks,
    /// until [`Orchestrator::is_complete`]. A million tasks take seconds, during which the state is
    /// locked.
    pub fn with_batch_size(batch_size: usize) -> Orchestrator {
        Orchestrator { work_queue: WorkQueue::default(), batch_size }
    }

    /// Whether the initial pass is complete. Before that, no changes does not mean that none are
    /// needed.
    pub fn is_complete(&self) -> bool {
        self.work_queue.is_complete()
    }

    /// Like [`orchestrate`]. What causes changes is processed again in the next call, because the
    /// state may refuse them.
    pub fn orchestrate(
        &mut self,
        state: &State,
        now: Timestamp,
        new_id: &mut dyn FnMut() -> String,
    ) -> Vec<Change> {
        self.orchestrate_at(state, now, now, new_id)
    }

    /// The same where the state's time, `now`, may be ahead of the time of day, which schedules follow.
    pub fn orchestrate_at(
        &mut self,
        state: &State,
        now: Timestamp,
        wall: Timestamp,
        new_id: &mut dyn FnMut() -> String,
    ) -> Vec<Change> {
        self.work_queue.follow(state, now);
        self.work_queue.queue_due(now);
        let mut plan = Plan::new(state, now, new_id);
        plan.wall = wall;
        let mut nodes = self.work_queue.take_nodes(state, self.batch_size);
        for task in self.work_queue.take_changed_tasks() {
            nodes.extend(enforcer::node_to_check(&mut plan, &task).map(str::to_owned));
        }
        for node in nodes {
            self.reconcile(&mut plan, Subject::Node(node), |plan, subject| {
                reconcile_node(plan, subject.id())
            });
        }
        for service in self.work_queue.take_services(state, self.batch_size) {
            if plan.is_full() || !plan.is_settled(&service) {
                self.work_queue.put(Subject::Service(service));
            } else {
                let subject = Subject::Service(service);
                self.reconcile(&mut plan, subject, |plan, subject| {
                    reconcile_service(plan, subject.id())
                });
            }
        }
        if self.work_queue.take_rebalancing() {
            let wanted = self.work_queue.rebalanced();
            self.reconcile(&mut plan, Subject::Rebalancing, |plan, _| {
                rebalance::rebalance(plan, &wanted)
            });
        }
        regroup::regroup(&mut plan, self.work_queue.grouped());
        plan.into_changes()
    }

    /// When [`Orchestrator::orchestrate`] must be called again if the state does not change: at
    /// once if something is queued.
    pub fn next_due(&self, now: Timestamp) -> Option<Timestamp> {
        if self.work_queue.is_empty() { self.work_queue.next_due() } else { Some(now) }
    }

    fn reconcile<'a>(
        &mut self,
        plan: &mut Plan<'a>,
        subject: Subject,
        run: impl FnOnce(&mut Plan<'a>, &Subject),
    ) {
        let before = plan.changes();
        plan.reset_due();
        run(plan, &subject);
        self.work_queue.set_due(&subject, plan.next_due());
        if plan.changes() > before && !bugs::active(Bug::DropRefusedChanges) {
            self.work_queue.put(subject);
        }
    }
}

fn reconcile_node(plan: &mut Plan<'_>, node: &str) {
    orphans::mark_orphans(plan, node);
    enforcer::enforce(plan, node);
    plan.claims.follow_node(plan.state, node);
}

fn reconcile_service(plan: &mut Plan<'_>, service: &str) {
    let state = plan.state;
    let Some(service) = state.services.get(service) else {
        state.tasks_of_service(service).for_each(|task| plan.remove_without_service(task));
        return;
    };
    plan.claims.follow_service(state, service);
    plan.holders = kept_files::Holders::of(state, service);
    reconcile_tasks(plan, service);
    plan.holders = kept_files::Holders::default();
}

fn reconcile_tasks<'a>(plan: &mut Plan<'a>, service: &'a Service) {
    if stacks::is_arriving(plan, service) || scheduled::reconcile(plan, service) {
        return;
    }
    match service.mode() {
        Mode::Replicated { replicas } => replicated::reconcile(plan, service, replicas),
        Mode::Global => global::reconcile(plan, service),
        Mode::ReplicatedJob { concurrent, total } => {
            jobs::replicated(plan, service, concurrent, total);
        }
        Mode::GlobalJob => {
            jobs::global(plan, service);
        }
    }
}
