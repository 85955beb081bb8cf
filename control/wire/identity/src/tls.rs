//! TLS settings between nodes. TLS 1.3 only, without resumption, so that every connection is fully
//! checked.
//!
//! Host names are not checked. A server must present a manager's certificate that chains to a
//! trusted root. A client may come without a certificate, since a new node has none; a presented
//! one must be a node's of this cluster.

mod roots;
#[cfg(test)]
mod tests;
mod verifiers;

pub(crate) use roots::check_usable;

use crate::{IdentityError, NodeCertificate, RootCertificate, Trust};
use roots::{anchors, store};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::{Resumption, danger::ServerCertVerifier},
    crypto::CryptoProvider,
    pki_types::{PrivateKeyDer, pem::PemObject},
    server::NoServerSessionStorage,
    version::TLS13,
};
use shoal_common::tls::AnyServer;
use std::sync::Arc;
use verifiers::{ManagersOnly, NodesOnly};

/// gRPC is HTTP/2.
const ALPN: &[u8] = b"h2";

/// ALPN protocol that managers offer in addition to request the connection for Raft. The protocol
/// that is used is HTTP/2 all the same.
pub(crate) const RAFT_ALPN: &[u8] = b"shoal-managers";

/// Settings of a manager's server.
pub fn server_config(node: &NodeCertificate) -> Result<Arc<ServerConfig>, IdentityError> {
    let provider = Arc::new(shoal_common::tls::provider_for_nodes());
    let verifier = NodesOnly::new(node, provider.clone())?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_single_cert(node.shown().to_vec(), key(node)?)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Settings of a client that trusts managers of these roots. It presents the node's certificate if
/// there is one.
pub fn client_config(
    trust: &Trust,
    node: Option<&NodeCertificate>,
) -> Result<Arc<ClientConfig>, IdentityError> {
    servers(trust, node, None, false)
}

/// Settings of a client that trusts only the manager with this node id. It presents `node`.
pub fn peer_config(
    node: &NodeCertificate,
    peer_id: &str,
) -> Result<Arc<ClientConfig>, IdentityError> {
    servers(node.trust(), Some(node), Some(peer_id.to_owned()), false)
}

/// Settings of a client that trusts only the node with this id, manager or worker. It presents
/// `node`.
pub fn node_config(
    node: &NodeCertificate,
    peer_id: &str,
) -> Result<Arc<ClientConfig>, IdentityError> {
    servers(node.trust(), Some(node), Some(peer_id.to_owned()), true)
}

/// Like [`peer_config`], for a connection to the manager's [`crate::RaftListener`].
pub fn raft_client_config(
    node: &NodeCertificate,
    peer_id: &str,
) -> Result<Arc<ClientConfig>, IdentityError> {
    let mut config = peer_config(node, peer_id)?;
    Arc::make_mut(&mut config).alpn_protocols.push(RAFT_ALPN.to_vec());
    Ok(config)
}

fn servers(
    trust: &Trust,
    node: Option<&NodeCertificate>,
    node_id: Option<String>,
    workers: bool,
) -> Result<Arc<ClientConfig>, IdentityError> {
    let provider = Arc::new(shoal_common::tls::provider_for_nodes());
    let verifier = ManagersOnly {
        roots: anchors(trust, store)?,
        cluster_id: node.map(|n| n.identity().cluster_id.clone()),
        node_id,
        workers,
        provider: provider.clone(),
    };
    client(provider, Arc::new(verifier), node)
}

/// Settings that accept any server. Only for requesting the root certificate, which is used only if
/// its digest is right.
pub(crate) fn unverified_client_config() -> Result<Arc<ClientConfig>, IdentityError> {
    let provider = Arc::new(shoal_common::tls::provider_for_nodes());
    client(provider.clone(), Arc::new(AnyServer { provider }), None)
}

fn client(
    provider: Arc<CryptoProvider>,
    verifier: Arc<dyn ServerCertVerifier>,
    node: Option<&NodeCertificate>,
) -> Result<Arc<ClientConfig>, IdentityError> {
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match node {
        Some(node) => builder.with_client_auth_cert(node.shown().to_vec(), key(node)?)?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Settings of a client of an external CA. The server's certificate must be for its host and of one
/// of the roots. The client presents the node's certificate if there is one.
pub(crate) fn external_config(
    roots: &[RootCertificate],
    node: Option<&NodeCertificate>,
) -> Result<Arc<ClientConfig>, IdentityError> {
    let mut trusted = RootCertStore::empty();
    for root in roots {
        trusted.add(root.der().clone())?;
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(shoal_common::tls::provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(trusted);
    let mut config = match node {
        Some(node) => builder.with_client_auth_cert(node.shown().to_vec(), key(node)?)?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn key(node: &NodeCertificate) -> Result<PrivateKeyDer<'static>, IdentityError> {
    PrivateKeyDer::from_pem_slice(node.key().pem().as_bytes())
        .map_err(|e| IdentityError::invalid("node key", e))
}
