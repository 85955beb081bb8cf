//! Keys and certificates of nodes, and the root certificate they are checked against.

use crate::{Identity, IdentityError, RootDigest, Trust, der};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::{CertificateDer, UnixTime, pem::PemObject};
use shoal_model::Timestamp;
use std::{fmt, time::Duration};
use x509_parser::{
    certificate::X509Certificate,
    prelude::{FromDer, Validity},
};
use zeroize::{Zeroize, Zeroizing};

/// Longest PEM text that is read. Own certificates, requests and keys are below 1 KiB; two roots
/// and a chain of the greatest length fit.
pub(crate) const MAX_PEM: usize = 16 * 1024;

/// Longest root certificate, bytes of DER: twice that of an RSA key of 8,192 bits.
const MAX_ROOT: usize = 4 * 1024;

/// Certificates that a node presents: its own and the cross-signed root.
pub(crate) const MAX_CHAIN: usize = 2;

/// The cluster's root certificate, without its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RootCertificate {
    pem: String,
    der: CertificateDer<'static>,
    validity: [Timestamp; 2],
}

impl RootCertificate {
    /// Reads a root certificate and checks that it is a self-signed CA certificate.
    pub fn from_pem(pem: &str) -> Result<RootCertificate, IdentityError> {
        const WHAT: &str = "root certificate";
        let der = der_of(WHAT, pem)?;
        if der.len() > MAX_ROOT {
            return Err(IdentityError::invalid(WHAT, "it is too long"));
        }
        let certificate = parse(WHAT, &der)?;
        if !certificate.is_ca() {
            return Err(IdentityError::invalid(WHAT, "it is not a CA certificate"));
        }
        certificate
            .verify_signature(None)
            .map_err(|_| IdentityError::invalid(WHAT, "it is not signed by its own key"))?;
        let validity = times(certificate.validity());
        // Encoded again: users' files may have text around the certificate.
        Ok(RootCertificate { pem: der::pem("CERTIFICATE", &der), der, validity })
    }

    /// PEM form.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Its digest, as in join tokens.
    pub fn digest(&self) -> RootDigest {
        RootDigest::of(&self.der)
    }

    /// First and last second of its validity.
    pub fn validity(&self) -> [Timestamp; 2] {
        self.validity
    }

    pub(crate) fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    /// Whether this root has signed a certificate that names it as issuer.
    pub(crate) fn has_signed(&self, certificate: &X509Certificate<'_>) -> bool {
        parse("root certificate", &self.der).is_ok_and(|root| has_signed(&root, certificate))
    }
}

/// A node's private key (ECDSA P-256). Overwritten when dropped and not shown by `Debug`.
#[derive(Clone)]
pub struct NodeKey(Zeroizing<String>);

impl NodeKey {
    /// Creates a key.
    pub fn create() -> Result<NodeKey, IdentityError> {
        new_key().map(|(_, pem)| NodeKey(pem))
    }

    /// Reads a key in PEM form (PKCS #8).
    pub fn from_pem(pem: &str) -> Result<NodeKey, IdentityError> {
        with_key("node key", pem, |_| Ok(()))?;
        Ok(NodeKey(Zeroizing::new(pem.to_owned())))
    }

    /// A signing request in PEM form. It has no subject: the CA decides.
    pub fn csr_pem(&self) -> Result<String, IdentityError> {
        with_key("node key", &self.0, |key| {
            let mut params = CertificateParams::default();
            params.distinguished_name = DistinguishedName::new();
            params
                .serialize_request(key)
                .and_then(|csr| csr.pem())
                .map_err(IdentityError::signing("make a certificate signing request"))
        })
    }

    /// PEM form (PKCS #8). Only for the node's own disk.
    pub fn pem(&self) -> &Zeroizing<String> {
        &self.0
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeKey(…)")
    }
}

/// A node's certificate with its key and the roots it trusts.
#[derive(Clone, Debug)]
pub struct NodeCertificate {
    key: NodeKey,
    pem: String,
    /// The presented chain: the node's certificate, then the cross-signed root if there is one.
    shown: Vec<CertificateDer<'static>>,
    trust: Trust,
    identity: Identity,
    validity: [Timestamp; 2],
}

