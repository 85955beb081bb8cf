//! Clients over TLS, with and without certificates, and clients that speak HTTP/2.
use super::*;
use http_body_util::BodyExt;
use hyper::client::conn::http2;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, ServerName},
};
use shoal_test_support::PATIENCE;
use std::{fs, net::SocketAddr, path::Path};
use tokio_rustls::{TlsConnector, client::TlsStream};

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Authority {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// A certificate for the loopback address, with its key.
fn issue(by: &Authority) -> (rcgen::Certificate, KeyPair) {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    (params.signed_by(&key, by).unwrap(), key)
}

/// A server whose clients need a certificate of `authority`.
struct TlsServer {
    _dir: tempfile::TempDir,
    files: TlsFiles,
    address: SocketAddr,
    _stop: watch::Sender<bool>,
}

impl TlsServer {
    async fn start(authority: &Authority) -> TlsServer {
        let dir = tempfile::tempdir().unwrap();
        let [certificate, key, ca] = ["cert.pem", "key.pem", "ca.pem"].map(|n| dir.path().join(n));
        fs::write(&ca, authority.pem()).unwrap();
        let files = TlsFiles { certificate, key, client_ca: Some(ca) };
        let (made, key) = issue(authority);
        fs::write(&files.certificate, made.pem()).unwrap();
        fs::write(&files.key, key.serialize_pem()).unwrap();
        let tls = Arc::new(ServerTls::new(files.clone()).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let routes = Router::new().route("/", get(|| async { "ok" }));
        let (stop, stopped) = watch::channel(false);
        let limiter = ConnectionLimiter::new(8);
        tokio::spawn(accept(Listener::Tls(listener, tls), routes, limiter, stopped));
        TlsServer { _dir: dir, files, address, _stop: stop }
    }

    /// Connects a client that trusts `authority`. It presents a certificate of `identity`.
    async fn connect(
        &self,
        authority: &Authority,
        identity: Option<&Authority>,
        protocol: &[u8],
    ) -> io::Result<TlsStream<TcpStream>> {
        self.connect_with(shoal_common::tls::provider(), authority, identity, protocol).await
    }

    async fn connect_with(
        &self,
        provider: rustls::crypto::CryptoProvider,
        authority: &Authority,
        identity: Option<&Authority>,
        protocol: &[u8],
    ) -> io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let mut config = match identity {
            None => builder.with_no_client_auth(),
            Some(by) => {
                let (made, key) = issue(by);
                let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
                builder.with_client_auth_cert(vec![made.der().clone()], key).unwrap()
            }
        };
        config.alpn_protocols = vec![protocol.to_vec()];
        let name = ServerName::IpAddress(self.address.ip().into());
        let socket = TcpStream::connect(self.address).await?;
        TlsConnector::from(Arc::new(config)).connect(name, socket).await
    }

    /// The answer to a request, or why there is none.
    async fn ask(&self, authority: &Authority, identity: Option<&Authority>) -> io::Result<String> {
        let mut client = self.connect(authority, identity, b"http/1.1").await?;
        client.write_all(ask("/").as_bytes()).await?;
        let mut answer = String::new();
        timeout(PATIENCE, client.read_to_string(&mut answer)).await??;
        Ok(answer)
    }
}

/// The answer to a request over HTTP/2.
async fn ask_http2(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Bytes {
    let connected = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut sender, connection) = connected.unwrap();
    tokio::spawn(connection);
    let request = Request::get("http://x/").body(Body::empty()).unwrap();
    let answer = timeout(PATIENCE, sender.send_request(request)).await.unwrap().unwrap();
    assert_eq!(answer.version(), Version::HTTP_2);
    answer.into_body().collect().await.unwrap().to_bytes()
}

#[tokio::test]
async fn only_clients_with_a_certificate_of_the_authority_are_answered() {
    let (own, other) = (authority(), authority());
    let server = TlsServer::start(&own).await;
    assert!(server.ask(&own, Some(&own)).await.unwrap().ends_with("ok"));
    assert!(server.ask(&own, Some(&other)).await.is_err());
    assert!(server.ask(&own, None).await.is_err());
    assert!(server.ask(&other, Some(&own)).await.is_err(), "the client does not trust the server");
}

#[tokio::test]
async fn a_handshake_takes_the_client_s_first_group_and_one_round_trip() {
    use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
    let own = authority();
    let server = TlsServer::start(&own).await;
    for groups in [
        shoal_common::tls::provider().kx_groups,
        vec![X25519, SECP256R1, SECP384R1],
        vec![SECP256R1, SECP384R1],
        vec![SECP384R1, X25519],
        vec![SECP384R1],
    ] {
        let first = groups[0].name();
        let mut provider = shoal_common::tls::provider();
        provider.kx_groups = groups;
        let client = server.connect_with(provider, &own, Some(&own), b"h2").await.unwrap();
        let connection = client.get_ref().1;
        assert_eq!(connection.negotiated_key_exchange_group().unwrap().name(), first);
        assert_eq!(connection.handshake_kind(), Some(rustls::HandshakeKind::Full));
    }
}

#[tokio::test]
async fn http2_is_served_to_clients_that_ask_for_it_or_begin_with_it() {
    let own = authority();
    let server = TlsServer::start(&own).await;
    assert_eq!(ask_http2(server.connect(&own, Some(&own), b"h2").await.unwrap()).await, "ok");
    let server = super::server(4).await;
    assert_eq!(ask_http2(UnixStream::connect(&server.path).await.unwrap()).await, "ok");
}

#[tokio::test]
async fn an_idle_http2_connection_makes_room_and_one_with_a_request_does_not() {
    let server = server(1).await;
    let client = UnixStream::connect(&server.path).await.unwrap();
    let connected = http2::handshake(TokioExecutor::new(), TokioIo::new(client)).await;
    let (mut sender, connection) = connected.unwrap();
    tokio::spawn(connection);
    let request = |path: &str| Request::get(format!("http://x{path}")).body(Body::empty()).unwrap();
    let (mut first, slow) = (sender.clone(), request("/slow"));
    let slow = tokio::spawn(async move { first.send_request(slow).await });
    sleep(SLOW / 2).await;
    // It waits until the only connection is idle.
    let second = server.send(&ask("/")).await;
    let answer = timeout(PATIENCE, slow).await.unwrap().unwrap().unwrap();
    assert_eq!(answer.into_body().collect().await.unwrap().to_bytes(), "done");
    assert!(rest(second).await.ends_with("ok"));
    let answer = timeout(PATIENCE, sender.send_request(request("/"))).await.unwrap();
    assert!(answer.is_err(), "the connection was closed");
}

#[tokio::test]
async fn an_http2_connection_whose_client_does_not_read_makes_room() {
    let server = server(1).await;
    let client = UnixStream::connect(&server.path).await.unwrap();
    let connected = http2::handshake(TokioExecutor::new(), TokioIo::new(client)).await;
    let (mut sender, connection) = connected.unwrap();
    // It reads the socket and answers pings, but no program reads the response.
    tokio::spawn(connection);
    let request = Request::get("http://x/endless").body(Body::empty()).unwrap();
    let unread = timeout(PATIENCE, sender.send_request(request)).await.unwrap().unwrap();
    assert!(rest(server.send(&ask("/")).await).await.ends_with("ok"));
    drop(unread);
}

/// Writes a file later than its earlier version: file systems count time in ticks.
async fn replace(path: &Path, text: String) {
    sleep(Duration::from_millis(50)).await;
    fs::write(path, text).unwrap();
}

#[tokio::test]
async fn renewed_certificates_are_used_for_new_connections() {
    let (old, new) = (authority(), authority());
    let server = TlsServer::start(&old).await;
    let (made, key) = issue(&new);
    replace(&server.files.certificate, made.pem()).await;
    let answer = server.ask(&old, Some(&old)).await.unwrap();
    assert!(answer.ends_with("ok"), "the earlier certificate is used until the key is there, too");
    replace(&server.files.key, key.serialize_pem()).await;
    assert!(server.ask(&old, Some(&old)).await.is_err());
    assert!(server.ask(&new, Some(&old)).await.unwrap().ends_with("ok"));
    replace(server.files.client_ca.as_ref().unwrap(), new.pem()).await;
    assert!(server.ask(&new, Some(&old)).await.is_err());
    assert!(server.ask(&new, Some(&new)).await.unwrap().ends_with("ok"));
}

#[test]
fn unusable_files_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let (made, _) = issue(&authority());
    let (_, key) = issue(&authority());
    fs::write(path("cert.pem"), made.pem()).unwrap();
    fs::write(path("key.pem"), key.serialize_pem()).unwrap();
    fs::write(path("empty.pem"), "").unwrap();
    for (certificate, key, client_ca, words) in [
        ("none.pem", "key.pem", None, "none.pem: "),
        ("cert.pem", "empty.pem", None, "empty.pem: "),
        ("empty.pem", "key.pem", None, "it contains no certificate"),
        ("cert.pem", "key.pem", Some("empty.pem"), "empty.pem: it contains no certificate"),
        ("cert.pem", "key.pem", None, "cert.pem: "),
    ] {
        let [certificate, key] = [certificate, key].map(path);
        let error = ServerTls::new(TlsFiles { certificate, key, client_ca: client_ca.map(path) });
        let error = error.unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[tokio::test]
async fn the_end_of_the_certificate_in_use_is_reported_two_weeks_ahead() {
    let server = TlsServer::start(&authority()).await;
    let tls = ServerTls::new(server.files.clone()).unwrap();
    let day = |number: i64| shoal_model::Timestamp(number * 86_400_000_000_000);
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(1970, 1, 31);
    fs::write(&server.files.certificate, params.self_signed(&key).unwrap().pem()).unwrap();
    assert_eq!(tls.near_end(day(16)), None, "without its key it is not in use");
    fs::write(&server.files.key, key.serialize_pem() + "\n").unwrap();
    assert_eq!([15, 16].map(|today| tls.near_end(day(today))), [None, Some(day(30))]);
}
