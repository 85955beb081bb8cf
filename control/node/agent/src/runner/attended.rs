//! Holds back a task of `compose run` until its client has attached. The client then gets all of the
//! output, and a command whose client is gone never starts.
use super::{Order, RunnerContext, Stop, failed, stop_requested};
use crate::container::is_attended;
use shoal_common::Backoff;
use shoal_model::{AssignedTask, TaskState, stacks::AWAITS_CLIENT};
use std::time::Duration;
use tokio::{sync::watch, time::sleep};

const FIRST_DELAY: Duration = Duration::from_millis(2);
const MAX_DELAY: Duration = Duration::from_millis(20);

impl RunnerContext {
    /// The wait needs no limit, because the leader removes a run without a client.
    pub(super) async fn wait_for_client(
        &self,
        assigned: &AssignedTask,
        container: &str,
        orders: &mut watch::Receiver<Order>,
    ) -> Result<(), Stop> {
        if !is_attended(assigned) {
            return Ok(());
        }
        let task = &assigned.task.id;
        tracing::debug!(task, "waiting for a run's client");
        let created = self.status_of(task, container).await;
        self.report(task, TaskState::Ready, AWAITS_CLIENT, None, created);
        let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
        while !self.runtime.has_waiting_client(container).map_err(|e| failed(e.to_string()))? {
            tokio::select! {
                () = stop_requested(orders) => return Err(Stop::Requested),
                () = sleep(backoff.advance()) => {}
            }
        }
        // A move or a failover may have begun meanwhile.
        self.wait_for_volumes(container, orders).await
    }
}
