//! Link-local addresses that clients choose for single containers (`--link-local-ip`), besides the
//! one that a container has on the same network. Pure.
use super::Endpoints;
use ipnetwork::{IpNetwork, Ipv4Network};
use shoal_lb::{EndpointEntry, LocalVeth};
use shoal_links::{Attachment, Reach};
use std::{collections::BTreeMap, net::Ipv4Addr};

/// RFC 3927.
const SUBNET: Ipv4Network = match Ipv4Network::new_checked(Ipv4Addr::new(169, 254, 0, 0), 16) {
    Some(subnet) => subnet,
    None => panic!("16 is a length of a prefix"),
};
/// Bit in which an address differs from that of its route's gateway.
const GATEWAY_BIT: u32 = 1 << 15;

/// The address and its route. No host has the gateway's address: packets to the gateway's neighbour
/// entry reach the load balancer, which forwards them by their destination.
pub(super) fn attachment(address: Ipv4Addr) -> Attachment {
    let gateway = Ipv4Addr::from_bits(address.to_bits() ^ GATEWAY_BIT);
    Attachment {
        address: address.into(),
        subnet: IpNetwork::V4(SUBNET),
        gateway: gateway.into(),
        default_route: false,
        reach: Reach::Gateway,
    }
}

/// The load balancer's entries for the addresses of running containers. If two containers have the
/// same address, only the first gets an entry, because a table with both would be refused.
pub(crate) fn link_local_endpoints(local: &Endpoints) -> Vec<EndpointEntry> {
    let mut entries = BTreeMap::new();
    for (id, endpoint) in local.iter().filter(|(_, endpoint)| endpoint.serving) {
        let (ifindex, mac, host_mac) = (endpoint.ifindex, endpoint.mac, endpoint.host_mac);
        let veth = LocalVeth { ifindex, mac, host_mac, outbound: false, host_route: false };
        let chosen = endpoint.container.iter().flat_map(|container| &container.link_local);
        for (network, address) in chosen {
            entries.entry(*address).or_insert_with(|| EndpointEntry {
                address: (*address).into(),
                network: network.clone(),
                task: Some(id.clone()),
                local: Some(veth),
            });
        }
    }
    entries.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{LocalEndpoint, SingleContainer, lb_table, tests};
    use shoal_model::NodeTable;

    #[test]
    fn a_link_local_address_belongs_to_one_running_container() {
        let address = Ipv4Addr::new(169, 254, 8, 8);
        let container = SingleContainer {
            link_local: vec![("app".into(), address)],
            ..SingleContainer::default()
        };
        let at = container.veth_attachments(&[]);
        assert_eq!((at.len(), at[0].address, at[0].default_route), (1, address.into(), false));
        assert!(at[0].subnet.contains(at[0].gateway) && at[0].gateway != at[0].address);

        let endpoint = || LocalEndpoint {
            networks: vec![],
            container: Some(container.clone()),
            ..tests::attached_endpoint()
        };
        let mut local =
            Endpoints::from([("a".to_owned(), endpoint()), ("b".to_owned(), endpoint())]);
        let owner = |local: &Endpoints| {
            let lb = lb_table(&NodeTable::default(), &tests::node(), local);
            assert_eq!((lb.endpoints.len(), lb.endpoints[0].network.as_str()), (1, "app"));
            lb.endpoints[0].task.clone().unwrap()
        };
        assert_eq!(owner(&local), "a");
        local.get_mut("a").unwrap().serving = false;
        assert_eq!(owner(&local), "b", "the other one has ended");
    }
}
