//! Sends one check over a connection. A task's node uses it for all checks of the task, and the
//! proxy for the servers that no node checks.
use crate::{
    cores::{
        proxy_protocol::{self, Ends},
        urls,
    },
    upstream::{Host, Target, tls_connector},
};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Request, Response, header};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::{
    body::Incoming,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use shoal_routes::{HealthCheck, Scheme, TcpCheck};
use std::{
    io,
    pin::pin,
    sync::{Arc, LazyLock},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

const MAX_BODY_BYTES: usize = 64 << 10;
/// How long the rest of a response is read. Servers log an error if a client closes earlier.
const BODY_TIME: Duration = Duration::from_millis(50);

/// Whether a task's certificate is trusted is for the proxy to say.
static ANY_CERTIFICATE: LazyLock<TlsConnector> =
    LazyLock::new(|| tls_connector(&Arc::new(rustls::RootCertStore::empty()), true, false));

/// Checks a task over an open connection, and returns the status of its response. A TCP check counts
/// as 200 or 503. The caller limits the time.
///
/// # Errors
/// If the task sends no valid response.
#[shoal_common::boxed]
pub async fn probe_task(stream: TcpStream, check: &HealthCheck, scheme: Scheme) -> io::Result<u16> {
    let address = stream.peer_addr()?;
    let target = Target {
        host: Host::Task(String::new(), address.ip()),
        port: address.port(),
        scheme,
        skips_verification: true,
    };
    probe(stream, check, &target, target.is_tls().then(|| &*ANY_CERTIFICATE)).await
}

pub(crate) async fn probe(
    stream: TcpStream,
    check: &HealthCheck,
    target: &Target,
    tls: Option<&TlsConnector>,
) -> io::Result<u16> {
    if let Some(check) = &check.tcp {
        return Ok(if has_expected_start(stream, check).await? { 200 } else { 503 });
    }
    let host = check.host.clone().unwrap_or_else(|| target.to_string());
    let (stream, is_http2) = if let Some(tls) = tls {
        let stream = Box::pin(tls.connect(target.server_name()?, stream)).await?;
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        (Either::Left(Box::new(stream)), is_http2)
    } else {
        (Either::Right(stream), target.scheme == Scheme::H2c)
    };
    let status = if is_http2 {
        let scheme = if target.is_tls() { "https" } else { "http" };
        let request = request(check, &format!("{scheme}://{host}")).map_err(io::Error::other)?;
        Box::pin(send_http2(stream, request)).await
    } else {
        let mut request = request(check, "").map_err(io::Error::other)?;
        let headers = request.headers_mut();
        headers.insert(header::HOST, host.parse().map_err(io::Error::other)?);
        headers.entry(header::CONNECTION).or_insert(HeaderValue::from_static("close"));
        send_http1(stream, request).await
    };
    status.map_err(io::Error::other)
}

async fn has_expected_start(mut stream: TcpStream, check: &TcpCheck) -> io::Result<bool> {
    if let Some(version) = check.proxy_protocol {
        let ends = Ends { source: stream.local_addr()?, destination: stream.peer_addr()? };
        stream.write_all(&proxy_protocol::write(version, ends)).await?;
    }
    stream.write_all(check.send.as_bytes()).await?;
    let mut response = vec![0; check.expect.len()];
    stream.read_exact(&mut response).await?;
    Ok(response == check.expect.as_bytes())
}

fn request(check: &HealthCheck, origin: &str) -> http::Result<Request<Empty<Bytes>>> {
    let path = urls::as_url(check.path.trim_start_matches('/'));
    let mut request = Request::builder()
        .method(check.method.as_deref().unwrap_or("GET"))
        .uri(format!("{origin}/{path}"))
        .header(header::USER_AGENT, "shoal-health-check")
        .body(Empty::new())?;
    for (name, value) in &check.headers {
        request
            .headers_mut()
            .insert(name.parse::<HeaderName>()?, crate::cores::headers::value(value)?);
    }
    // Traefik too takes it only from `hostname`.
    request.headers_mut().remove(header::HOST);
    Ok(request)
}

async fn send_http1(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Empty<Bytes>>,
) -> hyper::Result<u16> {
    // Status pages are often shell scripts, so be lenient about their headers.
    let (mut sender, connection) = http1::Builder::new()
        .title_case_headers(true)
        .ignore_invalid_headers_in_responses(true)
        .handshake(TokioIo::new(stream))
        .await?;
    status(sender.send_request(request), connection).await
}

async fn send_http2(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Empty<Bytes>>,
) -> hyper::Result<u16> {
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    status(sender.send_request(request), connection).await
}

async fn status(
    response: impl Future<Output = hyper::Result<Response<Incoming>>>,
    connection: impl Future,
) -> hyper::Result<u16> {
    let mut status = pin!(async move {
        let (head, body) = response.await?.into_parts();
        let _ = timeout(BODY_TIME, Limited::new(body, MAX_BODY_BYTES).collect()).await;
        hyper::Result::Ok(head.status.as_u16())
    });
    tokio::select! {
        status = &mut status => return status,
        _ = connection => {}
    }
    // A server that closes at once may still have sent its response.
    status.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::duplex;

    /// The server sends `response`, and then closes or stalls.
    async fn check(response: &str, closes: bool) -> Option<u16> {
        let (client, mut server) = duplex(1_024);
        let serve = async move {
            let mut request: Vec<u8> = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(server.read_u8().await.unwrap());
            }
            assert!(request.starts_with(b"GET /ready?%3C HTTP/1.1\r\n"));
            server.write_all(response.as_bytes()).await.unwrap();
            (!closes).then_some(server)
        };
        let check = HealthCheck { path: "/ready?<".into(), ..HealthCheck::default() };
        let (result, _server) =
            tokio::join!(send_http1(client, request(&check, "").unwrap()), serve);
        result.ok()
    }

    #[tokio::test]
    async fn the_final_status_counts_even_if_the_body_never_ends() {
        let hints = "HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\nHTTP/1.1 204 OK\r\n\r\n";
        for (response, expected) in [
            ("HTTP/1.0 200 OK\r\n\r\n", Some(200)),
            ("HTTP/1.0 200 OK\nnot a header\n\n", Some(200)),
            (hints, Some(204)),
            ("HTTP/1.1 302 Found\r\n\r\n", Some(302)),
            ("SSH-2.0-x 200\r\n", None),
        ] {
            for closes in [false, true] {
                assert_eq!(check(response, closes).await, expected, "{response}");
            }
        }
    }
}
