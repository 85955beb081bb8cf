//! Fetches an image from one other node.
use crate::{
    Exchange, Wanted,
    download::{Download, Layer, Tally},
    proof::{digest_of, proves},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use shoal_common::{Backoff, spawn_blocking};
use shoal_identity::{IdentityError, connect_for_bulk, node_config};
use shoal_images::{ImageError, ImageStore, NewImage, Reference};
use shoal_rpc::{ContentPiece, ContentRequest, ImageSource, layers_client::LayersClient};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status, Streaming, transport::Channel};

/// Layers of an image that are fetched at a time.
const MAX_LAYERS: usize = 3;
/// How long the node may send nothing. Longer than it lets a request wait for a slot.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);
/// Longest configuration and longest list of manifests in bytes: Docker's limit.
const MAX_METADATA: usize = 4 << 20;
/// Longest accepted piece in bytes after decompression.
const MAX_PIECE: usize = 2 << 20;
/// Attempts to resume an interrupted layer without a byte more, and the pause before the first. The
/// download then continues with another source.
const MAX_RESUMPTIONS: u32 = 3;
const PAUSE: Duration = Duration::from_secs(1);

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

    /// Whether nothing is wrong with the data so far, so that any source can send the rest.
    pub(crate) fn is_interruption(&self) -> bool {
        match self {
            FetchError::NoLeader | FetchError::Connect(_) | FetchError::IdleTimeout => true,
            // The streams that the outage has broken may still have the source's slots.
            FetchError::Refused(status) if status.code() == Code::ResourceExhausted => true,
            _ => self.is_of_connection(),
        }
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
    /// `download` has what earlier attempts have received.
    pub(crate) async fn fetch(
        &self,
        source: &ImageSource,
        wanted: &Wanted,
        pulled: bool,
        download: &mut Download<'_>,
    ) -> Result<(), FetchError> {
        let leader = self.leader.borrow().clone().ok_or(FetchError::NoLeader)?;
        let addr = source.addr.parse().map_err(|_| FetchError::Address(source.addr.clone()))?;
        let tls = node_config(&leader.certificate, &source.node_id)?;
        let from =
            Layers::new(connect_for_bulk(self.dialer.node(&source.node_id, addr), tls).await?);
        let manifests = self.manifests(&from, source, wanted).await?;
        let Metadata { bytes: config_json, image_size } = fetch_small(&from, &source.id).await?;
        if digest_of(&config_json) != source.id {
            return Err(wrong(&source.id, "it has a different digest"));
        }
        download.plan(layers_of(&config_json)?, image_size).await?;
        let intake = download.intake();
        let tally = &download.tally;
        let missing = download.layers.iter_mut();
        let fetches = Vec::from_iter(missing.map(|layer| fetch_layer(from.clone(), layer, tally)));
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
        match fetch_small(from, digest).await.map(|metadata| metadata.bytes) {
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

/// Fetches the rest of a layer, and waits until it is stored.
async fn fetch_layer(
    mut from: Layers,
    layer: &mut Layer,
    tally: &Tally<'_>,
) -> Result<(), FetchError> {
    let mut attempts = 0;
    let mut backoff = Backoff::unlimited(PAUSE);
    while layer.needs_data() {
        let before = layer.received();
        match receive_rest(&mut from, layer, tally).await {
            Err(error) if layer.received() > 0 && error.is_of_connection() => {
                if layer.received() > before {
                    attempts = 0;
                    backoff.reset();
                }
                attempts += 1;
                if attempts > MAX_RESUMPTIONS {
                    return Err(error);
                }
                tracing::info!(
                    digest = layer.diff_id(),
                    received = layer.received(),
                    %error,
                    "the transfer of a layer was interrupted; resuming it"
                );
                sleep(backoff.advance_with_jitter()).await;
            }
            result => result?,
        }
    }
    Ok(layer.stored().await?)
}

/// Passes on the content that the layer has not received yet.
async fn receive_rest(
    from: &mut Layers,
    layer: &mut Layer,
    tally: &Tally<'_>,
) -> Result<(), FetchError> {
    let request = ContentRequest { digest: layer.diff_id().to_owned(), from: layer.received() };
    let mut content = open(from, request).await?;
    while let Some(piece) = next(&mut content).await? {
        if !piece.data.is_empty() {
            layer.push(piece.data, tally).await;
        }
        if !layer.needs_data() {
            return Ok(()); // the unpacking thread has failed and reports why
        }
    }
    layer.end().await;
    Ok(())
}

/// A configuration or a list of manifests.
#[derive(Default)]
struct Metadata {
    bytes: Vec<u8>,
    /// As in [`ContentPiece`].
    image_size: u64,
}

/// Fetches content that fits into memory.
async fn fetch_small(from: &Layers, digest: &str) -> Result<Metadata, FetchError> {
    let request = ContentRequest { digest: digest.to_owned(), from: 0 };
    let mut content = open(&mut from.clone(), request).await?;
    let mut metadata = Metadata::default();
    while let Some(piece) = next(&mut content).await? {
        metadata.bytes.extend_from_slice(&piece.data);
        metadata.image_size = piece.image_size;
        if metadata.bytes.len() > MAX_METADATA {
            return Err(wrong(digest, "it is longer than 4 MiB"));
        }
    }
    Ok(metadata)
}

async fn open(
    from: &mut Layers,
    request: ContentRequest,
) -> Result<Streaming<ContentPiece>, FetchError> {
    let opened = timeout(IDLE_TIMEOUT, from.fetch(request)).await;
    Ok(opened.map_err(|_| FetchError::IdleTimeout)??.into_inner())
}

/// The next piece, decompressed.
async fn next(content: &mut Streaming<ContentPiece>) -> Result<Option<ContentPiece>, FetchError> {
    let piece =
        timeout(IDLE_TIMEOUT, content.message()).await.map_err(|_| FetchError::IdleTimeout)??;
    let Some(piece) = piece else { return Ok(None) };
    if !piece.compressed {
        return Ok(Some(piece));
    }
    let unpacked = zstd::bulk::decompress(&piece.data, MAX_PIECE);
    let unpacked = unpacked.map_err(|_| wrong("a piece", "it is not a zstd frame"))?;
    Ok(Some(ContentPiece { data: unpacked.into(), compressed: false, ..piece }))
}

/// Runs work on the image store on a blocking thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ImageError> + Send + 'static,
) -> Result<T, FetchError> {
    spawn_blocking(work).await.map_err(|_| FetchError::Ended)?.map_err(FetchError::from)
}
