//! Sends blobs to a registry. A layer is compressed while it is sent, so its digest is known only at
//! the end.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::stream;
use reqwest::{Body, Method, Response, StatusCode, Url, header};
use sha2::{Digest as _, Sha256};
use shoal_images::{Cancel, ImageError, ImageStore, in_own_thread};
use tokio::sync::mpsc;

use crate::error::RegistryError;
use crate::manifest::digest_of;
use crate::progress::{Progress, Step};
use crate::pull::blocking;
use crate::session::Session;

/// Maximum number of chunks between the thread that compresses and the network.
const QUEUE: usize = 16;
/// Size of a chunk in bytes.
const CHUNK: usize = 64 << 10;

/// Whether the repository has a blob.
pub(crate) async fn exists(session: &Session, digest: &str) -> Result<bool, RegistryError> {
    let what = format!("blobs/{digest}");
    match session.ask(Method::HEAD, &what, &header::HeaderMap::new()).await {
        Ok(_) => Ok(true),
        Err(e) if e.is_of_connection() => Err(e),
        // If the user may not push, the registry says so when the upload begins.
        Err(_) => Ok(false),
    }
}

/// Takes a blob from the repository `from` of the same registry. If the registry refuses that, it
/// has begun an upload instead, and the result is its address.
pub(crate) async fn mount(
    session: &Session,
    digest: &str,
    from: &str,
) -> Result<Option<Url>, RegistryError> {
    let what = format!("blobs/uploads/?mount={digest}&from={from}");
    let answer = session.ask(Method::POST, &what, &empty()).await?;
    match answer.status() {
        StatusCode::CREATED => Ok(None),
        _ => location(session, &answer).map(Some),
    }
}

/// Begins an upload, and returns its address.
pub(crate) async fn begin(session: &Session) -> Result<Url, RegistryError> {
    let answer = session.ask(Method::POST, "blobs/uploads/", &empty()).await?;
    location(session, &answer)
}

/// Sends a small blob, unless the repository has it.
pub(crate) async fn small(session: &Session, content: Vec<u8>) -> Result<(), RegistryError> {
    let digest = digest_of(&content);
    if exists(session, &digest).await? {
        return Ok(());
    }
    let url = completing(begin(session).await?, &digest);
    let kind = header::HeaderValue::from_static("application/octet-stream");
    let kind = [(header::CONTENT_TYPE, kind)].into_iter().collect();
    session.request(Method::PUT, &url, &kind, &content.into()).await.map(drop)
}

/// Compresses a stored layer and sends it to `url`. `id` names it in progress. Returns digest and
/// size of the blob.
pub(crate) async fn layer(
    session: &Session,
    url: Url,
    images: Arc<ImageStore>,
    diff_id: &str,
    id: &str,
    progress: Progress<'_>,
) -> Result<(String, u64), RegistryError> {
    let (sender, receiver) = mpsc::channel(QUEUE);
    let (done, cancel) = (Arc::new(AtomicU64::new(0)), Cancel::default());
    // If the registry ends the upload early, nothing more is compressed.
    let _cancel_on_drop = cancel.on_drop();
    let size = {
        let (images, diff_id) = (images.clone(), diff_id.to_owned());
        blocking(move || Ok(images.export_layer(&diff_id)?.size())).await?
    };
    let (diff_id, counter) = (diff_id.to_owned(), done.clone());
    let compressing = in_own_thread(move || {
        let out = Chunks { sender, cancel, chunk: Vec::new(), hasher: Sha256::new(), size: 0 };
        compress(&images, &diff_id, out, &counter)
    });
    let compressed = async { compressing.await.map_err(RegistryError::from) };
    let chunks = stream::unfold(receiver, async |mut receiver| {
        let chunk: Bytes = receiver.recv().await?;
        Some((Ok::<_, io::Error>(chunk), receiver))
    });
    let sent = || {
        let done = done.load(Ordering::Relaxed);
        progress(Step::amount(id, "Pushing", done, size));
        done
    };
    let sending = session.upload(&url, Body::wrap_stream(chunks), sent);
    let (answer, (digest, size)) = tokio::try_join!(sending, compressed)?;
    let url = completing(location(session, &answer)?, &digest);
    session.request(Method::PUT, &url, &empty(), &Bytes::new()).await?;
    Ok((digest, size))
}

/// Headers of a request without a body. Some proxies demand its length.
fn empty() -> header::HeaderMap {
    [(header::CONTENT_LENGTH, header::HeaderValue::from_static("0"))].into_iter().collect()
}

/// The address at which an upload continues.
fn location(session: &Session, answer: &Response) -> Result<Url, RegistryError> {
    let text = answer.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
    text.and_then(|text| answer.url().join(text).ok()).ok_or_else(|| RegistryError::Content {
        registry: session.endpoint.registry.clone(),
        what: "the response to an upload".to_owned(),
        reason: "it does not say where the content is sent to: is this a registry?".to_owned(),
    })
}

/// The address that completes an upload.
fn completing(mut url: Url, digest: &str) -> Url {
    url.query_pairs_mut().append_pair("digest", digest);
    url
}

/// Compresses a layer. Returns digest and size of the result.
fn compress(
    images: &ImageStore,
    diff_id: &str,
    out: Chunks,
    done: &AtomicU64,
) -> Result<(String, u64), ImageError> {
    let failed = |source| ImageError::Io { action: "compress layer", path: diff_id.into(), source };
    let mut layer = images.export_layer(diff_id)?;
    let mut gzip = GzEncoder::new(out, Compression::default());
    let (mut hasher, mut buffer) = (Sha256::new(), vec![0; CHUNK]);
    loop {
        let n = layer.read(&mut buffer).map_err(failed)?;
        if n == 0 {
            break;
        }
        hasher.update(&buffer[..n]);
        if gzip.write_all(&buffer[..n]).is_err() {
            // The upload has ended, and its answer has the reason.
            return Ok(Default::default());
        }
        done.fetch_add(n as u64, Ordering::Relaxed);
    }
    if format!("sha256:{}", hex::encode(hasher.finalize())) != diff_id {
        return Err(ImageError::Corrupt {
            what: format!("layer {diff_id}"),
            reason: "its files have changed on this node".to_owned(),
            remedy: "remove the image, and load or pull it again",
        });
    }
    let finished = gzip.finish().and_then(|mut out| out.flush().map(|()| out));
    Ok(finished.map(|out| (out.digest(), out.size)).unwrap_or_default())
}

/// Cuts what is written into chunks for the network, and hashes it.
struct Chunks {
    sender: mpsc::Sender<Bytes>,
    cancel: Cancel,
    chunk: Vec<u8>,
    hasher: Sha256,
    size: u64,
}

impl Chunks {
    fn digest(&self) -> String {
        format!("sha256:{}", hex::encode(self.hasher.clone().finalize()))
    }
}

impl Write for Chunks {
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
        self.hasher.update(&self.chunk);
        self.size += self.chunk.len() as u64;
        let chunk = Bytes::from(std::mem::take(&mut self.chunk));
        let ended = self.cancel.is_cancelled() || self.sender.blocking_send(chunk).is_err();
        if ended { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }
}
