//! A cluster in memory, with a proxy that answers challenges.
use axum::{Router, extract::Path, routing::get};
use rustls::{
    ServerConfig,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use shoal_common::boxed;
use shoal_proxy_certificates::{Inputs, Record, Records, Writes, entries, statuses};
use shoal_routes::{CertificateStatus, Entry, KeyedChain, Resolver, WantedCertificate};
use shoal_test_support::until_some;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};
use tokio::{net::TcpListener, sync::watch, task::JoinHandle};

pub(crate) fn now() -> i64 {
    time::OffsetDateTime::now_utc().unix_timestamp()
}

/// Serves on a free port, which it returns.
pub(crate) async fn serve(router: Router) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move { axum::serve(listener, router).await });
    port
}

/// What the proxy serves. It changes only in `published`, so a CA that is told too early fails.
#[derive(Debug, Default)]
pub(crate) struct Proxy(Mutex<Vec<Entry>>);

impl Proxy {
    /// Returns it with its ports for HTTP and TLS.
    pub(crate) async fn start() -> (Arc<Self>, u16, u16) {
        let proxy = Arc::new(Self::default());
        let served = Arc::clone(&proxy);
        let answer = |Path(asked): Path<String>| async move {
            let all = served.0.lock().unwrap();
            let found = all.iter().find_map(|entry| match entry {
                Entry::HttpChallenge { token, answer } if *token == asked => Some(answer.clone()),
                _ => None,
            });
            found.ok_or(http::StatusCode::NOT_FOUND)
        };
        let plain =
            serve(Router::new().route("/.well-known/acme-challenge/{t}", get(answer))).await;

        let builder = ServerConfig::builder_with_provider(shoal_common::tls::provider().into());
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let mut config = builder.with_no_client_auth().with_cert_resolver(proxy.clone());
        config.alpn_protocols = vec![b"acme-tls/1".to_vec()];
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let secure = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(acceptor.accept(stream));
            }
        });
        (proxy, plain, secure)
    }
}

impl ResolvesServerCert for Proxy {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.lock().unwrap().iter().find_map(|entry| match entry {
            Entry::AlpnChallenge { name, pem } if Some(name.as_str()) == hello.server_name() => {
                let chain = vec![CertificateDer::from_pem_slice(pem.chain.as_bytes()).unwrap()];
                let key = PrivateKeyDer::from_pem_slice(pem.key.as_bytes()).unwrap();
                let key = ring::sign::any_supported_type(&key).unwrap();
                Some(Arc::new(CertifiedKey::new(chain, key)))
            }
            _ => None,
        })
    }
}

/// What happens to the leader at a write.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Mishap {
    DiesBefore,
    DiesAfter,
    GetsError,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) records: Records,
    pub(crate) secrets: BTreeMap<&'static str, String>,
    pub(crate) puts: usize,
    /// With the number of the write, from 1.
    pub(crate) mishap: Option<(usize, Mishap)>,
}

pub(crate) struct Cluster {
    pub(crate) state: Mutex<State>,
    pub(crate) inputs: watch::Sender<Arc<Inputs>>,
    proxy: Arc<Proxy>,
}

#[boxed]
impl shoal_proxy_certificates::Cluster for Cluster {
    fn records(&self) -> Records {
        self.state.lock().unwrap().records.clone()
    }

    fn record(&self, key: &str) -> Option<Arc<Record>> {
        self.state.lock().unwrap().records.get(key).cloned()
    }

    async fn put(&self, writes: &Writes) -> Result<(), String> {
        for key in writes.keys() {
            assert!(key.len() <= 200 && key.bytes().all(|byte| byte.is_ascii_graphic()));
        }
        let mishap = {
            let mut state = self.state.lock().unwrap();
            state.puts += 1;
            let puts = state.puts;
            let mishap = state.mishap.take_if(|(at, _)| *at == puts).map(|(_, mishap)| mishap);
            if matches!(mishap, None | Some(Mishap::DiesAfter)) {
                for (key, record) in writes {
                    match record.clone() {
                        Some(record) => state.records.insert(key.to_owned(), Arc::new(record)),
                        None => state.records.remove(key),
                    };
                }
            }
            mishap
        };
        match mishap {
            None => Ok(()),
            Some(Mishap::GetsError) => Err("no quorum".to_owned()),
            Some(_) => std::future::pending().await,
        }
    }

    async fn published(&self) {
        *self.proxy.0.lock().unwrap() = self.entries();
    }

    fn secret(&self, name: &str) -> Option<Record> {
        Some(self.state.lock().unwrap().secrets.get(name)?.clone().into_bytes().into())
    }
}

impl Cluster {
    /// One whose resolver `r` is to get certificates for these lists of names.
    pub(crate) fn new(proxy: &Arc<Proxy>, resolver: Resolver, wanted: &[&str]) -> Arc<Self> {
        let mut inputs = Inputs::default();
        inputs.settings.resolvers.insert("r".to_owned(), resolver);
        inputs.wanted.extend(wanted.iter().map(|names| WantedCertificate {
            resolver: "r".to_owned(),
            names: names.split(' ').map(str::to_owned).collect(),
        }));
        let inputs = watch::Sender::new(Arc::new(inputs));
        Arc::new(Self { state: Mutex::default(), inputs, proxy: Arc::clone(proxy) })
    }

    pub(crate) fn lead(self: &Arc<Self>) -> JoinHandle<()> {
        tokio::spawn(shoal_proxy_certificates::run(self.clone(), self.inputs.subscribe()))
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Inputs)) {
        self.inputs.send_modify(|inputs| change(Arc::make_mut(inputs)));
    }

    pub(crate) fn change_resolver(&self, change: impl FnOnce(&mut Resolver)) {
        self.change(|inputs| change(inputs.settings.resolvers.get_mut("r").unwrap()));
    }

    pub(crate) fn add_secret(&self, name: &'static str, text: &str) {
        self.state.lock().unwrap().secrets.insert(name, text.to_owned());
    }

    pub(crate) fn entries(&self) -> Vec<Entry> {
        self.state.lock().unwrap().records.values().flat_map(|record| entries(record)).collect()
    }

    pub(crate) fn statuses(&self) -> Vec<CertificateStatus> {
        statuses(&self.state.lock().unwrap().records, &self.inputs.borrow())
    }

    /// Waits until all that is wanted is there, without an error on the way and with no challenge
    /// left. Returns the sorted names of each certificate.
    pub(crate) async fn certificates(&self) -> BTreeMap<String, KeyedChain> {
        until_some("the certificates", || {
            let all = self.statuses();
            assert!(all.iter().all(|one| one.error.is_none()), "{all:?}");
            all.iter().all(|one| one.valid.is_some()).then_some(())
        })
        .await;
        let each = self.entries().into_iter().map(|entry| {
            let Entry::Certificate { mut names, pem, .. } = entry else { panic!("{entry:?}") };
            names.sort();
            (names.join(" "), pem)
        });
        each.collect()
    }

    pub(crate) async fn has(&self, names: &[&str]) {
        assert_eq!(self.certificates().await.keys().collect::<Vec<_>>(), names);
    }

    /// Waits for an error, which must have this text in it.
    pub(crate) async fn fails_with(&self, part: &str) -> CertificateStatus {
        let failed = || self.statuses().into_iter().find(|one| one.error.is_some());
        let status = until_some("an error", failed).await;
        assert!(status.error.as_ref().unwrap().contains(part), "{status:?}");
        status
    }
}
