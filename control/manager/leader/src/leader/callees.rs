//! Stores the services' callees from the nodes' reports. One task, which ends with the term.
use crate::{
    clock::Uptime,
    edit,
    error::log_failed_write,
    traffic::{NodeTraffic, Reports},
};
use shoal_common::next_tick;
use shoal_decisions::ObservedCalls;
use shoal_model::{State, Timestamp};
use shoal_store::{Store, StoreError};
use std::{sync::Arc, time::Duration};
use tokio::{sync::broadcast::error::RecvError, time::sleep_until};
use tokio_util::sync::CancellationToken;

/// The time between two looks at all services.
const INTERVAL: Duration = Duration::from_secs(10);

/// Runs until `stop`.
pub(crate) async fn run((store, reports): (Store, Arc<Reports>), stop: CancellationToken) {
    let mut reports = reports.subscribe();
    let mut calls = ObservedCalls::default();
    let uptime = Uptime::start();
    let mut due = next_tick(INTERVAL);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            report = reports.recv() => match report {
                Ok(report) => store.read(|state| take(&mut calls, state, &report, uptime.now())),
                // The next sample has the same calls.
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            },
            () = sleep_until(due) => {
                due = next_tick(INTERVAL);
                let changes = store.read(|state| calls.poll_changes(state, uptime.now()));
                match edit::in_batches(&store, changes).await {
                    Ok(()) => {}
                    Err(StoreError::Refused(reason)) => tracing::debug!(%reason, "a service changed meanwhile"),
                    Err(error) => log_failed_write(&error, "cannot store the services' callees"),
                }
            }
        }
    }
}

fn take(calls: &mut ObservedCalls, state: &State, report: &NodeTraffic, now: Timestamp) {
    if !state.sites().are_several() {
        return;
    }
    calls.handle_report(state, &report.sampled_calls, now);
    // Requests to HTTP ports go to the node's proxy, so only the proxy knows their callee.
    for (callee, counted) in &report.traffic.services {
        let Some(callee) = state.services.get(callee) else { continue };
        for caller in counted.callers.keys().filter_map(|name| state.service_named(name)) {
            calls.handle_call(state, caller, callee, now);
        }
    }
}
