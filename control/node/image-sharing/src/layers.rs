//! Serves this node's images to other nodes.
use crate::{
    Exchange,
    uplink::{Uplink, compresses},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use shoal_common::{boxed, spawn_blocking};
use shoal_identity::{Peer, unknown_node};
use shoal_images::{ImageError, ImageStore};
use shoal_rpc::{ContentPiece, ContentRequest, layers_server::Layers};
use std::{
    io::{self, Cursor, Read},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Contents that are sent at a time; further requests wait. The leader sends two nodes here at
/// once, and each fetches a few layers at a time.
const MAX_STREAMS: usize = 8;
/// How long a request waits for one of these slots.
/// It is then rejected, and its node asks another source.
const STREAM_WAIT: Duration = Duration::from_secs(30);
/// How long a node may accept no data before the upload is cancelled.
const STALL: Duration = Duration::from_secs(30);
/// Bytes of a piece before compression.
const PIECE_BYTES: usize = 256 << 10;
/// Pieces buffered between disk and network.
const MAX_QUEUED: usize = 4;
/// zstd's fastest level: compression must be faster than the network.
const LEVEL: i32 = 1;

type Piece = Result<ContentPiece, Status>;

/// The gRPC service.
pub struct Uploads {
    exchange: Arc<Exchange>,
    streams: Arc<Semaphore>,
}

impl Uploads {
    pub(crate) fn new(exchange: Arc<Exchange>) -> Uploads {
        Uploads { exchange, streams: Arc::new(Semaphore::new(MAX_STREAMS)) }
    }

    /// Refuses nodes that were removed from the cluster, whose certificate may still be valid.
    async fn check_member(&self, node: &str) -> Result<(), Status> {
        let leader = self.exchange.leader.borrow().clone();
        let leader = leader.ok_or_else(|| {
            Status::unavailable(
                "this node has no session with a manager, and cannot check whether the caller is a member",
            )
        })?;
        if leader.is_member(node).await? { Ok(()) } else { Err(unknown_node(node)) }
    }
}

#[boxed]
impl Layers for Uploads {
    type FetchStream = BoxStream<'static, Piece>;

    async fn fetch(
        &self,
        request: Request<ContentRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let node = Peer::of(&request)?.node()?.node_id.clone();
        self.check_member(&node).await?;
        let permit = timeout(STREAM_WAIT, Arc::clone(&self.streams).acquire_owned()).await;
        let permit = permit
            .map_err(|_| {
                Status::resource_exhausted(
                    "this node has reached its limit of concurrent image transfers",
                )
            })?
            .map_err(|e| Status::internal(e.to_string()))?;
        let ContentRequest { digest, from } = request.into_inner();
        let (images, uplink) = (self.exchange.images.clone(), self.exchange.uplink.clone());
        let (pieces, queued) = mpsc::channel(MAX_QUEUED);
        let runtime = Handle::current();
        spawn_blocking(move || {
            let _permit = permit;
            let send = |piece: Piece| {
                let sent = runtime.block_on(timeout(STALL, pieces.send(piece)));
                matches!(sent, Ok(Ok(())))
            };
            let sent = open(&images, &digest).and_then(|content| {
                send_content(content, from, &uplink, send)
                    .map_err(|e| Status::data_loss(format!("{digest} cannot be read: {e}")))
            });
            if let Err(status) = sent {
                tracing::info!(digest, node, %status, "cannot send content to a node");
                send(Err(status));
            }
        });
        Ok(Response::new(ReceiverStream::new(queued).boxed()))
    }
}

struct Content {
    bytes: Box<dyn Read>,
    /// As in [`ContentPiece`].
    image_size: u64,
}

/// The content with this digest. Only the image store's own lists are searched, never paths.
fn open(images: &ImageStore, digest: &str) -> Result<Content, Status> {
    if let Ok(configuration) = images.configuration(digest) {
        // 0 means unknown, which only costs the receiver its remaining time.
        let image_size = images.resolve(digest).map_or(0, |image| image.size);
        return Ok(Content { bytes: Box::new(Cursor::new(configuration)), image_size });
    }
    if let Some(manifests) = images.manifests(digest) {
        return Ok(Content { bytes: Box::new(Cursor::new(manifests)), image_size: 0 });
    }
    match images.export_layer(digest) {
        Ok(tar) => Ok(Content { bytes: Box::new(tar), image_size: 0 }),
        Err(error @ ImageError::NotFound { .. }) => Err(Status::not_found(error.to_string())),
        Err(error) => Err(Status::failed_precondition(error.to_string())),
    }
}

/// Sends the content after its first `from` bytes, at the speed the uplink allows, until the
/// receiver stops.
fn send_content(
    Content { bytes: mut content, image_size }: Content,
    from: u64,
    uplink: &Uplink,
    send: impl Fn(Piece) -> bool,
) -> io::Result<()> {
    let mbit = uplink.mbit();
    let mut from = io::copy(&mut content.by_ref().take(from), &mut io::sink())?;
    loop {
        let mut data = Vec::with_capacity(PIECE_BYTES);
        content.by_ref().take(PIECE_BYTES as u64).read_to_end(&mut data)?;
        if data.is_empty() {
            return Ok(());
        }
        let from = std::mem::take(&mut from);
        let mut piece = ContentPiece { data: Bytes::new(), compressed: false, from, image_size };
        if compresses(mbit) {
            let smaller = zstd::bulk::compress(&data, LEVEL)?;
            piece.compressed = smaller.len() < data.len();
            data = if piece.compressed { smaller } else { data };
        }
        let pause = uplink.pause_after(data.len(), mbit, Instant::now());
        piece.data = data.into();
        if !send(Ok(piece)) {
            return Ok(());
        }
        std::thread::sleep(pause);
    }
}
