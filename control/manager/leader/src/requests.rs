//! Who calls whom. One task of the leader adds the nodes' reports to a history, which any manager asks for.
use crate::{Control, Manager, api::forward::ManagerCall, clock, traffic::Reports};
use parking_lot::Mutex;
use shoal_common::boxed;
use shoal_decisions::{FailingRequests, RejectedRequests};
use shoal_model::{ControlError, Finding, NodeState, State, TaskState};
use shoal_routes::{RequestHistory, RequestOverview, RouteTable};
use shoal_store::Store;
use std::{sync::Arc, time::Instant};
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;

/// The requests of one term.
pub(crate) struct Requests {
    reports: Arc<Reports>,
    store: Store,
    began: Instant,
    history: Mutex<RequestHistory>,
    failing: Mutex<FailingRequests>,
    rejected: Mutex<RejectedRequests>,
}

impl Requests {
    pub(crate) fn new(reports: Arc<Reports>, store: Store) -> Arc<Requests> {
        Arc::new(Requests {
            reports,
            store,
            began: Instant::now(),
            history: Mutex::default(),
            failing: Mutex::default(),
            rejected: Mutex::default(),
        })
    }

    /// The routes and services whose requests all fail, and the services that are overloaded.
    pub(crate) fn findings(&self, state: &State, routes: &RouteTable) -> Vec<Finding> {
        let now = self.store.time(state, clock::now());
        let mut findings = self.failing.lock().findings(state, routes, now);
        findings.extend(self.rejected.lock().findings(state, now));
        findings
    }

    /// Counts reports until `stop` is cancelled.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut reports = self.reports.subscribe();
        while let Some(report) = stop.run_until_cancelled(reports.recv()).await {
            match report {
                Ok(report) => {
                    let now = self.store.read(|state| self.store.time(state, clock::now()));
                    self.failing.lock().handle_report(&report.traffic, now);
                    self.rejected.lock().handle_report(&report.traffic, now);
                    self.history.lock().handle_report(&report.traffic, self.began.elapsed());
                }
                Err(RecvError::Lagged(lost)) => tracing::debug!(lost, "reports were not counted"),
                Err(RecvError::Closed) => return,
            }
        }
    }
}

impl Manager {
    /// The leader's part of [`Control::requests`].
    pub(crate) fn requests(
        &self,
        service: Option<&str>,
        history: bool,
    ) -> Result<RequestOverview, ControlError> {
        let requests = Arc::clone(&self.term()?.requests);
        let mut all = requests.history.lock().overview(service, history, requests.began.elapsed());
        let reporting = requests.reports.reporting();
        self.store().read(|state| {
            all.pairs.retain(|pair| state.service_named(&pair.service).is_some());
            all.tasks.retain_mut(|figures| {
                let Some(task) = state.tasks.get(&figures.id) else { return false };
                let node = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
                figures.name.clone_from(&task.name);
                figures.node = node.map(|node| node.hostname().to_owned()).unwrap_or_default();
                task.status.state <= TaskState::Running
            });
            let silent = state.nodes.values().filter(|node| {
                !reporting.contains(&node.id) || node.status.state == NodeState::Down
            });
            all.missing_nodes = silent.map(|node| node.hostname().to_owned()).collect();
        });
        all.missing_nodes.sort();
        Ok(all)
    }
}

impl Control {
    /// The requests of the cluster, or those from and to the service with this name. With `history`, also
    /// those of the last minutes.
    #[boxed]
    pub async fn requests(
        &self,
        service: Option<String>,
        history: bool,
    ) -> Result<RequestOverview, ControlError> {
        self.0.call_leader(ManagerCall::Requests { service, history }.into()).await
    }
}
