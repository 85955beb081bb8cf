//! The root CA that signs the nodes' certificates at present, and the roots that nodes have to
//! trust. Both are read from the cluster's object and cached until it changes.
use crate::{
    clock,
    error::{chain, invalid, refuse},
};
use parking_lot::Mutex;
use shoal_identity::{
    ExternalCa, ExternalError, ExternalUrl, Identity, NodeCertificate, ReportedCertificate, RootCa,
    RootCertificate, RootDigest, Trust,
};
use shoal_model::{Cluster, ControlError, ErrorKind, NodeTls, RootRotation, Timestamp, docker};
use shoal_store::Store;
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// Timeout for all external CAs together. The requesting node gives up after 20 s.
pub(crate) const SIGN_TIMEOUT: Duration = Duration::from_secs(11);

/// Maximum number of external CAs of a cluster.
const MAX_EXTERNAL: usize = 16;

type External = docker::SwarmSpecCaConfigExternalCas;

/// The CA that signs at present, with its key or through external CAs.
pub(crate) struct Authority {
    /// The roots that nodes have to trust, the present one first.
    pub(crate) trust: Trust,
    /// The root that signs: the next one while the root is rotated.
    pub(crate) signing: RootCertificate,
    /// The next root, cross-signed by the present one. It is appended to each certificate while the
    /// root is rotated, and empty otherwise.
    cross_signed: String,
    signer: Signer,
    source: Source,
}

enum Signer {
    Own(RootCa),
    External(Vec<ExternalUrl>),
}

/// The parts of the cluster's object that an authority depends on.
#[derive(PartialEq)]
struct Source {
    certificate: String,
    key: String,
    rotation: Option<RootRotation>,
    external: Vec<External>,
}

impl Source {
    fn of(cluster: &Cluster) -> Source {
        Source {
            certificate: cluster.root_certificate.clone(),
            key: cluster.root_key.clone(),
            rotation: cluster.root_rotation.clone(),
            external: externals(&cluster.spec).to_vec(),
        }
    }

    fn matches(&self, cluster: &Cluster) -> bool {
        self.certificate == cluster.root_certificate
            && self.key == cluster.root_key
            && self.rotation == cluster.root_rotation
            && self.external == externals(&cluster.spec)
    }
}

impl Authority {
    pub(crate) fn of(cluster: &Cluster) -> Result<Authority, ControlError> {
        let broken = |e: shoal_identity::IdentityError| {
            refuse(
                ErrorKind::Unknown,
                format!("the cluster's root CA cannot be used: {}", chain(&e)),
            )
        };
        let source = Source::of(cluster);
        let present = RootCertificate::from_pem(&source.certificate).map_err(broken)?;
        let (signing, key, cross_signed) = match &source.rotation {
            Some(next) => (
                RootCertificate::from_pem(&next.certificate).map_err(broken)?,
                &next.key,
                next.cross_signed.clone(),
            ),
            None => (present.clone(), &source.key, String::new()),
        };
        let urls = urls(&source.external, &signing, &present)?;
        // As in swarmkit, configured external CAs sign even if the cluster has the key.
        let signer = match key.as_str() {
            key if urls.is_empty() && !key.is_empty() => {
                Signer::Own(RootCa::from_pem(signing.pem(), key).map_err(broken)?)
            }
            _ => Signer::External(urls),
        };
        let trust = Trust::both(present, signing.clone());
        Ok(Authority { trust, signing, cross_signed, signer, source })
    }

    /// A certificate for the key of a signing request, followed by the cross-signed root while the
    /// root is rotated. External CAs get `own` as the client certificate.
    pub(crate) async fn sign(
        &self,
        csr: &str,
        node: &Identity,
        own: Option<&NodeCertificate>,
        now: Timestamp,
        lifetime: Duration,
    ) -> Result<String, ControlError> {
        let leaf = match &self.signer {
            Signer::Own(ca) => ca
                .sign_node(csr, &node.node_id, node.role, &node.cluster_id, now, lifetime)
                .map_err(|e| refuse(ErrorKind::InvalidArgument, chain(&e)))?,
            Signer::External(urls) => {
                let trusted = self.trust.roots();
                let signed = sign_externally(urls, &self.signing, trusted, csr, node, own);
                let signed = timeout(SIGN_TIMEOUT, signed).await;
                signed.unwrap_or_else(|_| {
                    let text = format!("no external CA has signed within {SIGN_TIMEOUT:?}");
                    Err(refuse(ErrorKind::Unavailable, text))
                })?
            }
        };
        Ok(leaf + &self.cross_signed)
    }

