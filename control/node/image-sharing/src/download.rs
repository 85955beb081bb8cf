//! What has arrived of an image. It outlives connections and sources: a layer is the same bytes on
//! every node, and is checked against its diff id as a whole.
use crate::fetch::{FetchError, blocking};
use bytes::Bytes;
use parking_lot::Mutex;
use shoal_common::{Boxed, boxed, transfers::Amount};
use shoal_images::{Cancel, ImageError, ImageStore, Intake, in_own_thread};
use std::{
    collections::BTreeSet,
    io::{self, Read},
    mem::take,
    sync::Arc,
};
use tokio::sync::mpsc;

/// Pieces buffered between the network and the thread that unpacks them.
const MAX_QUEUED: usize = 16;

/// Is told how far a download from other nodes is. It must not block.
pub type Progress<'a> = &'a (dyn Fn(Amount) + Send + Sync);

type SharedIntake = Arc<Intake<Arc<ImageStore>>>;

/// Dropping it ends the threads that unpack, and deletes the layers that no image has.
pub(crate) struct Download<'a> {
    intake: SharedIntake,
    /// The layers that the store lacked.
    pub(crate) layers: Vec<Layer>,
    pub(crate) tally: Tally<'a>,
}

/// Counts the bytes of all layers.
pub(crate) struct Tally<'a> {
    amount: Mutex<Amount>,
    progress: Progress<'a>,
}

/// A layer that is unpacked while it arrives. Its methods may be cancelled at any time.
pub(crate) struct Layer {
    diff_id: String,
    intake: SharedIntake,
    received: u64,
    stage: Stage,
}

enum Stage {
    Waiting,
    /// `None` follows the last piece; without it unpacking fails.
    Receiving {
        pieces: mpsc::Sender<Option<Bytes>>,
        unpacked: Unpacked,
    },
    /// The thread has all pieces, or has failed.
    Ending(Unpacked),
    Stored,
}

type Unpacked = Boxed<'static, Result<u64, ImageError>>;

impl<'a> Download<'a> {
    pub(crate) fn new(images: Arc<ImageStore>, progress: Progress<'a>) -> Download<'a> {
        let intake = Arc::new(Intake::new(images, Cancel::default()));
        Download { intake, layers: Vec::new(), tally: Tally { amount: Mutex::default(), progress } }
    }

    pub(crate) fn intake(&self) -> SharedIntake {
        Arc::clone(&self.intake)
    }

    /// Bytes that have arrived.
    pub(crate) fn received(&self) -> u64 {
        self.layers.iter().map(Layer::received).sum()
    }

    /// Forgets the incomplete layers.
    pub(crate) fn discard(&mut self) {
        self.layers.clear();
    }

    /// Sets the image's layers, and keeps what has arrived of them. `image_size` is 0 if unknown.
    pub(crate) async fn plan(
        &mut self,
        diff_ids: BTreeSet<String>,
        image_size: u64,
    ) -> Result<(), FetchError> {
        let mut earlier = take(&mut self.layers);
        let mut total = image_size;
        for diff_id in diff_ids {
            let begun = earlier.iter().position(|layer| layer.diff_id == diff_id);
            if let Some(index) = begun {
                self.layers.push(earlier.swap_remove(index));
                continue;
            }
            let intake = self.intake();
            let wanted = diff_id.clone();
            match blocking(move || intake.has_layer(&wanted)).await? {
                Some(size) => total = total.saturating_sub(size),
                None => {
                    let intake = self.intake();
                    self.layers.push(Layer { diff_id, intake, received: 0, stage: Stage::Waiting });
                }
            }
        }
        *self.tally.amount.lock() = Amount { done: self.received(), total };
        self.tally.add(0);
        Ok(())
    }
}

impl Tally<'_> {
    fn add(&self, bytes: u64) {
        let mut amount = self.amount.lock();
        amount.done += bytes;
        (self.progress)(*amount);
    }
}

impl Layer {
    pub(crate) fn diff_id(&self) -> &str {
        &self.diff_id
    }

    pub(crate) fn received(&self) -> u64 {
        self.received
    }

    pub(crate) fn needs_data(&self) -> bool {
        matches!(self.stage, Stage::Waiting | Stage::Receiving { .. })
    }

    /// Takes the bytes that follow those received.
    pub(crate) async fn push(&mut self, piece: Bytes, tally: &Tally<'_>) {
        let length = piece.len() as u64;
        if self.send(Some(piece)).await {
            self.received += length;
            tally.add(length);
        } else {
            self.stop_receiving();
        }
    }

    /// Marks the end of the layer's bytes.
    pub(crate) async fn end(&mut self) {
        self.send(None).await;
        self.stop_receiving();
    }

    /// Waits until a layer that needs no more data is verified and stored. After an error the
    /// download must be discarded.
    pub(crate) async fn stored(&mut self) -> Result<(), ImageError> {
        if let Stage::Ending(unpacked) = &mut self.stage {
            unpacked.await?;
            self.stage = Stage::Stored;
        }
        Ok(())
    }

    /// Returns whether the thread has taken the piece. If not, its result has the reason.
    async fn send(&mut self, piece: Option<Bytes>) -> bool {
        if matches!(self.stage, Stage::Waiting) {
            let (pieces, incoming) = mpsc::channel(MAX_QUEUED);
            let intake = Arc::clone(&self.intake);
            let diff_id = self.diff_id.clone();
            let unpacked = boxed(in_own_thread(move || {
                intake.add_layer(&diff_id, Incoming::new(incoming), &format!("layer {diff_id}"))
            }));
            self.stage = Stage::Receiving { pieces, unpacked };
        }
        let Stage::Receiving { pieces, .. } = &mut self.stage else { return false };
        pieces.send(piece).await.is_ok()
    }

    fn stop_receiving(&mut self) {
        self.stage = match std::mem::replace(&mut self.stage, Stage::Waiting) {
            Stage::Receiving { unpacked, .. } => Stage::Ending(unpacked),
            other => other,
        };
    }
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
