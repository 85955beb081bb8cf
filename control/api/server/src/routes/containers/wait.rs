//! Waits for the end or the removal of a container.
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    params::Params,
};
use axum::{
    body::{Body, Bytes},
    extract::{Path, State},
    http::{StatusCode, header},
    response::IntoResponse,
};
use futures_util::stream;
use serde_json::json;
use shoal_containers::WaitCondition;
use std::convert::Infallible;

/// Sends the headers at once, and the body when the condition is met: clients start the container
/// in between. So the condition is evaluated before the headers are sent.
pub(super) async fn wait(
    State(ctx): State<ApiContext>,
    Path(id): Path<String>,
    params: Params,
) -> Answer {
    let condition = match params.get("condition") {
        None | Some("not-running") => WaitCondition::NotRunning,
        Some("next-exit") => WaitCondition::NextExit,
        Some("removed") => WaitCondition::Removed,
        Some(other) => return Err(ApiError::bad(format!("invalid condition: \"{other}\""))),
    };
    let ended = ctx.runtime.wait_for(&id, condition)?;
    let body = stream::once(async move {
        // The reason of a failed start is the answer to that request. `Error` means that the
        // container could not be waited for.
        let answer = match ended.await {
            Ok(status) => json!({ "StatusCode": status.code }),
            Err(e) => json!({ "StatusCode": 255, "Error": { "Message": e.to_string() } }),
        };
        Ok::<_, Infallible>(Bytes::from(format!("{answer}\n")))
    });
    let json = [(header::CONTENT_TYPE, "application/json")];
    Ok((StatusCode::OK, json, Body::from_stream(body)).into_response())
}
