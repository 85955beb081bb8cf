//! TLS to a daemon: its certificate is verified, and the client presents its own.
use crate::contexts::CertificateFiles;
use rustls::{
    ClientConfig, Error, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use shoal_common::tls::AnyServer;
use std::sync::Arc;

/// The names of the files with a CA's certificate, the client's certificate and its key.
pub(crate) const FILES: [&str; 3] = ["ca.pem", "cert.pem", "key.pem"];

/// The configuration for the certificates in `files`. Without a CA those of this host are trusted.
/// Without `verify` any server is.
///
/// # Errors
/// If a certificate or key is not in PEM, or if the key is not the certificate's.
pub(crate) fn config(files: &CertificateFiles, verify: bool) -> Result<ClientConfig, String> {
    let provider = Arc::new(shoal_common::tls::provider());
    let text = |e: Error| e.to_string();
    let builder = ClientConfig::builder_with_provider(provider.clone());
    let builder = builder.with_safe_default_protocol_versions().map_err(text)?;
    let [ca, certificate, key] = FILES.map(|name| files.get(name));
    let builder = match verify {
        true => builder.with_root_certificates(roots(ca)?),
        false => {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyServer { provider }))
        }
    };
    match (certificate, key) {
        (Some(certificate), Some(key)) => {
            let key = PrivateKeyDer::from_pem_slice(key).map_err(|e| format!("key.pem: {e}"))?;
            let chain = certificates("cert.pem", certificate)?;
            builder.with_client_auth_cert(chain, key).map_err(text)
        }
        _ => Ok(builder.with_no_client_auth()),
    }
}

fn roots(ca: Option<&Vec<u8>>) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    match ca {
        Some(pem) => {
            for certificate in certificates("ca.pem", pem)? {
                roots.add(certificate).map_err(|e| format!("ca.pem: {e}"))?;
            }
        }
        // Those that cannot be read are missing for the servers that need them.
        None => {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
    }
    Ok(roots)
}

fn certificates(name: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let all = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    match all.map_err(|e| format!("{name}: {e}"))? {
        all if all.is_empty() => Err(format!("{name}: there is no certificate in PEM")),
        all => Ok(all),
    }
}
