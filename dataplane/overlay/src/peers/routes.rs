//! Cryptokey routing: finds the peer to which an overlay address belongs.

use ip_network_table_deps_treebitmap::IpLookupTable;
use ipnetwork::IpNetwork;
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

/// Moved addresses after which the prefixes are built again. Each move copies the earlier ones.
const MAX_MOVED: usize = 512;

/// Longest-prefix match from an address to a peer's number.
#[derive(Clone, Default)]
pub(crate) struct Routes {
    prefixes: Arc<Prefixes>,
    /// Single addresses that have got or lost a peer since the prefixes were built.
    moved: BTreeMap<IpAddr, Option<u32>>,
}

#[derive(Default)]
struct Prefixes {
    v4: IpLookupTable<Ipv4Addr, u32>,
    v6: IpLookupTable<Ipv6Addr, u32>,
}

impl Routes {
    /// Call it before the routes are cloned.
    pub(crate) fn insert(&mut self, net: IpNetwork, peer: u32) {
        let Prefixes { v4, v6 } =
            Arc::get_mut(&mut self.prefixes).expect("they are not shared yet");
        match net {
            IpNetwork::V4(net) => v4.insert(net.network(), net.prefix().into(), peer),
            IpNetwork::V6(net) => v6.insert(net.network(), net.prefix().into(), peer),
        };
    }

    /// Gives a free address to a peer, or frees one. `None`: it is not free, or too many have moved.
    pub(crate) fn move_address(&mut self, address: IpAddr, to: Option<u32>) -> Option<()> {
        let count = self.prefixes.v4.len() + self.prefixes.v6.len() + self.moved.len();
        let has_room = self.moved.len() < MAX_MOVED && count < crate::MAX_ALLOWED_IPS;
        (has_room && to.and(self.peer_of(address)).is_none()).then(|| {
            self.moved.insert(address, to);
        })
    }

    pub(crate) fn peer_of(&self, address: IpAddr) -> Option<u32> {
        let Prefixes { v4, v6 } = &*self.prefixes;
        self.moved.get(&address).copied().unwrap_or_else(|| match address {
            IpAddr::V4(address) => v4.longest_match(address).map(|(_, _, peer)| *peer),
            IpAddr::V6(address) => v6.longest_match(address).map(|(_, _, peer)| *peer),
        })
    }
}

/// The last result. Packets of a flow follow each other, and a comparison costs a tenth of a
/// lookup. Reset it when the routes change.
#[derive(Default)]
pub(crate) struct LastRoute(Option<(IpAddr, u32)>);

impl LastRoute {
    pub(crate) fn peer_of(&mut self, address: IpAddr, routes: &Routes) -> Option<u32> {
        match self.0 {
            Some((last, peer)) if last == address => Some(peer),
            _ => {
                let peer = routes.peer_of(address)?;
                self.0 = Some((address, peer));
                Some(peer)
            }
        }
    }
}

/// The destination of an IP packet; none for other data.
pub(crate) fn destination(packet: &[u8]) -> Option<IpAddr> {
    match packet.first()? >> 4 {
        4 => packet.get(16..20)?.try_into().ok().map(|a: [u8; 4]| Ipv4Addr::from(a).into()),
        6 => packet.get(24..40)?.try_into().ok().map(|a: [u8; 16]| Ipv6Addr::from(a).into()),
        _ => None,
    }
}

/// Length and source of the IP packet at the start of `bytes`. None if it is incomplete or no IP
/// packet.
pub(crate) fn source(bytes: &[u8]) -> Option<(usize, IpAddr)> {
    let length =
        |at: usize| Some(usize::from(u16::from_be_bytes(*bytes.get(at..)?.first_chunk()?)));
    let (length, source) = match bytes.first()? >> 4 {
        4 => (length(2)?, <[u8; 4]>::try_from(bytes.get(12..16)?).ok()?.into()),
        6 => (40 + length(4)?, <[u8; 16]>::try_from(bytes.get(8..24)?).ok()?.into()),
        _ => return None,
    };
    let header = if bytes[0] >> 4 == 4 { 20 } else { 40 };
    (header..=bytes.len()).contains(&length).then_some((length, source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_moves_only_after_its_peer_has_lost_it() {
        let (mut first, address) = (Routes::default(), IpAddr::from([10, 0, 0, 5]));
        first.insert(address.into(), 1);
        let mut routes = first.clone();
        assert_eq!(routes.move_address(address, Some(2)), None);
        for to in [None, Some(2)] {
            routes.move_address(address, to).unwrap();
            assert_eq!((first.peer_of(address), routes.peer_of(address)), (Some(1), to));
        }
        let more = (0..).map_while(|n| routes.move_address(Ipv4Addr::from_bits(n).into(), Some(1)));
        assert_eq!(more.count(), MAX_MOVED - 1);
    }

    #[test]
    fn the_longest_prefix_wins_and_host_bits_do_not_matter() {
        let mut routes = Routes::default();
        routes.insert("10.1.2.3/8".parse().unwrap(), 1);
        routes.insert("10.0.1.5/32".parse().unwrap(), 2);
        routes.insert("fd00::/64".parse().unwrap(), 3);
        let peer_of = |a: &str| routes.peer_of(a.parse().unwrap());
        assert_eq!(peer_of("10.9.9.9"), Some(1));
        assert_eq!(peer_of("10.0.1.5"), Some(2));
        assert_eq!(peer_of("fd00::77"), Some(3));
        assert_eq!(peer_of("fd01::77"), None);
        assert_eq!(peer_of("11.0.0.1"), None);
    }

    #[test]
    fn the_last_route_answers_for_its_address_alone() {
        let (mut routes, mut last) = (Routes::default(), LastRoute::default());
        routes.insert("10.0.1.5/32".parse().unwrap(), 2);
        routes.insert("10.0.1.6/32".parse().unwrap(), 3);
        let expected = [(5, Some(2)), (5, Some(2)), (6, Some(3)), (7, None), (6, Some(3))];
        for (host, peer) in expected {
            assert_eq!(last.peer_of(Ipv4Addr::new(10, 0, 1, host).into(), &routes), peer);
        }
    }

    #[test]
    fn other_data_than_ip_packets_has_no_destination() {
        for bytes in [&[][..], &[0x45; 19], &[0x60; 39], &[0x10; 60]] {
            assert_eq!(destination(bytes), None);
            assert_eq!(source(bytes), None);
        }
    }

    #[test]
    fn padding_is_not_part_of_a_packet() {
        for v4 in [true, false] {
            let packet =
                crate::packet::samples::packet(v4, crate::packet::vnet::Kind::Udp, b"some", 0, 0);
            let padded = [&packet[..], &[0; 7]].concat();
            let (length, from) = source(&padded).unwrap();
            assert_eq!((length, from.is_ipv4()), (packet.len(), v4));
            assert_eq!(source(&packet[..packet.len() - 1]), None);
        }
    }
}
