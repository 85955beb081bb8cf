//! TLS of TCP sockets. Certificates are read again when their files have changed, so that renewed
//! ones are used for new connections without a restart.
use parking_lot::{Mutex, MutexGuard};
use rustls::{
    RootCertStore, ServerConfig,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{Acceptor, WebPkiClientVerifier},
};
use shoal_common::{spawn_blocking, tls::ServerConfigs};
use shoal_model::{Timestamp, access::EXPIRY_NOTICE};
use std::{
    fmt::{self, Display},
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

/// Protocols in the order of preference. Clients that do not ask get HTTP/1.1.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Files for TLS, all in PEM format.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    /// The server's certificate, and those of intermediate CAs.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// CAs of the clients' certificates. `None`: clients need no certificate.
    pub client_ca: Option<PathBuf>,
}

/// Identifies a file's content: time of the last change in seconds and ns, inode and length.
type Version = Option<(i64, i64, u64, u64)>;

/// TLS settings that follow their files.
pub struct ServerTls {
    files: TlsFiles,
    current: Mutex<Current>,
    /// Whether a client may come without a certificate, to present a token.
    takes_tokens: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerTls").field("files", &self.files).finish_non_exhaustive()
    }
}

struct Current {
    versions: [Version; 3],
    /// The second one lets clients in without a certificate.
    configs: [ServerConfigs; 2],
    /// When the certificate in use expires.
    end: Option<Timestamp>,
}

/// The certificates that a client has presented, its own first.
pub(crate) type ClientCertificates = Arc<Vec<CertificateDer<'static>>>;

impl ServerTls {
    /// Reads the files.
    ///
    /// # Errors
    /// If one cannot be read, or key and certificate do not belong together.
    pub fn new(files: TlsFiles) -> io::Result<ServerTls> {
        let current = Mutex::new(Current {
            versions: files.versions(),
            configs: files.read_both()?,
            end: files.end(),
        });
        Ok(ServerTls { files, current, takes_tokens: OnceLock::new() })
    }

    /// Whether clients need a certificate or a token.
    pub(crate) fn verifies(&self) -> bool {
        self.files.client_ca.is_some()
    }

    /// Makes the certificate optional while `is_wanted` is true. Only the first call counts.
    pub(crate) fn take_tokens(&self, is_wanted: impl Fn() -> bool + Send + Sync + 'static) {
        self.takes_tokens.get_or_init(|| Box::new(is_wanted));
    }

    /// When the certificate that a new connection gets expires. It may read the files.
    pub fn end(&self) -> Option<Timestamp> {
        self.refreshed().end
    }

    /// The same, if that is near enough for a warning.
    pub fn near_end(&self, now: Timestamp) -> Option<Timestamp> {
        self.end().filter(|end| end.since(now) <= EXPIRY_NOTICE)
    }

    /// The settings for a new connection.
    fn config(&self) -> ServerConfigs {
        let takes_tokens = self.takes_tokens.get().is_some_and(|is_wanted| is_wanted());
        self.refreshed().configs[usize::from(takes_tokens)].clone()
    }

    /// While changed files are unusable, as between the replacement of the certificate and that of
    /// its key, the earlier settings stay.
    fn refreshed(&self) -> MutexGuard<'_, Current> {
        let versions = self.files.versions();
        let mut current = self.current.lock();
        if current.versions != versions {
            match self.files.read_both() {
                Ok(configs) => {
                    tracing::info!("the API's TLS files have changed and were read again");
                    current.configs = configs;
                    current.end = self.files.end();
                }
                Err(error) => tracing::warn!(
                    %error,
                    "the API's TLS files have changed and are unusable: the earlier ones stay in use"
                ),
            }
            current.versions = versions;
        }
        current
    }

    /// Completes the handshake of a new connection.
    pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        self: Arc<Self>,
        connection: S,
    ) -> io::Result<(TlsStream<S>, Option<ClientCertificates>)> {
        // Disks may be slow.
        let configs = spawn_blocking(move || self.config()).await?;
        let start = LazyConfigAcceptor::new(Acceptor::default(), connection).await?;
        let config = configs.for_client(&start.client_hello());
        let stream = start.into_stream(config).await?;
        let certificates = stream.get_ref().1.peer_certificates();
        let certificates = certificates.map(|all| Arc::new(all.to_vec()));
        Ok((stream, certificates))
    }
}

impl TlsFiles {
    fn versions(&self) -> [Version; 3] {
        [Some(&self.certificate), Some(&self.key), self.client_ca.as_ref()].map(|path| {
            let found = fs::metadata(path?).ok()?;
            Some((found.mtime(), found.mtime_nsec(), found.ino(), found.len()))
        })
    }

    fn end(&self) -> Option<Timestamp> {
        let chain = certificates(&self.certificate).ok()?;
        let (_, leaf) = X509Certificate::from_der(chain.first()?).ok()?;
        Some(Timestamp(leaf.validity().not_after.timestamp().saturating_mul(1_000_000_000)))
    }

    fn read_both(&self) -> io::Result<[ServerConfigs; 2]> {
        let provider = shoal_common::tls::provider();
        let read = |takes_tokens| {
            ServerConfigs::build(&provider, |provider| self.read(provider, takes_tokens))
        };
        Ok([read(false)?, read(true)?])
    }

    fn read(&self, provider: Arc<CryptoProvider>, takes_tokens: bool) -> io::Result<ServerConfig> {
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?;
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let mut roots = RootCertStore::empty();
                for certificate in certificates(path)? {
                    roots.add(certificate).map_err(|e| in_file(path, e))?;
                }
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                let verifier =
                    if takes_tokens { verifier.allow_unauthenticated() } else { verifier };
                builder.with_client_cert_verifier(verifier.build().map_err(|e| in_file(path, e))?)
            }
        };
        let key = PrivateKeyDer::from_pem_file(&self.key).map_err(|e| in_file(&self.key, e))?;
        let mut config = builder
            .with_single_cert(certificates(&self.certificate)?, key)
            .map_err(|e| in_file(&self.certificate, e))?;
        config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
        Ok(config)
    }
}

fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let found = CertificateDer::pem_file_iter(path);
    let found = found.and_then(|all| all.collect::<Result<Vec<_>, _>>());
    let found = found.map_err(|e| in_file(path, e))?;
    match found.is_empty() {
        true => Err(in_file(path, "it contains no certificate")),
        false => Ok(found),
    }
}

fn in_file(path: &Path, error: impl Display) -> io::Error {
    io::Error::other(format!("{}: {error}", path.display()))
}

/// The common name in a certificate's subject. It names the user, as in Docker.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let name = certificate.subject().iter_common_name().next()?.as_str().ok()?;
    Some(name.to_owned())
}
