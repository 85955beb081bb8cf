//! TLS to plugins that listen on TCP, configured by their `.json` file.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use shoal_common::tls::AnyServer;

use super::address::Tls;

/// The configuration of a client. Without a `CAFile` the server is not verified, as with Docker.
pub(super) fn config(tls: &Tls) -> io::Result<ClientConfig> {
    let provider = Arc::new(shoal_common::tls::provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    let builder = if tls.insecure_skip_verify || tls.ca_file.as_os_str().is_empty() {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyServer { provider }))
    } else {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(&tls.ca_file)? {
            roots.add(certificate).map_err(io::Error::other)?;
        }
        builder.with_root_certificates(roots)
    };
    if tls.cert_file.as_os_str().is_empty() {
        return Ok(builder.with_no_client_auth());
    }
    let key = read(&tls.key_file)?;
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(|e| named(&tls.key_file, e))?;
    builder.with_client_auth_cert(certificates(&tls.cert_file)?, key).map_err(io::Error::other)
}

fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let bytes = read(path)?;
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    all.map_err(|e| named(path, e))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    fs::read(path).map_err(|e| named(path, e))
}

fn named(path: &Path, error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {error}", path.display()))
}
