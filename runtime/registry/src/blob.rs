//! Download of a layer: fetched here, resumed after an interruption, and read by a thread that
//! unpacks it.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use reqwest::{Method, Response, StatusCode, header};
use sha2::{Digest as _, Sha256};
use shoal_common::Backoff;
use shoal_common::transfers::{Amount, Resumption};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::documents::Descriptor;
use crate::error::RegistryError;
use crate::progress::{Progress, Step};
use crate::session::Session;

/// Maximum number of chunks between the network and the thread that unpacks.
const QUEUE: usize = 64;
/// Bytes after which a connection counts as working.
const MIN_PROGRESS: u64 = 1 << 20;
/// Longest wait before a retry.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// Wait before the first retry. It doubles before each further one.
const FIRST_WAIT: Duration = Duration::from_millis(500);
/// Interval between two progress lines of a layer.
const PROGRESS_EVERY: Duration = Duration::from_millis(100);

/// Whether the layers of one pull wait for a registry that is out of reach.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnOutage {
    /// They wait for minutes, once any of them has received data. Until then a firewall may be
    /// blocking the registry's storage.
    Wait,
    /// They only use their attempts, because the caller has an alternative.
    Fail,
}

/// How the layers of one pull are retried.
pub(crate) struct Retries {
    /// Failures with less than [`MIN_PROGRESS`] between them, after which a layer fails.
    attempts: u32,
    on_outage: OnOutage,
    has_begun: AtomicBool,
}

impl Retries {
    pub(crate) fn new(attempts: u32, on_outage: OnOutage) -> Retries {
        Retries { attempts, on_outage, has_begun: AtomicBool::new(false) }
    }

    fn waits_for_outage(&self) -> bool {
        self.on_outage == OnOutage::Wait && self.has_begun.load(Ordering::Relaxed)
    }
}

/// Creates both ends of a layer's download.
pub(crate) fn channel(descriptor: &Descriptor) -> (Fetch, Incoming) {
    let (sender, chunks) = mpsc::channel(QUEUE);
    let size = u64::try_from(descriptor.size).unwrap_or(0);
    let damaged = Arc::new(AtomicBool::new(false));
    let fetch = Fetch { digest: descriptor.digest.clone(), size, chunks: sender };
    let incoming = Incoming {
        digest: descriptor.digest.clone(),
        size,
        chunks,
        rest: Bytes::new(),
        read: 0,
        hasher: Sha256::new(),
        damaged,
    };
    (fetch, incoming)
}

/// The end that reads from the network.
pub(crate) struct Fetch {
    digest: String,
    size: u64,
    chunks: mpsc::Sender<Bytes>,
}

impl Fetch {
    /// Fetches the whole layer. Ends without an error if the unpacking thread has stopped, because
    /// that thread returns the reason. A request without any response uses no attempt while the
    /// pull waits for an outage to end.
    pub(crate) async fn run(
        self,
        session: &Session,
        retries: &Retries,
        id: &str,
        progress: Progress<'_>,
    ) -> Result<(), RegistryError> {
        let mut done = 0;
        let mut failures = 0;
        let mut backoff = Backoff::new(FIRST_WAIT, MAX_WAIT);
        let mut outage = Resumption::default();
        loop {
            let start = done;
            let failure = match self.request(session, done).await {
                Ok(answer) => {
                    retries.has_begun.store(true, Ordering::Relaxed);
                    match self.receive(session, answer, &mut done, id, progress).await {
                        Ok(()) => return Ok(()),
                        Err(failure) => failure,
                    }
                }
                Err(failure @ RegistryError::Unreachable { .. }) if retries.waits_for_outage() => {
                    tracing::debug!(layer = self.digest, done, %failure, "waiting for the registry");
                    let pause = outage.next_pause(done, Instant::now()).ok_or(failure)?;
                    retry_after(pause, id, progress).await;
                    continue;
                }
                Err(failure) => failure,
            };
            if done - start >= MIN_PROGRESS {
                failures = 0;
                backoff.reset();
            }
            failures += 1;
            let resumable =
                matches!(failure, RegistryError::Unreachable { .. } | RegistryError::Server { .. });
            if !resumable || failures >= retries.attempts {
                return Err(failure);
            }
            tracing::info!(
                layer = self.digest,
                done,
                %failure,
                "the download of a layer was interrupted; resuming it"
            );
            retry_after(backoff.advance_with_jitter(), id, progress).await;
        }
    }

