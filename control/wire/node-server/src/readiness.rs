//! Streams the results of a node's readiness checks to other nodes, directly or through a manager.
mod link;

pub use link::RelayLink;

use crate::ConnectError;
use shoal_common::boxed;
use shoal_identity::{
    CLIENT_KEEPALIVE_TIMEOUT, Dialer, NodeCertificate, Peer, connect_for_streams, node_config,
};
use shoal_model::checks::{ResultReport, ResultVersion};
use shoal_rpc::{
    Json, ReadinessReport, WatchReadinessRequest,
    readiness_client::ReadinessClient,
    readiness_server::{Readiness, ReadinessServer},
};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::sync::watch;
use tokio_stream::{StreamExt as _, wrappers::WatchStream};
use tonic::{Request, Response, Status, Streaming, codegen::BoxStream, transport::Channel};

/// Room for the results of about 10,000 tasks on one node. A longer message ends the stream.
const MAX_RESULTS_BYTES: usize = 1 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The part of a node that runs readiness checks.
pub trait NodeReadiness: Send + Sync + 'static {
    /// Follows the results. `None` while the node has no agent.
    fn results(&self) -> Option<watch::Receiver<ResultReport>>;

    /// Starts to relay results from and to `node`. Returns `false` unless this is a running manager.
    fn relay(&self, node: &str, link: RelayLink) -> bool;
}

/// Answers the calls of [`readiness_server`].
pub struct ResultSender(Arc<dyn NodeReadiness>);

/// Creates the service.
pub fn readiness_server(node: Arc<dyn NodeReadiness>) -> ReadinessServer<ResultSender> {
    ReadinessServer::new(ResultSender(node)).max_decoding_message_size(MAX_RESULTS_BYTES)
}

#[boxed]
impl Readiness for ResultSender {
    type WatchStream = BoxStream<ReadinessReport>;
    type RelayStream = BoxStream<Json>;

    async fn relay(
        &self,
        request: Request<Streaming<Json>>,
    ) -> Result<Response<BoxStream<Json>>, Status> {
        // The certificate names the node, so it cannot publish another's results.
        let node = Peer::of(&request)?.node()?.node_id.clone();
        let (link, messages) = RelayLink::accept(request.into_inner());
        if !self.0.relay(&node, link) {
            return Err(Status::unavailable("it is not a running manager"));
        }
        Ok(Response::new(messages))
    }

    async fn watch(
        &self,
        _request: Request<WatchReadinessRequest>,
    ) -> Result<Response<BoxStream<ReadinessReport>>, Status> {
        let results =
            self.0.results().ok_or_else(|| Status::unavailable("its daemon is starting"))?;
        // A slow reader skips to the latest results.
        let messages: BoxStream<ReadinessReport> = Box::pin(WatchStream::new(results).map(encode));
        Ok(Response::new(messages))
    }
}

fn encode(report: ResultReport) -> Result<ReadinessReport, Status> {
    let results =
        serde_json::to_vec(&report.results).map_err(|error| Status::internal(error.to_string()))?;
    Ok(ReadinessReport { results, version: report.version.0 })
}

/// Another node's results. Pings end the stream about three seconds after that node falls silent.
pub struct ResultStream {
    messages: Streaming<ReadinessReport>,
    /// Keeps the connection and its pings going.
    _client: ReadinessClient<Channel>,
}

impl ResultStream {
    /// Connects to the node with this ID and address.
    ///
    /// # Errors
    /// If the node cannot be reached, or refuses.
    #[boxed]
    pub async fn open(
        dialer: &Dialer,
        own: &NodeCertificate,
        node: &str,
        addr: SocketAddr,
    ) -> Result<ResultStream, ConnectError> {
        let tls = node_config(own, node)?;
        let pings = Some(CLIENT_KEEPALIVE_TIMEOUT);
        let channel =
            connect_for_streams(CONNECT_TIMEOUT, pings, dialer.node(node, addr), tls).await?;
        let mut client = ReadinessClient::new(channel).max_decoding_message_size(MAX_RESULTS_BYTES);
        let messages = client.watch(WatchReadinessRequest {}).await?.into_inner();
        Ok(ResultStream { messages, _client: client })
    }

    /// Waits for the next results.
    ///
    /// # Errors
    /// If the stream has ended, or a message is malformed.
    #[boxed]
    pub async fn receive(&mut self) -> Result<ResultReport, ConnectError> {
        let message = self.messages.message().await?;
        let message = message.ok_or_else(|| Status::unavailable("its agent has ended"))?;
        let results = serde_json::from_slice(&message.results)?;
        Ok(ResultReport { version: ResultVersion(message.version), results })
    }
}
