//! gRPC's framing for both directions, without generated services.

use crate::Error;
use futures_util::{Stream, StreamExt, stream};
use http::{HeaderValue, Response, header};
use hyper::body::Incoming;
use prost::Message;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{
    Status, Streaming,
    body::Body,
    codec::{Codec, EncodeBody},
};
use tonic_prost::ProstCodec;

/// Maximum size of a client's message, bytes. The largest are pieces of uploads, with 3 MiB.
const MAX_MESSAGE: usize = 4 << 20;
/// Time for which the daemon waits for a message that is due.
pub(crate) const MAX_SILENCE: Duration = Duration::from_secs(120);
/// Idle time after which a connection gets a ping.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(30);
/// Time for the answer. Then the connection is closed, which ends its builds.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// Fails if the client does not provide something in time.
pub(crate) async fn in_time<T>(due: impl Future<Output = T>) -> Result<T, Error> {
    timeout(MAX_SILENCE, due).await.map_err(|_| Error::Stalled)
}

/// The messages of a client's call.
pub(crate) fn incoming<M: Message + Default + 'static>(body: Body) -> Streaming<M> {
    Streaming::new_request(ProstCodec::<M, M>::default().decoder(), body, None, Some(MAX_MESSAGE))
}

/// The only message of a client's call.
pub(crate) async fn read<M: Message + Default + 'static>(body: Body) -> Result<M, Error> {
    let message = in_time(incoming(body).message()).await??;
    message.ok_or_else(|| Error::Invalid("the call has no message".to_owned()))
}

pub(crate) fn respond<M: Message + Default + 'static>(message: M) -> Response<Body> {
    respond_with(stream::iter([message]))
}

pub(crate) fn respond_with<M: Message + Default + 'static>(
    messages: impl Stream<Item = M> + Send + 'static,
) -> Response<Body> {
    let encoder = ProstCodec::<M, M>::default().encoder();
    let body = EncodeBody::new_server(encoder, messages.map(Ok), None, Default::default(), None);
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(header::CONTENT_TYPE, CONTENT_TYPE);
    response
}

/// The body of a call that the daemon makes.
pub(crate) fn outgoing<M: Message + Default + 'static>(
    messages: impl Stream<Item = M> + Send + 'static,
) -> Body {
    let encoder = ProstCodec::<M, M>::default().encoder();
    Body::new(EncodeBody::new_client(encoder, messages.map(Ok), None, None))
}

/// The messages with which the client answers such a call.
pub(crate) fn answers<M: Message + Default + 'static>(
    response: Response<Incoming>,
) -> Result<Streaming<M>, Status> {
    // A call that fails at once has its status in the head.
    if let Some(status) = Status::from_header_map(response.headers()) {
        return Err(status);
    }
    let decoder = ProstCodec::<M, M>::default().decoder();
    let status = response.status();
    Ok(Streaming::new_response(decoder, response.into_body(), status, None, Some(MAX_MESSAGE)))
}
