//! The volumes of all nodes, and their moves. Not part of Docker's API.
use super::{
    methods::{delete, get, post},
    nodes, ok,
};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    params::Params,
};
use axum::{
    Extension, Router,
    extract::{Path, State},
};
use serde_json::{Value, json};
use shoal_model::{ControlCall, MoveRequest, Node, VolumeCall, api::VolumeCopies};
use std::collections::BTreeMap;

/// Lowest bound on a move's bandwidth, bytes a second.
const MIN_BANDWIDTH: u64 = 64 << 10;

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/volume-copies", get(copies))
        .route("/shoal/volume-copies/{volume}/{node}", delete(remove_copy))
        .route("/shoal/volume-moves", get(moves))
        .route("/shoal/volume-moves/{volume}", post(begin).delete(cancel))
}

/// With `size=1` the nodes are asked for the sizes and times.
async fn copies(
    State(ctx): State<ApiContext>,
    cluster: Option<Extension<Cluster>>,
    params: Params,
) -> Answer {
    ctx.swarm.catch_up().await?;
    let (mut copies, mut warnings) = (ctx.read(shoal_decisions::volume_copies)?, Vec::new());
    if let Some(cluster) = cluster.filter(|_| params.flag("size")) {
        let has_some = |node: &&Node| node.description.iter().any(|said| !said.volumes.is_empty());
        let nodes =
            ctx.read(|state| Vec::from_iter(state.nodes.values().filter(has_some).cloned()))?;
        let answers = cluster.get_each(&nodes, "/system/df?type=volume&times=1").await;
        let mut usages = BTreeMap::new();
        for (node, answer) in nodes.iter().zip(&answers) {
            warnings.extend(answer.as_ref().err().map(|error| error.message.clone()));
            for one in answer.iter().filter_map(|usage| usage["Volumes"].as_array()).flatten() {
                usages.insert((&node.id, one["Name"].as_str()), &one["UsageData"]);
            }
        }
        for copy in &mut copies {
            let Some(&usage) = usages.get(&(&copy.node_id, Some(&*copy.name))) else { continue };
            let time = |key: &str| usage[key].as_str().map(str::to_owned);
            copy.size = usage["Size"].as_u64();
            (copy.created_at, copy.written_at) = (time("CreatedAt"), time("WrittenAt"));
        }
    }
    Ok(ok(json!(VolumeCopies { copies, warnings })))
}

async fn remove_copy(
    State(ctx): State<ApiContext>,
    Path((volume, node)): Path<(String, String)>,
) -> Answer {
    call(&ctx, VolumeCall::RemoveCopy { volume, node: nodes::id(&ctx, &node)? }).await
}

async fn moves(State(ctx): State<ApiContext>) -> Answer {
    call(&ctx, VolumeCall::Moves).await
}

async fn begin(
    State(ctx): State<ApiContext>,
    Path(volume): Path<String>,
    params: Params,
) -> Answer {
    ctx.swarm.catch_up().await?;
    let node =
        |key| params.get(key).filter(|n| !n.is_empty()).map(|n| nodes::id(&ctx, n)).transpose();
    let bandwidth = match params.get("bandwidth").map_or(Ok(0), str::parse) {
        Ok(bandwidth @ (0 | MIN_BANDWIDTH..)) => bandwidth,
        _ => return Err(ApiError::bad("the bandwidth is in bytes a second, and at least 64k")),
    };
    let request = MoveRequest { volume, from: node("from")?, to: node("to")?, bandwidth };
    call(&ctx, VolumeCall::Move(request)).await
}

async fn cancel(State(ctx): State<ApiContext>, Path(volume): Path<String>) -> Answer {
    call(&ctx, VolumeCall::Cancel(volume)).await
}

async fn call(ctx: &ApiContext, call: VolumeCall) -> Answer {
    let moves: serde_json::Result<Value> =
        serde_json::from_str(&ctx.swarm.call(ControlCall::Volume(call)).await?);
    Ok(ok(moves.map_err(|error| ApiError::internal(error.to_string()))?))
}
