//! Services whose clients' packets go from node to node outside the tunnel. Pure.
use shoal_lb::{DirectTable, Protocol};
use shoal_model::{NodeTable, TableService, Transport};
use std::net::IpAddr;

/// The published ports of services with transport `direct`, and the IPv4 addresses of the other
/// nodes.
pub(crate) fn direct(table: &NodeTable) -> DirectTable {
    let services = table.services.iter().filter(|service| is_direct(service));
    let ports = services.flat_map(|service| &service.ports).filter_map(|port| {
        let protocol = match port.protocol {
            6 => Protocol::Tcp,
            17 => Protocol::Udp,
            _ => return None,
        };
        Some((protocol, port.published))
    });
    let nodes = table.peers.iter().filter_map(|peer| match peer.endpoint.ip() {
        IpAddr::V4(outside) => Some((peer.overlay, outside)),
        IpAddr::V6(_) => None,
    });
    DirectTable { ports: ports.collect(), nodes: nodes.collect() }
}

/// Unlike [`direct`], this does not read the peers.
pub(crate) fn has_direct_services(table: &NodeTable) -> bool {
    table.services.iter().any(is_direct)
}

/// Whether a service's packets may bypass the tunnel. They may not if its policy excludes clients
/// outside the cluster: the XDP program enforces no policy.
fn is_direct(service: &TableService) -> bool {
    service.options.transport == Transport::Direct && service.options.admits_outside()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::OUTSIDE;
    use shoal_model::{PublishedPort, ServiceOptions, TablePeer};

    fn service(name: &str, published: u16, options: ServiceOptions) -> TableService {
        TableService {
            id: name.into(),
            name: name.into(),
            vips: vec![],
            ports: vec![PublishedPort { protocol: 6, published, target: 80 }],
            options,
            tasks: vec![],
        }
    }

    #[test]
    fn only_ports_of_services_that_ask_for_it_and_are_open_to_all() {
        let direct = ServiceOptions { transport: Transport::Direct, ..ServiceOptions::default() };
        let with = |names: &[&str]| ServiceOptions {
            allow_from: Some(names.iter().map(|name| (*name).to_owned()).collect()),
            ..direct.clone()
        };
        let peer = |overlay, endpoint: &str| TablePeer {
            node_id: "n".into(),
            hostname: "n".into(),
            public_key: "k".into(),
            endpoint: endpoint.parse().unwrap(),
            overlay: [10, 0, 0, overlay].into(),
            accepts_aes: true,
            drain_addr: None,
            other_endpoints: Vec::new(),
            control_port: None,
            no_relay: false,
            allowed_ips: vec![],
        };
        let table = NodeTable {
            services: vec![
                service("tunnelled", 1, ServiceOptions::default()),
                service("direct", 2, direct.clone()),
                service("closed", 3, with(&["api"])),
                service("open", 4, with(&["api", OUTSIDE])),
            ]
            .into(),
            peers: vec![peer(3, "192.0.2.3:51820"), peer(4, "[2001:db8::4]:51820")].into(),
            ..NodeTable::default()
        };
        let made = super::direct(&table);
        assert_eq!(made.ports, [(Protocol::Tcp, 2), (Protocol::Tcp, 4)]);
        assert_eq!(made.nodes, [([10, 0, 0, 3].into(), [192, 0, 2, 3].into())].into());
    }
}
