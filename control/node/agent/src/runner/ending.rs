//! Ends a task: drains it, stops its container, reports the result and frees its network.
use super::{Order, RunnerContext, Stop};
use crate::{failure::Failure, handshakes, requests, starts::Start};
use serde::Deserialize;
use shoal_containers::{ContainerInfo, ContainerState, RuntimeError};
use shoal_labels::STOPPED;
use shoal_model::{ContainerStatus, TaskState};
use std::time::Duration;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// How long a stopping task waits until all nodes have confirmed that they send it no new
/// connections. A node that has failed is marked as down after 3 s, and then no confirmation is
/// needed. The other 2 s are for slow nodes.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Round trips that are added: for the table, the confirmation and the permission, each of which
/// may be lost once.
const DRAIN_ROUND_TRIPS: u32 = 8;
/// How long the veth pair of an ended container stays. In this time the container's kernel refuses
/// connections, so that its peers need not wait for a timeout.
const VETH_LINGER: Duration = Duration::from_secs(3);

/// What a node needs of the label [`STOPPED`].
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Stopped {
    /// In seconds.
    timeout: Option<u32>,
}

impl RunnerContext {
    pub(super) async fn end_task(
        &self,
        task: &str,
        stop: Stop,
        orders: &mut watch::Receiver<Order>,
        container: Option<&str>,
    ) {
        let (state, message, failure) = match stop {
            Stop::AlreadyEnded => return self.plane.detach(task).await,
            Stop::Requested => {
                if let Some(id) = container.filter(|id| self.runs(id)) {
                    tracing::debug!(task, "draining a task");
                    self.drain(task, orders, id).await;
                    tracing::debug!(task, "drained a task");
                }
                let order = orders.borrow().clone();
                let grace = stop_timeout(&order);
                if let Order::Assigned(assigned) = &order
                    && let Some(id) = container.filter(|id| self.runs(id))
                {
                    self.run_pre_stop(&assigned.task, id, grace).await;
                }
                tokio::join!(self.stop_within(container, grace), self.forbid_restart(&order));
                (TaskState::Shutdown, "shutdown", None)
            }
            Stop::Unhealthy => {
                self.plane.retire(task);
                self.plane.forget_check_results(task);
                // The state is reported before the container is stopped, which may take the whole
                // grace period. So other nodes remove the task from their tables at once.
                if let Some(id) = container {
                    let mark_unhealthy =
                        |c: ContainerStatus| ContainerStatus { unhealthy: true, ..c };
                    let status = self.status_of(task, id).await.map(mark_unhealthy);
                    let running =
                        self.reports.get(task).is_some_and(|s| s.state == TaskState::Running);
                    if running {
                        self.report(task, TaskState::Running, "unhealthy", None, status);
                    }
                }
                self.stop(container).await;
                let code = match container.and_then(|id| self.runtime.inspect(id).ok()) {
                    Some(ContainerInfo { state: ContainerState::Exited(exit), .. }) => exit.code,
                    _ => 0,
                };
                (TaskState::Failed, "started", Some(Failure::unhealthy(code)))
            }
            Stop::NetworkLost => {
                self.stop(container).await;
                (TaskState::Shutdown, "stopped with the task whose network it shared", None)
            }
            Stop::Complete => (TaskState::Complete, "finished", None),
            Stop::Rejected(failure) => (TaskState::Rejected, "preparing", Some(failure)),
            Stop::Failed(failure) => (TaskState::Failed, "started", Some(failure)),
        };
        self.plane.retire(task);
        self.plane.forget_check_results(task);
        self.cut_off_sharers(task).await;
        let status = match container {
            Some(id) => {
                // Some servers, such as Redis, may first write when they stop.
                let written_volumes = self.written_volumes(task, id).await;
                self.status_of(task, id).await.map(|own| ContainerStatus { written_volumes, ..own })
            }
            None => None,
        };
        self.report(task, state, message, failure, status);
        // If the report is lost in a crash, the task would count as failed, and a job be repeated.
        if state == TaskState::Complete
            && let Err(error) = self.starts.set(task, Some(Start::Complete)).await
        {
            tracing::warn!(task, %error, "cannot record that a task is complete");
        }
        if self.plane.netns_of(task).is_some() {
            sleep(VETH_LINGER).await;
        }
        self.plane.detach(task).await;
    }

