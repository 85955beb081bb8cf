//! Certificate verifiers: for a server's clients, and for a client's servers.

use super::roots::{
    Anchors, anchors, first_of, from_its_start, node_of, of_another_root, refused, store,
};
use crate::{
    IdentityError, NodeCertificate,
    certificate::{parse, second, times},
};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use shoal_model::Role;
use std::sync::Arc;

const ROTATED: &str = "the manager belongs to another swarm, or the swarm's root CA was rotated \
    while this node was offline; then leave with `swarm leave --force` and join again";

/// For servers: accepts clients without a certificate and nodes of the cluster, also with an
/// expired certificate.
#[derive(Debug)]
pub(super) struct NodesOnly {
    inner: Anchors<Arc<dyn ClientCertVerifier>>,
    /// Verifies signatures, which does not depend on the root.
    signatures: Arc<dyn ClientCertVerifier>,
    cluster_id: String,
}

impl NodesOnly {
    pub(super) fn new(
        node: &NodeCertificate,
        provider: Arc<CryptoProvider>,
    ) -> Result<NodesOnly, IdentityError> {
        let inner = anchors(node.trust(), |root| {
            let roots = Arc::new(store(root)?);
            WebPkiClientVerifier::builder_with_provider(roots, provider.clone())
                .allow_unauthenticated()
                .build()
                .map_err(|e| IdentityError::invalid("root certificate", e))
        })?;
        let signatures = Arc::clone(&inner[0].1); // there is always one
        let cluster_id = node.identity().cluster_id.clone();
        Ok(NodesOnly { inner, signatures, cluster_id })
    }
}

impl ClientCertVerifier for NodesOnly {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Empty: all roots have the same name, and a client presents what it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // An expired one is checked as of its last second. `Peer` has no identity then, so its node
        // may only renew it.
        let end = parse("client's certificate", certificate).map(|c| times(c.validity())[1]);
        let then = end.map_or(now, |end| now.min(second(end)));
        let checked = first_of(&self.inner, now, |verifier| {
            from_its_start(certificate, intermediates, then, |time| {
                verifier.verify_client_cert(certificate, intermediates, time)
            })
        });
        let verified = match checked {
            // The client receives only a TLS alert; this one is the most specific.
            Err(Error::InvalidCertificate(CertificateError::BadSignature)) => {
                return Err(CertificateError::UnknownIssuer.into());
            }
            checked => checked?,
        };
        node_of(certificate, Some(&self.cluster_id))?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.supported_verify_schemes()
    }
}

/// For clients: accepts managers of the cluster, only the one with `node_id` if given, and with
/// `workers` any node.
#[derive(Debug)]
pub(super) struct ManagersOnly {
    pub(super) roots: Anchors<RootCertStore>,
    pub(super) cluster_id: Option<String>,
    pub(super) node_id: Option<String>,
    pub(super) workers: bool,
    pub(super) provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for ManagersOnly {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let checked = first_of(&self.roots, now, |roots| {
            let algorithms = self.provider.signature_verification_algorithms.all;
            from_its_start(certificate, intermediates, now, |time| {
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    roots,
                    intermediates,
                    time,
                    algorithms,
                )
            })
        });
        checked.map_err(|error| {
            let roots = self.roots.iter().map(|(root, _)| root.digest().to_string());
            of_another_root(error, "server's certificate", roots, ROTATED)
        })?;
        let server = node_of(certificate, self.cluster_id.as_deref())?;
        if self.node_id.as_ref().is_some_and(|id| *id != server.node_id) {
            let found = server.node_id;
            return Err(refused("server's certificate", format!("it is node {found}'s")));
        }
        match server.role {
            Role::Worker if !self.workers => {
                Err(refused("server's certificate", "it is a worker's"))
            }
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    shoal_common::verify_signatures_by_provider!();
}
