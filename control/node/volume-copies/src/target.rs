//! Fetches a volume as the leader orders.
use crate::{
    Member,
    source::{Description, HEARTBEAT, refused},
};
use bytes::Bytes;
use shoal_containers::Runtime;
use shoal_identity::{chain, connect_for_bulk, node_config};
use shoal_mirror::{Receiver, check_room, inventory};
use shoal_rpc::{
    FetchOrder, ReceiveOrder, ReceiveReport, VolumePiece, fetch_order::Kind,
    volumes_client::VolumesClient,
};
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    runtime::Handle,
    sync::{OwnedMutexGuard, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

/// A source that is silent for this long is lost.
const SILENCE: Duration = HEARTBEAT.saturating_mul(10);
/// Shortest time between two reports of progress.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes of the inventory in one message.
pub const INVENTORY_PART: usize = 64 << 10;
/// The content that a move has replaced is deleted this much later, as the task needs the disk first.
const DELETE_AFTER: Duration = Duration::from_secs(3);

pub(crate) struct Target {
    pub(crate) runtime: Runtime,
    pub(crate) member: Arc<dyn Member>,
    /// Cancelled when the leader has left, or another order has come.
    pub(crate) ended: CancellationToken,
    pub(crate) reports: mpsc::Sender<Result<ReceiveReport, Status>>,
}

impl Target {
    /// Blocks until the volume is here, or the order has failed or ended.
    pub(crate) fn run(
        self,
        first: &ReceiveOrder,
        orders: Streaming<ReceiveOrder>,
        turn: OwnedMutexGuard<()>,
    ) {
        let _span = tracing::debug_span!("move_target", volume = %first.volume).entered();
        tracing::debug!("receiving a volume");
        if let Err(status) = self.receive(first, orders, turn) {
            tracing::debug!(reason = status.message(), "stopped receiving the volume");
            // The leader may have left.
            let _ = self.report(Err(status));
        }
    }

    fn receive(
        &self,
        first: &ReceiveOrder,
        mut orders: Streaming<ReceiveOrder>,
        turn: OwnedMutexGuard<()>,
    ) -> Result<(), Status> {
        let (volumes, name) = (self.runtime.volumes(), &first.volume);
        let unwritable = |error| refused(format!("cannot write the copy of {name}: {error}"));
        volumes.check_replaceable(name).map_err(refused)?;
        let mut link = self.wait(Link::open(&*self.member, first))?;
        let Description { size: total, labels, digests, .. } =
            serde_json::from_slice(&self.wait(link.piece())?).map_err(refused)?;
        for task in &first.tasks {
            let task = serde_json::from_slice(task).map_err(refused)?;
            self.wait(async { self.member.provide_image(&task).await.map_err(refused) })?;
        }
        let mut incoming = volumes.incoming(name, labels).map_err(refused)?;
        check_room(&incoming.data(), total).map_err(unwritable)?;
        let go_on = || self.wait(async { Ok(()) }).map_err(io::Error::other);
        for part in inventory(&incoming.data(), &digests, &go_on)
            .map_err(unwritable)?
            .chunks(INVENTORY_PART)
        {
            self.wait(link.ask(Kind::Inventory(part.to_vec())))?;
        }
        let mut receiver = Receiver::new(&incoming.data(), digests).map_err(unwritable)?;
        let complete = ReceiveReport { done: total, total, complete: true };
        loop {
            self.report(Ok(complete))?;
            let Some(order) = self.wait(orders.message())? else { return Ok(()) };
            self.wait(link.ask(Kind::Pass(order.last)))?;
            let mut reported = Instant::now();
            loop {
                let progress = receiver.apply(&self.wait(link.piece())?).map_err(unwritable)?;
                if progress.is_complete {
                    break;
                }
                if reported.elapsed() > REPORT_INTERVAL {
                    reported = Instant::now();
                    let done = progress.reached.min(total);
                    self.report(Ok(ReceiveReport { done, total, complete: false }))?;
                }
            }
            receiver.sync().map_err(unwritable)?;
            if order.last {
                break;
            }
        }
        if self.wait(link.next())?.is_some() {
            return Err(Status::internal("the source kept sending after its last pass"));
        }
        let source = (first.generation > 0).then_some(first.generation);
        if let Some(kept) = volumes.install(&mut incoming, source).map_err(refused)? {
            tracing::warn!(name, kept, "a volume has moved here; the earlier content is kept");
        }
        volumes.note_handover(name);
        self.report(Ok(complete))?;
        drop(turn);
        std::thread::sleep(DELETE_AFTER);
        Ok(())
    }

    fn report(&self, report: Result<ReceiveReport, Status>) -> Result<(), Status> {
        self.wait(async { self.reports.send(report).await.map_err(|_| ended()) })
    }

    fn wait<T>(&self, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        Handle::current().block_on(self.ended.run_until_cancelled(work)).ok_or_else(ended)?
    }
}

fn ended() -> Status {
    Status::cancelled("the transfer is no longer active")
}

fn lost<E>(_: E) -> Status {
    Status::unavailable("the node with the volume does not respond")
}

/// The stream from the source.
struct Link {
    orders: mpsc::Sender<FetchOrder>,
    pieces: Streaming<VolumePiece>,
}

impl Link {
    async fn open(member: &dyn Member, first: &ReceiveOrder) -> Result<Link, Status> {
        let unreachable = |error| Status::unavailable(chain(&error));
        let certificate = member.certificate().ok_or_else(ended)?;
        let tls = node_config(&certificate, &first.node_id).map_err(unreachable)?;
        let to = member.dialer().node(&first.node_id, first.addr.parse().map_err(refused)?);
        let mut source = VolumesClient::new(connect_for_bulk(to, tls).await.map_err(unreachable)?);
        let (orders, queued) = mpsc::channel(4);
        orders
            .send(FetchOrder { kind: Some(Kind::Volume(first.volume.clone())) })
            .await
            .map_err(lost)?;
        let pieces = timeout(SILENCE, source.fetch(ReceiverStream::new(queued))).await;
        Ok(Link { orders, pieces: pieces.map_err(lost)??.into_inner() })
    }

    async fn ask(&mut self, kind: Kind) -> Result<(), Status> {
        self.orders.send_timeout(FetchOrder { kind: Some(kind) }, SILENCE).await.map_err(lost)
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            match timeout(SILENCE, self.pieces.message()).await.map_err(lost)?? {
                Some(piece) if piece.data.is_empty() => {}
                piece => return Ok(piece.map(|piece| piece.data)),
            }
        }
    }

    async fn piece(&mut self) -> Result<Bytes, Status> {
        self.next().await?.ok_or(()).map_err(lost)
    }
}
