//! Runs the [`Ledger`] and the [`Runs`] on the leader. One task expires leases and runs until the term
//! ends, and sleeps while there are none.
use crate::{
    error::HistoryError,
    ledger::{Ledger, Now, acquisition},
    revisions,
    runs::Runs,
};
use serde_json::json;
use shoal_common::boxed;
use shoal_manager::{
    Manager, clock, edit,
    feature::{ManagerPart, NewTerm, Reply},
};
use shoal_model::{
    Change, ControlCall, ControlError, Finding, State, Timestamp,
    stacks::{LeaseAction, StackCall},
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) fn create(_term: &NewTerm) -> Arc<dyn ManagerPart> {
    Arc::new(Leader {
        ledger: Mutex::default(),
        runs: Mutex::default(),
        called: Notify::new(),
        start: Instant::now(),
    })
}

struct Leader {
    /// Locked until a step's changes are applied.
    ledger: Mutex<Ledger>,
    runs: Mutex<Runs>,
    called: Notify,
    start: Instant,
}

#[boxed]
impl ManagerPart for Leader {
    async fn run(self: Arc<Self>, manager: Manager, stop: CancellationToken) {
        stop.run_until_cancelled(self.expire(&manager)).await;
    }

    async fn call(self: Arc<Self>, manager: &Manager, call: ControlCall) -> Option<Reply> {
        let ControlCall::Stack(call) = call else { return None };
        Some(self.handle(manager, &call).await)
    }

    fn findings(&self, _manager: &Manager, _now: Timestamp) -> Vec<Finding> {
        Vec::new()
    }
}

impl Leader {
    fn now(&self) -> Now {
        Now { time: clock::now(), uptime: self.start.elapsed() }
    }

    async fn expire(&self, manager: &Manager) {
        loop {
            let mut ledger = self.ledger.lock().await;
            let now = self.now();
            if let Err(error) = apply(manager, |state| ledger.handle_timeout(state, now)).await {
                tracing::debug!(%error, "cannot expire the leases of stacks");
            }
            let is_idle = ledger.is_idle();
            drop(ledger);
            // A client creates its run under the lease, so one of the two is never idle.
            let has_runs = self.expire_runs(manager).await;
            if is_idle && !has_runs {
                self.called.notified().await;
            }
            sleep(EXPIRY_INTERVAL).await;
        }
    }

    /// Returns whether there are runs to watch.
    async fn expire_runs(&self, manager: &Manager) -> bool {
        let mut runs = self.runs.lock().await;
        let abandoned = manager.store().read(|state| runs.handle_timeout(state, self.now().uptime));
        let has_runs = !runs.is_idle();
        drop(runs);
        for id in abandoned {
            if let Err(error) = manager.remove_service(&id).await {
                tracing::debug!(id, %error, "cannot remove a run");
            }
        }
        has_runs
    }

    async fn handle(&self, manager: &Manager, call: &StackCall) -> Reply {
        if matches!(call.action, LeaseAction::RenewRun) {
            let mut runs = self.runs.lock().await;
            manager.store().read(|state| runs.handle_renewal(state, call, self.now().uptime));
            self.called.notify_one();
            return Ok(json!({}).to_string());
        }
        let mut ledger = self.ledger.lock().await;
        self.called.notify_one();
        apply(manager, |state| ledger.handle_call(state, call, self.now())).await?;
        let response = manager.store().read(|state| match call.action {
            LeaseAction::Acquire(_) => acquisition(state, call).map(|result| json!(result)),
            LeaseAction::Begin { .. } => revisions::list(state, &call.stack)
                .map(|history| json!(revisions::for_clients(history))),
            LeaseAction::Renew | LeaseAction::RenewRun | LeaseAction::Finish(_) => Ok(json!({})),
        });
        Ok(response?.to_string())
    }
}

async fn apply(
    manager: &Manager,
    mut step: impl FnMut(&State) -> Result<Vec<Change>, HistoryError>,
) -> Result<(), ControlError> {
    // `edit::step` gives all errors one kind, but clients need to recognise a lost lease.
    let mut failure = None;
    let changes = |state: &State| step(state).map_err(|error| failure.insert(error).to_string());
    let result = edit::step(manager.store(), changes).await;
    failure.map_or(result, |error| Err(error.into()))
}
