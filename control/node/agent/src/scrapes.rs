//! Fetches the metrics that this node's tasks serve, when a manager forwards a scrape.
//!
//! Each scrape is a tokio task that ends by its time limit. It outlives a client that gives up, so a
//! hanging endpoint is still reported. Pages are streamed and limits are per task, so no task can
//! use up anything that the scrapes of another need.
mod connection;
mod error;
mod history;
mod page;

pub use error::ScrapeError;

use crate::runner::RunnerContext;
use connection::Network;
use futures_util::stream::BoxStream;
use history::History;
use hyper::{HeaderMap, Response, body::Bytes};
use parking_lot::Mutex;
use shoal_common::{boxed, spawn};
use shoal_model::{
    AssignedTask, NodeAssignment, NodeHealth, Timestamp,
    scrapes::{FailingScrape, MetricsEndpoint},
};
use std::{collections::BTreeSet, sync::Arc, time::SystemTime};
use tokio::sync::watch;

/// Scrapes this node's tasks, and remembers which of them fail.
pub struct Scraper {
    context: Arc<RunnerContext>,
    assignments: watch::Receiver<Option<Arc<NodeAssignment>>>,
    history: Mutex<History>,
}

impl Scraper {
    pub(crate) fn new(
        context: Arc<RunnerContext>,
        assignments: watch::Receiver<Option<Arc<NodeAssignment>>>,
    ) -> Scraper {
        Scraper { context, assignments, history: Mutex::default() }
    }

    /// Starts to read the page of the task with this id. `headers` come from Prometheus's request.
    ///
    /// # Errors
    /// If the task serves no page. An incomplete page ends its stream with an error.
    #[boxed]
    pub async fn scrape(
        self: Arc<Self>,
        task: String,
        headers: HeaderMap,
    ) -> Result<Response<BoxStream<'static, Result<Bytes, ScrapeError>>>, ScrapeError> {
        let endpoint = self.endpoint(&task).ok_or(ScrapeError::NoTarget)?;
        let network = self.network(&task).await.ok_or(ScrapeError::NoTarget)?;
        self.history.lock().begin(&task)?;
        let (mut writer, reader) = page::channel();
        spawn(async move {
            let connecting = connection::open(network, endpoint.port);
            let result = writer.fetch(connecting, &endpoint, &headers).await;
            tracing::debug!(task, ?result, "scraped a task");
            self.history.lock().end(&task, endpoint, &result, SystemTime::now().into());
            writer.finish(result);
        });
        reader.response().await
    }

    /// One failing task of each service, for the node's health.
    pub(crate) fn failing(&self, now: Timestamp) -> Vec<FailingScrape> {
        let assignment = self.assignments.borrow().clone().unwrap_or_default();
        let mut history = self.history.lock();
        history.expire(now);
        let failing = assignment.tasks.iter().filter_map(|assigned| {
            let failures = history.lasting_failures(&assigned.task.id, &endpoint_of(assigned)?)?;
            Some(FailingScrape {
                service: assigned.service_name.clone(),
                task: assigned.task.name.clone(),
                reason: failures.error.to_string(),
                since: failures.since,
            })
        });
        let mut services = BTreeSet::new();
        let distinct = failing.filter(|failing| services.insert(failing.service.clone()));
        distinct.take(NodeHealth::MAX_ENTRIES).collect()
    }

    fn endpoint(&self, task: &str) -> Option<MetricsEndpoint> {
        let assignment = self.assignments.borrow().clone()?;
        endpoint_of(assignment.tasks.iter().find(|assigned| assigned.task.id == task)?)
    }

    /// `None` if the task's container does not run.
    async fn network(&self, task: &str) -> Option<Network> {
        let container = self.context.reports.get(task)?.container?.id;
        let pid = self.context.runtime.inspect(&container).ok()?.pid?;
        if let Some(namespace) = self.context.plane.netns_of(task) {
            return Some(Network { namespace, owners: None });
        }
        let pids = self.context.runtime.pids(&container).await.ok()?;
        Some(Network { namespace: format!("/proc/{pid}/ns/net").into(), owners: Some(pids) })
    }
}

fn endpoint_of(assigned: &AssignedTask) -> Option<MetricsEndpoint> {
    if !assigned.task.is_wanted() {
        return None;
    }
    assigned.config().metrics.clone()
}