impl NodeCertificate {
    /// Checks that the three belong together. `pem` may have the cross-signed root after the node's
    /// certificate. The dates are not checked; see [`NodeCertificate::validity`].
    pub fn new(
        key: NodeKey,
        pem: &str,
        trust: impl Into<Trust>,
    ) -> Result<NodeCertificate, IdentityError> {
        let trust = trust.into();
        let shown = ders_of(WHAT, pem, MAX_CHAIN)?;
        let identity = Identity::of(&shown[0])?;
        let certificate = parse(WHAT, &shown[0])?;
        if !chains_to(&shown, trust.roots())? {
            return Err(IdentityError::invalid(WHAT, "the cluster's root has not signed it"));
        }
        with_key("node key", &key.0, |pair| match certificate.public_key().raw {
            spki if spki == rcgen::PublicKeyData::subject_public_key_info(pair) => Ok(()),
            _ => Err(IdentityError::KeyMismatch("node")),
        })?;
        let validity = times(certificate.validity());
        Ok(NodeCertificate { key, pem: pem.to_owned(), shown, trust, identity, validity })
    }

    /// The same certificate with other trusted roots. It must chain to one of them.
    pub fn trusting(&self, trust: Trust) -> Result<NodeCertificate, IdentityError> {
        NodeCertificate::new(self.key.clone(), &self.pem, trust)
    }

    /// Whether the root with this digest is trusted and has signed the certificate directly.
    pub fn is_signed_by(&self, digest: &str) -> bool {
        let root = self.trust.roots().iter().find(|root| root.digest().to_string() == digest);
        let certificate = parse(WHAT, &self.shown[0]);
        root.zip(certificate.ok()).is_some_and(|(root, certificate)| root.has_signed(&certificate))
    }

    /// The node it names.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// First and last second of its validity.
    pub fn validity(&self) -> [Timestamp; 2] {
        self.validity
    }

    /// The trusted roots. The certificate chains to one of them.
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// Its key.
    pub fn key(&self) -> &NodeKey {
        &self.key
    }

    /// PEM form, with the cross-signed root if there is one.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// The chain that the node presents.
    pub(crate) fn shown(&self) -> &[CertificateDer<'static>] {
        &self.shown
    }
}

const WHAT: &str = "node certificate";

/// Checks a certificate that an external CA has issued: it must have the key of the request `csr`
/// (PEM form), name the node `wanted` and be signed by `root`.
pub(crate) fn check_issued(
    der: &CertificateDer<'_>,
    csr: &str,
    wanted: &Identity,
    root: &RootCertificate,
) -> Result<[Timestamp; 2], IdentityError> {
    let wrong = |reason: String| Err(IdentityError::Invalid { what: WHAT, reason });
    let (certificate, found) = (parse(WHAT, der)?, Identity::of(der)?);
    let csr = rcgen::CertificateSigningRequestParams::from_pem(csr)
        .map_err(|e| IdentityError::invalid("certificate signing request", e))?;
    let key = rcgen::PublicKeyData::subject_public_key_info(&csr.public_key);
    if certificate.public_key().raw != key {
        return wrong("it is for another key than the request's".to_owned());
    }
    if found != *wanted {
        return wrong(format!("it is issued to {found}, instead of {wanted}"));
    }
    if certificate.is_ca() {
        return wrong("it is a CA certificate".to_owned());
    }
    match root.has_signed(&certificate) {
        true => Ok(times(certificate.validity())),
        false => wrong(format!("the root {} has not signed it", root.digest())),
    }
}

/// The verifiable parts of a certificate that a node has reported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReportedCertificate {
    /// The node it names.
    pub identity: Identity,
    /// The root that has signed it directly.
    pub signed_by: Option<RootDigest>,
    /// First second of its validity.
    pub since: Timestamp,
}

