//! Sends a volume to the node that it was offered to.
use crate::writers::writers;
use futures_util::stream::{BoxStream, StreamExt as _, unfold};
use serde::{Deserialize, Serialize};
use shoal_common::spawn_blocking;
use shoal_containers::Runtime;
use shoal_mirror::{Digests, Pass, Sender, disk_usage};
use shoal_model::standby::ContentId;
use shoal_rpc::{FetchOrder, VolumeOffer, VolumePiece, fetch_order::Kind};
use shoal_volumes::Volumes;
use std::{
    collections::BTreeMap,
    fmt::Display,
    io,
    thread::sleep,
    time::{Duration, Instant},
};
use tokio::{runtime::Handle, sync::mpsc, time::timeout};
use tonic::{Status, Streaming};

/// Longest silence of a source that works.
pub const HEARTBEAT: Duration = Duration::from_secs(2);
/// Batches that wait for the network.
const QUEUE: usize = 8;
/// Largest inventory of an unfinished copy, bytes: some 50 for each file.
pub const MAX_INVENTORY: usize = 2 << 30;
/// How long the last pass waits for containers whose tasks count as ended.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);

/// What the target learns first.
#[derive(Clone, Serialize, Deserialize)]
pub struct Description {
    /// Disk space of the volume, bytes.
    pub size: u64,
    /// The volume's labels.
    pub labels: BTreeMap<String, String>,
    /// How both sides compute the digests of blocks.
    pub digests: Digests,
    /// Identifies its directory. `None` if that cannot be read.
    pub content: Option<ContentId>,
    /// Always true. A 0.7.0 standby lists the blocks that it has salvaged only then.
    #[serde(default)]
    accepts_salvage: bool,
}

impl Description {
    /// Describes a volume of this node. Blocks.
    pub fn of(volumes: &Volumes, name: &str) -> Result<Description, Status> {
        let labels = volumes.inspect(name).map_err(refused)?.labels;
        let size = disk_usage(&volumes.content(name).map_err(refused)?);
        let size = size.map_err(|error| refused(format!("cannot read {name}: {error}")))?;
        let content = crate::contents::content_id(volumes, name);
        Ok(Description {
            size,
            labels,
            digests: Digests::for_size(size),
            content,
            accepts_salvage: true,
        })
    }
}

/// An error after which the leader does not try again.
pub fn refused(reason: impl Display) -> Status {
    Status::failed_precondition(reason.to_string())
}

pub(crate) fn serve(
    runtime: Runtime,
    offer: VolumeOffer,
    orders: Streaming<FetchOrder>,
) -> BoxStream<'static, Result<VolumePiece, Status>> {
    let (pieces, queued) = mpsc::channel(QUEUE);
    let span = tracing::debug_span!("move_source", volume = %offer.volume, to = %offer.node_id);
    spawn_blocking(move || {
        let _span = span.entered();
        tracing::debug!("sending a volume");
        let mut source = Source { runtime, offer, orders, pieces, paid: Instant::now() };
        if let Err(status) = source.run() {
            tracing::debug!(reason = status.message(), "stopped sending the volume");
            // The target may have left.
            let _ = source.pieces.blocking_send(Err(status));
        }
    });
    let with_heartbeats = unfold(queued, |mut queued| async {
        let piece = timeout(HEARTBEAT, queued.recv()).await;
        Some((piece.unwrap_or(Some(Ok(VolumePiece::default())))?, queued))
    });
    with_heartbeats.boxed()
}

struct Source {
    runtime: Runtime,
    offer: VolumeOffer,
    orders: Streaming<FetchOrder>,
    pieces: mpsc::Sender<Result<VolumePiece, Status>>,
    /// When the bound on bandwidth allows the next batch.
    paid: Instant,
}

impl Source {
    fn run(&mut self) -> Result<(), Status> {
        let (volumes, name) = (self.runtime.volumes().clone(), self.offer.volume.clone());
        let unreadable = |error| refused(format!("cannot read {name}: {error}"));
        let content = volumes.content(&name).map_err(refused)?;
        let description = Description::of(&volumes, &name)?;
        self.send(serde_json::to_vec(&description).map_err(refused)?)?;
        let (mut inventory, mut order) = (Vec::new(), self.order()?);
        while let Kind::Inventory(part) = order {
            if inventory.len() > MAX_INVENTORY {
                return Err(refused(format!("the unfinished copy of {name} has too many files")));
            }
            inventory.extend(part);
            order = self.order()?;
        }
        let mut sender =
            Sender::resume(&content, description.digests, &inventory).map_err(refused)?;
        drop(inventory);
        while order != Kind::Pass(true) {
            sender.pass(Pass::Live, &mut |batch| self.send(batch)).map_err(unreadable)?;
            order = self.order()?;
        }
        let deadline = Instant::now() + LEAVE_TIMEOUT;
        let usage = loop {
            let usage = volumes.usage(&name);
            let Some(writer) = writers(&self.runtime, &name).pop() else { break usage };
            if Instant::now() > deadline {
                return Err(refused(format!("container {} still writes {name}", writer.name)));
            }
            sleep(Duration::from_millis(10));
        };
        sender.pass(Pass::Last, &mut |batch| self.send(batch)).map_err(unreadable)?;
        if usage.is_none() || volumes.usage(&name) != usage {
            return Err(Status::aborted(format!(
                "a container has used {name} during the last pass"
            )));
        }
        volumes.note_handover(&name);
        // The task waits for the end of the stream, and a large index takes long to free.
        spawn_blocking(move || drop(sender));
        Ok(())
    }

    fn order(&mut self) -> Result<Kind, Status> {
        let order = Handle::current().block_on(self.orders.message())?;
        order
            .and_then(|order| order.kind)
            .ok_or_else(|| Status::cancelled("the target node disconnected"))
    }

    fn send(&mut self, batch: Vec<u8>) -> io::Result<()> {
        if let Some(nanos) = (batch.len() as u64 * 1_000_000_000).checked_div(self.offer.bandwidth)
        {
            sleep(self.paid.saturating_duration_since(Instant::now()));
            self.paid = Instant::now() + Duration::from_nanos(nanos);
        }
        let sent = self.pieces.blocking_send(Ok(VolumePiece { data: batch.into() }));
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}
