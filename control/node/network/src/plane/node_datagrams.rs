//! What the agent needs to exchange datagrams with other nodes through the tunnel.
use super::{OVERLAY, Plane};
use shoal_net::{NodeSocket, OverlayAddresses};
use std::{io, net::Ipv4Addr, sync::Arc};

impl Plane {
    /// Opens a socket for datagrams between nodes.
    ///
    /// # Errors
    /// While the tunnel's device does not exist.
    pub fn open_node_socket() -> io::Result<NodeSocket> {
        NodeSocket::open(OVERLAY)
    }

    /// The overlay addresses of this node and of the peer with this ID.
    pub fn overlay_addresses(&self, node: &str) -> Option<OverlayAddresses> {
        let table = &self.desired.lock().table;
        Some(OverlayAddresses { own: table.overlay?, peer: table.peers.get(node)?.overlay })
    }

    /// Whether this is the overlay address of another node, and not of a task or a guest.
    pub fn is_peer_address(&self, address: Ipv4Addr) -> bool {
        let table = Arc::clone(&self.desired.lock().table);
        table.peers.iter().any(|peer| peer.overlay == address)
    }
}
