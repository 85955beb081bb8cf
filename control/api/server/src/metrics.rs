//! The API server's view of this node's metrics, and the route of `--metrics-addr`.
mod samples;

pub(crate) use samples::of_services;
pub use samples::with_service_names;

use axum::{
    Router,
    http::{HeaderMap, header},
    response::Response,
    routing::get,
};
use shoal_common::boxed;
use shoal_model::ControlError;

/// The content type of Prometheus's text format.
pub(crate) const TEXT_FORMAT: &str = "text/plain; version=0.0.4";

/// The metrics of this node and its tasks. The daemon implements it.
#[boxed]
pub trait Metrics: Send + Sync + 'static {
    /// The node's own page, in the text format.
    async fn of_node(&self) -> String;

    /// Streams the page of the task with this id. `headers` come from Prometheus's request.
    async fn of_task(&self, id: String, headers: HeaderMap) -> Result<Response, ControlError>;
}

/// A router with `GET /metrics`. `gather` returns the text in Prometheus' exposition format.
pub fn metrics_router(gather: impl Fn() -> String + Clone + Send + Sync + 'static) -> Router {
    let answer = move || {
        let text = gather();
        std::future::ready(([(header::CONTENT_TYPE, TEXT_FORMAT)], text))
    };
    Router::new().route("/metrics", get(answer))
}
