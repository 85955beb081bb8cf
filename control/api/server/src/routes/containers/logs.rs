//! Logs of containers.
use crate::{
    api_version::ApiVersion,
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    params::Params,
    routes::{ok, ok_blocking},
    stream::{self, Prefix},
};
use axum::{
    Extension,
    body::Bytes,
    extract::{Path, State},
    http::Uri,
};
use chrono::{DateTime, SecondsFormat, Utc};
use futures_util::{Stream, StreamExt};
use serde_json::json;
use shoal_containers::{LogEntry, LogOptions, RuntimeError, Stream as Origin};
use shoal_model::{
    Timestamp,
    api::{EndedTask, EndedTasks},
};

pub(super) async fn logs(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    params: Params,
) -> Answer {
    let tty = ctx.runtime.inspect(&id)?.spec.tty;
    let (options, prefix) = options(&params)?;
    let details = params.flag("details");
    let entries = ctx.runtime.logs(&id, options)?;
    let chunks = entries.map(move |entry| chunk(entry, prefix, details, !tty));
    Ok(stream::streaming(version.stream_type(tty), chunks))
}

/// This node's ended tasks of a service, by its name. With `all=1`, those of each node.
pub(super) async fn ended_tasks(
    State(ctx): State<ApiContext>,
    cluster: Option<Extension<Cluster>>,
    Path(service): Path<String>,
    uri: Uri,
    params: Params,
) -> Answer {
    if let Some(cluster) = cluster.filter(|_| params.flag("all")) {
        return Ok(ok(json!(cluster.all_in_time(uri.path()).await?)));
    }
    ok_blocking(move || {
        let tasks = ctx.runtime.ended_logs(&service).into_iter().map(|log| EndedTask {
            id: log.id,
            name: log.name,
            exit_code: log.exit_code,
            finished_at: log.finished_at.to_rfc3339_opts(SecondsFormat::AutoSi, true),
        });
        json!(EndedTasks { node: ctx.daemon.hostname.clone(), tasks: tasks.collect() })
    })
    .await
}

/// The log of one of them, by its container's id. It has frames, also if the task had a terminal.
pub(super) async fn of_ended_task(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    Path((service, id)): Path<(String, String)>,
    params: Params,
) -> Answer {
    let ((options, prefix), details) = (options(&params)?, params.flag("details"));
    let entries = ctx.runtime.ended_log(&service, &id, options);
    let entries = entries.ok_or_else(|| ApiError::not_found("no such log"))?;
    Ok(stream::streaming(
        version.stream_type(false),
        entries.map(move |it| chunk(it, prefix, details, true)),
    ))
}

fn options(params: &Params) -> Result<(LogOptions, Prefix), ApiError> {
    let (wanted, prefix) = stream::log_options(params)?;
    let time = |t: Timestamp| DateTime::<Utc>::from_timestamp_nanos(t.0);
    let options = LogOptions {
        stdout: wanted.stdout,
        stderr: wanted.stderr,
        since: wanted.since.map(time),
        until: stream::time_param(params, "until")?.map(time),
        tail: wanted.tail.map(|n| usize::try_from(n).unwrap_or(usize::MAX)),
        follow: wanted.follow,
    };
    Ok((options, prefix))
}

/// What a container has logged so far, for a client that attaches.
pub(super) fn past(
    ctx: &ApiContext,
    id: &str,
    (stdout, stderr): (bool, bool),
    framed: bool,
) -> Result<impl Stream<Item = Bytes> + Send + use<>, ApiError> {
    let options = LogOptions { stdout, stderr, ..LogOptions::default() };
    let entries = ctx.runtime.logs(id, options)?;
    let prefix = Prefix { timestamps: false };
    Ok(entries.map(move |entry| chunk(entry, prefix, false, framed)))
}

fn chunk(
    entry: Result<LogEntry, RuntimeError>,
    prefix: Prefix,
    details: bool,
    framed: bool,
) -> Bytes {
    match entry {
        Ok(entry) => {
            let at = Timestamp(entry.time.timestamp_nanos_opt().unwrap_or(0));
            let details = details.then(|| stream::details(&entry.attributes));
            let text = prefix.put(at, details.as_deref(), &entry.line);
            match framed {
                true => stream::frame(entry.stream == Origin::Stderr, &text),
                false => text.into(),
            }
        }
        Err(e) => stream::error_frame(&e.to_string()),
    }
}
