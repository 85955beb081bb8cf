//! Files of containers: copies in both directions, changes, export.
use super::{done, methods::get, ok_blocking};
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    params::Params,
};
use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    http::{StatusCode, header},
    response::IntoResponse,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use chrono::SecondsFormat;
use futures_util::StreamExt;
use serde_json::{Value, json};
use shoal_containers::{Change, ExtractOptions, PathStat};
use std::collections::BTreeMap;
use tokio::io::{AsyncWriteExt, duplex};

/// Bytes of an uploaded tar that wait for the disk.
const UPLOAD_BUFFER: usize = 256 << 10;
/// Header with information about the copied file.
const PATH_STAT: &str = "X-Docker-Container-Path-Stat";

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/containers/{id}/archive", get(download).head(stat).put(upload))
        .route("/containers/{id}/changes", get(changes))
        .route("/containers/{id}/export", get(export))
}

/// The path in the container.
fn path_of(params: &Params) -> Result<&str, ApiError> {
    params.get("path").ok_or_else(|| ApiError::bad("bad parameter: path cannot be empty"))
}

/// The value of [`PATH_STAT`].
fn encoded(stat: &PathStat) -> String {
    let json = json!({
        "name": stat.name,
        "size": stat.size,
        "mode": stat.mode,
        "mtime": stat.mtime.to_rfc3339_opts(SecondsFormat::AutoSi, true),
        "linkTarget": stat.link_target,
    });
    STANDARD.encode(json.to_string())
}

async fn stat(State(ctx): State<ApiContext>, Path(id): Path<String>, params: Params) -> Answer {
    let stat = ctx.runtime.stat_path(&id, path_of(&params)?).await?;
    Ok((StatusCode::OK, [(PATH_STAT, encoded(&stat))]).into_response())
}

async fn download(State(ctx): State<ApiContext>, Path(id): Path<String>, params: Params) -> Answer {
    let (stat, tar) = ctx.runtime.archive(&id, path_of(&params)?).await?;
    ctx.runtime.publish(&id, "archive-path", BTreeMap::new());
    let kind = [(header::CONTENT_TYPE, "application/x-tar")];
    Ok((StatusCode::OK, [(PATH_STAT, encoded(&stat))], kind, Body::from_stream(tar))
        .into_response())
}

async fn upload(
    State(ctx): State<ApiContext>,
    Path(id): Path<String>,
    params: Params,
    body: Body,
) -> Answer {
    let options = ExtractOptions {
        no_overwrite_dir_non_dir: params.flag("noOverwriteDirNonDir"),
        copy_uid_gid: params.flag("copyUIDGID"),
    };
    let (mut to, tar) = duplex(UPLOAD_BUFFER);
    let extract = async {
        let path = path_of(&params)?;
        ctx.runtime.extract(&id, path, tar, options).await?;
        ctx.runtime.publish(&id, "extract-to-dir", BTreeMap::new());
        Ok::<(), ApiError>(())
    };
    let feed = async move {
        let mut chunks = body.into_data_stream();
        while let Some(Ok(chunk)) = chunks.next().await {
            // Fails after an error. The rest is read all the same: a client that is still writing
            // would not see the response.
            let _ = to.write_all(&chunk).await;
        }
    };
    let (extracted, ()) = tokio::join!(extract, feed);
    extracted.map(|()| done())
}

async fn changes(State(ctx): State<ApiContext>, Path(id): Path<String>) -> Answer {
    let changes = ctx.runtime.changes(&id).await?;
    // As in Docker, an empty list is null.
    ok_blocking(move || match changes.as_slice() {
        [] => Value::Null,
        changes => changes.iter().map(shown).collect(),
    })
    .await
}

fn shown(change: &Change) -> Value {
    // Names of files need not be UTF-8.
    json!({ "Path": change.path.to_string_lossy(), "Kind": change.kind as u8 })
}

async fn export(State(ctx): State<ApiContext>, Path(id): Path<String>) -> Answer {
    let tar = ctx.runtime.export(&id).await?;
    ctx.runtime.publish(&id, "export", BTreeMap::new());
    let kind = [(header::CONTENT_TYPE, "application/octet-stream")];
    Ok((StatusCode::OK, kind, Body::from_stream(tar)).into_response())
}
