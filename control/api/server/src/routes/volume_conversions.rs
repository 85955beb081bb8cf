//! Converts data into a named volume. Not part of Docker's API.
//!
//! The manager that gets the request directs the conversion, and completes it if the client leaves.
//! If that manager ends, the tasks wait until the request is repeated.
use super::{methods::post, nodes, ok};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    params,
};
use axum::{Extension, Router, body::Body, extract::State};
use serde::de::DeserializeOwned;
use serde_json::json;
use shoal_common::{spawn_blocking, spawn_to_end};
use shoal_decisions::conversion::{self, occupants};
use shoal_model::{
    ControlCall, Node, NodeState, Timestamp, VolumeCall,
    data::{Conversion, ConversionStep, ConvertRequest, Converted, NodeId},
};
use std::time::Duration;
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

const NODE_PART: &str = "/shoal/node-conversions";
/// The time for the source's tasks to stop, and for the node to report the volume.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
const COPY_TIMEOUT: Duration = Duration::from_secs(86_400);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A repeated request waits for the first one instead of copying everything again.
static TURN: Mutex<()> = Mutex::const_new(());

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route("/shoal/volume-conversions", post(convert)).route(NODE_PART, post(copy))
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(json).map_err(|error| ApiError::bad(format!("invalid JSON: {error}")))
}

async fn convert(
    State(ctx): State<ApiContext>,
    Extension(cluster): Extension<Cluster>,
    body: Body,
) -> Answer {
    let mut request: ConvertRequest = parse(&params::bytes(body).await?)?;
    shoal_volumes::check_name(&request.volume)?;
    ctx.swarm.catch_up().await?;
    request.node = request.node.map(|node| nodes::id(&ctx, &node.0).map(NodeId)).transpose()?;
    let lead = format!("cannot convert {} into volume {}", request.source, request.volume);
    match spawn_to_end(async move { direct(&ctx, &cluster, request).await }).await? {
        Ok(converted) => Ok(ok(json!(converted))),
        Err(error) => Err(ApiError::conflict(format!("{lead}: {}", error.message))),
    }
}

async fn direct(
    ctx: &ApiContext,
    cluster: &Cluster,
    request: ConvertRequest,
) -> Result<Converted, ApiError> {
    let _turn = TURN.lock().await;
    let begin = ConversionStep::Begin(request);
    // Released clients get 409 here, and the leader would respond with 400.
    let checked = ctx.read(|state| conversion::step(state, &begin, Timestamp::default()))?;
    checked.map_err(|error| ApiError::conflict(error.to_string()))?;
    let attempt = step(ctx, begin).await?;
    if attempt.is_finished {
        let node =
            ctx.read(|state| Some(state.nodes.get(&attempt.node.0)?.hostname().to_owned()))?;
        let node = node.unwrap_or_else(|| "a removed node".to_owned());
        return Ok(Converted {
            node,
            services: attempt.services,
            replaced: None,
            was_finished: true,
        });
    }
    let cause = match copy_and_finish(ctx, cluster, &attempt).await {
        Ok(converted) => return Ok(converted),
        Err(error) => error.message,
    };
    tracing::warn!(source = attempt.source.as_str(), reason = cause, "a conversion has failed");
    let outcome = match step(ctx, ConversionStep::Cancel(attempt)).await {
        Ok(_) => "The source stays current",
        Err(_) => "Its tasks may wait until you repeat the command",
    };
    Err(ApiError::conflict(format!("{cause}. {outcome}")))
}

async fn copy_and_finish(
    ctx: &ApiContext,
    cluster: &Cluster,
    attempt: &Conversion,
) -> Result<Converted, ApiError> {
    ctx.swarm.catch_up().await?;
    let stopped =
        watch_node(ctx, attempt, |state, attempt, _| occupants(state, attempt).next().is_none());
    let stopped = timeout(WAIT_TIMEOUT, stopped).await;
    let node =
        stopped.map_err(|_| ApiError::conflict("its tasks have not stopped in 10 minutes"))??;
    let response = tokio::select! {
        response = cluster.post_at(&node, NODE_PART, json!(attempt).to_string().into(), COPY_TIMEOUT) => response?,
        Err(lost) = watch_node(ctx, attempt, |_, _, _| false) => return Err(lost),
    };
    let replaced = parse(&response)?;
    let reported = watch_node(ctx, attempt, |_, attempt, node| {
        let mut names = node.description.iter().flat_map(|description| &description.volumes);
        names.any(|name| name == attempt.volume.as_str()) || node.has_unreported_volumes()
    });
    let reported = timeout(WAIT_TIMEOUT, reported).await;
    reported.map_err(|_| ApiError::conflict("its node has not reported the volume"))??;
    let services = step(ctx, ConversionStep::Finish(attempt.clone())).await?.services;
    Ok(Converted { node: node.hostname().to_owned(), services, replaced, was_finished: false })
}

/// Returns the conversion's node once the condition holds, or fails once that node is lost.
async fn watch_node(
    ctx: &ApiContext,
    attempt: &Conversion,
    condition: fn(&shoal_model::State, &Conversion, &Node) -> bool,
) -> Result<Node, ApiError> {
    loop {
        let found = ctx.read(|state| match state.nodes.get(&attempt.node.0) {
            Some(node) if node.status.state != NodeState::Down => {
                Ok(condition(state, attempt, node).then(|| node.clone()))
            }
            _ => Err(ApiError::conflict("its node is down")),
        })??;
        match found {
            Some(node) => return Ok(node),
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

async fn step(ctx: &ApiContext, step: ConversionStep) -> Result<Conversion, ApiError> {
    let call = ControlCall::Volume(VolumeCall::Convert(Box::new(step)));
    parse(ctx.swarm.call(call).await?.as_bytes())
}

/// Responds with the name of the volume that has the target's former content, or with `null`.
async fn copy(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let Conversion { source, volume, .. } = parse(&params::bytes(body).await?)?;
    let copied = spawn_blocking(move || {
        // Only tasks have been stopped. The containers of Docker count here, too.
        let containers = shoal_engines::report(&ctx.runtime).containers;
        let mut running = containers.iter().filter(|container| container.is_running);
        if let Some(writer) = running.find(|container| container.writes(&source)) {
            let name = &writer.name;
            let program = writer.engine.program();
            return Err(ApiError::conflict(format!(
                "container {name} writes to {source}: run `{program} stop {name}` on its node first"
            )));
        }
        shoal_volume_copies::convert(&ctx.runtime, &source, &volume)
            .map_err(|error| ApiError::conflict(error.to_string()))
    });
    let replaced = copied.await??;
    Ok(ok(json!(replaced)))
}
