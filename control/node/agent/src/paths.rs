//! Reports the paths from this node to the other nodes.
use crate::runner::RunnerContext;
use shoal_rpc::{PathReport, ProbePaths, RoundTrip, dispatcher_client::DispatcherClient};
use std::sync::Arc;
use tonic::transport::Channel;

/// Probes the paths, and sends the manager the result.
pub(crate) async fn report(context: Arc<RunnerContext>, channel: Channel, request: ProbePaths) {
    let result = if request.nodes.is_empty() {
        probe(&context).await.map(|overlay| PathReport { overlay, ..PathReport::default() })
    } else {
        let measured = round_trips(&context, &request.nodes).await;
        measured.map(|round_trips| PathReport { round_trips, ..PathReport::default() })
    };
    let report = result.unwrap_or_else(|error| PathReport { error, ..PathReport::default() });
    let report = PathReport { id: request.id, ..report };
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

async fn round_trips(context: &RunnerContext, nodes: &[String]) -> Result<Vec<RoundTrip>, String> {
    let measured = context.plane.measure_round_trips(nodes).await;
    let measured = measured.map_err(|error| format!("cannot measure round trips: {error:#}"))?;
    let round_trips = measured.into_iter().map(|(node, time)| RoundTrip {
        node,
        micros: u64::try_from(time.as_micros()).unwrap_or(u64::MAX),
    });
    Ok(round_trips.collect())
}
