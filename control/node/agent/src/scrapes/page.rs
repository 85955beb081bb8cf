//! Requests a task's page, and streams it within limits of size and time.
use super::ScrapeError;
use futures_util::{
    StreamExt as _,
    stream::{BoxStream, try_unfold},
};
use http_body_util::{BodyExt as _, Empty};
use hyper::{
    HeaderMap, Request, Response, StatusCode,
    body::{Body as _, Bytes, Incoming},
    client::conn::http1,
    header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, HOST, HeaderValue},
};
use hyper_util::rt::TokioIo;
use shoal_model::scrapes::MetricsEndpoint;
use std::{pin::pin, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{mpsc, oneshot},
    time::timeout,
};

/// A larger page fails its scrape. This is room for about 100,000 series.
const MAX_PAGE_BYTES: usize = 16 << 20;
/// The most that is read at once. Larger response headers fail the scrape.
const MAX_BUFFER_BYTES: usize = 64 << 10;
const TIMEOUT_HEADER: &str = "x-prometheus-scrape-timeout-seconds";
/// Prometheus's default `scrape_timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(60);

/// The side that talks to the task.
pub(super) struct Writer {
    content_type: Option<oneshot::Sender<Option<HeaderValue>>>,
    chunks: mpsc::Sender<Bytes>,
    result: oneshot::Sender<Result<(), ScrapeError>>,
    /// A timeout in this state is not the task's fault.
    waits_for_reader: bool,
}

/// The side that responds to the client.
pub(super) struct Reader {
    content_type: oneshot::Receiver<Option<HeaderValue>>,
    chunks: mpsc::Receiver<Bytes>,
    result: oneshot::Receiver<Result<(), ScrapeError>>,
}

pub(super) fn channel() -> (Writer, Reader) {
    let (send_type, content_type) = oneshot::channel();
    let (send_chunks, chunks) = mpsc::channel(1);
    let (send_result, result) = oneshot::channel();
    let writer = Writer {
        content_type: Some(send_type),
        chunks: send_chunks,
        result: send_result,
        waits_for_reader: false,
    };
    (writer, Reader { content_type, chunks, result })
}

impl Writer {
    /// Passes the page to the reader. The connection is closed when this returns.
    pub(super) async fn fetch<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        connecting: impl Future<Output = Result<S, ScrapeError>>,
        endpoint: &MetricsEndpoint,
        headers: &HeaderMap,
    ) -> Result<(), ScrapeError> {
        let limit = time_limit(headers);
        let request = request(endpoint, headers, limit);
        match timeout(limit, async { self.exchange(connecting.await?, request).await }).await {
            Ok(result) => result,
            Err(_) if self.waits_for_reader => Err(ScrapeError::Abandoned),
            Err(_) => Err(ScrapeError::Timeout(limit)),
        }
    }

    /// Tells the reader whether the page is complete.
    pub(super) fn finish(self, result: Result<(), ScrapeError>) {
        // The client may have left.
        let _ = self.result.send(result);
    }

    async fn exchange(
        &mut self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        request: Request<Empty<Bytes>>,
    ) -> Result<(), ScrapeError> {
        let mut builder = http1::Builder::new();
        let handshake = builder.max_buf_size(MAX_BUFFER_BYTES).handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.map_err(|_| ScrapeError::Malformed)?;
        let mut copying = pin!(async {
            let response = sender.send_request(request).await;
            self.copy(response.map_err(|_| ScrapeError::Malformed)?).await
        });
        tokio::select! {
            result = &mut copying => return result,
            // The connection's errors also reach the response or its body.
            _ = connection => {}
        }
        copying.await
    }

    async fn copy(&mut self, mut response: Response<Incoming>) -> Result<(), ScrapeError> {
        check(&response)?;
        if let Some(sender) = self.content_type.take() {
            let content_type = response.headers_mut().remove(CONTENT_TYPE);
            sender.send(content_type).map_err(|_| ScrapeError::Abandoned)?;
        }
        let mut size = 0;
        while let Some(frame) = response.body_mut().frame().await {
            let Ok(chunk) = frame.map_err(|_| ScrapeError::Malformed)?.into_data() else {
                continue;
            };
            size += chunk.len();
            if size > MAX_PAGE_BYTES {
                return Err(ScrapeError::TooLarge(MAX_PAGE_BYTES));
            }
            self.waits_for_reader = true;
            self.chunks.send(chunk).await.map_err(|_| ScrapeError::Abandoned)?;
            self.waits_for_reader = false;
        }
        Ok(())
    }
}

impl Reader {
    /// Waits for the page to begin. Of the task's headers, only the content type is kept.
    pub(super) async fn response(
        mut self,
    ) -> Result<Response<BoxStream<'static, Result<Bytes, ScrapeError>>>, ScrapeError> {
        let Ok(content_type) = (&mut self.content_type).await else {
            return Err(self.outcome().await.err().unwrap_or(ScrapeError::Malformed));
        };
        let chunks = try_unfold(self, |mut reader| async move {
            match reader.chunks.recv().await {
                Some(chunk) => Ok(Some((chunk, reader))),
                None => reader.outcome().await.map(|()| None),
            }
        });
        let mut response = Response::new(chunks.boxed());
        response.headers_mut().extend(content_type.map(|value| (CONTENT_TYPE, value)));
        Ok(response)
    }

    async fn outcome(self) -> Result<(), ScrapeError> {
        self.result.await.unwrap_or(Err(ScrapeError::Abandoned))
    }
}

/// A little less than Prometheus waits, so that a slow task is told apart from a client that left.
fn time_limit(headers: &HeaderMap) -> Duration {
    let seconds = headers.get(TIMEOUT_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    let wanted = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    wanted.unwrap_or(DEFAULT_TIMEOUT).clamp(MIN_TIMEOUT, MAX_TIMEOUT) * 9 / 10
}

/// Copies only `Accept`, because the client's other headers may hold credentials.
fn request(
    endpoint: &MetricsEndpoint,
    headers: &HeaderMap,
    limit: Duration,
) -> Request<Empty<Bytes>> {
    let mut request = Request::get(&endpoint.path)
        .header(HOST, format!("localhost:{}", endpoint.port))
        .header(ACCEPT_ENCODING, "identity")
        .header(TIMEOUT_HEADER, limit.as_secs_f64().to_string());
    if let Some(accept) = headers.get(ACCEPT) {
        request = request.header(ACCEPT, accept);
    }
    request.body(Empty::new()).expect("an endpoint's path has only the characters of a URL")
}

fn check(response: &Response<Incoming>) -> Result<(), ScrapeError> {
    let status = response.status();
    if status.is_redirection() {
        Err(ScrapeError::Redirect)
    } else if status != StatusCode::OK {
        Err(ScrapeError::Status(status.as_u16()))
    } else if response.headers().get(CONTENT_ENCODING).is_some_and(|value| value != "identity") {
        Err(ScrapeError::Compressed)
    } else if response.body().size_hint().lower() > MAX_PAGE_BYTES as u64 {
        Err(ScrapeError::TooLarge(MAX_PAGE_BYTES))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
