//! A manager that responds at another address than it advertises, as one with a dynamic DNS name does.
use shoal_model::NodeTable;
use shoal_net::NetPeer;
use std::net::{IpAddr, SocketAddr};

/// Where this node's session has reached a manager.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundManager {
    /// Its node ID.
    pub node_id: String,
    /// The control address that responds.
    pub addr: SocketAddr,
}

impl FoundManager {
    /// Lets the overlay try that address too. It takes the path only if the peer's key responds there.
    pub(crate) fn add_paths(&self, table: &NodeTable, peers: &mut [NetPeer]) {
        let Some(manager) = table.peers.get(&self.node_id) else { return };
        let is_manager = |peer: &&mut NetPeer| peer.public_key == manager.public_key;
        let Some(peer) = peers.iter_mut().find(is_manager) else { return };
        let address: IpAddr = self.addr.ip();
        if address != peer.endpoint.ip() {
            peer.paths.other_endpoints.insert(0, SocketAddr::new(address, peer.endpoint.port()));
        }
        peer.paths.control_addresses.insert(0, self.addr);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{Endpoints, net_table, tests::table};

    #[test]
    fn the_overlay_tries_the_found_address_with_the_advertised_port() {
        let table = table(Vec::new());
        let before = net_table(1, &table, &crate::tables::tests::links(), &Endpoints::new()).peers;
        let addr = SocketAddr::from(([203, 0, 113, 9], 4000));
        let mut peers = before.clone();
        FoundManager { node_id: "unknown".into(), addr }.add_paths(&table, &mut peers);
        assert_eq!(peers, before);
        FoundManager { node_id: table.peers[0].node_id.clone(), addr }
            .add_paths(&table, &mut peers);
        let endpoint = SocketAddr::new(addr.ip(), before[0].endpoint.port());
        assert_eq!(peers[0].endpoint, before[0].endpoint);
        assert_eq!(peers[0].paths.other_endpoints, [endpoint]);
        assert_eq!(peers[0].paths.control_addresses[0], addr);
    }
}
