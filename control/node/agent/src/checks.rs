//! Runs the readiness checks of a task, within its runner's tokio task. The data plane applies the
//! results, and [`ResultFetcher`] exchanges them with other nodes.
mod board;
mod damping;
mod direct;
mod fallback;
mod liveness;
mod messages;
mod pace;
mod peers;
mod relay;
mod relay_client;
mod routes;
mod sources;

pub(crate) use peers::ResultFetcher;
pub(crate) use relay::ResultRelay;

use crate::{
    failure::Failure,
    prober::Prober,
    readiness::INHERITED,
    runner::{Order, RunnerContext},
};
use damping::Damping;
use pace::Pace;
use shoal_model::{
    AssignedTask, FailureCause, MadeBy, START_TIMEOUT_LABEL,
    checks::{CheckKind, CheckResult, Checks, Probe, Readiness},
};
use std::{convert::Infallible, future::pending, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};

/// Time for other nodes to apply a withdrawal, in addition to the round trip.
const SPREAD_TIME: Duration = Duration::from_millis(250);
/// How long an update waits for a new task to pass. It may be a replica, which never does.
const UPDATE_PATIENCE: Duration = Duration::from_secs(30);

/// A started task, which is checked whenever its service has the labels.
pub(crate) struct CheckedTask<'a> {
    pub(crate) context: &'a RunnerContext,
    pub(crate) assigned: &'a AssignedTask,
    pub(crate) container: &'a str,
}

impl RunnerContext {
    /// What the checks of a local task say.
    pub(crate) fn readiness_of(&self, task: &str) -> Option<Readiness> {
        self.plane.own_check_results().borrow().results.get(task)?.readiness()
    }
}

