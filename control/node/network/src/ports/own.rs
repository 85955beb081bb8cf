//! The ports that the node uses itself. A range that contains one is published without it. Pure.
use super::{UDP, servers::PortSet};
use crate::PortBinding;
use shoal_model::{PortKey, is_in_range};
use std::{collections::BTreeMap, net::SocketAddr};

/// The ports that the node uses itself.
pub(crate) struct OwnPorts<'a> {
    /// Those at which it listens for other nodes.
    pub(crate) of_cluster: &'a [PortKey],
    /// Where the daemon serves its API, metrics and names, by IP protocol number.
    pub(crate) of_daemon: &'a [(u8, SocketAddr)],
}

impl OwnPorts<'_> {
    /// Those that are in a range of `ports`, each with a warning.
    pub(crate) fn in_ranges(&self, ports: &[PortBinding]) -> BTreeMap<PortKey, String> {
        let asked = PortSet(ports.iter().map(|p| ((p.protocol, p.published), p.host_ip)).collect());
        let of_daemon = self.of_daemon.iter().map(|(protocol, at)| {
            let address = Some(at.ip()).filter(|address| !address.is_unspecified());
            ((*protocol, at.port()), address, "one that the daemon serves")
        });
        let of_cluster = self.of_cluster.iter().map(|key| match key.0 {
            UDP => (*key, None, "the cluster's data path port"),
            _ => (*key, None, "the cluster's control port"),
        });
        let found = of_daemon.chain(of_cluster).filter(|(key, address, _)| {
            key.1 != 0 && asked.has(*key, *address) && is_in_range(*key, |key| asked.has(key, None))
        });
        let warnings = found.map(|(key @ (protocol, port), _, what)| {
            let protocol = if protocol == UDP { "udp" } else { "tcp" };
            (key, format!("port {port}/{protocol} is {what}, so the range is published without it"))
        });
        warnings.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::TCP;

    #[test]
    fn a_port_of_the_node_is_left_out_only_of_a_range_at_its_address() {
        let of_daemon = [(TCP, "127.0.0.1:9323".parse().unwrap())];
        let own = OwnPorts { of_cluster: &[(TCP, 2377), (UDP, 51_820)], of_daemon: &of_daemon };
        for (numbers, address, expected) in [
            (1..=65_535, None, &[2377, 9323][..]),
            (1..=65_535, Some([192, 0, 2, 1].into()), &[2377]),
            (2377..=2377, None, &[]),
        ] {
            let port = |n| PortBinding { protocol: TCP, published: n, target: n, host_ip: address };
            let found = own.in_ranges(&Vec::from_iter(numbers.map(port)));
            assert_eq!(Vec::from_iter(found.keys().map(|key| key.1)), expected);
        }
    }
}
