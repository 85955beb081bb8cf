//! What containers use of the host: statistics, processes and disk space.
use super::{methods::get, ok};
use crate::{
    api_version::{ApiVersion, DOCKER_29},
    context::ApiContext,
    convert::stats::stats as convert_stats,
    error::{Answer, ApiError},
    params::Params,
    stream,
};
use axum::{
    Extension, Router,
    body::Bytes,
    extract::{Path, State},
};
use futures_util::stream::unfold;
use serde_json::{Value, json};
use shoal_containers::{RuntimeError, Stats};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::sleep;

/// Interval of statistics (Docker's). Clients show an error after two seconds without any.
const INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/containers/{id}/stats", get(stats))
        .route("/containers/{id}/top", get(top))
}

async fn stats(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    params: Params,
) -> Answer {
    let container = ctx.runtime.inspect(&id)?;
    let streams = params.all("stream").next().is_none() || params.flag("stream");
    let one_shot = version >= ApiVersion(1, 41) && params.flag("one-shot");
    if streams && one_shot {
        return Err(ApiError::bad("cannot have stream=true and one-shot=true"));
    }
    if streams {
        return Ok(follow(ctx, container.id, version));
    }
    let (mut before, mut now) = (Stats::default(), read(&ctx, &container.id).await?);
    if !one_shot && now != before {
        before = now;
        sleep(INTERVAL).await;
        now = read(&ctx, &container.id).await?;
    }
    Ok(ok(convert(&container.id, &container.name, &now, &before, version)))
}

/// Sends statistics every second until the container is removed.
fn follow(ctx: ApiContext, id: String, version: ApiVersion) -> axum::response::Response {
    let start = (ctx, id, Stats::default(), Duration::ZERO);
    let lines = unfold(start, move |(ctx, id, before, pause)| async move {
        sleep(pause).await;
        let name = ctx.runtime.inspect(&id).ok()?.name;
        let now = read(&ctx, &id).await.ok()?;
        let line = format!("{}\n", convert(&id, &name, &now, &before, version));
        Some((Bytes::from(line), (ctx, id, now, INTERVAL)))
    });
    stream::streaming("application/json", lines)
}

fn convert(id: &str, name: &str, now: &Stats, before: &Stats, version: ApiVersion) -> Value {
    let mut shown = convert_stats(id, name, now, before);
    if version >= DOCKER_29 {
        shown["os_type"] = "linux".into();
    }
    shown
}

/// Statistics of a container; empty if it does not run.
async fn read(ctx: &ApiContext, id: &str) -> Result<Stats, ApiError> {
    match ctx.runtime.stats(id).await {
        Err(RuntimeError::NotRunning { .. }) => Ok(Stats::default()),
        other => Ok(other?),
    }
}

async fn top(State(ctx): State<ApiContext>, Path(id): Path<String>, params: Params) -> Answer {
    let top = ctx.runtime.top(&id, params.get("ps_args").unwrap_or_default()).await?;
    ctx.runtime.publish(&id, "top", BTreeMap::new());
    Ok(ok(json!({ "Titles": top.titles, "Processes": top.processes })))
}
