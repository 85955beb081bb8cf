//! The copies that this node holds while the leader saves or restores all data of a task. Not part
//! of Docker's API.
//!
//! A set lives as long as the response that opened it, so a leader that dies leaves nothing behind.
use axum::{
    body::Body,
    extract::{Path, State},
    response::IntoResponse,
};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use serde_json::json;
use shoal_api::{
    ApiContext,
    feature::{Answer, ApiError, Params, ok, read_bytes, send, unpack},
};
use shoal_common::spawn_blocking;
use shoal_images::{in_own_thread, pack_exactly, unpack_exactly};
use shoal_model::backups::Place;
use shoal_volumes::Incoming;
use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

/// An empty line is sent this often, which shows whether the leader is still there.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// Further sets and parts are rejected.
const MAX_SETS: usize = 32;
const MAX_PARTS: usize = 1_024;

type Parts = BTreeMap<usize, Arc<Incoming>>;

static SETS: Mutex<BTreeMap<String, Parts>> = Mutex::new(BTreeMap::new());

/// Deletes the set of this name when dropped.
struct OpenSet(String);

impl OpenSet {
    fn new(name: String) -> Result<OpenSet, ApiError> {
        let mut sets = SETS.lock();
        if sets.len() >= MAX_SETS || sets.contains_key(&name) {
            return Err(ApiError::conflict("too many backups and restores run on this node"));
        }
        sets.insert(name.clone(), Parts::new());
        Ok(OpenSet(name))
    }
}

impl Drop for OpenSet {
    fn drop(&mut self) {
        let parts = SETS.lock().remove(&self.0);
        spawn_blocking(move || drop(parts));
    }
}

fn gone() -> ApiError {
    ApiError::not_found("the node no longer has its temporary copy: try again")
}

fn failed(error: impl ToString) -> ApiError {
    ApiError::conflict(error.to_string())
}

fn part(set: &str, index: usize) -> Result<Arc<Incoming>, ApiError> {
    SETS.lock().get(set).and_then(|parts| parts.get(&index).cloned()).ok_or_else(gone)
}

fn add_part(set: &str, index: usize, copy: Incoming) -> Result<(), ApiError> {
    SETS.lock().get_mut(set).ok_or_else(gone)?.insert(index, Arc::new(copy));
    Ok(())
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
    let known = params.number("sequence")?;
    let places = places(body).await?;
    let set = OpenSet::new(name.clone())?;
    let first = in_own_thread(move || {
        let _span = tracing::debug_span!("backup_capture", set = %name).entered();
        tracing::debug!(?places, "copying the data of a task");
        let captures =
            shoal_volume_copies::capture(&ctx.runtime, &places, known).map_err(failed)?;
        let mut reports = Vec::new();
        for (index, capture) in captures.into_iter().enumerate() {
            tracing::debug!(part = index, error = ?capture.report.error, "finished a part");
            capture.copy.map_or(Ok(()), |copy| add_part(&name, index, copy))?;
            reports.push(capture.report);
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

pub(crate) async fn download(Path(name): Path<String>, params: Params) -> Answer {
    let copy = part(&name, index(&params)?)?;
    send(move |out| pack_exactly(&copy.data(), out).map_err(failed)).await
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
        add_part(&name, index, copy)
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
        let parts = (0..places.len()).map(|index| part(&name, index));
        let parts = parts.collect::<Result<Vec<_>, _>>()?;
        let copies = Vec::from_iter(parts.iter().map(Arc::as_ref));
        shoal_volume_copies::install(&ctx.runtime, &places, &copies).map_err(failed)
    });
    Ok(ok(json!(installed.await?)))
}
