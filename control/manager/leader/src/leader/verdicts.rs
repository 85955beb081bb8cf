//! Gives the judge of updates the nodes' reports, and stores its verdicts. One task, which ends with the term.
use crate::{clock::Uptime, error::chain, traffic::Reports};
use shoal_decisions::Judge;
use shoal_store::{Store, StoreError};
use std::sync::Arc;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// Runs until `stop`.
pub(crate) async fn run((store, reports): (Store, Arc<Reports>), stop: CancellationToken) {
    let (mut reports, mut versions) = (reports.subscribe(), store.watch());
    let (mut judge, uptime) = (Judge::default(), Uptime::start());
    let mut ticks = interval(Judge::INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_due = true;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            changed = versions.changed(), if !is_due => match changed {
                Ok(()) => is_due = true,
                Err(_) => return,
            },
            // A lost report takes attempts from the old tasks and the new alike.
            report = reports.recv() => if let Ok(report) = report {
                store.read(|state| judge.handle_traffic(state, &report.traffic, uptime.now()));
                store.read(|state| judge.handle_calls(state, &report.calls, uptime.now()));
                is_due = true;
            },
            _ = ticks.tick(), if is_due => {
                versions.borrow_and_update();
                // One by one, so that a service that has changed meanwhile holds up no other.
                for change in store.read(|state| judge.poll_changes(state, uptime.now())) {
                    match store.propose(vec![change]).await {
                        Ok(_) | Err(StoreError::Refused(_)) => {}
                        Err(error) => {
                            tracing::warn!(error = %chain(&error), "cannot store the result of an update's verification; trying again");
                        }
                    }
                }
                is_due = judge.is_busy();
            }
        }
    }
}