impl ReportedCertificate {
    /// Reads a certificate in PEM form, which may have another one after it. The first of `roots`
    /// that has signed it counts.
    pub fn read(
        pem: &str,
        roots: &[&RootCertificate],
    ) -> Result<ReportedCertificate, IdentityError> {
        let shown = ders_of(WHAT, pem, MAX_CHAIN)?;
        let certificate = parse(WHAT, &shown[0])?;
        let signer = roots.iter().find(|root| root.has_signed(&certificate));
        let signed_by = signer.map(|root| root.digest());
        let [since, _] = times(certificate.validity());
        Ok(ReportedCertificate { identity: Identity::of(&shown[0])?, signed_by, since })
    }
}

/// Whether the first certificate is signed by one of the roots, or by the second certificate, which
/// a root has signed.
fn chains_to(
    shown: &[CertificateDer<'_>],
    roots: &[RootCertificate],
) -> Result<bool, IdentityError> {
    let leaf = parse(WHAT, &shown[0])?;
    if roots.iter().any(|root| root.has_signed(&leaf)) {
        return Ok(true);
    }
    let Some(next) = shown.get(1) else { return Ok(false) };
    let next = parse("cross-signed root certificate", next)?;
    Ok(next.is_ca() && has_signed(&next, &leaf) && roots.iter().any(|root| root.has_signed(&next)))
}

fn has_signed(authority: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    certificate.issuer().as_raw() == authority.subject().as_raw()
        && certificate.verify_signature(Some(authority.public_key())).is_ok()
}

/// Creates an ECDSA P-256 key, and returns it with its PEM form.
pub(crate) fn new_key() -> Result<(KeyPair, Zeroizing<String>), IdentityError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
        .map_err(IdentityError::signing("make a key"))?;
    let pem = Zeroizing::new(key.serialize_pem());
    Ok((key, pem))
}

/// Runs `f` with the key in `pem`, and overwrites the key afterwards.
pub(crate) fn with_key<R>(
    what: &'static str,
    pem: &str,
    f: impl FnOnce(&KeyPair) -> Result<R, IdentityError>,
) -> Result<R, IdentityError> {
    if pem.len() > MAX_PEM {
        return Err(IdentityError::invalid(what, "it is too long"));
    }
    let mut key = KeyPair::from_pem(pem)
        .map_err(|_| IdentityError::invalid(what, "it is not a private key in PEM form"))?;
    let result = f(&key);
    key.zeroize();
    result
}

pub(crate) fn parse<'a>(
    what: &'static str,
    der: &'a CertificateDer<'_>,
) -> Result<X509Certificate<'a>, IdentityError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(IdentityError::invalid(what, "it is not an X.509 certificate")),
    }
}

fn der_of(what: &'static str, pem: &str) -> Result<CertificateDer<'static>, IdentityError> {
    let mut all = ders_of(what, pem, 1)?;
    all.pop().ok_or_else(|| IdentityError::invalid(what, "it is not one certificate in PEM form"))
}

/// Reads one to `max` certificates.
pub(crate) fn ders_of(
    what: &'static str,
    pem: &str,
    max: usize,
) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    if pem.len() > MAX_PEM {
        return Err(IdentityError::invalid(what, "it is too long"));
    }
    let all = CertificateDer::pem_slice_iter(pem.as_bytes()).take(max + 1);
    let all: Vec<_> = all.collect::<Result<_, _>>().unwrap_or_default();
    match all.len() {
        0 => Err(IdentityError::invalid(what, "it is not one certificate in PEM form")),
        count if count > max && max == 1 => {
            Err(IdentityError::invalid(what, "it is not one certificate in PEM form but several"))
        }
        count if count > max => {
            Err(IdentityError::invalid(what, format!("there are more than {max} in a row")))
        }
        _ => Ok(all),
    }
}

pub(crate) fn times(validity: &Validity) -> [Timestamp; 2] {
    [validity.not_before, validity.not_after]
        .map(|t| Timestamp(t.timestamp().saturating_mul(1_000_000_000)))
}

/// The second of one of these [`times`].
pub(crate) fn second(time: Timestamp) -> UnixTime {
    let seconds = u64::try_from(time.0 / 1_000_000_000).unwrap_or(0);
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}
