//! One call to a plugin: a POST request with JSON and an answer in JSON, within a time limit.

use shoal_common::chain;
use shoal_common::http1::{self, ExchangeError};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST};
use hyper::{Request, StatusCode};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::address::{Address, Tls};
use super::tls;

/// The content type of all versions of the protocol.
const JSON: &str = "application/vnd.docker.plugins.v1+json";
/// Maximum size of an answer, bytes: a list of some ten thousand volumes.
const MAX_ANSWER: usize = 8 << 20;

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Nothing was sent. The plugin may just be starting.
    #[error("{0}")]
    Unreachable(String),
    /// The plugin may have done what was requested, or not.
    #[error("{0}")]
    Failed(String),
}

impl CallError {
    pub(super) fn into_reason(self) -> String {
        match self {
            CallError::Unreachable(reason) | CallError::Failed(reason) => reason,
        }
    }
}

/// Sends `POST /method` and returns status and body of the answer. Blocks for at most `time_limit`.
pub(super) fn call(
    address: &Address,
    method: &str,
    body: Vec<u8>,
    time_limit: Duration,
) -> Result<(StatusCode, Bytes), CallError> {
    let failed = |e: io::Error| CallError::Failed(e.to_string());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(failed)?;
    let answer =
        runtime.block_on(async { timeout(time_limit, exchange(address, method, body)).await });
    // Not `drop`, which would wait for a DNS lookup that still hangs.
    runtime.shutdown_background();
    answer.unwrap_or_else(|_| {
        let seconds = time_limit.as_secs();
        Err(CallError::Failed(format!("no response to {method} within {seconds} s")))
    })
}

pub(super) async fn exchange(
    address: &Address,
    method: &str,
    body: Vec<u8>,
) -> Result<(StatusCode, Bytes), CallError> {
    let unreachable =
        |what: &str, e: io::Error| CallError::Unreachable(format!("dial {what}: {e}"));
    match address {
        Address::Unix(path) => {
            let path = path.display().to_string();
            let stream = UnixStream::connect(&path).await.map_err(|e| unreachable(&path, e))?;
            send(stream, "plugin", method, body).await
        }
        Address::Tcp(host, tls) => {
            let stream = TcpStream::connect(host).await.map_err(|e| unreachable(host, e))?;
            let Some(tls) = tls else { return send(stream, host, method, body).await };
            let stream = secure(stream, host, tls).await.map_err(|e| unreachable(host, e))?;
            send(stream, host, method, body).await
        }
        Address::Unknown(reason) => Err(CallError::Failed(reason.clone())),
    }
}

async fn secure(
    stream: TcpStream,
    host: &str,
    tls: &Tls,
) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name).trim_matches(['[', ']']);
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(tls::config(tls)?)).connect(name, stream).await
}

async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    host: &str,
    method: &str,
    body: Vec<u8>,
) -> Result<(StatusCode, Bytes), CallError> {
    let request = Request::post(format!("/{method}"))
        .header(HOST, host)
        .header(ACCEPT, JSON)
        .header(CONTENT_TYPE, JSON)
        .body(Bytes::from(body))
        .map_err(|e| CallError::Failed(e.to_string()))?;
    let reason = match http1::exchange(stream, request, MAX_ANSWER).await {
        Ok(response) => return Ok((response.status(), response.into_body())),
        Err(ExchangeError::Connection(error)) => chain(&error),
        Err(ExchangeError::Body(error)) => error.to_string(),
    };
    Err(CallError::Failed(format!("{method}: {reason}")))
}
