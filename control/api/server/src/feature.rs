//! What a feature in `control/features` needs to add routes to the API.
pub use crate::{
    cluster::Cluster,
    context::{Access, FeatureRoute, Listing},
    error::{Answer, ApiError},
    gate::table::needs_admin,
    params::{Params, bytes as read_bytes},
    routes::{
        nodes::id as node_id,
        ok,
        volume_archives::{FromClient, ToClient, send, unpack},
    },
};

use crate::context::ApiContext;
use axum::{
    body::Body,
    extract::State,
    http::header,
    response::{IntoResponse, Response},
};
use serde::de::DeserializeOwned;
use shoal_common::boxed;
use shoal_model::{ControlCall, Node};

/// The extractor that gives a handler its context.
pub type Ctx = State<ApiContext>;

/// Sends a call to the leader, and responds with the leader's JSON.
#[boxed]
pub async fn call_leader(ctx: &ApiContext, call: ControlCall) -> Answer {
    if leader_lacks_features(ctx)? {
        return Err(ApiError::bad("the leader has an earlier version: upgrade all managers first"));
    }
    Ok(json_response(ctx.swarm.call(call).await?))
}

/// Like [`call_leader`], for a list. The response is `empty` if the leader predates the feature.
#[boxed]
pub async fn list_from_leader(ctx: &ApiContext, call: ControlCall, empty: &str) -> Answer {
    if leader_lacks_features(ctx)? {
        return Ok(json_response(empty.to_owned()));
    }
    Ok(json_response(ctx.swarm.call(call).await?))
}

/// Reads a JSON body. The error omits the parser's message, which might quote a secret.
pub async fn read_json<T: DeserializeOwned>(body: Body) -> Result<T, ApiError> {
    serde_json::from_slice(&read_bytes(body).await?).map_err(|error| {
        ApiError::bad(format!("the body is not the expected JSON, at column {}", error.column()))
    })
}

/// Such a leader has none of the features' objects, and would not understand their calls.
fn leader_lacks_features(ctx: &ApiContext) -> Result<bool, ApiError> {
    let leader = ctx.swarm.info().leader.unwrap_or_default();
    let is_earlier =
        |node: &Node| node.description.as_ref().is_some_and(|said| !said.knows_failover);
    Ok(ctx.read(|state| state.nodes.get(&leader).is_some_and(is_earlier))?)
}

fn json_response(json: String) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], json).into_response()
}
