//! A node's side.
use super::{BUFFER, Connection, QUEUE, copy::copy};
use crate::managers::{KnownManagers, check_caller};
use shoal_common::{boxed, spawn};
use shoal_rpc::{
    ConnectionData,
    engine_server::{Engine, EngineServer},
};
use std::sync::Arc;
use tokio::{io::duplex, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// The API that connections lead to.
pub trait NodeApi: KnownManagers {
    /// Serves a connection in a task of its own.
    ///
    /// # Errors
    /// Why the API is not served at present.
    fn serve(&self, connection: Connection) -> Result<(), String>;
}

/// The gRPC service, for the server that answers other nodes.
pub type ApiServer = EngineServer<Connections>;

/// Accepts connections for [`ApiServer`].
pub struct Connections(Arc<dyn NodeApi>);

/// Creates the service.
pub fn api_server(api: Arc<dyn NodeApi>) -> ApiServer {
    EngineServer::new(Connections(api))
}

#[boxed]
impl Engine for Connections {
    type OpenStream = ReceiverStream<Result<ConnectionData, Status>>;

    async fn open(
        &self,
        request: Request<Streaming<ConnectionData>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        check_caller(&*self.0, &request)?;
        let (near, far) = duplex(BUFFER);
        self.0.serve(near).map_err(Status::unavailable)?;
        let (pieces, queued) = mpsc::channel(QUEUE);
        spawn(copy(far, request.into_inner(), pieces, Ok));
        Ok(Response::new(ReceiverStream::new(queued)))
    }
}
