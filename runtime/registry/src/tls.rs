//! TLS to one registry: the system's CA certificates and the registry's own are trusted, or nothing
//! is verified if the operator configured that.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore, SignatureScheme};
use shoal_common::tls::AnyServer;

use crate::certificates::Certificates;

/// The configuration for a registry. `check` is whether its certificate is verified.
pub(crate) fn config(certificates: Certificates, check: bool) -> Result<ClientConfig, Error> {
    let provider = Arc::new(shoal_common::tls::provider());
    let verifier: Arc<dyn ServerCertVerifier> = match check {
        true => Arc::new(Verifier::new(&certificates, &provider)?),
        false => Arc::new(AnyServer { provider: provider.clone() }),
    };
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?;
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let own = certificates
        .own
        .into_iter()
        .map(|(chain, key)| CertifiedKey::from_der(chain, key, &provider).map(Arc::new));
    Ok(builder.with_client_cert_resolver(Arc::new(OwnCertificates(own.collect::<Result<_, _>>()?))))
}

/// Shows the first client certificate whose chain names a CA that the registry asks for, or else the
/// first of all.
#[derive(Debug)]
struct OwnCertificates(Vec<Arc<CertifiedKey>>);

impl ResolvesClientCert for OwnCertificates {
    fn resolve(&self, authorities: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        // A certificate has its issuer's name in the same encoding.
        let is_asked = |certificate: &CertificateDer<'_>| {
            authorities
                .iter()
                .any(|name| certificate.windows(name.len().max(1)).any(|part| part == *name))
        };
        self.0.iter().find(|own| own.cert.iter().any(is_asked)).or(self.0.first()).cloned()
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

/// TLS to any server, as to a registry with these CA certificates. They are trusted besides the
/// host's, and one of them may be the server's own.
pub fn tls_trusting(authorities: Vec<CertificateDer<'static>>) -> Result<ClientConfig, Error> {
    config(Certificates { authorities, own: Vec::new() }, true)
}

/// The host's trusted CA certificates. Reading them takes some milliseconds.
static SYSTEM_ROOTS: Mutex<Option<RootCertStore>> = Mutex::new(None);

/// Makes the next client read the host's CA certificates again.
pub(crate) fn forget_system_roots() {
    *SYSTEM_ROOTS.lock() = None;
}

fn system_roots() -> RootCertStore {
    let read = || {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            tracing::warn!("cannot read a trusted CA certificate of this host: {error}");
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(found.certs);
        roots
    };
    SYSTEM_ROOTS.lock().get_or_insert_with(read).clone()
}

#[derive(Debug)]
struct Verifier {
    /// `None` if no CA certificate is known.
    inner: Option<Arc<WebPkiServerVerifier>>,
    /// Certificates that are trusted themselves: a registry's self-signed certificate is stored
    /// where its CA's would be.
    trusted: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    fn new(certificates: &Certificates, provider: &Arc<CryptoProvider>) -> Result<Verifier, Error> {
        let mut roots = system_roots();
        roots.add_parsable_certificates(certificates.authorities.iter().cloned());
        let inner = match !roots.is_empty() {
            true => {
                let roots = Arc::new(roots);
                let builder = WebPkiServerVerifier::builder_with_provider(roots, provider.clone());
                Some(builder.build().map_err(|e| Error::General(e.to_string()))?)
            }
            false => None,
        };
        let trusted = certificates.authorities.clone();
        Ok(Verifier { inner, trusted, provider: provider.clone() })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.trusted.iter().any(|one| one == end_entity) {
            verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
            return check_validity(end_entity, now).map(|()| ServerCertVerified::assertion());
        }
        let unknown = || Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let inner = self.inner.as_ref().ok_or_else(unknown)?;
        let verified =
            inner.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        match verified {
            // Most self-signed certificates are also those of a CA. webpki refuses them for a
            // server, with an error that does not say that the issuer is unknown.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if is_self_signed(end_entity) =>
            {
                Err(unknown())
            }
            verified => verified,
        }
    }

    shoal_common::verify_signatures_by_provider!();
}

fn is_self_signed(certificate: &CertificateDer<'_>) -> bool {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    parsed.is_ok_and(|(_, parsed)| parsed.issuer() == parsed.subject())
}

fn check_validity(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
        .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
    let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = parsed.validity();
    if seconds < validity.not_before.timestamp() {
        return Err(Error::InvalidCertificate(CertificateError::NotValidYet));
    }
    if seconds > validity.not_after.timestamp() {
        return Err(Error::InvalidCertificate(CertificateError::Expired));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
