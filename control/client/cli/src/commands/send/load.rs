//! Uploads the layers that the daemon lacks, and continues after an outage.
use super::saved::Saved;
use crate::{
    client::{Client, error_code},
    commands::{
        messages::{self, Shown},
        transfer_progress::TransferProgress,
        upload,
    },
    error::{CliError, CliResult},
    text::{self, size},
};
use hyper::{Response, body::Incoming};
use shoal_common::transfers::Resumption;
use shoal_model::{ErrorCode, api::PausedUpload};
use std::{
    collections::BTreeSet,
    io::{self, Write},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

const PATH: &str = "/images/load?quiet=1";
/// A connection that takes no data for this long is replaced. After a modem has reconnected with
/// another address, TCP would need a quarter of an hour to notice.
const SILENCE: Duration = Duration::from_secs(45);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Uploads that begin from zero. A daemon that keeps nothing may be refusing the archive.
const MAX_BEGINNINGS: u32 = 3;

/// Gives the daemon the saved `image` under `name`.
pub(super) async fn load(
    client: &Client,
    image: &str,
    saved: &Arc<Saved>,
    name: &str,
) -> CliResult<()> {
    let all = BTreeSet::from_iter(saved.layers.iter().map(|(id, _)| id.clone()));
    let mut beginnings = 0;
    loop {
        beginnings += 1;
        let missing = match client.post_json("/shoal/layers/missing", &all).await {
            // Docker's daemon needs all of them.
            Err(error) if error.is_not_found() => all.clone(),
            missing => missing?,
        };
        println!("Sending {image}: {} of {} layers", missing.len(), all.len());
        let has_left_out = missing.len() < all.len();
        let loaded = match Upload::new(client, saved, name, missing)?.run().await {
            // A layer was pruned meanwhile.
            Err(Failure::LayerMissing(_)) if has_left_out => {
                Upload::new(client, saved, name, all.clone())?.run().await
            }
            loaded => loaded,
        };
        match loaded {
            Ok(()) => return Ok(()),
            Err(Failure::Forgotten(_)) if beginnings < MAX_BEGINNINGS => {}
            Err(
                Failure::Forgotten(error) | Failure::LayerMissing(error) | Failure::Final(error),
            ) => return Err(error),
        }
    }
}

enum Failure {
    /// The upload was interrupted, and the daemon does not have it: it has restarted, is Docker's,
    /// or has already loaded the image.
    Forgotten(CliError),
    /// The archive has left out a layer that the daemon lacks.
    LayerMissing(CliError),
    Final(CliError),
}

impl From<CliError> for Failure {
    fn from(error: CliError) -> Failure {
        Failure::Final(error)
    }
}

/// The error of a load is in the body of a response with status 200.
async fn show_result(response: Response<Incoming>) -> Result<(), Failure> {
    let status = response.status();
    let headers = response.headers().clone();
    messages::show(response, Shown::Output).await.map_err(|error| {
        match error_code(status, &headers, &error.to_string()) {
            ErrorCode::LayerMissing => Failure::LayerMissing(error),
            _ => Failure::Final(error),
        }
    })
}

/// One archive, in as many requests as it takes.
struct Upload {
    /// It names the upload in each request.
    client: Client,
    saved: Arc<Saved>,
    name: String,
    layers: BTreeSet<String>,
    /// Bytes of those layers.
    total: u64,
}

impl Upload {
    /// Prints the layers.
    fn new(
        client: &Client,
        saved: &Arc<Saved>,
        name: &str,
        layers: BTreeSet<String>,
    ) -> CliResult<Upload> {
        let mut total = 0;
        let mut unlisted = layers.clone();
        for (id, (_, bytes)) in saved.layers.iter().filter(|(id, _)| unlisted.remove(id)) {
            let id = text::id(id.trim_start_matches("sha256:"), false);
            println!("  {id}: {}", size(bytes.cast_signed()));
            total += bytes;
        }
        let client =
            client.with_header("shoal-upload", &hex::encode(rand::random::<[u8; 16]>()))?;
        let name = name.to_owned();
        Ok(Upload { client, saved: Arc::clone(saved), name, layers, total })
    }

    async fn run(&self) -> Result<(), Failure> {
        let mut resumption = Resumption::default();
        let mut from = None;
        loop {
            let written = Arc::new(AtomicU64::new(0));
            let response = self.request(from, &written).await;
            TransferProgress::clear()?;
            let broken = match response {
                Ok(response) => return show_result(response).await,
                Err(CliError::Connect { host, reason }) => CliError::io(
                    format!("the connection to {host} broke during the upload"),
                    reason,
                ),
                Err(error) => return Err(error.into()),
            };
            eprintln!("Trying again: {broken}");
            let received = loop {
                let now = Instant::now().into_std();
                let Some(pause) = resumption.next_pause(written.load(Relaxed), now) else {
                    return Err(broken.into());
                };
                sleep(pause).await;
                match timeout(SILENCE, self.pause()).await {
                    Ok(Err(CliError::Connect { .. })) | Err(_) => {}
                    Ok(received) => break received?,
                }
            };
            from = Some(received.ok_or(Failure::Forgotten(broken))?);
        }
    }

    /// Asks how many bytes the daemon has. Docker's daemon responds that the archive is empty.
    async fn pause(&self) -> CliResult<Option<u64>> {
        let PausedUpload { received } = self.client.ask(&format!("{PATH}&pause=1")).await?;
        Ok(received)
    }

    /// Sends the archive, or its rest, and shows the progress. `written` is how far it has come.
    async fn request(
        &self,
        from: Option<u64>,
        written: &Arc<AtomicU64>,
    ) -> CliResult<Response<Incoming>> {
        let path = match from {
            Some(from) => format!("{PATH}&from={from}"),
            None => PATH.to_owned(),
        };
        let taken = Arc::new(AtomicUsize::new(0));
        let write = self.writer(Arc::clone(written));
        let skip = from.unwrap_or(0);
        let mut response =
            pin!(upload::written_after(skip, &self.client, &path, &[], Arc::clone(&taken), write));
        let mut progress = TransferProgress::new();
        let mut position = 0;
        let mut moved = Instant::now();
        loop {
            if let Ok(response) = timeout(PROGRESS_INTERVAL, &mut response).await {
                return response;
            }
            let written = written.load(Relaxed);
            // The bytes that the daemon already has are only read, which is no rate of the line.
            if from.is_none() || taken.load(Relaxed) > 1 {
                progress.show(written.min(self.total), self.total)?;
            }
            // Once the daemon has everything, it may take any time to unpack the layers.
            if written != position || written >= self.total {
                position = written;
                moved = Instant::now();
            }
            if moved.elapsed() > SILENCE {
                let reason = format!("it took no data for {} s", SILENCE.as_secs());
                return Err(CliError::Connect { host: self.client.host().to_owned(), reason });
            }
        }
    }

    /// Makes the whole archive, and counts its bytes in `written`.
    fn writer(
        &self,
        written: Arc<AtomicU64>,
    ) -> impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static {
        let saved = Arc::clone(&self.saved);
        let name = self.name.clone();
        let layers = self.layers.clone();
        move |out| saved.write(Counting { out, written }, &name, layers)
    }
}

struct Counting<W> {
    out: W,
    written: Arc<AtomicU64>,
}

impl<W: Write> Write for Counting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.out.write(bytes)?;
        self.written.fetch_add(length as u64, Relaxed);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
