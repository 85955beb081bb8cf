//! Verification of certificates with each trusted root.

use crate::{
    Identity, IdentityError, RootCertificate, Trust,
    certificate::{parse, second, times},
};
use rustls::{
    CertificateError, Error, OtherError, RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    pki_types::{CertificateDer, UnixTime},
    server::{ParsedCertificate, WebPkiClientVerifier},
};
use std::sync::Arc;

/// Each root with a verifier that trusts only it: an expired root must not be used.
pub(super) type Anchors<V> = Vec<(RootCertificate, V)>;

pub(super) fn anchors<V>(
    trust: &Trust,
    make: impl Fn(&RootCertificate) -> Result<V, IdentityError>,
) -> Result<Anchors<V>, IdentityError> {
    trust.roots().iter().map(|root| Ok((root.clone(), make(root)?))).collect()
}

/// Returns the result of the first root that verifies the certificate, else the last root's error.
pub(super) fn first_of<V, R>(
    anchors: &Anchors<V>,
    now: UnixTime,
    check: impl Fn(&V) -> Result<R, Error>,
) -> Result<R, Error> {
    let mut last = Error::General("no root is trusted".to_owned());
    for (root, anchor) in anchors {
        match check_root(root, now).and_then(|()| check(anchor)) {
            Ok(verified) => return Ok(verified),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Verifies a chain at `now`, or at its start if that is later.
///
/// A certificate that a peer presents has been signed already. A start in the future therefore only
/// shows that this clock is behind or that the signer's was ahead, and neither may lock a node out.
pub(super) fn from_its_start<R>(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
    check: impl Fn(UnixTime) -> Result<R, Error>,
) -> Result<R, Error> {
    let start_of = |der: &CertificateDer<'_>| -> Result<UnixTime, Error> {
        let parsed = parse("peer's certificate", der).map_err(|_| CertificateError::BadEncoding)?;
        Ok(second(times(parsed.validity())[0]))
    };
    let time = now.max(start_of(leaf)?);
    // The cross-signed root has its own start, which matters only if the chain needs it.
    match (check(time), intermediates.first()) {
        (Err(_), Some(crossed)) if start_of(crossed)? > time => check(start_of(crossed)?),
        (checked, _) => checked,
    }
}

/// Checks that both sides of a connection would accept a node's certificate with this root alone.
pub(crate) fn check_usable(
    certificate: &CertificateDer<'_>,
    root: &RootCertificate,
    now: UnixTime,
) -> Result<(), Error> {
    check_root(root, now)?;
    let provider = Arc::new(shoal_common::tls::provider());
    let roots = Arc::new(store(root).map_err(|e| refused("cluster's root certificate", e))?);
    let algorithms = provider.signature_verification_algorithms.all;
    let parsed = ParsedCertificate::try_from(certificate)?;
    verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, algorithms)?;
    WebPkiClientVerifier::builder_with_provider(roots, provider)
        .build()
        .map_err(|e| refused("cluster's root certificate", e))?
        .verify_client_cert(certificate, &[], now)
        .map(drop)
}

/// Explains that a certificate belongs to another root, with a remedy.
pub(super) fn of_another_root(
    error: Error,
    whose: &'static str,
    roots: impl Iterator<Item = String>,
    remedy: &str,
) -> Error {
    match error {
        Error::InvalidCertificate(
            CertificateError::BadSignature | CertificateError::UnknownIssuer,
        ) => {
            let roots: Vec<String> = roots.collect();
            let roots = roots.join(" or ");
            refused(whose, format!("no root trusted here has signed it ({roots}): {remedy}"))
        }
        other => other,
    }
}

pub(super) fn store(root: &RootCertificate) -> Result<RootCertStore, IdentityError> {
    let mut roots = RootCertStore::empty();
    roots.add(root.der().clone())?;
    Ok(roots)
}

/// Checks the root's end, which a chain check ignores for a trust anchor.
pub(super) fn check_root(root: &RootCertificate, now: UnixTime) -> Result<(), Error> {
    let [_, end] = root.validity();
    if now > second(end) {
        return Err(refused("cluster's root certificate", "it has expired"));
    }
    Ok(())
}

pub(super) fn refused(what: &'static str, reason: impl ToString) -> Error {
    let error: Box<dyn std::error::Error + Send + Sync> =
        Box::new(IdentityError::invalid(what, reason));
    CertificateError::Other(OtherError(error.into())).into()
}

/// The node in a certificate, if it belongs to this cluster.
pub(super) fn node_of(
    der: &CertificateDer<'_>,
    cluster_id: Option<&str>,
) -> Result<Identity, Error> {
    let identity = Identity::of(der).map_err(|e| refused("peer's certificate", e))?;
    if cluster_id.is_some_and(|id| id != identity.cluster_id) {
        return Err(refused("peer's certificate", "it belongs to another cluster"));
    }
    Ok(identity)
}
