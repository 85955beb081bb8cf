//! Reports the paths from this node to the other nodes.
use crate::runner::RunnerContext;
use shoal_rpc::{PathReport, dispatcher_client::DispatcherClient};
use std::sync::Arc;
use tonic::transport::Channel;

/// Probes the paths, and sends the manager the result.
pub(crate) async fn report(context: Arc<RunnerContext>, channel: Channel, id: String) {
    let report = match probe(&context).await {
        Ok(overlay) => PathReport { id, overlay, error: String::new() },
        Err(error) => PathReport { id, overlay: Vec::new(), error },
    };
    if let Err(status) = DispatcherClient::new(channel).report_paths(report).await {
        tracing::debug!(%status, "the manager does not take the report of the overlay paths");
    }
}

/// Probes the paths. Returns an [`Overlay`](shoal_model::Overlay) as JSON.
async fn probe(context: &RunnerContext) -> Result<Vec<u8>, String> {
    let overlay = context.plane.overlay(&context.description.hostname, true).await;
    let json = overlay.and_then(|overlay| Ok(serde_json::to_vec(&overlay)?));
    json.map_err(|error| format!("cannot probe the overlay paths to the other nodes: {error:#}"))
}
