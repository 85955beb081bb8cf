//! The call by which the node of a stopping task asks which connections are those of another node's proxy.
use crate::ConnectError;
use shoal_common::boxed;
use shoal_identity::{Dialer, NodeCertificate, Peer, connect_to_node, node_config};
use shoal_rpc::{
    DrainAnswer, DrainQuestion, TaskConnection,
    drains_client::DrainsClient,
    drains_server::{Drains, DrainsServer},
};
use std::{net::SocketAddr, sync::Arc};
use tonic::{Request, Response, Status};

/// Connections of one question. More are refused.
pub const MAX_IDENTIFIED: usize = 4096;
/// Bytes of a connection in a question, at most.
const CONNECTION_BYTES: usize = 128;

/// The caller's end of a connection, and the task's.
type Ends = (SocketAddr, SocketAddr);

/// The part of a node that knows its proxy's connections.
#[boxed]
pub trait NodeDrains: Send + Sync + 'static {
    /// Whether each is one of the proxy to a task of the node `asker`. `None`: it cannot tell at present.
    async fn identify(&self, asker: &str, connections: &[Ends]) -> Option<Vec<bool>>;
}

/// Answers the calls of [`drains_server`].
pub struct Answers(Arc<dyn NodeDrains>);

/// Creates the service.
pub fn drains_server(node: Arc<dyn NodeDrains>) -> DrainsServer<Answers> {
    DrainsServer::new(Answers(node)).max_decoding_message_size(MAX_IDENTIFIED * CONNECTION_BYTES)
}

#[boxed]
impl Drains for Answers {
    async fn identify(
        &self,
        request: Request<DrainQuestion>,
    ) -> Result<Response<DrainAnswer>, Status> {
        let asker = Peer::of(&request)?.node()?.node_id.clone();
        let connections = read(request.get_ref())
            .ok_or_else(|| Status::invalid_argument("the connections are malformed or too many"))?;
        let of_proxy = self.0.identify(&asker, &connections).await;
        let of_proxy = of_proxy.ok_or_else(|| Status::unavailable("its daemon is starting"))?;
        Ok(Response::new(DrainAnswer { of_proxy }))
    }
}

fn read(question: &DrainQuestion) -> Option<Vec<Ends>> {
    let all = Some(&question.connections).filter(|all| all.len() <= MAX_IDENTIFIED)?;
    all.iter().map(|one| one.from.parse().ok().zip(one.to.parse().ok())).collect()
}

/// Asks the node with this id and address. The caller has to limit the time.
///
/// # Errors
/// If the node cannot be reached, or refuses.
#[boxed]
pub async fn identify(
    dialer: &Dialer,
    own: &NodeCertificate,
    node: &str,
    addr: SocketAddr,
    connections: &[Ends],
) -> Result<Vec<bool>, ConnectError> {
    let channel = connect_to_node(dialer.node(node, addr), node_config(own, node)?).await?;
    let written = |(from, to): &Ends| TaskConnection { from: from.to_string(), to: to.to_string() };
    let question = DrainQuestion { connections: connections.iter().map(written).collect() };
    Ok(DrainsClient::new(channel).identify(question).await?.into_inner().of_proxy)
}
