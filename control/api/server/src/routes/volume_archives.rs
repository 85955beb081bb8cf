//! Backups of this node's volumes. Not part of Docker's API.
use super::{methods::get, ok};
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    params::Params,
};
use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    http::header,
    response::IntoResponse,
};
use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt as _, stream};
use serde_json::json;
use shoal_images::in_own_thread;
use shoal_model::api::RestoredVolume;
use shoal_volume_copies::{BackupError, Moment};
use std::{
    io::{self, BufWriter, Read, Write},
    time::Duration,
};
use tokio::{runtime::Handle, sync::mpsc};

/// Bytes sent at once, and such pieces that wait for the client or the disk.
const PIECE: usize = 128 << 10;
const QUEUE: usize = 8;
/// How long a client may read nothing. Containers may be frozen meanwhile.
const STALL: Duration = Duration::from_secs(300);

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/volumes/{name}/archive", get(backup).put(restore))
        .route("/shoal/volumes/{name}/trial/archive", axum::routing::put(trial))
}

async fn backup(State(ctx): State<ApiContext>, Path(name): Path<String>, params: Params) -> Answer {
    let in_place = params.flag("in-place");
    send(move |out| {
        let written = Moment::take(&ctx.runtime, &name, in_place).and_then(|it| it.write(out));
        written.map_err(|error| refusal("back up", &name, error))
    })
    .await
}

/// Responds with the tar that `write` makes.
pub async fn send(
    write: impl FnOnce(BufWriter<ToClient>) -> Result<(), ApiError> + Send + 'static,
) -> Answer {
    let (pieces, mut queued) = mpsc::channel(QUEUE);
    let written = in_own_thread(move || write(BufWriter::with_capacity(PIECE, ToClient(pieces))));
    let Some(first) = queued.recv().await else {
        // A download that continues may lack only the end of the response.
        return written.await.map(|()| Body::empty().into_response());
    };
    // After the first piece an error can only break the response off.
    let end = stream::once(written).filter_map(|written| async {
        let message = written.err()?.message;
        tracing::warn!("{message}");
        Some(Err(io::Error::other(message)))
    });
    let rest = stream::poll_fn(move |context| queued.poll_recv(context));
    let tar = stream::iter([first]).chain(rest).map(Ok).chain(end);
    Ok(([(header::CONTENT_TYPE, "application/x-tar")], Body::from_stream(tar)).into_response())
}

async fn restore(State(ctx): State<ApiContext>, Path(name): Path<String>, body: Body) -> Answer {
    let restored = unpack(body, move |tar| {
        shoal_volume_copies::restore(&ctx.runtime, &name, tar)
            .map_err(|error| refusal("restore", &name, error))
    });
    Ok(ok(json!(RestoredVolume { replaced: restored.await? })))
}

async fn trial(
    State(ctx): State<ApiContext>,
    Path(name): Path<String>,
    params: Params,
    body: Body,
) -> Answer {
    let tried = unpack(body, move |tar| {
        let size = params.number("size")?.unwrap_or(0);
        shoal_volume_copies::try_restore(&ctx.runtime, &name, size, tar)
            .map_err(|error| refusal("unpack", &name, error))
    });
    tried.await.map(|()| ok(json!({})))
}

/// Runs `work` on its own thread, with the request's body as its input.
pub async fn unpack<T: Send + 'static>(
    body: Body,
    work: impl FnOnce(FromClient) -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let (pieces, queued) = mpsc::channel(QUEUE);
    let unpacked = in_own_thread(move || work(FromClient(queued, Bytes::new())));
    let mut chunks = body.into_data_stream();
    while let Some(Ok(chunk)) = chunks.next().await {
        // After an error the rest is read all the same, or the client would not see the response.
        let _ = pieces.send(chunk).await;
    }
    drop(pieces);
    unpacked.await
}

fn refusal(action: &str, name: &str, error: BackupError) -> ApiError {
    let text = format!("cannot {action} volume {name}: {error}");
    match error {
        BackupError::Volume(error) => error.into(),
        BackupError::Archive(_) => ApiError::bad(text),
        _ => ApiError::internal(text),
    }
}

/// Writes a response's body from a blocking thread.
pub struct ToClient(mpsc::Sender<Bytes>);

impl Write for ToClient {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = Handle::current().block_on(self.0.send_timeout(bytes.to_vec().into(), STALL));
        if sent.is_err() {
            // What is still flushed must not wait that long again.
            self.0 = mpsc::channel(1).0;
        }
        sent.map(|()| bytes.len())
            .map_err(|_| io::Error::other("the client is not reading the response"))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The pieces to come, and the rest of the last one.
pub struct FromClient(mpsc::Receiver<Bytes>, Bytes);

impl Read for FromClient {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.1.is_empty()
            && let Some(piece) = self.0.blocking_recv()
        {
            self.1 = piece;
        }
        (&mut self.1).reader().read(buffer)
    }
}
