//! The cluster in memory counts nothing, and its tasks have no containers to scrape.
use super::MemorySwarm;
use crate::Metrics;
use axum::{http::HeaderMap, response::Response};
use shoal_common::boxed;
use shoal_model::{ControlError, ErrorKind};

#[boxed]
impl Metrics for MemorySwarm {
    async fn of_node(&self) -> String {
        String::new()
    }

    async fn of_task(&self, id: String, _headers: HeaderMap) -> Result<Response, ControlError> {
        Err(ControlError::new(ErrorKind::NotFound, format!("task {id} has no container")))
    }
}
