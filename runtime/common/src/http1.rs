//! An HTTP/1 client on a stream that the caller has opened, such as a Unix socket or a tunnel.

use crate::spawn;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    Request, Response,
    body::{Body, Bytes},
    client::conn::http1::{SendRequest, handshake},
};
use hyper_util::rt::TokioIo;
use std::{error::Error, pin::pin};
use tokio::io::{AsyncRead, AsyncWrite};

/// Why a request got no complete response.
#[derive(Debug)]
pub enum ExchangeError {
    /// The connection failed, or the server does not speak HTTP.
    Connection(hyper::Error),
    /// The response's body is incomplete or exceeds the limit.
    Body(Box<dyn Error + Send + Sync>),
}

/// Opens a connection for several requests, streamed bodies and upgrades. A task drives it until the
/// sender and the last response's body are dropped.
pub async fn open<S, B>(stream: S) -> hyper::Result<SendRequest<B>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let (sender, connection) = handshake::<_, B>(TokioIo::new(stream)).await?;
    // An error of the connection reaches the caller through the response or its body.
    spawn(connection.with_upgrades());
    Ok(sender)
}

/// Sends one request, and reads a response whose body has at most `max_bytes`. It starts no task, so
/// dropping the future closes the stream.
pub async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Bytes>,
    max_bytes: usize,
) -> Result<Response<Bytes>, ExchangeError> {
    let request = request.map(Full::new);
    let (mut sender, connection) = handshake::<_, Full<Bytes>>(TokioIo::new(stream))
        .await
        .map_err(ExchangeError::Connection)?;
    let response = async {
        let response = sender.send_request(request).await.map_err(ExchangeError::Connection)?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, max_bytes).collect().await.map_err(ExchangeError::Body)?;
        Ok::<_, ExchangeError>(Response::from_parts(head, body.to_bytes()))
    };
    let mut response = pin!(response);
    let ended = tokio::select! {
        complete = &mut response => return complete,
        ended = connection => ended,
    };
    // A server that closes the connection at once may still have sent a complete response.
    response.await.map_err(|error| ended.err().map_or(error, ExchangeError::Connection))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    const HELLO: &str = "HTTP/1.1 201 Created\r\nContent-Length: 5\r\n\r\nhello";

    /// The server sends `reply`, and closes the connection.
    async fn get(reply: &'static str, max_bytes: usize) -> Result<Response<Bytes>, ExchangeError> {
        let (client, mut server) = duplex(1024);
        spawn(async move {
            let mut request: Vec<u8> = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(server.read_u8().await.unwrap());
            }
            server.write_all(reply.as_bytes()).await.unwrap();
        });
        exchange(client, Request::new(Bytes::new()), max_bytes).await
    }

    #[tokio::test]
    async fn a_response_is_read_although_the_server_closes_at_once() {
        let response = get(HELLO, 5).await.unwrap();
        assert_eq!(response.status().as_u16(), 201);
        assert_eq!(response.into_body(), Bytes::from_static(b"hello"));
    }

    #[tokio::test]
    async fn a_long_truncated_or_missing_response_is_an_error() {
        get(HELLO, 4).await.unwrap_err();
        get(HELLO.trim_end_matches('o'), 5).await.unwrap_err();
        assert!(matches!(get("", 5).await, Err(ExchangeError::Connection(_))));
    }
}
