//! The ports of the routing mesh as nodes get them.
//!
//! Ports at single addresses are not in a service's list of ports, but in one of its options. So
//! whatever does not know of addresses leaves them closed, such as a node of an earlier version.
use super::{PortAddresses, mesh_requests};
use crate::{PublishedPort, TableService, docker, port_ranges::list};
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The option with the JSON of a service's [`BoundPorts`]. It is no label.
pub(crate) const BOUND_OPTION: &str = "bound-ports";

/// Ports of the routing mesh that are published at the same single addresses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BoundPorts {
    /// Addresses and prefixes. An unspecified address stands for its family.
    pub addresses: BTreeSet<IpNetwork>,
    /// The ports, in order.
    #[serde(serialize_with = "list::as_runs", deserialize_with = "list::deserialize")]
    pub ports: Vec<PublishedPort>,
}

/// The ports of a service in the routing mesh, by where they answer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MeshPorts {
    /// Those at all addresses.
    pub open: Vec<PublishedPort>,
    /// Those at single addresses.
    pub bound: Vec<BoundPorts>,
}

impl MeshPorts {
    /// Divides the ports that the allocator has given to a service. There are none if its label is
    /// refused.
    ///
    /// The allocator follows a new specification a moment later. A port that is no longer requested
    /// is left out at once, because its entry in the label is gone already.
    pub fn of(spec: &docker::ServiceSpec, given: &[PublishedPort]) -> MeshPorts {
        let Ok(addresses) = PortAddresses::of(spec) else { return MeshPorts::default() };
        if addresses.is_empty() && mesh_requests(spec).eq(given.iter().copied()) {
            return MeshPorts { open: given.to_vec(), bound: Vec::new() };
        }
        let requests = BTreeSet::from_iter(mesh_requests(spec));
        let (mut open, mut bound) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for port in given {
            let assigned = PublishedPort { published: 0, ..*port };
            let Some(request) = requests.get(port).or(requests.get(&assigned)) else { continue };
            match addresses.at(*request) {
                Some(at) => bound.entry(at).or_default().push(*port),
                None => open.push(*port),
            }
        }
        let bound = bound.into_iter().map(|(addresses, mut ports)| {
            ports.sort_unstable();
            BoundPorts { addresses, ports }
        });
        MeshPorts { open, bound: bound.collect() }
    }

    /// The option by which nodes get the ports at single addresses, if there are any.
    pub fn option(&self) -> Option<(String, String)> {
        let json = serde_json::to_string(&self.bound).ok().filter(|_| !self.bound.is_empty())?;
        Some((BOUND_OPTION.to_owned(), json))
    }
}

impl TableService {
    /// Its ports in the routing mesh, at all addresses or at single ones.
    pub fn all_ports(&self) -> impl Iterator<Item = &PublishedPort> {
        self.ports.iter().chain(self.options.bound.iter().flat_map(|bound| &bound.ports))
    }

    /// Whether it has any of them.
    pub fn has_ports(&self) -> bool {
        self.all_ports().next().is_some()
    }

    /// The addresses of one of them. `None`: all addresses.
    pub fn addresses_of(&self, port: &PublishedPort) -> Option<&BTreeSet<IpNetwork>> {
        let mut bound = self.options.bound.iter();
        bound.find(|bound| bound.ports.binary_search(port).is_ok()).map(|bound| &bound.addresses)
    }
}
