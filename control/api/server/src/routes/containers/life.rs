//! Starts, stops, changes and removes containers.
use super::{no_content, ok};
use crate::{
    api_version::ApiVersion,
    context::ApiContext,
    error::{Answer, ApiError},
    params::{self, Params},
};
use axum::{
    Extension,
    body::Body,
    extract::{Path, State},
    http::StatusCode,
    response::IntoResponse,
};
use serde_json::json;
use shoal_containers::parse_signal;
use shoal_model::docker;
use std::time::Duration;

/// First API version in which `stop` and `restart` have `signal`.
const HAS_SIGNAL: ApiVersion = ApiVersion(1, 42);
/// First API version in which the limit of processes can be updated.
const HAS_PIDS_LIMIT: ApiVersion = ApiVersion(1, 40);
/// In Docker a negative time means no limit. A year is as good.
const NO_LIMIT: Duration = Duration::from_secs(365 * 86_400);

pub(super) async fn start(
    State(ctx): State<ApiContext>,
    Path(id): Path<String>,
    params: Params,
) -> Answer {
    if params.get("checkpoint").is_some() {
        return Err(ApiError::unsupported("starting from a checkpoint (checkpoint) is"));
    }
    ctx.containers.start(&id).await?;
    Ok(no_content())
}

/// How to stop a container: the time until it is killed, and the signal; default: its own.
fn stop_options(
    params: &Params,
    version: ApiVersion,
) -> Result<(Option<Duration>, Option<i32>), ApiError> {
    let grace = params.number::<i64>("t")?;
    let grace = grace.map(|seconds| u64::try_from(seconds).map_or(NO_LIMIT, Duration::from_secs));
    let name = params.get("signal").filter(|_| version >= HAS_SIGNAL);
    Ok((grace, name.map(signal).transpose()?))
}

fn signal(name: &str) -> Result<i32, ApiError> {
    parse_signal(name).ok_or_else(|| ApiError::bad(format!("invalid signal: {name}")))
}

pub(super) async fn stop(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    params: Params,
) -> Answer {
    let (grace, signal) = stop_options(&params, version)?;
    ctx.containers.stop(&id, grace, signal).await?;
    Ok(no_content())
}

pub(super) async fn restart(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    params: Params,
) -> Answer {
    let (grace, signal) = stop_options(&params, version)?;
    ctx.containers.restart(&id, grace, signal).await?;
    Ok(no_content())
}

pub(super) async fn kill(
    State(ctx): State<ApiContext>,
    Path(id): Path<String>,
    params: Params,
) -> Answer {
    let killed = match signal(params.get("signal").unwrap_or("KILL")) {
        Ok(signal) => ctx.containers.kill(&id, signal).await.map_err(ApiError::from),
        Err(e) => Err(e),
    };
    killed.map_err(|e| {
        ApiError::new(e.status, format!("cannot kill container: {id}: {}", e.message))
    })?;
    Ok(no_content())
}

pub(super) async fn pause(State(ctx): State<ApiContext>, Path(id): Path<String>) -> Answer {
    ctx.runtime.pause(&id).await?;
    Ok(no_content())
}

pub(super) async fn unpause(State(ctx): State<ApiContext>, Path(id): Path<String>) -> Answer {
    ctx.runtime.unpause(&id).await?;
    Ok(no_content())
}

pub(super) async fn rename(
    State(ctx): State<ApiContext>,
    Path(id): Path<String>,
    params: Params,
) -> Answer {
    ctx.containers.rename(&id, params.get("name").unwrap_or_default()).await?;
    Ok(no_content())
}

pub(super) async fn update(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    body: Body,
) -> Answer {
    let mut request: docker::ContainerUpdateBody = params::json(body).await?;
    // 0 and −1 remove the limit; a missing one stays. Older clients send 0 for a missing one.
    request.pids_limit =
        request.pids_limit.filter(|_| version >= HAS_PIDS_LIMIT).map(|limit| limit.max(0));
    let warnings = ctx.containers.update(&id, request).await?;
    Ok(ok(json!({ "Warnings": warnings })))
}

pub(super) async fn resize(
    State(ctx): State<ApiContext>,
    Path(id): Path<String>,
    params: Params,
) -> Answer {
    let (rows, columns) = params.terminal_size()?;
    ctx.runtime.resize(&id, rows, columns).await?;
    Ok(StatusCode::OK.into_response())
}

/// Removes a link of a container (`docker rm --link web/db`).
pub(super) async fn remove_link(
    State(ctx): State<ApiContext>,
    Path((id, alias)): Path<(String, String)>,
    params: Params,
) -> Answer {
    if !params.flag("link") {
        return Err(ApiError::not_found(format!("No such container: {id}/{alias}")));
    }
    ctx.containers.remove_link(&id, &alias).await?;
    Ok(no_content())
}

pub(super) async fn remove(
    State(ctx): State<ApiContext>,
    Path(id): Path<String>,
    params: Params,
) -> Answer {
    if params.flag("link") {
        ctx.runtime.inspect(&id)?;
        let refusal = "Conflict, cannot remove the default link name of the container";
        return Err(ApiError::conflict(refusal));
    }
    ctx.containers.remove(&id, params.flag("force"), params.flag("v")).await?;
    Ok(no_content())
}
