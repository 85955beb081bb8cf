//! Handshakes with a server in memory: which certificates are trusted, and the errors for others.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConnection, ServerConfig, ServerConnection};

use super::*;

const NAME: &str = "registry.test";

fn key() -> KeyPair {
    KeyPair::generate().unwrap()
}

fn private(key: &KeyPair) -> PrivateKeyDer<'static> {
    PrivatePkcs8KeyDer::from(key.serialize_der()).into()
}

fn authority() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, key()).unwrap()
}

/// A certificate for a name, with its key.
fn signed(
    by: &CertifiedIssuer<'static, KeyPair>,
    name: &str,
) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    let key = key();
    let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    (vec![params.signed_by(&key, by).unwrap().der().clone()], private(&key))
}

/// Runs both sides in memory until the handshake is complete or one side refuses.
fn handshake(client: ClientConfig, server: ServerConfig) -> Result<(), Error> {
    let name = ServerName::try_from(NAME).unwrap();
    let mut client = ClientConnection::new(Arc::new(client), name).unwrap();
    let mut server = ServerConnection::new(Arc::new(server)).unwrap();
    for _ in 0..10 {
        let mut sent = Vec::new();
        client.write_tls(&mut sent).unwrap();
        server.read_tls(&mut sent.as_slice()).unwrap();
        server.process_new_packets()?;
        let mut sent = Vec::new();
        server.write_tls(&mut sent).unwrap();
        client.read_tls(&mut sent.as_slice()).unwrap();
        client.process_new_packets()?;
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(())
}

fn server(
    (chain, key): (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>),
    clients: Option<&CertifiedIssuer<'static, KeyPair>>,
) -> ServerConfig {
    let provider = Arc::new(shoal_common::tls::provider());
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let builder = match clients {
        None => builder.with_no_client_auth(),
        Some(authority) => {
            let mut roots = RootCertStore::empty();
            roots.add(authority.der().clone()).unwrap();
            let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
            builder.with_client_cert_verifier(verifier.build().unwrap())
        }
    };
    builder.with_single_cert(chain, key).unwrap()
}

fn trusting(certificates: Vec<CertificateDer<'static>>) -> Certificates {
    Certificates { authorities: certificates, own: Vec::new() }
}

#[test]
fn a_certificate_counts_if_its_ca_lies_in_the_registry_s_directory_or_it_does_itself() {
    let ca = authority();
    let known = || config(trusting(vec![ca.der().clone()]), true).unwrap();
    handshake(known(), server(signed(&ca, NAME), None)).unwrap();
    let unknown = config(Certificates::default(), true).unwrap();
    let refused = handshake(unknown, server(signed(&ca, NAME), None)).unwrap_err();
    assert_eq!(refused, Error::InvalidCertificate(CertificateError::UnknownIssuer));
    assert!(handshake(known(), server(signed(&ca, "other.test"), None)).is_err());
    let unchecked = config(Certificates::default(), false).unwrap();
    handshake(unchecked, server(signed(&ca, "other.test"), None)).unwrap();

    // As `openssl req -x509` makes them: its own CA, and the server's.
    let own = key();
    for (name, trusted) in [(NAME, true), ("other.test", false)] {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&own).unwrap().der().clone();
        let client = config(trusting(vec![certificate.clone()]), true).unwrap();
        let shown = || server((vec![certificate.clone()], private(&own)), None);
        let done = handshake(client, shown());
        assert_eq!(done.is_ok(), trusted, "{name}: {done:?}");
        let without = config(Certificates::default(), true).unwrap();
        let refused = handshake(without, shown()).unwrap_err();
        assert_eq!(refused, Error::InvalidCertificate(CertificateError::UnknownIssuer));
    }
}

#[test]
fn a_registry_that_wants_to_know_the_node_is_shown_its_certificate() {
    let ca = authority();
    let certificates = |own| Certificates { authorities: vec![ca.der().clone()], own };
    let mut other = CertificateParams::default();
    other.distinguished_name.push(rcgen::DnType::CommonName, "another CA");
    let its_key = key();
    let other = (vec![other.self_signed(&its_key).unwrap().der().clone()], private(&its_key));
    let shown = config(certificates(vec![other, signed(&ca, "node")]), true).unwrap();
    handshake(shown, server(signed(&ca, NAME), Some(&ca))).unwrap();
    let without = config(certificates(Vec::new()), true).unwrap();
    assert!(handshake(without, server(signed(&ca, NAME), Some(&ca))).is_err());
}

#[test]
fn an_insecure_registry_may_have_a_certificate_of_version_1() {
    let (chain, key) = signed(&authority(), NAME);
    let mut old = chain[0].to_vec();
    let version = old.windows(5).position(|field| field == [0xa0, 3, 2, 1, 2]).unwrap();
    old[version + 4] = 0;
    let signer = rustls::crypto::ring::sign::any_supported_type(&key).unwrap();
    let shown = CertifiedKey::new(vec![old.into()], signer);
    let mut server = server((chain, key), None);
    server.cert_resolver = Arc::new(rustls::sign::SingleCertAndKey::from(shown));
    for check in [false, true] {
        let done = handshake(config(Certificates::default(), check).unwrap(), server.clone());
        assert_eq!(done.is_err(), check, "{done:?}");
    }
}

#[test]
fn a_reload_reads_the_hosts_authorities_again() {
    // Other tests share the host's roots, so this CA needs a name of its own.
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, "removed from the host");
    let removed = CertifiedIssuer::self_signed(params, key()).unwrap();
    let mut roots = system_roots();
    roots.add(removed.der().clone()).unwrap();
    *SYSTEM_ROOTS.lock() = Some(roots);
    let connect =
        || handshake(tls_trusting(Vec::new()).unwrap(), server(signed(&removed, NAME), None));
    connect().unwrap();
    let config = crate::RegistryConfig::default();
    crate::Registries::new(config.clone()).set_config(config);
    assert_eq!(connect(), Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)));
}