impl CheckedTask<'_> {
    /// Runs until it is dropped. The last results then stay, for the next daemon.
    pub(crate) async fn run(&self, orders: watch::Receiver<Order>) -> Infallible {
        let mut of_readiness = orders.clone();
        let mut of_routes = orders;
        let readiness = async {
            loop {
                let checks = ordered_checks(&of_readiness.borrow_and_update());
                tokio::select! {
                    () = changed(&mut of_readiness, |order| ordered_checks(order) != checks) => {}
                    never = self.run_checks(checks.as_ref()) => break never,
                }
            }
        };
        let routes = async {
            loop {
                let checks = routes::ordered_checks(&of_routes.borrow_and_update());
                tokio::select! {
                    () = changed(&mut of_routes, |order| routes::ordered_checks(order) != checks) => {}
                    never = self.run_route_checks(&checks) => break never,
                }
            }
        };
        tokio::select! {
            never = readiness => never,
            never = routes => never,
        }
    }

    /// Holds an update or a move back until its new task can take traffic. A move fails if the task
    /// never can. Whether an update does is up to its verification.
    pub(crate) async fn wait_until_ready(&self) -> Result<(), Failure> {
        let task = &self.assigned.task;
        let Some(checks) = &self.assigned.config().traffic.checks else { return Ok(()) };
        if checks.is_single && checks.second.is_none() {
            return Ok(());
        }
        let must_pass = !task.succeeds_withdrawn_task() && !checks.expects_withdrawn_tasks();
        let (patience, must_pass) = match task.made_by {
            MadeBy::Rebalance if must_pass => (INHERITED, true),
            MadeBy::Rebalance | MadeBy::Update => (UPDATE_PATIENCE, false),
            MadeBy::Scale | MadeBy::Restart => return Ok(()),
        };
        let limit = self.assigned.config().start_timeout.unwrap_or(patience);
        let mut results = self.context.plane.own_check_results();
        let passed = results.wait_for(|all| {
            all.results
                .get(self.id())
                .is_some_and(|own| own.main.has_passed() || own.second.has_passed())
        });
        if timeout(limit, passed).await.is_ok() {
            return Ok(());
        }
        if must_pass && !limit.is_zero() {
            let seconds = limit.as_secs();
            let text =
                format!("it fails its readiness check, after {seconds} s ({START_TIMEOUT_LABEL})");
            return Err(Failure::new(FailureCause::NotServing, text));
        }
        tracing::debug!(task = self.id(), "a new task counts as started although it is withdrawn");
        Ok(())
    }

    fn id(&self) -> &str {
        &self.assigned.task.id
    }

    fn prober(&self) -> Prober<'_> {
        Prober { context: self.context, task: self.id(), container: self.container }
    }

    /// The two checks run independently, so that one cannot delay the other.
    async fn run_checks(&self, checks: Option<&Checks>) -> Infallible {
        let plane = &self.context.plane;
        let Some(checks) = checks else {
            plane.change_check_results(self.id(), |results| {
                results.main = CheckResult::Unknown;
                results.second = CheckResult::Unknown;
            });
            self.context.reports.set_readiness(self.id(), None);
            pending::<!>().await;
        };
        let main = shoal_common::boxed(self.repeat(checks, CheckKind::Main, &checks.probe));
        let Some(second) = &checks.second else {
            plane.set_check_result(self.id(), CheckKind::Second, CheckResult::Unknown);
            main.await;
        };
        tokio::select! {
            never = main => never,
            never = shoal_common::boxed(self.repeat(checks, CheckKind::Second, &second.probe)) => never,
        }
    }

    async fn repeat(&self, checks: &Checks, kind: CheckKind, probe: &Probe) -> Infallible {
        let task = self.id();
        let began = Instant::now();
        let mut damping = Damping::default();
        let mut published = None;
        let mut pace = Pace::new(checks.interval);
        let mut unserved = self.context.plane.unserved_services();
        loop {
            let started = Instant::now();
            let result = timeout(checks.timeout, self.prober().readiness(probe)).await;
            let result =
                damping.handle_result(result.unwrap_or(CheckResult::TimedOut), began.elapsed());
            if published.replace(result) != Some(result) {
                tracing::debug!(task, check = ?kind, %result, "a readiness check has a new result");
                let previous = self.context.plane.set_check_result(task, kind, result);
                self.context.reports.set_readiness(task, self.context.readiness_of(task));
                if previous.has_passed() && !result.has_passed() {
                    tracing::info!(task, check = ?kind, reason = %result, "withdrew a task");
                    self.close_connections(kind, &checks.close).await;
                }
            }
            loop {
                let is_unserved =
                    unserved.borrow_and_update().contains(&self.assigned.task.service_id);
                tokio::select! {
                    biased;
                    () = sleep_until(started + pace.pause(is_unserved, began.elapsed())) => break,
                    Ok(()) = unserved.changed() => {}
                }
            }
        }
    }

    /// Closes twice, because a client may reconnect before its node has applied the withdrawal.
    async fn close_connections(&self, failed: CheckKind, ports: &[u16]) {
        if ports.is_empty() {
            return;
        }
        let task = self.id();
        let plane = &self.context.plane;
        for delay in [Duration::ZERO, SPREAD_TIME + plane.longest_round_trip()] {
            sleep(delay).await;
            // A promoted replica's readers cannot be told from its new writers.
            if failed == CheckKind::Second && self.passes_main_check() {
                return;
            }
            match plane.close_clients(&self.assigned.task.service_id, task, ports).await {
                Ok(closed) => {
                    tracing::debug!(task, closed, "closed a withdrawn task's connections")
                }
                Err(error) => {
                    tracing::warn!(task, "cannot close a withdrawn task's connections: {error:#}")
                }
            }
        }
    }

    fn passes_main_check(&self) -> bool {
        let results = self.context.plane.own_check_results();
        results.borrow().results.get(self.id()).is_some_and(|own| own.main.has_passed())
    }
}

async fn changed(orders: &mut watch::Receiver<Order>, differs: impl FnMut(&Order) -> bool) {
    // An error means that the daemon is ending.
    if orders.wait_for(differs).await.is_err() {
        pending::<()>().await;
    }
}

/// A check that only a later version can read gets no result, so the task stays withdrawn.
fn ordered_checks(order: &Order) -> Option<Checks> {
    match order {
        Order::Assigned(assigned) => assigned.config().traffic.checks.as_deref().cloned(),
        Order::Remove => None,
    }
}
