//! Egress of containers from the cluster. It needs the host's address on each interface, a range of
//! ports, and the host veth, which connects the BPF programs to the host's own IP stack.
use crate::{
    Links, LinksError,
    host::is_global_unicast,
    links::{errno, name, netlink},
    sysctl,
};
use futures_util::TryStreamExt;
use rtnetlink::packet_route::{
    address::{AddressAttribute, AddressFlags},
    link::{
        InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkLayerType,
        LinkMessage,
    },
    neighbour::NeighbourState,
    route::RouteScope,
};
use rtnetlink::{LinkUnspec, RouteMessageBuilder};
use shoal_common::boxed;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::RangeInclusive,
};

/// Name of the programs' end of the host veth.
pub const HOST_VETH: &str = "shoal-gate";
/// Name of the host's end.
pub const HOST_VETH_PEER: &str = "shoal-host";
/// The next hops of the host's routes to containers. They are local to the host veth and end with "Sh"
/// in ASCII.
pub const HOST_VETH_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(169, 254, 83, 104)),
    IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0x5368)),
];
/// The source addresses that the host's own services see for containers to which the host has no
/// route. The usual rules for Docker's containers admit 172.16.0.0/12, and sites avoid Docker's
/// 172.17.0.0/16.
pub const TASKS_AT_HOST: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(172, 17, 83, 104)), HOST_VETH_ADDRESSES[1]];

/// MTU of the host veth: the largest there is, bytes. The kernel drops packets from containers that
/// are longer. The host sends longer datagrams in fragments, of which only the first has the ports by
/// which the programs find the container.
pub const HOST_VETH_MTU: u32 = 65_535;
/// Linux's default of `ip_local_port_range`.
const LOCAL_PORTS: RangeInclusive<u16> = 32_768..=60_999;

/// The host's address on an interface.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InterfaceAddress {
    /// Name.
    pub ifname: String,
    /// Index.
    pub ifindex: u32,
    /// The address; one for each family.
    pub address: IpAddr,
    /// Whether the interface has Ethernet headers.
    pub ethernet: bool,
    /// The interface's MTU, bytes, if the kernel tells it.
    pub mtu: Option<u32>,
}

fn mtu_of(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    })
}

