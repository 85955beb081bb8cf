//! The stream between a node and a manager that relays readiness results.
use crate::ConnectError;
use shoal_common::boxed;
use shoal_identity::{NodeCertificate, connect_for_streams, peer_config};
use shoal_rpc::{Json, readiness_client::ReadinessClient};
use std::{net::SocketAddr, time::Duration};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::{Status, Streaming, codegen::BoxStream};

/// Above the longest message that a relay can build from valid reports.
const MAX_RELAYED_BYTES: usize = 8 << 20;
/// Senders wait for room and then send the latest state, so a longer queue would only add delay.
const SEND_QUEUE: usize = 1;

/// Either end of the stream. It sends no pings by itself. Dropping it ends the stream.
pub struct RelayLink {
    /// Messages to the other end.
    pub outgoing: mpsc::Sender<Json>,
    /// Messages from the other end.
    pub incoming: BoxStream<Json>,
}

impl RelayLink {
    /// Connects to the manager with this ID and address. Each step may take `limit`.
    ///
    /// # Errors
    /// If the manager cannot be reached, or refuses.
    #[boxed]
    pub async fn open(
        own: &NodeCertificate,
        manager: &str,
        addr: SocketAddr,
        limit: Duration,
    ) -> Result<RelayLink, ConnectError> {
        let tls = peer_config(own, manager)?;
        let channel = connect_for_streams(limit, None, addr.into(), tls).await?;
        let mut client = ReadinessClient::new(channel).max_decoding_message_size(MAX_RELAYED_BYTES);
        let (outgoing, queue) = mpsc::channel(SEND_QUEUE);
        let response = timeout(limit, client.relay(ReceiverStream::new(queue))).await;
        let response = response.map_err(|_| Status::deadline_exceeded("it did not respond"))??;
        Ok(RelayLink { outgoing, incoming: Box::pin(response.into_inner()) })
    }

    /// Returns the manager's end, and the response to the call.
    pub(super) fn accept(incoming: Streaming<Json>) -> (RelayLink, BoxStream<Json>) {
        let (outgoing, queue) = mpsc::channel(SEND_QUEUE);
        let link = RelayLink { outgoing, incoming: Box::pin(incoming) };
        (link, Box::pin(ReceiverStream::new(queue).map(Ok)))
    }
}
