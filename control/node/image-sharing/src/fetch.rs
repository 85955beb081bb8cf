//! Fetches an image from one other node.
use crate::{
    Exchange, Wanted,
    proof::{digest_of, proves},
};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use shoal_common::{Backoff, spawn_blocking};
use shoal_identity::{IdentityError, connect_for_bulk, node_config};
use shoal_images::{Cancel, ImageError, ImageStore, Intake, NewImage, Reference, in_own_thread};
use shoal_rpc::{ContentPiece, ContentRequest, ImageSource, layers_client::LayersClient};
use std::{
    collections::BTreeSet,
    io::{self, Read},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tonic::{Code, Status, Streaming, transport::Channel};

/// Layers of an image that are fetched at a time.
const MAX_LAYERS: usize = 3;
/// How long the node may send nothing. Longer than it lets a request wait for a slot.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);
/// Longest configuration and longest list of manifests in bytes: Docker's limit.
const MAX_METADATA: usize = 4 << 20;
/// Longest accepted piece in bytes after decompression.
const MAX_PIECE: usize = 2 << 20;
/// Attempts to resume an interrupted layer without a byte more, and the pause before the first.
const MAX_RESUMPTIONS: u32 = 3;
const PAUSE: Duration = Duration::from_secs(1);
/// Pieces buffered between the network and the thread that unpacks them.
const MAX_QUEUED: usize = 16;

/// Why an image could not be fetched from a node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("the session with the manager has ended")]
    NoLeader,
    #[error("its address {0:?} is invalid")]
    Address(String),
    #[error("{}", .0.about_node())]
    Connect(#[from] IdentityError),
    #[error("{}", .0.message())]
    Refused(#[from] Status),
    #[error("it sent nothing for {} s", IDLE_TIMEOUT.as_secs())]
    IdleTimeout,
    #[error("{what} is invalid: {reason}")]
    Wrong { what: String, reason: &'static str },
    #[error(transparent)]
    Store(#[from] ImageError),
    #[error("the daemon is shutting down")]
    Ended,
}

impl FetchError {
    /// Whether only the connection failed, so that the node can probably send the rest.
    fn is_of_connection(&self) -> bool {
        let broken = [Code::Unavailable, Code::Unknown, Code::Internal, Code::Cancelled];
        matches!(self, FetchError::Refused(status) if broken.contains(&status.code()))
    }
}

fn wrong(what: &str, reason: &'static str) -> FetchError {
    FetchError::Wrong { what: what.to_owned(), reason }
}

type Layers = LayersClient<Channel>;

impl Exchange {
    /// Fetches the image into the store, whole or not at all. Existing layers are not fetched. The
    /// image survives a power cut when [`ImageStore::sync`] has returned. `pulled` says whether the
    /// source got the tag from a registry, which this node then asks whether the tag has moved.
    pub(crate) async fn fetch(
        &self,
        source: &ImageSource,
        wanted: &Wanted,
        pulled: bool,
    ) -> Result<(), FetchError> {
        let leader = self.leader.borrow().clone().ok_or(FetchError::NoLeader)?;
        let addr = source.addr.parse().map_err(|_| FetchError::Address(source.addr.clone()))?;
        let tls = node_config(&leader.certificate, &source.node_id)?;
        let from =
            Layers::new(connect_for_bulk(self.dialer.node(&source.node_id, addr), tls).await?);
        let manifests = self.manifests(&from, source, wanted).await?;
        let config_json = fetch_small(&from, &source.id).await?;
        if digest_of(&config_json) != source.id {
            return Err(wrong(&source.id, "it has a different digest"));
        }
        let intake = Arc::new(Intake::new(self.images.clone(), Cancel::default()));
        // Dropping it ends the threads that unpack.
        let fetches = layers_of(&config_json)?.into_iter().map(|layer| {
            let (from, intake) = (from.clone(), intake.clone());
            async move { fetch_layer(from, intake, layer).await }
        });
        stream::iter(fetches).buffer_unordered(MAX_LAYERS).try_collect::<()>().await?;
        let (images, wanted, source) = (self.images.clone(), wanted.clone(), source.clone());
        blocking(move || {
            let new = NewImage {
                config_json,
                names: names(&images, &wanted),
                manifest: wanted.name.digest.clone(),
                pulled,
            };
            if let (Some(digest), Some(manifests)) = (&wanted.name.digest, &manifests) {
                images.keep_manifests(digest, manifests)?;
            }
            intake.finish_early(vec![new])?;
            images.set_age(&source.id, source.since)
        })
        .await
    }

    /// Fetches the proof that the requested digest leads to the image. Optional if a manager has
    /// reported the image.
    async fn manifests(
        &self,
        from: &Layers,
        source: &ImageSource,
        wanted: &Wanted,
    ) -> Result<Option<Vec<u8>>, FetchError> {
        let Some(digest) = wanted.name.digest.as_deref() else {
            return match source.unproven {
                true => Err(wrong(&source.id, "only a worker has reported this name")),
                false => Ok(None),
            };
        };
        match fetch_small(from, digest).await {
            Ok(manifests) if proves(&manifests, digest, &source.id) => Ok(Some(manifests)),
            Err(error) if source.unproven => Err(error),
            Ok(_) if source.unproven => Err(wrong(digest, "its manifests lead to another image")),
            _ => Ok(None),
        }
    }
}

/// The names for the image. A name of another local image stays with that image.
fn names(images: &ImageStore, wanted: &Wanted) -> Vec<Reference> {
    let Reference { repository, tag, digest } = wanted.name.clone();
    let tag = match digest {
        // A digest sets no tag, as with a pull.
        Some(_) => None,
        None if images.resolve(&wanted.name.familiar()).is_ok() => return Vec::new(),
        None => tag,
    };
    vec![Reference { repository, tag, digest: None }]
}

fn layers_of(config_json: &[u8]) -> Result<BTreeSet<String>, FetchError> {
    let config: serde_json::Value = serde_json::from_slice(config_json)
        .map_err(|_| wrong("the image's configuration", "it is not JSON"))?;
    let layers = config["rootfs"]["diff_ids"].as_array().into_iter().flatten();
    Ok(layers.filter_map(|layer| layer.as_str()).map(str::to_owned).collect())
}

async fn fetch_layer(
    from: Layers,
    intake: Arc<Intake<Arc<ImageStore>>>,
    layer: String,
) -> Result<(), FetchError> {
    let (looking, diff_id) = (intake.clone(), layer.clone());
    if blocking(move || looking.has_layer(&diff_id)).await?.is_some() {
        return Ok(());
    }
    let (pieces, incoming) = mpsc::channel(MAX_QUEUED);
    let receive = receive(from, layer.clone(), pieces);
    let what = format!("layer {layer}");
    let unpack = in_own_thread(move || intake.add_layer(&layer, Incoming::new(incoming), &what));
    let (received, unpacked) = tokio::join!(receive, unpack);
    received.and(unpacked.map(drop).map_err(FetchError::from))
}

/// Passes on the pieces, and `None` after the last one; without `None` unpacking fails. An
/// interrupted transfer is resumed where it stopped.
async fn receive(
    mut from: Layers,
    digest: String,
    to: mpsc::Sender<Option<Bytes>>,
) -> Result<(), FetchError> {
    let (mut received, mut attempts) = (0, 0);
    let mut backoff = Backoff::unlimited(PAUSE);
    loop {
        let before = received;
        match receive_rest(&mut from, &digest, &mut received, &to).await {
            Err(error) if received > 0 && error.is_of_connection() => {
                if received > before {
                    attempts = 0;
                    backoff.reset();
                }
                attempts += 1;
                if attempts > MAX_RESUMPTIONS {
                    return Err(error);
                }
                tracing::info!(digest, received, %error, "the transfer of a layer was interrupted; resuming it");
                sleep(backoff.advance_with_jitter()).await;
            }
            result => return result,
        }
    }
}

/// Passes on the content after the first `received` bytes, and counts it.
async fn receive_rest(
    from: &mut Layers,
    digest: &str,
    received: &mut u64,
    to: &mpsc::Sender<Option<Bytes>>,
) -> Result<(), FetchError> {
    let request = ContentRequest { digest: digest.to_owned(), from: *received };
    let mut content = open(from, request).await?;
    // Offset of the next piece. Earlier versions always send from the beginning.
    let mut position = None;
    while let Some((left_out, mut piece)) = next(&mut content).await? {
        let begin = position.unwrap_or(left_out);
        let end = begin + piece.len() as u64;
        position = Some(end);
        if begin > *received {
            return Err(wrong(digest, "a part of it is missing"));
        }
        let known = usize::try_from(*received - begin).map_or(piece.len(), |n| n.min(piece.len()));
        let new = piece.split_off(known);
        *received = end.max(*received);
        if !new.is_empty() && to.send(Some(new)).await.is_err() {
            return Ok(()); // the unpacking thread has failed and reports why
        }
    }
    let _ = to.send(None).await; // the same
    Ok(())
}

/// Fetches content that fits into memory.
async fn fetch_small(from: &Layers, digest: &str) -> Result<Vec<u8>, FetchError> {
    let request = ContentRequest { digest: digest.to_owned(), from: 0 };
    let mut content = open(&mut from.clone(), request).await?;
    let mut bytes = Vec::new();
    while let Some((_, piece)) = next(&mut content).await? {
        bytes.extend_from_slice(&piece);
        if bytes.len() > MAX_METADATA {
            return Err(wrong(digest, "it is longer than 4 MiB"));
        }
    }
    Ok(bytes)
}

async fn open(
    from: &mut Layers,
    request: ContentRequest,
) -> Result<Streaming<ContentPiece>, FetchError> {
    let opened = timeout(IDLE_TIMEOUT, from.fetch(request)).await;
    Ok(opened.map_err(|_| FetchError::IdleTimeout)??.into_inner())
}

/// The next piece, and how many bytes were skipped before it.
async fn next(content: &mut Streaming<ContentPiece>) -> Result<Option<(u64, Bytes)>, FetchError> {
    let piece =
        timeout(IDLE_TIMEOUT, content.message()).await.map_err(|_| FetchError::IdleTimeout)??;
    let Some(ContentPiece { data, compressed, from }) = piece else { return Ok(None) };
    if !compressed {
        return Ok(Some((from, data)));
    }
    let unpacked = zstd::bulk::decompress(&data, MAX_PIECE);
    let unpacked = unpacked.map_err(|_| wrong("a piece", "it is not a zstd frame"))?;
    Ok(Some((from, unpacked.into())))
}

/// A layer for the thread that unpacks it. It ends without an error only after `None`.
struct Incoming {
    pieces: mpsc::Receiver<Option<Bytes>>,
    rest: Bytes,
    ended: bool,
}

impl Incoming {
    fn new(pieces: mpsc::Receiver<Option<Bytes>>) -> Incoming {
        Incoming { pieces, rest: Bytes::new(), ended: false }
    }
}

impl Read for Incoming {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() && !self.ended {
            match self.pieces.blocking_recv() {
                Some(Some(piece)) => self.rest = piece,
                Some(None) => self.ended = true,
                None => return Err(io::ErrorKind::ConnectionAborted.into()),
            }
        }
        let n = out.len().min(self.rest.len());
        out[..n].copy_from_slice(&self.rest.split_to(n));
        Ok(n)
    }
}

/// Runs work on the image store on a blocking thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ImageError> + Send + 'static,
) -> Result<T, FetchError> {
    spawn_blocking(work).await.map_err(|_| FetchError::Ended)?.map_err(FetchError::from)
}