impl Links {
    /// The host's address on each interface, one for each family. It is the one that the host
    /// itself would use as the source. The loopback device and the interfaces in `except` are left
    /// out.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn interface_addresses(
        &self,
        except: &[&str],
    ) -> Result<Vec<InterfaceAddress>, LinksError> {
        let links = self.all().await?;
        let request = self.handle.address().get().execute();
        let messages: Vec<_> = request.try_collect().await.map_err(netlink("list", "addresses"))?;
        let mut best: BTreeMap<(u32, bool), (Rank, IpAddr)> = BTreeMap::new();
        for message in messages {
            let (mut address, mut local, mut flags) = (None, None, AddressFlags::empty());
            for attribute in &message.attributes {
                match attribute {
                    AddressAttribute::Address(ip) => address = Some(*ip),
                    AddressAttribute::Local(ip) => local = Some(*ip),
                    AddressAttribute::Flags(all) => flags = *all,
                    _ => {}
                }
            }
            // On a point-to-point link IFA_ADDRESS is the peer's address, IFA_LOCAL the link's own.
            let Some(address) = local.or(address).filter(|a| is_global_unicast(*a)) else {
                continue;
            };
            let place = (message.header.index, address.is_ipv4());
            let rank = rank(address, flags);
            if best.get(&place).is_none_or(|(least, _)| rank < *least) {
                best.insert(place, (rank, address));
            }
        }
        let source = |((ifindex, _), (_, address)): ((u32, bool), (Rank, IpAddr))| {
            let link = links.iter().find(|l| l.header.index == ifindex)?;
            let ifname = name(link)?;
            let own = link.header.flags.contains(LinkFlags::Loopback)
                || except.contains(&ifname.as_str());
            let ethernet = link.header.link_layer_type == LinkLayerType::Ether;
            (!own).then_some(InterfaceAddress {
                ifname,
                ifindex,
                address,
                ethernet,
                mtu: mtu_of(link),
            })
        };
        Ok(best.into_iter().filter_map(source).collect())
    }

    /// Entries like those of [`Links::interface_addresses`] for interfaces that have routes but no
    /// address of their family, as in a routed data centre. Each gets the first of `addresses` that
    /// fits. `routed` has the index of an interface, and whether the routes are IPv4's.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub async fn unnumbered(
        &self,
        routed: impl Iterator<Item = (u32, bool)>,
        addresses: &[IpAddr],
    ) -> Result<Vec<InterfaceAddress>, LinksError> {
        let mut found = Vec::new();
        for (ifindex, v4) in routed {
            let Some(&address) = addresses.iter().find(|address| address.is_ipv4() == v4) else {
                continue;
            };
            let link =
                match self.handle.link().get().match_index(ifindex).execute().try_next().await {
                    Err(e) if errno(&e) == Some(libc::ENODEV) => None,
                    other => other.map_err(netlink("find link", ifindex))?,
                };
            let Some((ifname, link)) = link.and_then(|link| Some((name(&link)?, link))) else {
                continue;
            };
            let ethernet = link.header.link_layer_type == LinkLayerType::Ether;
            found.push(InterfaceAddress { ifname, ifindex, address, ethernet, mtu: mtu_of(&link) });
        }
        Ok(found)
    }

    /// Creates the host veth unless it exists; returns the index of the programs' end. Packets that
    /// the programs send into it reach the host's own stack with a source of
    /// [`TASKS_AT_HOST`], or of the network of a [gateway](Links::add_gateway), and the answers return
    /// there. `macs` are those of the host's end and of the programs' end.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn ensure_host_veth(&self, macs: [[u8; 6]; 2]) -> Result<u32, LinksError> {
        let (host, programs) = (HOST_VETH_PEER, HOST_VETH);
        if let Some((link, peer)) = self.find(programs).await?.zip(self.find(host).await?) {
            let has_mtu =
                |end: &LinkMessage| end.attributes.contains(&LinkAttribute::Mtu(HOST_VETH_MTU));
            if !has_mtu(&link) || !has_mtu(&peer) {
                self.set_host_veth_mtu().await?;
            }
            let has_macs = [&peer, &link]
                .into_iter()
                .zip(macs)
                .all(|(end, mac)| end.attributes.contains(&LinkAttribute::Address(mac.to_vec())));
            if !has_macs {
                self.set_host_veth_macs(macs).await?;
            }
            // A new address flushes the neighbours.
            if has_macs && link.header.flags.contains(LinkFlags::Up | LinkFlags::LowerUp) {
                return Ok(link.header.index);
            }
            // An end was set down, or a daemon has ended while it made the pair.
            return self.start_host_veth(macs).await;
        }
        // One end may have been renamed.
        self.remove(host).await?;
        self.remove(programs).await?;
        let made = self.create_host_veth(macs).await;
        if made.is_err() {
            // An incomplete host veth would count as complete at the next call. An error of the
            // removal is ignored, because the first error is the one to report.
            let _ = self.remove(host).await;
        }
        made
    }

    /// Sets the loopback device up and changes its settings, so that the host's own processes receive the
    /// answers that the programs redirect to it, and the programs can look up routes.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn open_loopback(&self) -> Result<(), LinksError> {
        let up = LinkUnspec::new_with_index(self.index("lo").await?).up().build();
        self.handle.link().set(up).execute().await.map_err(netlink("set up", "lo"))?;
        sysctl::set_loopback()
    }

    /// Adds the next hops of an existing host veth, with their routes.
    ///
    /// # Errors
    /// When there is no host veth, or the kernel refuses.
    #[boxed]
    pub async fn complete_host_veth(&self, macs: [[u8; 6]; 2]) -> Result<(), LinksError> {
        self.add_next_hops(self.index(HOST_VETH_PEER).await?, macs[1]).await
    }

    /// Removes the host veth. Succeeds if there is none.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn remove_host_veth(&self) -> Result<(), LinksError> {
        self.remove(HOST_VETH_PEER).await
    }

    async fn set_host_veth_mtu(&self) -> Result<(), LinksError> {
        for name in [HOST_VETH_PEER, HOST_VETH] {
            let index = self.index(name).await?;
            let change = LinkUnspec::new_with_index(index).mtu(HOST_VETH_MTU).build();
            let changed = self.handle.link().set(change).execute().await;
            changed.map_err(netlink("set the MTU of", name))?;
        }
        Ok(())
    }

    async fn set_host_veth_macs(&self, macs: [[u8; 6]; 2]) -> Result<(), LinksError> {
        for (name, mac) in [HOST_VETH_PEER, HOST_VETH].into_iter().zip(macs) {
            let index = self.index(name).await?;
            let change = LinkUnspec::new_with_index(index).address(mac.to_vec()).build();
            let changed = self.handle.link().set(change).execute().await;
            changed.map_err(netlink("set the address of", name))?;
        }
        Ok(())
    }

    async fn create_host_veth(&self, macs: [[u8; 6]; 2]) -> Result<u32, LinksError> {
        let (host, programs) = (HOST_VETH_PEER, HOST_VETH);
        let mut peer = LinkMessage::default();
        peer.attributes = vec![
            LinkAttribute::IfName(programs.into()),
            LinkAttribute::Address(macs[1].to_vec()),
            LinkAttribute::Mtu(HOST_VETH_MTU),
        ];
        let mut pair = LinkMessage::default();
        pair.attributes = vec![
            LinkAttribute::IfName(host.into()),
            LinkAttribute::Address(macs[0].to_vec()),
            LinkAttribute::Mtu(HOST_VETH_MTU),
            LinkAttribute::LinkInfo(vec![
                LinkInfo::Kind(InfoKind::Veth),
                LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(peer))),
            ]),
        ];
        self.handle.link().add(pair).execute().await.map_err(netlink("add veth", host))?;
        self.start_host_veth(macs).await
    }

    async fn start_host_veth(&self, macs: [[u8; 6]; 2]) -> Result<u32, LinksError> {
        let (host, programs) = (HOST_VETH_PEER, HOST_VETH);
        sysctl::disable_ipv6(programs)?;
        let (host_index, index) = (self.index(host).await?, self.index(programs).await?);
        for (index, name) in [(host_index, host), (index, programs)] {
            let up = LinkUnspec::new_with_index(index).up().build();
            self.handle.link().set(up).execute().await.map_err(netlink("set up", name))?;
        }
        self.add_next_hops(host_index, macs[1]).await?;
        Ok(index)
    }

    /// Adds [`HOST_VETH_ADDRESSES`] and [`TASKS_AT_HOST`] as neighbours of the host's end, with routes to them. `mac` is
    /// that of the programs' end.
    pub(crate) async fn add_next_hops(
        &self,
        host_index: u32,
        mac: [u8; 6],
    ) -> Result<(), LinksError> {
        for address in HOST_VETH_ADDRESSES.into_iter().chain([TASKS_AT_HOST[0]]) {
            // The kernel refuses an IPv6 neighbour on an interface with `disable_ipv6`.
            if address.is_ipv6() && !sysctl::has_ipv6_on(HOST_VETH_PEER) {
                tracing::debug!(%address, "the host has no IPv6, so this next hop is left out");
                continue;
            }
            let neighbour = self.handle.neighbours().add(host_index, address);
            let neighbour = neighbour.link_layer_address(&mac).state(NeighbourState::Permanent);
            neighbour.replace().execute().await.map_err(netlink("add neighbour", address))?;
            self.add_host_route(host_index, address).await?;
        }
        Ok(())
    }

    async fn add_host_route(&self, index: u32, address: IpAddr) -> Result<(), LinksError> {
        let alone = if address.is_ipv4() { 32 } else { 128 };
        let builder = RouteMessageBuilder::<IpAddr>::new()
            .destination_prefix(address, alone)
            .map_err(|e| LinksError::Spec { ifname: HOST_VETH_PEER.into(), reason: e.to_string() })?
            .output_interface(index);
        let builder = if address.is_ipv4() { builder.scope(RouteScope::Link) } else { builder };
        match self.handle.route().add(builder.build()).replace().execute().await {
            // IPv6 is disabled on this host.
            Err(e) if address.is_ipv6() && errno(&e) == Some(libc::EACCES) => Ok(()),
            other => other.map_err(netlink("add route", address)),
        }
    }
}

