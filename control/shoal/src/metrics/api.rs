//! The API's access to the metrics of this node and its tasks.
use crate::membership::Membership;
use axum::{body::Body, http::HeaderMap, response::Response};
use shoal_agent::{Agent, ScrapeError};
use shoal_api::Metrics;
use shoal_common::boxed;
use shoal_model::{ControlError, ErrorKind};
use std::sync::Arc;
use tokio::{sync::Semaphore, task::block_in_place};

/// Pages of this node that are gathered at once. Further requests wait, since each takes a thread.
const MAX_GATHERING: usize = 2;

pub(crate) struct ForApi {
    membership: Arc<Membership>,
    gathering: Semaphore,
}

impl ForApi {
    pub(crate) fn new(membership: Arc<Membership>) -> ForApi {
        ForApi { membership, gathering: Semaphore::new(MAX_GATHERING) }
    }
}

#[boxed]
impl Metrics for ForApi {
    async fn of_node(&self) -> String {
        let _permit = self.gathering.acquire().await;
        block_in_place(|| super::text(&self.membership))
    }

    async fn of_task(&self, id: String, headers: HeaderMap) -> Result<Response, ControlError> {
        let failed =
            |error: ScrapeError| ControlError::new(ErrorKind::Unavailable, error.to_string());
        let scraper = self.membership.with_agent(Agent::scraper);
        let scraper = scraper.ok_or_else(|| failed(ScrapeError::NoTarget))?;
        Ok(scraper.scrape(id, headers).await.map_err(failed)?.map(Body::from_stream))
    }
}