    /// Checks the certificate and the trusted roots that a node reports. Returns the identity in
    /// the certificate, and what the state records about the node's TLS.
    pub(crate) fn check_report(
        &self,
        certificate: &str,
        trust: &str,
    ) -> Result<(Identity, NodeTls), shoal_identity::IdentityError> {
        let reported =
            ReportedCertificate::read(certificate, &[&self.signing, self.trust.present()])?;
        let text = |digest: RootDigest| digest.to_string();
        let trust = Trust::from_pem(trust)?.digests().into_iter().map(text).collect();
        let (root, since) = (reported.signed_by.map(text), Some(reported.since));
        Ok((reported.identity, NodeTls { root, trust, since }))
    }
}

/// Requests a signature from a root's external CAs, one after the other, until one signs. Fails
/// with the last one's reason.
pub(crate) async fn sign_externally(
    urls: &[ExternalUrl],
    signing: &RootCertificate,
    trusted: &[RootCertificate],
    csr: &str,
    node: &Identity,
    own: Option<&NodeCertificate>,
) -> Result<String, ControlError> {
    let mut last = format!(
        "no external CA is named for the root {}, and the swarm does not have its key: name one with \
         `swarm update --external-ca`",
        signing.digest()
    );
    for url in urls {
        let signed = match ExternalCa::new(url.clone(), trusted, own) {
            Ok(ca) => ca.sign_node(csr, node, signing, clock::now()).await,
            Err(error) => Err(error.into()),
        };
        match signed {
            Ok(pem) => return Ok(pem),
            Err(error) => {
                last = chain(&error);
                tracing::warn!(
                    node = node.node_id,
                    error = last,
                    "an external CA did not sign a node's certificate"
                );
            }
        }
    }
    Err(refuse(ErrorKind::Unavailable, last))
}

/// Caches the authority of the present cluster object.
pub(crate) struct AuthorityCache {
    store: Store,
    cached: Mutex<Option<Arc<Authority>>>,
}

impl AuthorityCache {
    pub(crate) fn new(store: Store) -> AuthorityCache {
        AuthorityCache { store, cached: Mutex::default() }
    }

    /// The authority of the cluster in the store.
    pub(crate) fn present(&self) -> Result<Arc<Authority>, ControlError> {
        self.store.read(|state| {
            let cluster = state.cluster.as_ref();
            let cluster =
                cluster.ok_or_else(|| refuse(ErrorKind::Unavailable, "there is no cluster"))?;
            self.of(cluster)
        })
    }

    /// The authority of this object: the cached one, unless the object has changed.
    pub(crate) fn of(&self, cluster: &Cluster) -> Result<Arc<Authority>, ControlError> {
        let mut cached = self.cached.lock();
        if let Some(cached) = cached.as_ref().filter(|cached| cached.source.matches(cluster)) {
            return Ok(Arc::clone(cached));
        }
        let authority = Arc::new(Authority::of(cluster)?);
        *cached = Some(Arc::clone(&authority));
        Ok(authority)
    }
}

/// The external CAs of a specification.
pub(crate) fn externals(spec: &docker::SwarmSpec) -> &[External] {
    let ca = spec.ca_config.as_ref().and_then(|c| c.external_cas.as_deref());
    ca.unwrap_or_default()
}

/// URLs of a root's external CAs. An external CA without a root certificate belongs to the present
/// root.
pub(crate) fn urls(
    all: &[External],
    root: &RootCertificate,
    present: &RootCertificate,
) -> Result<Vec<ExternalUrl>, ControlError> {
    if all.len() > MAX_EXTERNAL {
        let count = all.len();
        return Err(invalid(format!("{count} external CAs are too many: at most {MAX_EXTERNAL}")));
    }
    let mut urls = Vec::new();
    for ca in all {
        let of_root = match ca.ca_cert.as_deref().filter(|pem| !pem.is_empty()) {
            Some(pem) => RootCertificate::from_pem(pem).map_err(|e| {
                let url = ca.url.as_deref().unwrap_or_default();
                invalid(format!("the CA certificate of the external CA {url:?}: {}", chain(&e)))
            })?,
            None => present.clone(),
        };
        let url = ExternalUrl::parse(ca.url.as_deref().unwrap_or_default());
        let url = url.map_err(|e: ExternalError| invalid(chain(&e)))?;
        if of_root == *root {
            urls.push(url);
        }
    }
    Ok(urls)
}
