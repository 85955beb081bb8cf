//! Runs the survey of sites in one tokio task, which ends with the term.
use crate::{
    clock::Uptime,
    edit,
    error::log_failed_write,
    sessions::{Sessions, paths::PathReports},
};
use futures_util::future::join_all;
use parking_lot::Mutex;
use shoal_common::tick;
use shoal_decisions::{SiteProbe, SiteSurvey};
use shoal_store::{Store, StoreError};
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a change. A new landmark and the other nodes become peers meanwhile.
const TABLE_DELAY: Duration = Duration::from_millis(300);

/// The survey of one term.
pub(crate) struct SiteFinder {
    store: Store,
    sessions: Arc<Sessions>,
    path_reports: Arc<PathReports>,
    uptime: Uptime,
    /// Locked after the state.
    survey: Mutex<SiteSurvey>,
}

impl SiteFinder {
    pub(crate) fn new(
        leader: &str,
        store: Store,
        sessions: Arc<Sessions>,
        path_reports: Arc<PathReports>,
    ) -> Arc<SiteFinder> {
        let survey = Mutex::new(SiteSurvey::new(leader.to_owned()));
        Arc::new(SiteFinder { store, sessions, path_reports, uptime: Uptime::start(), survey })
    }

    /// Takes the round trip that a node states in a heartbeat. Zero: it knows none yet.
    pub(crate) fn handle_heartbeat(&self, node: &str, round_trip: Duration) {
        if !round_trip.is_zero() {
            self.survey.lock().handle_heartbeat(node, round_trip);
        }
    }

    /// Runs until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let rounds = async {
            loop {
                self.store_changes().await;
                let now = self.uptime.now();
                let probes = self.store.read(|state| self.survey.lock().poll_probes(state, now));
                join_all(probes.iter().map(|probe| self.measure(probe))).await;
                if !probes.is_empty() {
                    self.store_changes().await;
                }
                tick(INTERVAL).await;
            }
        };
        stop.run_until_cancelled(rounds).await;
    }

    async fn store_changes(&self) {
        let now = self.uptime.now();
        let changes = self.store.read(|state| self.survey.lock().poll_changes(state, now));
        if changes.is_empty() {
            return;
        }
        match edit::in_batches(&self.store, changes).await {
            Ok(()) => sleep(TABLE_DELAY).await,
            Err(StoreError::Refused(reason)) => {
                tracing::debug!(%reason, "a node changed meanwhile")
            }
            Err(error) => log_failed_write(&error, "cannot store the nodes' sites"),
        }
    }

    async fn measure(&self, probe: &SiteProbe) {
        let result = match self.sessions.get(&probe.landmark) {
            Some(session) => self.path_reports.round_trips(probe, &session).await,
            None => Err("it has no session".to_owned()),
        };
        let now = self.uptime.now();
        match result {
            Ok(round_trips) => {
                tracing::debug!(landmark = probe.landmark, ?round_trips, "measured round trips");
                self.survey.lock().handle_round_trips(probe, &round_trips, now);
            }
            Err(reason) => {
                tracing::debug!(landmark = probe.landmark, reason, "a landmark cannot measure");
                self.survey.lock().handle_failure(probe, now);
            }
        }
    }
}
