//! Machines outside the cluster that are on one of its networks. To the cluster a guest is a single
//! container of the manager that has invited it.
use crate::Timestamp;
use ipnetwork::Ipv4Network;
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, SocketAddr};

/// Beginning of a guest's name in policies and in DNS. No service's name has a dot.
pub const GUEST_PREFIX: &str = "guest.";
/// End of a guest's id. Those of containers are hexadecimal.
pub const GUEST_SUFFIX: &str = "-guest";

/// Whether this id of a single container is a guest's.
pub fn is_guest(id: &str) -> bool {
    id.ends_with(GUEST_SUFFIX)
}

/// The request for an invitation. The guest's private key never reaches a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct GuestRequest {
    /// Name or id of the network.
    pub network: String,
    /// Name of the guest.
    pub name: String,
    /// Its public key, base64.
    pub public_key: String,
    /// How long it is admitted, nanoseconds; 0 until it is revoked.
    pub duration: u64,
}

/// A guest, as its node stores it and the API shows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Guest {
    /// Its id as a single container.
    #[serde(rename = "ID")]
    pub id: String,
    /// Its name, without [`GUEST_PREFIX`].
    pub name: String,
    /// Name of its network.
    pub network: String,
    /// Its address, with the network's prefix.
    pub address: Ipv4Network,
    /// Its name server.
    pub name_server: Ipv4Addr,
    /// The network's search domain. `None` from an earlier version, which knows only its name.
    pub search_domain: Option<String>,
    /// Whether the network is internal, so that the name server answers for no name outside.
    #[serde(default)]
    pub internal: bool,
    /// Its public key, base64.
    pub public_key: String,
    /// When its invitation ends.
    #[serde(rename = "ExpiresNano")]
    pub expires: Option<Timestamp>,
    /// Where it is, while it has a session.
    pub endpoint: Option<SocketAddr>,
    /// Why its node cannot admit it at present.
    pub error: Option<String>,
}
