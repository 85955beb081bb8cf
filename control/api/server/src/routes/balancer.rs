//! The load balancer of this node, for operators. These routes are not part of Docker's API.
use super::methods::get;
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    params::Params,
};
use axum::{
    Json, Router,
    body::{Body, Bytes},
    extract::{Path, State},
    http::{StatusCode, header},
    response::IntoResponse,
};
use futures_util::{StreamExt, future::ready};
use shoal_common::spawn_blocking;
use shoal_model::{Balancer, FlowFilter, FlowLine, TraceRequest};
use std::{io, str::FromStr};

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/flows", get(flows))
        .route("/shoal/balancer", get(balancer))
        .route("/shoal/balancer/{service}", get(service))
        .route("/shoal/trace", get(trace))
}

/// Streams flows from the response's header on, one JSON object per line.
async fn flows(State(ctx): State<ApiContext>, params: Params) -> Answer {
    let filter = FlowFilter {
        services: several(&params, "service")?,
        verdicts: several(&params, "verdict")?,
        ports: several(&params, "port")?,
        protocols: several(&params, "protocol")?,
    };
    let one_in = params.number("sample")?.unwrap_or(1);
    let flows = ctx.balancing.flows(one_in)?.filter(move |line| ready(filter.includes(line)));
    let body = Body::from_stream(flows.map(|flow| line(&flow)));
    Ok((StatusCode::OK, [(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

fn line(flow: &FlowLine) -> io::Result<Bytes> {
    let mut text = serde_json::to_vec(flow)?;
    text.push(b'\n');
    Ok(text.into())
}

/// Values of a parameter, separated by commas.
fn several<T: FromStr<Err: ToString>>(params: &Params, key: &str) -> Result<Vec<T>, ApiError> {
    let values = params.get(key).unwrap_or_default().split(',').map(str::trim);
    let values = values.filter(|value| !value.is_empty()).map(|value| {
        let bad = |e: T::Err| {
            ApiError::bad(format!("invalid value {value:?} for {key}: {}", e.to_string()))
        };
        value.parse().map_err(bad)
    });
    values.collect()
}

async fn balancer(State(ctx): State<ApiContext>) -> Answer {
    Ok(Json(state(ctx).await?).into_response())
}

/// A service by name, id, or unique prefix of an id.
async fn service(State(ctx): State<ApiContext>, Path(wanted): Path<String>) -> Answer {
    let balancer = state(ctx).await?;
    let exact = balancer.services.iter().find(|s| s.name == wanted || s.id == wanted);
    let mut begins = balancer.services.iter().filter(|s| s.id.starts_with(&wanted));
    let found = match (exact, begins.next(), begins.next()) {
        (Some(service), ..) | (None, Some(service), None) => service,
        (None, None, _) => {
            return Err(ApiError::not_found(format!(
                "{} balances no service {wanted}: a node knows services with published \
                 ports, and those on the networks of its own tasks; ask a node that runs a task on a \
                 network of the service",
                balancer.node
            )));
        }
        (None, Some(_), Some(_)) => {
            return Err(ApiError::bad(format!(
                "service {wanted} is ambiguous: several ids begin with it"
            )));
        }
    };
    Ok(Json(found).into_response())
}

async fn state(ctx: ApiContext) -> Result<Balancer, ApiError> {
    Ok(spawn_blocking(move || ctx.balancing.balancer()).await??)
}

/// Traces a connection.
async fn trace(State(ctx): State<ApiContext>, params: Params) -> Answer {
    let end = |key: &str| match params.get(key) {
        Some(end) if !end.is_empty() => Ok(end.to_owned()),
        _ => Err(ApiError::bad(format!("the parameter {key} is missing"))),
    };
    let protocol = params.get("protocol").unwrap_or("tcp").parse().map_err(ApiError::bad)?;
    let question = TraceRequest {
        from: end("from")?,
        to: end("to")?,
        protocol,
        established: params.flag("established"),
    };
    let answer = spawn_blocking(move || ctx.balancing.trace(&question)).await??;
    Ok(Json(answer).into_response())
}
