//! The cryptography for TLS, and verifying the certificates of servers where rustls has no verifier.
use rustls::{
    DigitallySignedStruct, Error, NamedGroup, ServerConfig, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{CryptoProvider, ring::kx_group},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ClientHello,
};
use std::sync::Arc;

/// The cryptography of every TLS connection. A client sends a key for its first group, so that is the
/// quickest one.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but Shoal needs it anyway")]
pub fn provider() -> CryptoProvider {
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    CryptoProvider { kx_groups, ..rustls::crypto::ring::default_provider() }
}

/// For both ends of a connection between nodes, which need no P-384. See [`ServerConfigs`].
pub fn provider_for_nodes() -> CryptoProvider {
    without_p384(provider())
}

fn without_p384(mut provider: CryptoProvider) -> CryptoProvider {
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    provider
}

/// The settings of a server for any client.
///
/// A rustls server takes P-384 if both sides have it, whatever their order. Most clients list it without
/// sending a key for it, so that would cost them a round trip, and the server several times the CPU time.
#[derive(Clone, Debug)]
pub struct ServerConfigs {
    with_p384: Arc<ServerConfig>,
    without_p384: Arc<ServerConfig>,
}

impl ServerConfigs {
    /// Calls `build` once with all of the provider's groups, and once without P-384.
    ///
    /// # Errors
    /// If `build` fails.
    pub fn build<E>(
        provider: &CryptoProvider,
        build: impl Fn(Arc<CryptoProvider>) -> Result<ServerConfig, E>,
    ) -> Result<ServerConfigs, E> {
        Ok(ServerConfigs {
            with_p384: Arc::new(build(Arc::new(provider.clone()))?),
            without_p384: Arc::new(build(Arc::new(without_p384(provider.clone())))?),
        })
    }

    /// Has P-384 only if that is the first of the server's groups in the client's list.
    pub fn for_client(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let own = &self.with_p384.crypto_provider().kx_groups;
        let mut offered = hello.named_groups().into_iter().flatten();
        let first = offered.find(|name| own.iter().any(|group| group.name() == **name));
        if first == Some(&NamedGroup::secp384r1) {
            Arc::clone(&self.with_p384)
        } else {
            Arc::clone(&self.without_p384)
        }
    }
}

/// The methods of a rustls `ServerCertVerifier` that check signatures. They use the algorithms of
/// its field `provider`.
#[macro_export]
macro_rules! verify_signatures_by_provider {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &::rustls::pki_types::CertificateDer<'_>,
            signature: &::rustls::DigitallySignedStruct,
        ) -> Result<::rustls::client::danger::HandshakeSignatureValid, ::rustls::Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            ::rustls::crypto::verify_tls12_signature(message, certificate, signature, algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &::rustls::pki_types::CertificateDer<'_>,
            signature: &::rustls::DigitallySignedStruct,
        ) -> Result<::rustls::client::danger::HandshakeSignatureValid, ::rustls::Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            ::rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<::rustls::SignatureScheme> {
            self.provider.signature_verification_algorithms.supported_schemes()
        }
    };
}

/// Accepts any server, and so says nothing about who has the certificate that it shows.
///
/// The signature of the handshake is not checked either. Anybody could make one with a certificate of
/// their own, and the check would refuse old servers: those with X.509 version 1, or with short keys.
#[derive(Debug)]
pub struct AnyServer {
    /// Its kinds of signatures are asked for first.
    pub provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        use SignatureScheme::{ECDSA_NISTP521_SHA512, ECDSA_SHA1_Legacy, ED448, RSA_PKCS1_SHA1};
        let mut schemes = self.provider.signature_verification_algorithms.supported_schemes();
        schemes.extend([ECDSA_NISTP521_SHA512, ED448, RSA_PKCS1_SHA1, ECDSA_SHA1_Legacy]);
        schemes
    }
}
