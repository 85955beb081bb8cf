//! What a feature in `control/features` needs to add routes to the API.
pub use crate::{
    cluster::Cluster,
    context::{Access, FeatureRoute, Listing},
    error::{Answer, ApiError},
    fence::lease_in,
    gate::table::needs_admin,
    params::{Params, bytes as read_bytes},
    routes::{
        nodes::id as node_id,
        ok,
        volume_archives::{FromClient, ToClient, send, unpack},
    },
};

use crate::{context::ApiContext, convert, limits::Limits, server::Peer};
use axum::{
    body::Body,
    extract::{FromRequestParts, State},
    http::{header, request::Parts},
    response::{IntoResponse, Response},
};
use serde::de::DeserializeOwned;
use shoal_common::boxed;
use shoal_model::{ControlCall, access::Permit, docker, stacks::Author};
use std::{convert::Infallible, sync::Arc};

/// The extractor that gives a handler its context.
pub type Ctx = State<ApiContext>;

/// The extractor for who has sent a request.
pub struct Caller(pub Author);

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Caller, Infallible> {
        let limits = Limits::from_request_parts(parts, state).await?;
        let name = if let Some(token) = parts.extensions.get::<Arc<Permit>>() {
            format!("token:{}", token.name)
        } else if let Some(peer) = parts.extensions.get::<Arc<Peer>>() {
            peer.user.clone()
        } else {
            "another manager".to_owned()
        };
        Ok(Caller(Author { name, permit: limits.0.as_deref().cloned() }))
    }
}

/// Whether the service with this specification's name already has that specification.
pub fn changes_nothing(state: &shoal_model::State, spec: &docker::ServiceSpec) -> bool {
    let present = spec.name.as_deref().and_then(|name| state.service_named(name));
    present.is_some_and(|present| {
        convert::canonical::specification(spec.clone()).is_ok_and(|spec| {
            convert::preview::preview(state, &present.spec, spec).fields.is_empty()
        })
    })
}

/// Sends a call to the leader, and responds with the leader's JSON.
#[boxed]
pub async fn call_leader(ctx: &ApiContext, call: ControlCall) -> Answer {
    Ok(json_response(ctx.swarm.call(call).await?))
}

/// Reads a JSON body. The error omits the parser's message, which might quote a secret.
pub async fn read_json<T: DeserializeOwned>(body: Body) -> Result<T, ApiError> {
    serde_json::from_slice(&read_bytes(body).await?).map_err(|error| {
        ApiError::bad(format!("the body is not the expected JSON, at column {}", error.column()))
    })
}

/// A response with this JSON.
pub fn json_response(json: String) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], json).into_response()
}
