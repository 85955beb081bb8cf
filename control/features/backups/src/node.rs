//! The copies that this node holds while the leader saves or restores all data of a task. Not part
//! of Docker's API.
//!
//! A set lives as long as the response that opened it, so a leader that dies leaves nothing behind. A
//! resumable set also survives an outage, after which a download continues where it stopped.
mod rest;
mod sets;

use axum::{
    body::Body,
    extract::{Path, State},
    response::IntoResponse,
};
use futures_util::{StreamExt as _, stream};
use rest::{Received, Rest};
use serde_json::json;
use sets::{Lifetime, Sets};
use shoal_api::{
    ApiContext,
    feature::{Answer, ApiError, Params, ok, read_bytes, send, unpack},
};
use shoal_images::{in_own_thread, pack_exactly, unpack_exactly};
use shoal_model::backups::{Captured, Place};
use shoal_volumes::Incoming;
use std::{io, sync::Arc, time::Duration};

/// An empty line is sent this often, which shows whether the leader is still there.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// Further parts are rejected.
const MAX_PARTS: usize = 1_024;

static SETS: Sets<Incoming> = Sets::new();

fn failed(error: impl ToString) -> ApiError {
    ApiError::conflict(error.to_string())
}

fn index(params: &Params) -> Result<usize, ApiError> {
    let index = params.number("part")?.filter(|index| *index < MAX_PARTS);
    index.ok_or_else(|| ApiError::bad(format!("the parameter part must be below {MAX_PARTS}")))
}

async fn places(body: Body) -> Result<Vec<Place>, ApiError> {
    let bytes = read_bytes(body).await?;
    serde_json::from_slice(&bytes).map_err(|error| ApiError::bad(error.to_string()))
}

/// Copies the places in the body. The first line of the response has a report for each.
pub(crate) async fn open(
    State(ctx): State<ApiContext>,
    Path(name): Path<String>,
    params: Params,
    body: Body,
) -> Answer {
    let known = params.number("sequence")?.ok_or_else(|| ApiError::bad("sequence is missing"))?;
    let places = places(body).await?;
    let is_resumable = params.flag("resumable");
    let lifetime = if is_resumable { Lifetime::Resumable } else { Lifetime::WhileUsed };
    let set = SETS.open(&name, lifetime)?;
    let first = in_own_thread(move || {
        let _span = tracing::debug_span!("backup_capture", set = %name).entered();
        tracing::debug!(?places, "copying the data of a task");
        let captures =
            shoal_volume_copies::capture(&ctx.runtime, &places, known).map_err(failed)?;
        let mut reports = Vec::new();
        for (index, capture) in captures.into_iter().enumerate() {
            tracing::debug!(part = index, error = ?capture.report.error, "finished a part");
            capture.copy.map_or(Ok(()), |copy| SETS.add_part(&name, index, copy))?;
            reports.push(Captured { is_resumable, ..capture.report });
        }
        Ok::<_, ApiError>(format!("{}\n", json!(reports)))
    });
    let first = first.await?;
    let heartbeats = stream::unfold(set, |set| async {
        tokio::time::sleep(HEARTBEAT).await;
        Some(("\n".to_owned(), set))
    });
    let lines = stream::iter([first]).chain(heartbeats).map(io::Result::Ok);
    Ok(Body::from_stream(lines).into_response())
}

/// Sends the archive of a part. With `from`, it leaves out so many bytes, whose CRC-32 is `crc`.
pub(crate) async fn download(Path(name): Path<String>, params: Params) -> Answer {
    let set = SETS.hold(&name)?;
    let copy = SETS.part(&name, index(&params)?)?;
    let received = match (params.number("from")?, params.number("crc")?) {
        (Some(bytes), Some(crc)) => Received { bytes, crc },
        (None, None) => Received::default(),
        _ => return Err(ApiError::bad("the parameters from and crc need each other")),
    };
    tracing::debug!(set = name, from = received.bytes, "sending a part");
    send(move |out| {
        let _set = set;
        let mut rest = Rest::new(out, received);
        pack_exactly(&copy.data(), &mut rest).and_then(|()| rest.finish()).map_err(failed)
    })
    .await
}

/// Deletes a set that the leader no longer needs.
pub(crate) async fn close(Path(name): Path<String>) -> Answer {
    SETS.close(&name);
    Ok(ok(json!({})))
}

pub(crate) async fn upload(
    State(ctx): State<ApiContext>,
    Path(name): Path<String>,
    params: Params,
    body: Body,
) -> Answer {
    let unpacked = unpack(body, move |tar| {
        let index = index(&params)?;
        let copy = ctx.runtime.volumes().temporary("restore")?;
        unpack_exactly(&copy.data(), tar).map_err(failed)?;
        SETS.add_part(&name, index, copy)
    });
    unpacked.await.map(|()| ok(json!({})))
}

/// Moves the uploaded parts to the places in the body.
pub(crate) async fn install(
    State(ctx): State<ApiContext>,
    Path(name): Path<String>,
    body: Body,
) -> Answer {
    let places = places(body).await?;
    let installed = in_own_thread(move || {
        let _span = tracing::debug_span!("backup_install", set = %name).entered();
        tracing::debug!(?places, "installing restored data");
        let parts = (0..places.len()).map(|index| SETS.part(&name, index));
        let parts = parts.collect::<Result<Vec<_>, _>>()?;
        let copies = Vec::from_iter(parts.iter().map(Arc::as_ref));
        shoal_volume_copies::install(&ctx.runtime, &places, &copies).map_err(failed)
    });
    Ok(ok(json!(installed.await?)))
}
