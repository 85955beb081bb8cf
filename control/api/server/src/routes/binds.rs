//! What `stack deploy` asks of a manager for its bind mounts. Not part of Docker's API.
mod engines;
mod files;
mod node;
mod survey;
mod takeover;

pub(super) use takeover::check_removal;

use super::{done, methods::post};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    params,
};
use axum::{Extension, Router, body::Body, extract::State, http::StatusCode};
use serde::de::DeserializeOwned;
use serde_json::json;
use shoal_bind_mounts::{KeepPath, NodeId};
use shoal_common::clean_path;
use shoal_model::{ControlCall, Node, data::DataId};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time for a node to look at its paths or to record one.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/binds/survey", post(survey::survey))
        .route("/shoal/binds/keep", post(keep))
        .route("/shoal/binds/seed-preview", post(files::seeded_volume))
        .route("/shoal/binds/seed-settle", post(files::seeded_volume))
        .route("/shoal/binds/path-preview", post(files::path_preview))
        .route("/shoal/binds/image-preview", post(files::image_preview))
        .route(node::SEED_SETTLE, post(node::seed_settle))
        .route(node::PATH_PREVIEW, post(node::path_preview))
        .route("/shoal/binds/takeover", post(takeover::forward))
        .route(takeover::STEP, post(takeover::step))
        .route(engines::REPORT, post(engines::report))
        .route(node::REPORT, post(node::report))
        .route(node::KEEP, post(node::keep))
        .route(node::SEED_PREVIEW, post(node::seed_preview))
}

async fn read<T: DeserializeOwned>(body: Body) -> Result<T, ApiError> {
    let parsed = serde_json::from_slice(&params::bytes(body).await?);
    parsed.map_err(|error| ApiError::bad(format!("invalid JSON: {error}")))
}

fn find_node(ctx: &ApiContext, id: &str) -> Result<Node, ApiError> {
    let node = ctx.read(|state| state.nodes.get(id).cloned())?;
    node.ok_or_else(|| ApiError::not_found(format!("node {id} not found")))
}

async fn keep(State(ctx): State<ApiContext>, cluster: Extension<Cluster>, body: Body) -> Answer {
    let request: KeepPath = read(body).await?;
    record(&ctx, &cluster, &request).await?;
    if request.choose {
        let call = ControlCall::ChooseVolume { name: request.path, node: Some(request.node.0) };
        ctx.swarm.call(call).await?;
    }
    Ok(done())
}

/// For `volume use`: a node only reports a host path once it was told of it. Returns the clean name.
pub(super) async fn record_if_path(
    ctx: &ApiContext,
    cluster: Option<&Cluster>,
    name: String,
    node: &str,
) -> Result<String, ApiError> {
    let Some(cluster) = cluster.filter(|_| DataId::parse(&name).host_path().is_some()) else {
        return Ok(name);
    };
    let node = NodeId(node.to_owned());
    let request = KeepPath { path: clean_path(&name), node, ..KeepPath::default() };
    record(ctx, cluster, &request).await?;
    Ok(request.path)
}

/// Returns when the cluster's state shows that the node has the path.
async fn record(ctx: &ApiContext, cluster: &Cluster, request: &KeepPath) -> Result<(), ApiError> {
    let node = find_node(ctx, &request.node.0)?;
    cluster.post_at(&node, node::KEEP, json!(request).to_string().into(), NODE_TIMEOUT).await?;
    let deadline = Instant::now() + NODE_TIMEOUT;
    while !find_node(ctx, &node.id)?.has_volume(&request.path) {
        if Instant::now() > deadline {
            let text =
                format!("{} has not reported {} to the leader", node.hostname(), request.path);
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
