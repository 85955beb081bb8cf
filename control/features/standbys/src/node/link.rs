//! The stream between the two nodes of a pair, for blocking threads.
//!
//! ```text
//! standby: Pair           inventories, each with an End                           Applied
//! writer:       Volumes                                  passes, each with an End, Commit         …
//! ```
//! Before its `End`, an inventory may have `Salvaged` and the blocks that arrived of interrupted rounds.
use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt as _, unfold};
use serde::{Deserialize, Serialize};
use shoal_identity::{
    Dialer, NodeCertificate, Traffic, chain, connect_for_bulk, connect_to_node, node_config,
};
use shoal_model::standby::{PairId, Round};
use shoal_rpc::{StandbyPiece, standby_client::StandbyClient};
use shoal_volume_copies::{Description, HEARTBEAT, refused};
use std::{net::SocketAddr, time::Duration};
use tokio::{runtime::Handle, sync::mpsc, time::timeout};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming, transport::Channel};

/// A node that is silent for this long is lost. One batch takes as long over a link of 100 kbit/s.
const SILENCE: Duration = Duration::from_secs(30);
/// Pieces that wait for the network.
const QUEUE: usize = 8;

/// All that is no data.
#[derive(Serialize, Deserialize)]
pub(super) enum Word {
    Pair(PairId),
    Volumes(Vec<Description>),
    End,
    Commit(Round),
    Applied,
    /// Only to a writer that accepts it.
    Salvaged,
}

pub(super) enum Received {
    Word(Word),
    /// For the volume with this index.
    Data(usize, Bytes),
}

pub(super) struct Outgoing(mpsc::Sender<Result<StandbyPiece, Status>>);

impl Outgoing {
    /// Also returns what is sent, with signs of life in the pauses.
    pub(super) fn new() -> (Outgoing, BoxStream<'static, Result<StandbyPiece, Status>>) {
        let (sender, queued) = mpsc::channel(QUEUE);
        let pieces = unfold(queued, |mut queued| async {
            let piece = timeout(HEARTBEAT, queued.recv()).await;
            Some((piece.unwrap_or(Some(Ok(StandbyPiece::default())))?, queued))
        });
        (Outgoing(sender), pieces.boxed())
    }
}

pub(super) struct Link {
    pub(super) outgoing: Outgoing,
    pub(super) incoming: Streaming<StandbyPiece>,
    pub(super) ended: CancellationToken,
}

pub(super) async fn connect(
    dialer: &Dialer,
    certificate: Option<&NodeCertificate>,
    node: &str,
    addr: Option<SocketAddr>,
    traffic: Traffic,
) -> Result<StandbyClient<Channel>, Status> {
    let (certificate, addr) = certificate.zip(addr).ok_or_else(|| lost(()))?;
    let unreachable = |error| Status::unavailable(chain(&error));
    let tls = node_config(certificate, node).map_err(unreachable)?;
    let to = dialer.node(node, addr);
    let channel = match traffic {
        Traffic::Calls => connect_to_node(to, tls).await,
        Traffic::Bulk => connect_for_bulk(to, tls).await,
    };
    channel.map(StandbyClient::new).map_err(unreachable)
}

fn piece(word: &Word) -> Result<StandbyPiece, Status> {
    Ok(StandbyPiece { word: serde_json::to_vec(word).map_err(refused)?, ..StandbyPiece::default() })
}

pub(super) fn lost<E>(_: E) -> Status {
    Status::unavailable("the other node does not respond")
}

pub(super) fn unexpected() -> Status {
    refused("the other node sent a message that this version does not expect")
}

pub(super) fn wait<T>(
    ended: &CancellationToken,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    Handle::current().block_on(ended.run_until_cancelled(work)).ok_or_else(|| lost(()))?
}

impl Link {
    /// The standby's end.
    pub(super) async fn open(
        mut writer: StandbyClient<Channel>,
        pair: PairId,
        ended: CancellationToken,
    ) -> Result<Link, Status> {
        let (outgoing, pieces) = Outgoing::new();
        outgoing.0.try_send(piece(&Word::Pair(pair))).map_err(lost)?;
        let opened = timeout(SILENCE, writer.follow(pieces.map(Result::unwrap_or_default))).await;
        Ok(Link { outgoing, incoming: opened.map_err(lost)??.into_inner(), ended })
    }

    pub(super) fn send(&self, piece: Result<StandbyPiece, Status>) -> Result<(), Status> {
        wait(&self.ended, async { self.outgoing.0.send(piece).await.map_err(lost) })
    }

    pub(super) fn say(&self, word: &Word) -> Result<(), Status> {
        self.send(Ok(piece(word)?))
    }

    pub(super) fn send_data(&self, volume: usize, data: Vec<u8>) -> Result<(), Status> {
        self.send(Ok(StandbyPiece { word: Vec::new(), volume: volume as u32, data: data.into() }))
    }

    pub(super) fn receive(&mut self) -> Result<Received, Status> {
        loop {
            let next = async { timeout(SILENCE, self.incoming.message()).await.map_err(lost)? };
            let piece = wait(&self.ended, next)?.ok_or_else(|| lost(()))?;
            if !piece.word.is_empty() {
                return serde_json::from_slice(&piece.word)
                    .map(Received::Word)
                    .map_err(|_| unexpected());
            } else if !piece.data.is_empty() {
                return Ok(Received::Data(piece.volume as usize, piece.data));
            }
        }
    }

    /// Waits at most this long, and fails if the other node has left.
    pub(super) fn idle(&mut self, time: Duration) -> Result<(), Status> {
        wait(&self.ended, async {
            let Ok(piece) = timeout(time, self.incoming.message()).await else { return Ok(()) };
            piece?.map(drop).ok_or_else(|| lost(()))
        })
    }
}
