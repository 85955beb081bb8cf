//! The list of a volume's copies, and the recovery from one of them. Not part of Docker's API.
use super::{
    methods::{get, post},
    no_content, ok,
};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    params::{self, Params},
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, State},
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_common::spawn_blocking;
use shoal_decisions::copies::{self, Measured};
use shoal_model::{
    ControlCall, Timestamp,
    backups::{BackupCall, Snapshot},
    copies::{CopyKind, CopyList, Recovery},
    standby::StandbyCall,
};
use shoal_volumes::VolumeError;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::SystemTime,
};

type Nodes = Option<Extension<Cluster>>;

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/copies", get(list))
        .route("/shoal/copies/{volume}/recovery", get(recovery))
        .route("/shoal/copies/{volume}/unprotect", post(unprotect))
        .route("/shoal/volumes/reinstate", post(reinstate))
}

/// With `size=1` the nodes are asked for sizes and times.
async fn list(State(ctx): State<ApiContext>, nodes: Nodes, params: Params) -> Answer {
    let mut list = from_leader(&ctx, params.get("name").filter(|name| !name.is_empty())).await?;
    if params.flag("size") {
        measure(&ctx, nodes, &mut list).await?;
    }
    copies::allow_for_wrong_clocks(&mut list, SystemTime::now().into());
    Ok(ok(json!(list)))
}

async fn recovery(
    State(ctx): State<ApiContext>,
    nodes: Nodes,
    Path(volume): Path<String>,
    params: Params,
) -> Answer {
    let mut list = from_leader(&ctx, Some(&volume)).await?;
    let mut warnings = measure(&ctx, nodes, &mut list).await?;
    if ctx.read(shoal_decisions::backups::settings)?.is_some() {
        let call = ControlCall::Backup(BackupCall::Snapshots(volume.clone()));
        let snapshots: Option<Vec<Snapshot>> = match ctx.swarm.call(call).await {
            Ok(json) => Some(parsed(&json)?),
            Err(error) => {
                warnings.push(format!("the snapshots cannot be listed: {}", error.message));
                None
            }
        };
        ctx.read(|state| copies::add_snapshots(state, &mut list, snapshots.as_deref()))?;
    }
    copies::allow_for_wrong_clocks(&mut list, SystemTime::now().into());
    let from = params.get("from").filter(|id| !id.is_empty());
    let planned = ctx.read(|state| copies::plan(state, &list, from))?;
    tracing::debug!(volume, from, ?planned, "planned a recovery");
    let error = planned.as_ref().err().map(ToString::to_string);
    Ok(ok(json!(Recovery { list, warnings, plan: planned.ok().flatten(), error })))
}

async fn from_leader(ctx: &ApiContext, volume: Option<&str>) -> Result<CopyList, ApiError> {
    let call = ControlCall::Standby(StandbyCall::Copies(volume.map(str::to_owned)));
    let json = ctx.swarm.call(call).await?;
    ctx.swarm.catch_up().await?;
    parsed(&json)
}

fn parsed<T: DeserializeOwned>(json: &str) -> Result<T, ApiError> {
    serde_json::from_str(json).map_err(|error| ApiError::internal(error.to_string()))
}

/// Returns the errors of the nodes that did not respond.
async fn measure(
    ctx: &ApiContext,
    cluster: Nodes,
    list: &mut CopyList,
) -> Result<Vec<String>, ApiError> {
    let Some(cluster) = cluster else { return Ok(Vec::new()) };
    let wanted =
        list.copies.iter().filter(|it| it.unavailable.is_none() && it.kind != CopyKind::Standby);
    let ids = BTreeSet::from_iter(wanted.map(|copy| &copy.node_id));
    let nodes = ctx
        .read(|state| Vec::from_iter(ids.iter().filter_map(|id| state.nodes.get(*id)).cloned()))?;
    let responses = cluster.get_each(&nodes, "/system/df?type=volume&times=1").await;
    let mut by_node: BTreeMap<&str, BTreeMap<&str, &Value>> = BTreeMap::new();
    for (node, response) in nodes.iter().zip(&responses) {
        let volumes = response.iter().filter_map(|usage| usage["Volumes"].as_array()).flatten();
        let named = volumes.filter_map(|one| Some((one["Name"].as_str()?, &one["UsageData"])));
        by_node.insert(&node.id, named.collect());
    }
    ctx.read(|state| {
        copies::add_measurements(state, list, |copy| {
            measured(by_node.get(copy.node_id.as_str())?.get(copy.stored_as.as_str())?)
        });
    })?;
    Ok(responses.into_iter().filter_map(|response| Some(response.err()?.message)).collect())
}

fn measured(usage: &Value) -> Option<Measured> {
    let written = usage["WrittenNano"].as_i64().map(Timestamp);
    Some(Measured { size: usage["Size"].as_u64()?, written })
}

async fn unprotect(State(ctx): State<ApiContext>, Path(volume): Path<String>) -> Answer {
    ctx.swarm.call(ControlCall::Standby(StandbyCall::Unprotect(volume))).await?;
    Ok(no_content())
}

/// Gives kept volumes of this node their original names back, and lists what was kept in turn.
async fn reinstate(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let names: Vec<String> = params::json(body).await?;
    let volumes = ctx.runtime.volumes().clone();
    let replaced = spawn_blocking(move || -> Result<Vec<String>, VolumeError> {
        names.iter().try_for_each(|kept| volumes.check_reinstatable(kept).map(drop))?;
        names.iter().filter_map(|kept| volumes.reinstate(kept).transpose()).collect()
    });
    Ok(ok(json!(replaced.await??)))
}
