//! The call by which a manager makes a node probe its paths to the other nodes.
use crate::{
    ConnectError,
    managers::{KnownManagers, check_caller},
};
use rustls::ClientConfig;
use shoal_common::boxed;
use shoal_identity::{CONNECT_TIMEOUT, connect_within};
use shoal_model::Overlay;
use shoal_rpc::{
    ProbeReply, ProbeRequest,
    paths_client::PathsClient,
    paths_server::{Paths, PathsServer},
};
use std::{net::SocketAddr, sync::Arc};
use tonic::{Request, Response, Status};

/// The part of a node that probes.
#[boxed]
pub trait NodePaths: KnownManagers {
    /// Probes the paths to the other nodes.
    ///
    /// # Errors
    /// Why the node cannot probe at present.
    async fn probe(&self) -> Result<Overlay, String>;
}

/// Answers the calls of [`paths_server`].
pub struct Probes(Arc<dyn NodePaths>);

/// Creates the service.
pub fn paths_server(node: Arc<dyn NodePaths>) -> PathsServer<Probes> {
    PathsServer::new(Probes(node))
}

#[boxed]
impl Paths for Probes {
    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeReply>, Status> {
        check_caller(&*self.0, &request)?;
        let overlay = self.0.probe().await.map_err(Status::unavailable)?;
        let overlay = serde_json::to_vec(&overlay).map_err(|e| Status::internal(e.to_string()))?;
        Ok(Response::new(ProbeReply { overlay }))
    }
}

/// Makes the node that listens at `addr` probe its paths. `tls` must trust only that node, see
/// [`shoal_identity::node_config`]. The caller has to limit the time.
///
/// # Errors
/// If the node cannot be reached, or refuses.
#[boxed]
pub async fn probe_paths(
    addr: SocketAddr,
    tls: Arc<ClientConfig>,
) -> Result<Overlay, ConnectError> {
    let channel = connect_within(CONNECT_TIMEOUT, None, addr, tls).await?;
    let reply = PathsClient::new(channel).probe(ProbeRequest {}).await?;
    Ok(serde_json::from_slice(&reply.into_inner().overlay)?)
}
