//! Runs the scaler on the nodes' reports, in one tokio task.
use crate::{
    clock::{self, Uptime},
    edit,
    error::log_failed_write,
    http::Http,
    traffic::{NodeTraffic, Reports},
};
use parking_lot::Mutex;
use shoal_common::next_tick;
use shoal_decisions::{RequestLoad, SCALE_INTERVAL, Scaler, Sight};
use shoal_model::{Change, Finding, Object, ServiceExplanation, State, replicas_of};
use shoal_store::{Store, StoreError};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::broadcast::error::RecvError,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

/// The scaler of one term.
pub(crate) struct ScalerTask {
    store: Store,
    traffic: Arc<Reports>,
    http: Arc<Http>,
    uptime: Uptime,
    /// Locked after the state.
    core: Mutex<Scaler>,
}

impl ScalerTask {
    pub(crate) fn new(store: Store, traffic: Arc<Reports>, http: Arc<Http>) -> Arc<ScalerTask> {
        let (uptime, core) = (Uptime::start(), Mutex::default());
        Arc::new(ScalerTask { store, traffic, http, uptime, core })
    }

    /// What `status` says of scaled services.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.store.read(|state| self.core.lock().findings(state, self.uptime.now(), clock::now()))
    }

    /// Adds what `service explain` says of scaling.
    pub(crate) fn explain(&self, mut service: ServiceExplanation) -> ServiceExplanation {
        let object = format!("service {}", service.name);
        service.findings.extend(self.findings().into_iter().filter(|one| one.object == object));
        service.scaling = self.store.read(|state| {
            let (mut core, now) = (self.core.lock(), self.uptime.now());
            core.follow(state, now);
            core.explain(state, &service.id, now)
        });
        service
    }

    /// Runs until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut reports = self.traffic.subscribe();
        let mut versions = self.store.watch();
        let mut due = Instant::now();
        let mut is_idle = false;
        // An earlier run may have panicked.
        *self.core.lock() = Scaler::default();
        let mut last_tick = self.uptime.now();
        loop {
            let changes = tokio::select! {
                () = stop.cancelled() => return,
                report = reports.recv() => match report {
                    Ok(report) => self.store.read(|state| self.take(state, &report)),
                    Err(RecvError::Lagged(_)) => {
                        self.core.lock().handle_loss(self.uptime.now());
                        continue;
                    }
                    Err(RecvError::Closed) => return,
                },
                Ok(()) = versions.changed(), if is_idle => {
                    is_idle = false;
                    due = next_tick(SCALE_INTERVAL);
                    last_tick = self.uptime.now();
                    continue;
                }
                () = sleep_until(due), if !is_idle => {
                    due = next_tick(SCALE_INTERVAL);
                    versions.mark_unchanged();
                    // A leader that was held up has not read the reports of that time yet.
                    let now = self.uptime.now();
                    if now.since(std::mem::replace(&mut last_tick, now)) > 2 * SCALE_INTERVAL {
                        self.core.lock().handle_loss(now);
                    }
                    let changes = self.scale();
                    is_idle = self.core.lock().is_idle();
                    changes
                }
            };
            self.propose(changes).await;
        }
    }

    /// Returns the services that the report wakes.
    fn take(&self, state: &State, report: &NodeTraffic) -> Vec<Change> {
        let (mut core, now) = (self.core.lock(), self.uptime.now());
        core.follow(state, now);
        let period = Duration::from_micros(report.traffic.micros);
        for (id, counted) in &report.traffic.services {
            let busy = counted.demand();
            let is_used = counted.waiting > 0 || !busy.is_zero() || !counted.callers.is_empty();
            core.handle_requests(id, RequestLoad { period, busy, is_used }, now);
        }
        for (task, used) in &report.cpu {
            state.tasks.get(task).into_iter().for_each(|task| core.handle_cpu(task, *used, now));
        }
        core.poll_wakes(state)
    }

    fn scale(&self) -> Vec<Change> {
        let routed = self.http.routed_services();
        self.store.read(|state| {
            let (mut core, now) = (self.core.lock(), self.uptime.now());
            core.follow(state, now);
            if core.is_idle() {
                return Vec::new();
            }
            let (incomplete, reporting) = (self.traffic.incomplete(), self.traffic.reporting());
            core.scale(state, &Sight { reporting, incomplete, routed }, now)
        })
    }

    /// What is refused is decided again at the next tick.
    async fn propose(&self, changes: Vec<Change>) {
        let services = changes.iter().filter_map(|change| match change {
            Change::Put(Object::Service(one)) => Some(Arc::clone(one)),
            _ => None,
        });
        let services = Vec::from_iter(services);
        match edit::in_batches(&self.store, changes).await {
            Ok(()) => services.iter().for_each(|one| {
                let (service, replicas) = (one.name(), replicas_of(&one.spec));
                tracing::info!(service, replicas, "autoscaled a service");
            }),
            Err(StoreError::Refused(reason)) => tracing::debug!(%reason, "scaling comes too late"),
            Err(error) => log_failed_write(&error, "cannot scale services"),
        }
    }
}
