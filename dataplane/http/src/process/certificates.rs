//! The certificates by name, the answers to a CA's challenges, and the settings of TLS.
use bytes::Bytes;
use rustls::{
    ServerConfig,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ClientHello, NoServerSessionStorage, ProducesTickets, ResolvesServerCert},
    sign::{CertifiedKey, SingleCertAndKey},
};
use shoal_common::tls::ServerConfigs;
use shoal_routes::{Entries, Entry, KeyedChain};
use std::{
    collections::{BTreeMap, HashMap},
    error::Error,
    net::IpAddr,
    sync::Arc,
};

/// RFC 8737, 6.2.
pub(crate) const ACME_PROTOCOL: &[u8] = b"acme-tls/1";

pub(super) type Unusable = Box<dyn Error + Send + Sync>;

pub(crate) struct Certificates {
    /// The second one has only TLS 1.3.
    http: [ServerConfigs; 2],
    challenges: HashMap<String, Arc<CertifiedKey>>,
    answers: HashMap<String, Bytes>,
}

impl Certificates {
    pub(crate) fn for_http(&self, needs_tls13: bool, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        self.http[usize::from(needs_tls13)].for_client(hello)
    }

    /// The proxy cannot know what the task speaks, so it agrees to the client's first protocol. But
    /// a task that serves the web without TLS seldom speaks HTTP/2.
    pub(crate) fn for_tcp(&self, needs_tls13: bool, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let offered =
            hello.alpn().into_iter().flatten().filter(|protocol| *protocol != ACME_PROTOCOL);
        let mut config = ServerConfig::clone(&self.for_http(needs_tls13, hello));
        config.alpn_protocols =
            offered.min_by_key(|p| *p == b"h2").map(Vec::from).into_iter().collect();
        Arc::new(config)
    }

    pub(crate) fn challenge(&self, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        let name = hello.server_name()?;
        let mut config = ServerConfig::clone(&self.for_http(false, hello));
        config.cert_resolver = Arc::new(SingleCertAndKey::from(self.challenges.get(name)?.clone()));
        config.alpn_protocols = vec![ACME_PROTOCOL.into()];
        config.send_tls13_tickets = 0;
        Some(Arc::new(config))
    }

    pub(crate) fn answer(&self, token: &str) -> Option<Bytes> {
        self.answers.get(token).cloned()
    }
}

#[derive(Debug)]
struct ByName {
    /// With their ranks. A wildcard's key begins with its dot. That of all addresses is empty,
    /// since a client that asks for an address sends no name.
    ranked: HashMap<String, (i64, Arc<CertifiedKey>)>,
    default: Arc<CertifiedKey>,
}

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default();
        let wildcard = name.find('.').and_then(|dot| self.ranked.get(&name[dot..]));
        // Of equals the last one is taken.
        let best = wildcard.into_iter().chain(self.ranked.get(name)).max_by_key(|(rank, _)| rank);
        Some(best.map_or(&self.default, |(_, key)| key).clone())
    }
}

/// What stays from one set of certificates to the next.
pub(super) struct Keyring {
    provider: CryptoProvider,
    tickets: Arc<dyn ProducesTickets>,
    default: Arc<CertifiedKey>,
    /// By the keys of their entries. `None` is of no use.
    parsed: BTreeMap<String, (Arc<Entry>, Option<Arc<CertifiedKey>>)>,
}

impl Keyring {
    pub(super) fn new() -> Result<Keyring, Unusable> {
        let provider = super::ciphers::provider();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut parameters = rcgen::CertificateParams::new(["default.invalid".to_owned()])?;
        parameters.distinguished_name.push(rcgen::DnType::CommonName, "Shoal default certificate");
        let chain = parameters.self_signed(&key)?.pem();
        let default = parse(&provider, &KeyedChain { chain, key: key.serialize_pem().into() })?;
        Ok(Keyring { provider, tickets: ring::Ticketer::new()?, default, parsed: BTreeMap::new() })
    }

    /// Parses only those entries that are new.
    pub(super) fn certificates(&mut self, entries: &Entries) -> Certificates {
        self.parsed.retain(|id, (old, _)| entries.get(id).is_some_and(|new| Arc::ptr_eq(old, new)));
        let mut ranked = HashMap::<String, (i64, Arc<CertifiedKey>)>::new();
        let (mut challenges, mut answers) = (HashMap::new(), HashMap::new());
        let mut default = self.default.clone();
        for (id, entry) in entries {
            let mut key = |pem| {
                let new = || {
                    let warn =
                        |error: &Unusable| tracing::warn!(id, %error, "cannot use a certificate");
                    (entry.clone(), parse(&self.provider, pem).inspect_err(warn).ok())
                };
                self.parsed.entry(id.clone()).or_insert_with(new).1.clone()
            };
            match &**entry {
                Entry::Certificate { names, rank, pem } => {
                    let Some(key) = key(pem) else { continue };
                    if names.is_empty() {
                        default = key.clone();
                    }
                    for name in names.iter().map(|name| name.trim_start_matches('*')) {
                        let name = if name.parse::<IpAddr>().is_ok() { "" } else { name };
                        if ranked.get(name).is_none_or(|(other, _)| other < rank) {
                            ranked.insert(name.to_owned(), (*rank, key.clone()));
                        }
                    }
                }
                Entry::AlpnChallenge { name, pem } => {
                    challenges.extend(key(pem).map(|k| (name.clone(), k)))
                }
                Entry::HttpChallenge { token, answer } => {
                    answers.insert(token.clone(), answer.clone().into());
                }
                Entry::Routes(_) => {}
            }
        }
        let by_name = Arc::new(ByName { ranked, default });
        let http = [rustls::DEFAULT_VERSIONS, &[&rustls::version::TLS13]].map(|versions| {
            let configs = ServerConfigs::build(&self.provider, |provider| {
                let mut http = ServerConfig::builder_with_provider(provider)
                    .with_protocol_versions(versions)?
                    .with_no_client_auth()
                    .with_cert_resolver(by_name.clone());
                http.alpn_protocols = vec![b"h2".into(), b"http/1.1".into(), b"http/1.0".into()];
                // Clients keep their own sessions, so that the proxy needs neither memory nor a lock for them.
                http.session_storage = Arc::new(NoServerSessionStorage {});
                http.ticketer = self.tickets.clone();
                http.ignore_client_order = true;
                http.send_tls13_tickets = 1;
                Ok::<_, rustls::Error>(http)
            });
            configs.expect("ring has ciphers for these versions")
        });
        Certificates { http, challenges, answers }
    }
}

fn parse(provider: &CryptoProvider, pem: &KeyedChain) -> Result<Arc<CertifiedKey>, Unusable> {
    let chain: Vec<_> =
        CertificateDer::pem_slice_iter(pem.chain.as_bytes()).collect::<Result<_, _>>()?;
    // The error's own text might repeat a line of the key.
    let key =
        PrivateKeyDer::from_pem_slice(pem.key.as_bytes()).map_err(|_| "its key is not PEM")?;
    let key = CertifiedKey::new(chain, provider.key_provider.load_private_key(key)?);
    match key.keys_match() {
        // A challenge's certificate has a critical extension, at which this check gives up.
        Ok(()) | Err(rustls::Error::InvalidCertificate(_)) => Ok(Arc::new(key)),
        Err(error) => Err(error.into()),
    }
}
