//! Finds the host ports whose servers listen only on IPv4, although their task has an IPv6 address. A
//! task gets one from the ingress network as soon as its service has a port in the routing mesh. IPv6
//! clients of such ports go through the [relay](super::relay), as they would without that address.
use super::servers::{self, PortSet};
use crate::PortBinding;
use shoal_model::PortKey;
use std::{collections::BTreeSet, net::IpAddr};

/// Reads the sockets of the calling thread's network namespace, and returns the target ports that have a
/// server only for IPv4. `before` is the last result.
pub(crate) fn ipv4_only_here(
    ports: &[PortBinding],
    before: &BTreeSet<PortKey>,
) -> BTreeSet<PortKey> {
    ipv4_only(ports, &servers::of_host(&[]), before)
}

fn ipv4_only(
    ports: &[PortBinding],
    servers: &PortSet,
    before: &BTreeSet<PortKey>,
) -> BTreeSet<PortKey> {
    let is_ipv4_only = |key: &PortKey| {
        let addresses = servers.addresses(*key);
        let mut reachable =
            addresses.filter(|at| !at.is_some_and(|at| at.is_loopback())).peekable();
        if reachable.peek().is_none() {
            // The server may be restarting.
            return before.contains(key);
        }
        reachable.all(|address| matches!(address, Some(IpAddr::V4(_))))
    };
    ports.iter().map(|port| (port.protocol, port.target)).filter(is_ipv4_only).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::{TCP, UDP};

    /// `*` is a socket for all IPv6 addresses.
    fn is_relayed(protocol: u8, addresses: &[&str], was_relayed: bool) -> bool {
        let port = PortBinding { protocol: TCP, published: 8_080, target: 80, host_ip: None };
        let servers =
            PortSet(addresses.iter().map(|at| ((protocol, 80), at.parse().ok())).collect());
        let before = BTreeSet::from_iter(was_relayed.then_some((TCP, 80)));
        !ipv4_only(&[port], &servers, &before).is_empty()
    }

    #[test]
    fn a_port_is_relayed_only_if_no_server_takes_ipv6_clients() {
        for addresses in [&["0.0.0.0"][..], &["10.0.0.5"], &["0.0.0.0", "::1"]] {
            assert!(is_relayed(TCP, addresses, false), "{addresses:?}");
        }
        for addresses in [&["*"][..], &["0.0.0.0", "*"], &["0.0.0.0", "fd00::5"]] {
            assert!(!is_relayed(TCP, addresses, true), "{addresses:?}");
        }
        assert!(!is_relayed(UDP, &["0.0.0.0"], false), "another protocol");
    }

    #[test]
    fn a_port_without_a_server_stays_as_it_is() {
        for was_relayed in [false, true] {
            assert_eq!(is_relayed(TCP, &["127.0.0.1"], was_relayed), was_relayed);
        }
    }
}