    /// Waits until no node sends new connections to a task, at most [`DRAIN_TIMEOUT`], and then
    /// until its pending TCP handshakes and the HTTP proxies' requests are complete. The first wait ends early if the container
    /// ends or the task is no longer assigned.
    async fn drain(&self, task: &str, orders: &mut watch::Receiver<Order>, container: &str) {
        let mut released = self.released.subscribe();
        let all_drained = async {
            tokio::select! {
                _ = released.wait_for(|all| all.contains(task)) => {}
                _ = orders.wait_for(|order| *order == Order::Remove) => {}
                _ = self.runtime.wait(container) => {}
            }
        };
        let round_trip = self.plane.longest_round_trip();
        if timeout(DRAIN_TIMEOUT + round_trip * DRAIN_ROUND_TRIPS, all_drained).await.is_err() {
            tracing::warn!(
                task,
                "stopping a task before all nodes confirmed that they send it no new connections"
            );
        }
        if let Some(pid) = self.runtime.inspect(container).ok().and_then(|c| c.pid) {
            handshakes::wait_until_complete(pid, round_trip).await;
            let limit = match &*orders.borrow() {
                Order::Assigned(assigned) => assigned.config().drain,
                Order::Remove => None,
            };
            let limit = limit.unwrap_or(requests::DEFAULT_LIMIT);
            let of_routes =
                requests::wait_until_answered(pid, || self.plane.proxy_addresses(), limit);
            let of_services = crate::callers::wait_until_answered(self, task, limit);
            tokio::join!(of_routes, of_services);
        }
    }

    /// Sends the stop signal, and SIGKILL after the grace period.
    pub(super) async fn stop(&self, container: Option<&str>) {
        self.stop_within(container, None).await;
    }

    /// The same with another grace period than the container's own.
    async fn stop_within(&self, container: Option<&str>, grace: Option<Duration>) {
        let Some(id) = container.filter(|id| self.runs(id)) else { return };
        self.stop_sharers(id).await;
        if let Err(error) = self.runtime.stop(id, grace).await {
            tracing::error!(container = id, %error, "cannot stop a container");
        }
    }

    /// Removes the container and the network of a task. No node's table contains a task that is no
    /// longer assigned.
    pub(super) async fn remove(&self, task: &str, container: Option<&str>) {
        self.stop(container).await;
        self.plane.detach(task).await;
        self.remove_container(container).await;
        self.discard_files_aside(task).await;
        self.owner_watch.remove(task);
        self.reports.forget(task);
    }

    pub(super) async fn remove_container(&self, container: Option<&str>) {
        let Some(id) = container else { return };
        match self.runtime.remove_with_volumes(id, true).await {
            // A client may have removed it.
            Ok(()) | Err(RuntimeError::NotFound { .. }) => {}
            Err(error) => {
                tracing::error!(container = id, %error, "cannot remove a container");
            }
        }
    }
}

/// The time that `compose stop --timeout` gives a task in place of its grace period.
fn stop_timeout(order: &Order) -> Option<Duration> {
    let Order::Assigned(assigned) = order else { return None };
    let task = assigned.task.id.as_str();
    match serde_json::from_str(assigned.service_labels.get(STOPPED)?) {
        Ok(Stopped { timeout }) => {
            tracing::debug!(task, ?timeout, "stopping a task of a stopped service");
            timeout.map(|seconds| Duration::from_secs(seconds.into()))
        }
        Err(error) => {
            tracing::warn!(task, %error, "cannot read a stop's timeout, so the grace period applies");
            None
        }
    }
}