/// Preference among several source addresses; the smallest is best.
type Rank = (bool, bool, Reverse<bool>);

fn rank(address: IpAddr, flags: AddressFlags) -> Rank {
    let anywhere = match address {
        IpAddr::V4(_) => true,
        IpAddr::V6(a) => !a.is_unique_local(),
    };
    // The kernel's flag for "secondary" means "temporary" in IPv6.
    let deprecated = flags.contains(AddressFlags::Deprecated);
    (deprecated, flags.contains(AddressFlags::Secondary), Reverse(anywhere))
}

/// Returns the ports that the kernel assigns to the host's own sockets (`net.ipv4.ip_local_port_range`):
/// the first one, and their number. A provider's filter admits answers to them.
pub fn local_ports() -> (u16, u16) {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut numbers = text.split_whitespace().map_while(|n| n.parse().ok());
    let local = match (numbers.next(), numbers.next()) {
        (Some(first @ 1..), Some(last)) if first <= last => first..=last,
        _ => LOCAL_PORTS,
    };
    (*local.start(), local.end() - local.start() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hosts_egress_address_is_global_and_permanent() {
        let none = AddressFlags::empty();
        let rank = |address: &str, flags| rank(address.parse().unwrap(), flags);
        assert!(rank("2001:db8::1", none) < rank("fd00::1", none));
        assert!(rank("fd00::1", none) < rank("2001:db8::1", AddressFlags::Deprecated));
        assert!(rank("2001:db8::1", none) < rank("2001:db8::2", AddressFlags::Secondary));
    }
}
