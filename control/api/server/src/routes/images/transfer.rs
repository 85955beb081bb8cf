//! Archives between a client and the image store, which reads and writes on threads of their own:
//! clients may pause for as long as they like.
use crate::{error::ApiError, server::ClientConnection};
use axum::{
    Extension,
    body::{Body, Bytes},
};
use futures_util::{Stream, StreamExt, stream};
use shoal_images::{Cancel, ImageError, in_own_thread};
use std::{
    future::pending,
    io::{self, Read, Write},
    mem,
};
use tokio::sync::mpsc;

/// Chunks of an archive that wait for the disk or for the client.
const QUEUE: usize = 16;
/// Size of a chunk for the client in bytes.
const CHUNK: usize = 256 << 10;

/// Passes a request's body to `work`. The work is cancelled when the client disconnects.
pub(in crate::routes) async fn receive<T: Send + 'static>(
    body: Body,
    client: Option<Extension<ClientConnection>>,
    work: impl FnOnce(Upload, &Cancel) -> Result<T, ImageError> + Send + 'static,
) -> Result<T, ApiError> {
    let (sender, upload) = Upload::channel();
    // When this future is dropped, the work is cancelled.
    let cancel = Cancel::default();
    let _cancel_on_drop = cancel.on_drop();
    let work = in_own_thread(move || work(upload, &cancel));
    let mut chunks = body.into_data_stream();
    // After an error the rest of the upload is still read. A client that is still writing would not
    // see the response.
    while let Some(chunk) = chunks.next().await {
        let failed = chunk.is_err();
        // Fails if the work has ended. Its result has the reason.
        let _ = sender.send(chunk.map_err(io::Error::other)).await;
        if failed {
            break;
        }
    }
    drop(sender);
    let disconnected = async {
        match client {
            Some(Extension(client)) => client.disconnected().await,
            None => pending().await,
        }
    };
    tokio::select! {
        done = work => Ok(done?),
        () = disconnected => Err(ImageError::Cancelled.into()),
    }
}

/// Reads an upload on a thread that may block.
pub(in crate::routes) struct Upload {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    rest: Bytes,
}

impl Upload {
    /// The upload ends when the sender is dropped.
    pub(in crate::routes) fn channel() -> (mpsc::Sender<io::Result<Bytes>>, Upload) {
        let (sender, chunks) = mpsc::channel(QUEUE);
        (sender, Upload { chunks, rest: Bytes::new() })
    }
}

impl Read for Upload {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.rest = chunk?,
                None => return Ok(0),
            }
        }
        let n = out.len().min(self.rest.len());
        out[..n].copy_from_slice(&self.rest.split_to(n));
        Ok(n)
    }
}

/// The body of a response that `work` writes. If the work fails, the response breaks off: its
/// status was sent before.
pub(super) fn send(
    work: impl FnOnce(&mut Download) -> Result<(), ImageError> + Send + 'static,
) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    let (sender, chunks) = mpsc::channel(QUEUE);
    let writing = in_own_thread(move || work(&mut Download { sender, chunk: Vec::new() }));
    stream::unfold(Some((chunks, writing)), |open| async move {
        let (mut chunks, writing) = open?;
        if let Some(chunk) = chunks.recv().await {
            return Some((Ok(chunk), Some((chunks, writing))));
        }
        // Without an error an incomplete archive would look complete.
        let error = writing.await.err()?;
        tracing::warn!(%error, "an archive of images could not be completed");
        Some((Err(io::Error::other(error)), None))
    })
}

/// Writes a response on a thread that may block.
pub(super) struct Download {
    sender: mpsc::Sender<Bytes>,
    chunk: Vec<u8>,
}

impl Write for Download {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.chunk.extend_from_slice(bytes);
        if self.chunk.len() >= CHUNK {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = Bytes::from(mem::take(&mut self.chunk));
        self.sender.blocking_send(chunk).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}