    /// Requests the layer after its first `done` bytes.
    async fn request(&self, session: &Session, done: u64) -> Result<Response, RegistryError> {
        let mut headers = header::HeaderMap::new();
        if done > 0 {
            let range = header::HeaderValue::try_from(format!("bytes={done}-"));
            headers.extend(range.ok().map(|range| (header::RANGE, range)));
        }
        session.ask(Method::GET, &format!("blobs/{}", self.digest), &headers).await
    }

    /// Passes on the bytes of the answer that follow the first `done` of the layer.
    async fn receive(
        &self,
        session: &Session,
        mut answer: Response,
        done: &mut u64,
        id: &str,
        progress: Progress<'_>,
    ) -> Result<(), RegistryError> {
        // A registry that ignores the range sends everything again.
        let mut skip = if starts_at(&answer, *done) { 0 } else { *done };
        let mut reported = Instant::now();
        while *done < self.size || skip > 0 {
            let chunk = answer.chunk().await.map_err(|e| session.failed(&e))?;
            let Some(mut chunk) = chunk else {
                let registry = session.endpoint.registry.clone();
                let reason =
                    format!("layer {id} was interrupted after {done} of {} bytes", self.size);
                return Err(RegistryError::Unreachable { registry, reason });
            };
            let skipped = skip.min(chunk.len() as u64);
            skip -= skipped;
            chunk = chunk.slice(usize::try_from(skipped).unwrap_or(chunk.len())..);
            if chunk.is_empty() {
                continue;
            }
            *done += chunk.len() as u64;
            if self.chunks.send(chunk).await.is_err() {
                return Ok(());
            }
            if reported.elapsed() >= PROGRESS_EVERY {
                reported = Instant::now();
                let amount = Amount { done: *done, total: self.size };
                progress(Step::amount(id, "Downloading", *done, self.size).downloaded(amount));
            }
        }
        let amount = Amount { done: self.size, total: self.size };
        progress(Step::of(id, "Download complete").downloaded(amount));
        Ok(())
    }
}

async fn retry_after(pause: Duration, id: &str, progress: Progress<'_>) {
    progress(Step::of(id, format!("Retrying in {} seconds", pause.as_secs().max(1))));
    sleep(pause).await;
}

fn starts_at(answer: &Response, offset: u64) -> bool {
    let range = answer.headers().get(header::CONTENT_RANGE).and_then(|v| v.to_str().ok());
    let start = range.and_then(|r| r.strip_prefix("bytes ")?.split('-').next()?.parse().ok());
    offset == 0 || answer.status() == StatusCode::PARTIAL_CONTENT && start == Some(offset)
}

/// The end that is unpacked, on a thread that may block. Its last read fails unless size and digest
/// match the manifest.
pub(crate) struct Incoming {
    digest: String,
    size: u64,
    chunks: mpsc::Receiver<Bytes>,
    rest: Bytes,
    read: u64,
    hasher: Sha256,
    damaged: Arc<AtomicBool>,
}

impl Incoming {
    /// A flag that is set if the content does not match its digest.
    pub(crate) fn damaged(&self) -> Arc<AtomicBool> {
        self.damaged.clone()
    }

    fn end(&mut self) -> io::Result<usize> {
        if self.read < self.size {
            // The other end returns the reason.
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let got = format!("sha256:{}", hex::encode(self.hasher.clone().finalize()));
        if self.read > self.size || got != self.digest {
            self.damaged.store(true, Ordering::Relaxed);
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the content does not match its digest",
            ));
        }
        Ok(0)
    }
}

impl Read for Incoming {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if out.is_empty() {
            return Ok(0);
        }
        while self.rest.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => {
                    self.hasher.update(&chunk);
                    self.read += chunk.len() as u64;
                    self.rest = chunk;
                }
                None => return self.end(),
            }
        }
        let n = out.len().min(self.rest.len());
        out[..n].copy_from_slice(&self.rest.split_to(n));
        Ok(n)
    }
}
