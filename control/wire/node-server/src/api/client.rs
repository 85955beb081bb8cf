//! A manager's side.
use super::{BUFFER, Connection, QUEUE, copy::copy};
use crate::ConnectError;
use rustls::ClientConfig;
use shoal_common::{boxed, spawn};
use shoal_identity::{CONNECT_TIMEOUT, Destination, connect_for_streams};
use shoal_rpc::engine_client::EngineClient;
use std::{sync::Arc, time::Duration};
use tokio::{io::duplex, sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;

/// Time for the answer to a ping. A node that is busy must not lose its connections.
const PING_TIMEOUT: Duration = Duration::from_secs(15);

/// Connects to the API of another node. `tls` must trust only
/// that node, see [`shoal_identity::node_config`].
///
/// # Errors
/// If the node cannot be reached or refuses.
#[boxed]
pub async fn connect(to: Destination, tls: Arc<ClientConfig>) -> Result<Connection, ConnectError> {
    let channel = connect_for_streams(CONNECT_TIMEOUT, Some(PING_TIMEOUT), to, tls).await?;
    let (pieces, queued) = mpsc::channel(QUEUE);
    let mut client = EngineClient::new(channel);
    let opened = timeout(CONNECT_TIMEOUT, client.open(ReceiverStream::new(queued))).await;
    let incoming = opened.map_err(|_| ConnectError::Timeout)??.into_inner();
    let (near, far) = duplex(BUFFER);
    spawn(async move {
        copy(far, incoming, pieces, |data| data).await;
        drop(client); // the connection lasts as long as its client
    });
    Ok(near)
}
