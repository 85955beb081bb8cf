//! Deletes a stack's volumes on all nodes, as far as the leader allows it.
use super::{methods::post, ok};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    params,
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Request, State},
    http::{StatusCode, header::USER_AGENT},
};
use serde_json::json;
use shoal_common::Backoff;
use shoal_model::{
    ControlCall, VolumeCall,
    data::{CopyPlace, DataId, Deletion, DeletionRequest, Kept},
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a node may take to remove the ended tasks' containers, or to report a deletion.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node may take to delete the files.
const DELETE_TIMEOUT: Duration = Duration::from_secs(3_600);
const FIRST_DELAY: Duration = Duration::from_millis(20);
const MAX_DELAY: Duration = Duration::from_millis(500);

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route("/shoal/volume-deletions", post(delete))
}

async fn delete(
    State(ctx): State<ApiContext>,
    cluster: Option<Extension<Cluster>>,
    body: Body,
) -> Answer {
    let request: DeletionRequest = serde_json::from_slice(&params::bytes(body).await?)
        .map_err(|error| ApiError::bad(format!("invalid request: {error}")))?;
    let verdict = ctx.swarm.call(ControlCall::Volume(VolumeCall::Release(request))).await?;
    let mut deletions: Vec<Deletion> =
        serde_json::from_str(&verdict).map_err(|error| ApiError::internal(error.to_string()))?;
    let cluster =
        cluster.ok_or_else(|| ApiError::internal("this daemon cannot reach other nodes"))?;
    for deletion in deletions.iter_mut().filter(|deletion| deletion.kept.is_none()) {
        for copy in &deletion.copies {
            if let Err(error) = delete_copy(&ctx, &cluster, &deletion.volume, copy).await {
                let cause = format!("{} has not deleted it: {}", copy.hostname, error.message);
                deletion.kept = Some(Kept::Failed(cause));
                break;
            }
        }
    }
    for deletion in deletions.iter_mut().filter(|deletion| deletion.kept.is_none()) {
        deletion.kept = await_reports(&ctx, deletion).await?;
    }
    Ok(ok(json!(deletions)))
}

async fn delete_copy(
    ctx: &ApiContext,
    cluster: &Cluster,
    volume: &DataId,
    copy: &CopyPlace,
) -> Result<(), ApiError> {
    let node = ctx.read(|state| state.nodes.get(&*copy.node.0).cloned())?;
    let node = node.ok_or_else(|| ApiError::not_found("the node was removed"))?;
    let began = Instant::now();
    let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
    loop {
        // A node protects project files from Docker's client, and a volume's name needs no escaping.
        let request = Request::delete(format!("/shoal/volumes/{volume}"))
            .header(USER_AGENT, "shoal/manager")
            .body(Body::empty())
            .map_err(|error| ApiError::bad(error.to_string()))?;
        match cluster.send_to(&node, request, DELETE_TIMEOUT).await {
            Err(error)
                if error.status == StatusCode::CONFLICT && began.elapsed() < NODE_TIMEOUT =>
            {
                sleep(backoff.advance()).await;
            }
            // If the route is missing instead, the node continues to report the volume.
            Err(error) if error.status == StatusCode::NOT_FOUND => return Ok(()),
            response => return response.map(drop),
        }
    }
}

/// Until the managers know of a deletion, the next deployment would wait for the volume's data.
async fn await_reports(ctx: &ApiContext, deletion: &Deletion) -> Result<Option<Kept>, ApiError> {
    let began = Instant::now();
    let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
    loop {
        ctx.swarm.catch_up().await?;
        let holder = ctx.read(|state| {
            deletion.copies.iter().find(|copy| {
                let node = state.nodes.get(&*copy.node.0);
                let description = node.and_then(|node| node.description.as_ref());
                description.is_some_and(|description| {
                    description.volumes.iter().any(|name| *name == *deletion.volume)
                })
            })
        })?;
        let Some(holder) = holder else { return Ok(None) };
        if began.elapsed() > NODE_TIMEOUT {
            return Ok(Some(Kept::Failed(format!("{} still lists it", holder.hostname))));
        }
        sleep(backoff.advance()).await;
    }
}
