//! Starts an ended task again while no manager is reachable. [`restart_delay`] decides.
use super::{Order, RunnerContext, Stop};
use crate::{files::needs_files, starts::Start};
use shoal_containers::RuntimeError;
use shoal_decisions::offline::{Ended, Ending, Hindrance, restart_delay};
use shoal_model::{AssignedTask, FailureCause, TaskState, binds::mounts_of};
use tokio::{sync::watch, time::timeout};

/// The anonymous volumes of this many ended containers are kept, as Docker's default task history
/// keeps them. A crash loop must not fill the disk with more.
const KEPT_CONTAINERS: u64 = 5;

impl RunnerContext {
    /// Returns when the task has ended in a way that the managers have to hear of.
    pub(super) async fn run_and_restart(
        &self,
        task: &str,
        orders: &mut watch::Receiver<Order>,
        container: &mut Option<String>,
    ) -> Result<(), Stop> {
        let mut outcome = self.run_task(task, orders, container).await;
        let mut restarts: u64 = 0;
        loop {
            let Err(stop) = &outcome else { return outcome };
            let Order::Assigned(mut assigned) = orders.borrow().clone() else { return outcome };
            if !self.waits_in_vain(&assigned, stop, restarts, container.as_deref()).await {
                return outcome;
            }
            restarts += 1;
            tracing::warn!(task, restarts, "no manager is reachable: starting the task again");
            self.plane.detach(task).await;
            self.set_files_aside(&assigned, container.as_deref()).await?;
            if restarts <= KEPT_CONTAINERS
                && let Some(id) = container.as_deref()
            {
                match self.runtime.remove(id, true).await {
                    Ok(()) | Err(RuntimeError::NotFound { .. }) => *container = None,
                    Err(error) => {
                        tracing::error!(task, %error, "cannot replace the task's container");
                        return outcome;
                    }
                }
            }
            outcome = match self.start_container(&mut assigned, orders, container).await {
                Ok(id) => self.supervise(&assigned, &id, orders, TaskState::Starting).await,
                Err(stop) => Err(stop),
            };
        }
    }

    /// Waits for a manager if the node may restart the task. Returns whether none has responded.
    async fn waits_in_vain(
        &self,
        assigned: &AssignedTask,
        stop: &Stop,
        restarts: u64,
        container: Option<&str>,
    ) -> bool {
        let task = assigned.task.id.as_str();
        let Some(ending) = ending_of(stop, self.starts.get(task)) else { return false };
        let session = self.session.borrow().clone();
        let since = session.disconnected_since;
        let ended = Ended {
            assigned,
            ending,
            restarts,
            has_unfenced_standby: self.has_unfenced_standby(assigned),
            has_files: !needs_files(&assigned.task.spec) || self.payloads.borrow().is_some(),
            // After a step of the clock, the outage counts as new.
            offline_for: since.and_then(|since| since.elapsed().ok()).unwrap_or_default(),
        };
        let delay = match restart_delay(ended) {
            Ok(delay) => delay,
            Err(_) if session.connected => return false,
            Err(reason @ (Hindrance::NotAService | Hindrance::Policy)) => {
                tracing::debug!(task, %reason, "not restarting an ended task");
                return false;
            }
            Err(reason) => {
                tracing::info!(task, %reason, "an ended task waits for a manager");
                return false;
            }
        };
        self.plane.retire(task);
        if session.connected && self.manager_responds().await {
            return false;
        }
        tracing::debug!(task, ?ending, ?delay, "waiting for a manager before a restart");
        self.plane.forget_check_results(task);
        self.stop(container).await;
        self.cut_off_sharers(task).await;
        let mut session = self.session.clone();
        timeout(delay, session.wait_for(|session| session.connected)).await.is_err()
    }

    /// A session looks open for some seconds after the line has failed. A reported end cannot be
    /// taken back, so one round trip comes first.
    async fn manager_responds(&self) -> bool {
        let mut session = self.session.clone();
        if !session.borrow_and_update().connected {
            return false;
        }
        self.reports.request_heartbeat();
        session.changed().await.is_err() || session.borrow().connected
    }

    /// With a lease, the start itself waits until the standby or the leader grants one.
    fn has_unfenced_standby(&self, assigned: &AssignedTask) -> bool {
        let owned = &assigned.own_volumes;
        let is_fenced = |name| owned.contains(name) && self.runtime.leases().is_required(name);
        let sources = mounts_of(&assigned.task.spec).iter().filter_map(|it| it.source.as_ref());
        let mut volumes = owned.iter().chain(sources);
        volumes.any(|name| self.runtime.volumes().has_standby(name) && !is_fenced(name))
    }

    /// Keeps a stopped task from starting after a power cut, which may bring back an earlier
    /// assignment. Its volume may have moved by then.
    pub(super) async fn forbid_restart(&self, order: &Order) {
        let Order::Assigned(assigned) = order else { return };
        let task = &assigned.task;
        if !assigned.own_volumes.is_empty()
            && task.status.state == TaskState::Running
            && let Err(error) = self.starts.set(&task.id, None).await
        {
            tracing::warn!(task = task.id, %error, "cannot record that a task was stopped");
        }
    }
}

/// `None` if the end is final.
fn ending_of(stop: &Stop, start: Option<Start>) -> Option<Ending> {
    match (stop, start?) {
        (Stop::Requested | Stop::AlreadyEnded, _) | (_, Start::Complete) => None,
        (_, Start::EarlierBoot) => Some(Ending::Reboot),
        (Stop::Failed(failure), _) if failure.cause == FailureCause::NodeRestarted => {
            Some(Ending::Reboot)
        }
        (Stop::Complete, _) => Some(Ending::Complete),
        (Stop::Failed(_) | Stop::Rejected(_) | Stop::Unhealthy | Stop::NetworkLost, _) => {
            Some(Ending::Failed)
        }
    }
}
