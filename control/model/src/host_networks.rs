//! The addresses that a host uses outside the cluster. New networks avoid them, since containers do
//! not reach machines whose addresses are in their own network.
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// What a host reaches besides containers, in order.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostNetworks {
    /// Destinations of its routes, without default routes. A host with many reports only some.
    pub routes: Vec<IpNetwork>,
    /// Its name servers, and those of its daemon.
    pub resolvers: Vec<IpAddr>,
    /// The first name servers that its containers' queries go to, if they are other hosts. Tasks whose exit
    /// it is use them too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub upstream: Vec<IpAddr>,
}

impl HostNetworks {
    /// Whether nothing is known, as of a node of an earlier version.
    pub fn is_empty(&self) -> bool {
        self.routes.is_empty() && self.resolvers.is_empty() && self.upstream.is_empty()
    }

    /// The routes, and each resolver as a network of one address.
    pub fn all(&self) -> impl Iterator<Item = IpNetwork> {
        self.routes.iter().copied().chain(self.resolvers.iter().copied().map(IpNetwork::from))
    }
}
