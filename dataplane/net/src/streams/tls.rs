//! TLS for overlay packets.
//!
//! Its job is to pass firewalls and to share the control port. It authenticates nobody: the engine
//! treats the connection like UDP, where each peer proves itself with its WireGuard key. This process
//! therefore needs no access to the node's certificate key.

use rustls::{
    ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime},
    version::TLS13,
};
use std::{io, sync::Arc};
use tokio::{net::TcpStream, sync::OnceCell};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

/// The ALPN protocol by which the control port recognises these connections.
const PROTOCOL: &[u8] = b"shoal-relay/1";

pub(super) async fn connect(stream: TcpStream) -> io::Result<client::TlsStream<TcpStream>> {
    let provider = shoal_common::tls::provider_for_nodes();
    let verifier = AnyCertificate(provider.signature_verification_algorithms);
    let mut config = ClientConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    stream.set_nodelay(true)?;
    shoal_common::congestion::suit_path(&stream);
    TlsConnector::from(Arc::new(config)).connect(stream.peer_addr()?.ip().into(), stream).await
}

pub(super) async fn accept(stream: TcpStream) -> io::Result<server::TlsStream<TcpStream>> {
    static ACCEPTOR: OnceCell<TlsAcceptor> = OnceCell::const_new();
    stream.set_nodelay(true)?;
    shoal_common::congestion::suit_path(&stream);
    ACCEPTOR.get_or_try_init(|| async { acceptor() }).await?.accept(stream).await
}

fn acceptor() -> io::Result<TlsAcceptor> {
    let own =
        rcgen::generate_simple_self_signed(["shoal-relay".to_owned()]).map_err(io::Error::other)?;
    let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
    let mut config =
        ServerConfig::builder_with_provider(shoal_common::tls::provider_for_nodes().into())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], key.into())
            .map_err(io::Error::other)?;
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config).into())
}

#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::{HandshakeKind, NamedGroup};

    #[tokio::test]
    async fn nodes_agree_on_x25519_in_one_round_trip() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let accepted = listener.accept().await.unwrap().0;
        let (client, _server) = tokio::try_join!(connect(stream), accept(accepted)).unwrap();
        let connection = client.get_ref().1;
        assert_eq!(connection.negotiated_key_exchange_group().unwrap().name(), NamedGroup::X25519);
        assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full));
    }
}
