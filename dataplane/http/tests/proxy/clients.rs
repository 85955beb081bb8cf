//! The clients of the tests.
use crate::fixture::*;
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::{
    body::{Frame, Incoming},
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{
    ClientConfig, ServerConfig, SupportedProtocolVersion,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use shoal_common::tls::AnyServer;
use shoal_routes::KeyedChain;
use std::{net::SocketAddr, sync::Arc};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    sync::mpsc,
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, client::TlsStream};

pub(crate) enum Client {
    One(http1::SendRequest<AnyBody>),
    Two(http2::SendRequest<AnyBody>),
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Answer {
    pub(crate) fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap()
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    /// Whether the task has got this line.
    pub(crate) fn saw(&self, line: &str) -> bool {
        self.text().lines().any(|seen| seen == line)
    }
}

pub(crate) async fn tcp(at: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(at).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

impl Client {
    pub(crate) async fn one(at: SocketAddr) -> Client {
        Client::over(tcp(at).await, false).await
    }

    pub(crate) async fn two(at: SocketAddr) -> Client {
        Client::over(tls(tcp(at).await, "app.test", "h2").await, true).await
    }

    pub(crate) async fn over(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        is_http2: bool,
    ) -> Client {
        if is_http2 {
            let both = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
            let (sender, connection) = both.await.unwrap();
            tokio::spawn(connection);
            return Client::Two(sender);
        }
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        Client::One(sender)
    }

    /// `line`: `METHOD NAME/PATH`, for the host `NAME.test`.
    pub(crate) async fn send(
        &mut self,
        line: &str,
        headers: &[(&str, &str)],
        body: AnyBody,
    ) -> hyper::Result<Response<Incoming>> {
        let (method, url) = line.split_once(' ').unwrap();
        let (name, path) = url.split_at(url.find('/').unwrap());
        let request =
            headers.iter().fold(Request::builder().method(method), |r, h| r.header(h.0, h.1));
        let sent = async {
            match self {
                Client::One(sender) => {
                    sender.ready().await?;
                    let request = request.uri(path).header("host", format!("{name}.test"));
                    sender.send_request(request.body(body).unwrap()).await
                }
                Client::Two(sender) => {
                    let request = request.uri(format!("https://{name}.test{path}"));
                    sender.send_request(request.body(body).unwrap()).await
                }
            }
        };
        timeout(PATIENCE, sent).await.unwrap()
    }

    pub(crate) async fn ask(&mut self, line: &str, headers: &[(&str, &str)]) -> Answer {
        read(self.send(line, headers, whole("")).await.unwrap()).await
    }

    pub(crate) async fn post(&mut self, url: &str, body: AnyBody) -> Answer {
        read(self.send(&format!("POST {url}"), &[], body).await.unwrap()).await
    }
}

pub(crate) async fn read(response: Response<Incoming>) -> Answer {
    let (head, body) = response.into_parts();
    let body = timeout(PATIENCE, body.collect()).await.unwrap().unwrap().to_bytes();
    Answer { status: head.status.as_u16(), headers: head.headers, body }
}

pub(crate) async fn frame(body: &mut Incoming) -> Frame<Bytes> {
    timeout(PATIENCE, body.frame()).await.unwrap().unwrap().unwrap()
}

/// A body that the test feeds.
pub(crate) fn fed() -> (mpsc::UnboundedSender<Frame<Bytes>>, AnyBody) {
    let (sender, mut frames) = mpsc::unbounded_channel();
    let frames =
        futures_util::stream::poll_fn(move |context| frames.poll_recv(context).map(|f| f.map(Ok)));
    (sender, StreamBody::new(frames).boxed_unsync())
}

/// A body of unknown length.
pub(crate) fn chunked(length: usize) -> AnyBody {
    let (sender, body) = fed();
    sender.send(Frame::data(vec![b'y'; length].into())).unwrap();
    body
}

/// Sends the bytes, and returns all that comes until the proxy closes the connection.
pub(crate) async fn raw(at: SocketAddr, request: &str) -> String {
    let mut stream = tcp(at).await;
    stream.write_all(request.as_bytes()).await.unwrap();
    rest(&mut stream).await
}

/// Like [`raw`], and closes the client's direction after the bytes.
pub(crate) async fn half_closed(at: SocketAddr, request: &str) -> String {
    let mut stream = tcp(at).await;
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    rest(&mut stream).await
}

pub(crate) async fn rest(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut bytes = Vec::new();
    let _ = timeout(PATIENCE, stream.read_to_end(&mut bytes)).await.unwrap();
    String::from_utf8_lossy(&bytes).into()
}

pub(crate) async fn head(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut text = String::new();
    while !text.ends_with("\r\n\r\n") {
        text.push(timeout(PATIENCE, stream.read_u8()).await.unwrap().unwrap().into());
    }
    text
}

pub(crate) async fn websocket(at: SocketAddr) -> TcpStream {
    let mut stream = tcp(at).await;
    let request = "GET /socket HTTP/1.1\r\nHost: app.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let head = head(&mut stream).await;
    assert!(head.starts_with("HTTP/1.1 101 ") && head.contains("Upgrade: websocket"), "{head}");
    stream
}

pub(crate) async fn assert_echoes(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    stream.write_u64(0x0123_4567_89ab_cdef).await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(timeout(PATIENCE, stream.read_u64()).await.unwrap().unwrap(), 0x0123_4567_89ab_cdef);
}

pub(crate) async fn tls(stream: TcpStream, name: &str, protocol: &str) -> TlsStream<TcpStream> {
    tls_of(&rustls::version::TLS13, stream, name, protocol).await.unwrap()
}

pub(crate) async fn tls_of(
    version: &'static SupportedProtocolVersion,
    stream: TcpStream,
    name: &str,
    protocol: &str,
) -> std::io::Result<TlsStream<TcpStream>> {
    tls_with(shoal_common::tls::provider(), version, stream, name, protocol).await
}

pub(crate) async fn tls_with(
    provider: rustls::crypto::CryptoProvider,
    version: &'static SupportedProtocolVersion,
    stream: TcpStream,
    name: &str,
    protocol: &str,
) -> std::io::Result<TlsStream<TcpStream>> {
    let provider = Arc::new(provider);
    let builder = ClientConfig::builder_with_provider(provider.clone());
    let builder = builder.with_protocol_versions(&[version]).unwrap().dangerous();
    let builder = builder.with_custom_certificate_verifier(Arc::new(AnyServer { provider }));
    let mut config = builder.with_no_client_auth();
    config.alpn_protocols = vec![protocol.into()];
    let connect =
        TlsConnector::from(Arc::new(config)).connect(name.to_owned().try_into().unwrap(), stream);
    timeout(PATIENCE, connect).await.unwrap()
}

pub(crate) fn certificate(name: &str) -> KeyedChain {
    let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    KeyedChain { chain: made.cert.pem(), key: made.signing_key.serialize_pem().into() }
}

pub(crate) fn shows(stream: &TlsStream<TcpStream>, pem: &KeyedChain) -> bool {
    let shown = &stream.get_ref().1.peer_certificates().unwrap()[0];
    *shown == CertificateDer::from_pem_slice(pem.chain.as_bytes()).unwrap()
}

pub(crate) fn acceptor(pem: &KeyedChain, protocol: &str) -> TlsAcceptor {
    let chain = vec![CertificateDer::from_pem_slice(pem.chain.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(pem.key.as_bytes()).unwrap();
    let builder = ServerConfig::builder_with_provider(Arc::new(shoal_common::tls::provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let mut config = builder.with_single_cert(chain, key).unwrap();
    config.alpn_protocols = vec![protocol.into()];
    Arc::new(config).into()
}
