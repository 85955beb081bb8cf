//! Runs Traefik's checks of a task once for all proxies, which get the results like those of
//! readiness checks.
use super::{CheckedTask, damping::Damping};
use crate::runner::Order;
use futures_util::future::join_all;
use shoal_model::checks::{CheckResult, MAX_ROUTE_CHECKS};
use shoal_routes::{HealthCheck, ServiceLabels, TaskCheck, task_checks};
use std::{convert::Infallible, future::pending};
use tokio::time::{Instant, sleep};

pub(super) fn ordered_checks(order: &Order) -> Vec<TaskCheck> {
    let Order::Assigned(assigned) = order else { return Vec::new() };
    let labels = assigned.service_labels.iter();
    let mut checks = task_checks(&ServiceLabels {
        name: &assigned.service_name,
        labels: labels.map(|(label, value)| (label.as_str(), value.as_str())).collect(),
        ..ServiceLabels::default()
    });
    checks.dedup();
    checks.truncate(MAX_ROUTE_CHECKS);
    checks
}

impl CheckedTask<'_> {
    pub(super) async fn run_route_checks(&self, checks: &[TaskCheck]) -> Infallible {
        let ids = Vec::from_iter(checks.iter().map(TaskCheck::id));
        self.context.plane.change_check_results(self.id(), |results| {
            results.routes.retain(|id, _| ids.contains(id));
        });
        join_all(checks.iter().zip(&ids).map(|(check, id)| self.repeat_route_check(check, id)))
            .await;
        pending().await
    }

    async fn repeat_route_check(&self, wanted: &TaskCheck, id: &str) {
        let plane = &self.context.plane;
        let began = Instant::now();
        let mut damping = Damping::default();
        let mut has_passed = false;
        loop {
            // Without a proxy the labels are for a Traefik, which has its own checks. A task without
            // a network namespace of its own is left to the proxies.
            if !plane.has_proxies() || plane.netns_of(self.id()).is_none() {
                plane.change_check_results(self.id(), |results| _ = results.routes.remove(id));
                sleep(wanted.check.pause(false, false)).await;
                continue;
            }
            let result = match self.prober().route(wanted).await {
                Some(code) if wanted.check.accepts(code) => CheckResult::Passed,
                Some(code) => CheckResult::Status { code },
                None => CheckResult::NoConnection,
            };
            let result = damping.handle_result(result, began.elapsed());
            let passes = result.has_passed();
            has_passed |= passes;
            let is_starting = !has_passed && began.elapsed() < HealthCheck::START;
            plane.change_check_results(self.id(), |results| {
                // Without a result, the proxies hold requests for a task that is about to listen.
                let is_known = !is_starting || results.routes.contains_key(id);
                if is_known && results.routes.insert(id.to_owned(), passes) != Some(passes) {
                    tracing::debug!(port = wanted.port, %result, "a route's check has a new result");
                }
            });
            sleep(wanted.check.pause(is_starting, !passes)).await;
        }
    }
}
