//! The peer of a connection, as its verified certificate identifies it.

use crate::{
    IdentityError,
    certificate::{parse, second, times},
};
use rustls::pki_types::{CertificateDer, UnixTime};
use shoal_model::{Role, Timestamp};
use std::{fmt, net::SocketAddr};
use x509_parser::{der_parser::asn1_rs::Oid, oid_registry, x509::X509Name};

/// The organizational unit for a role.
pub(crate) fn unit(role: Role) -> &'static str {
    match role {
        Role::Worker => "swarm-worker",
        Role::Manager => "swarm-manager",
    }
}

/// The identity in a node's certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// Node id (common name).
    pub node_id: String,
    /// Role (organizational unit).
    pub role: Role,
    /// Cluster id (organization).
    pub cluster_id: String,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Identity { node_id, role, cluster_id } = self;
        write!(f, "node {node_id} as {} of cluster {cluster_id}", unit(*role))
    }
}

impl Identity {
    /// Reads the subject of a certificate. Does not check who signed it.
    pub(crate) fn of(der: &CertificateDer<'_>) -> Result<Identity, IdentityError> {
        let certificate = parse(WHAT, der)?;
        let subject = certificate.subject();
        let role = match single_value(
            subject,
            &oid_registry::OID_X509_ORGANIZATIONAL_UNIT,
            "role (OU)",
        )? {
            "swarm-worker" => Role::Worker,
            "swarm-manager" => Role::Manager,
            other => {
                return Err(IdentityError::invalid(WHAT, format!("unknown role (OU) {other:?}")));
            }
        };
        Ok(Identity {
            node_id: single_value(subject, &oid_registry::OID_X509_COMMON_NAME, "node id (CN)")?
                .into(),
            role,
            cluster_id: single_value(
                subject,
                &oid_registry::OID_X509_ORGANIZATION_NAME,
                "cluster (O)",
            )?
            .into(),
        })
    }
}

const WHAT: &str = "node certificate";

/// The attribute of this type. Several are refused, as it would be ambiguous which one counts.
fn single_value<'a>(
    name: &'a X509Name<'_>,
    oid: &Oid<'static>,
    what: &str,
) -> Result<&'a str, IdentityError> {
    let mut values = name.iter_by_oid(oid);
    match (values.next().map(|v| v.as_str()), values.next()) {
        (Some(Ok(value)), None) if !value.is_empty() => Ok(value),
        (None, _) => Err(IdentityError::invalid(WHAT, format!("it has no {what}"))),
        _ => Err(IdentityError::invalid(WHAT, format!("its {what} is not one plain text"))),
    }
}

/// The peer of a connection. [`crate::serve`] puts it into the extensions of each request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// Its address.
    pub addr: SocketAddr,
    /// Its identity; `None` without a valid client certificate.
    pub identity: Option<Identity>,
    /// Its identity if its certificate has expired.
    pub expired: Option<ExpiredIdentity>,
}

/// The identity in an expired certificate of this cluster. Its node may only renew it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExpiredIdentity {
    /// Node id.
    pub node_id: String,
    /// First second of its validity.
    pub since: Timestamp,
}

impl Peer {
    /// The peer at an address, by the certificate that was verified in its handshake, if it has
    /// shown one.
    pub(crate) fn new(
        addr: SocketAddr,
        certificate: Option<&CertificateDer<'_>>,
        now: UnixTime,
    ) -> Result<Peer, IdentityError> {
        let Some(der) = certificate else {
            return Ok(Peer { addr, identity: None, expired: None });
        };
        let (identity, [since, end]) = (Identity::of(der)?, times(parse(WHAT, der)?.validity()));
        if now <= second(end) {
            return Ok(Peer { addr, identity: Some(identity), expired: None });
        }
        let expired = ExpiredIdentity { node_id: identity.node_id, since };
        Ok(Peer { addr, identity: None, expired: Some(expired) })
    }

    /// The peer of a request.
    pub fn of<T>(request: &tonic::Request<T>) -> Result<&Peer, tonic::Status> {
        request
            .extensions()
            .get::<Peer>()
            .ok_or_else(|| tonic::Status::internal("request without a peer"))
    }

    /// The calling node. Fails if it has presented no certificate.
    pub fn node(&self) -> Result<&Identity, tonic::Status> {
        self.identity
            .as_ref()
            .ok_or_else(|| tonic::Status::unauthenticated("no node certificate was presented"))
    }
}
