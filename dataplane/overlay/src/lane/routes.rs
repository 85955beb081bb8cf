//! The programs' copy of the peers' allowed IPs.

use aya::maps::{LpmTrie, MapData, lpm_trie::Key};
use ipnetwork::IpNetwork;
use shoal_maps::lane::LaneAddress;
use std::{collections::HashMap, net::IpAddr};

/// In place of a peer's number: the address is nobody's, though a shorter prefix may contain it.
const NO_PEER: u32 = u32::MAX;

pub(crate) struct LaneRoutes {
    map: LpmTrie<MapData, LaneAddress, u32>,
    written: HashMap<IpNetwork, u32>,
}

impl LaneRoutes {
    pub(super) fn new(map: LpmTrie<MapData, LaneAddress, u32>) -> LaneRoutes {
        LaneRoutes { map, written: HashMap::new() }
    }

    /// Replaces all routes, and writes only the differences.
    pub(crate) fn set(&mut self, wanted: &HashMap<IpNetwork, u32>) {
        for (net, _) in self.written.extract_if(|net, _| !wanted.contains_key(net)) {
            // It fails only if there is no such entry.
            let _ = self.map.remove(&key(net));
        }
        wanted.iter().for_each(|(net, peer)| self.put(*net, Some(*peer)));
    }

    pub(crate) fn put(&mut self, net: IpNetwork, peer: Option<u32>) {
        let peer = peer.unwrap_or(NO_PEER);
        if self.written.insert(net, peer) != Some(peer)
            && let Err(error) = self.map.insert(&key(net), &peer, 0)
        {
            tracing::warn!(%net, %error, "cannot add a route to the eBPF fast path");
            // The former owner must not keep the address. The next whole set tries again.
            let _ = self.map.remove(&key(net));
            self.written.remove(&net);
        }
    }
}

fn key(net: IpNetwork) -> Key<LaneAddress> {
    Key::new(u32::BITS + u32::from(net.prefix()), address(net.network()))
}

pub(super) fn address(address: IpAddr) -> LaneAddress {
    match address {
        IpAddr::V4(v4) => [4, u32::from_ne_bytes(v4.octets()), 0, 0, 0],
        IpAddr::V6(v6) => {
            let word = |at: usize| u32::from_ne_bytes(v6.octets().as_chunks().0[at]);
            [6, word(0), word(1), word(2), word(3)]
        }
    }
}
