//! The host's addresses, their links, and the address to advertise.
use crate::{
    HOST_VETH, HOST_VETH_PEER, Links, LinksError, VETH_PREFIX,
    children::DUMMY_PREFIX,
    links::{errno, name, netlink},
};
use futures_util::TryStreamExt;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::{
    link::{LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage, LinkXdp, XdpAttached},
    route::{RouteAttribute, RouteHeader},
};
use shoal_common::boxed;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// MTU of a link that reports none, bytes (RFC 894).
const ETHERNET_MTU: u32 = 1500;

/// An address of the host that other hosts may reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostAddress {
    /// The address.
    pub address: IpAddr,
    /// The link's name.
    pub ifname: String,
    /// The link's index.
    pub ifindex: u32,
    /// Whether the link is a device, not a software interface such as a bridge, veth or tunnel.
    pub device: bool,
    /// Whether the link is up and has a carrier.
    pub up: bool,
}

/// A link by which traffic leaves the host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Uplink {
    /// Name.
    pub ifname: String,
    /// Index.
    pub ifindex: u32,
    /// MTU, bytes.
    pub mtu: u32,
    /// As [`HostAddress::device`].
    pub device: bool,
    /// Whether it has Ethernet headers. Those of VPNs, of PPP and of some modems have none.
    pub ethernet: bool,
    /// Whether an XDP program runs on it in the kernel's generic mode.
    pub has_generic_xdp: bool,
}

/// Why there is no single address to advertise, in Docker's words. Docker's client finds them, and
/// adds the option that helps.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AdvertiseError {
    /// The host has no global address.
    #[error("could not find the system's IP address")]
    None,
    /// Several on one link.
    #[error(
        "could not choose an IP address to advertise since this system has multiple addresses on \
         interface {0} ({1} and {2})"
    )]
    SameInterface(String, IpAddr, IpAddr),
    /// Several on different links.
    #[error(
        "could not choose an IP address to advertise since this system has multiple addresses on \
         different interfaces ({1} on {0} and {3} on {2})"
    )]
    DifferentInterfaces(String, IpAddr, String, IpAddr),
}

impl Links {
    /// All global unicast addresses of the host, sorted by link and address. Links named in
    /// `except` are left out: the overlay device and others that are not the host's own.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn node_addresses(&self, except: &[&str]) -> Result<Vec<HostAddress>, LinksError> {
        let links = self.all().await?;
        let mut found = Vec::new();
        for (index, (address, _)) in self.addresses(None).await? {
            let Some(link) = links.iter().find(|l| l.header.index == index) else { continue };
            let Some(ifname) = name(link) else { continue };
            if except.contains(&ifname.as_str()) || !is_global_unicast(address) {
                continue;
            }
            found.push(HostAddress {
                address,
                ifindex: index,
                device: is_device(link),
                // The carrier's flag: the operational state follows it with a delay of up to a
                // second.
                up: link.header.flags.contains(LinkFlags::Up | LinkFlags::LowerUp),
                ifname,
            });
        }
        found.sort_by_key(|a| (a.ifindex, a.address));
        Ok(found)
    }

    /// The link that has the given address of this host. If the loopback device has it, as on
    /// routed hosts, returns the link of the default route. A host without a network has none, and
    /// then any other link will do, except for those that Shoal makes: its containers reach each
    /// other.
    ///
    /// # Errors
    /// [`LinksError::NoSuchAddress`] when no link has it. [`LinksError::OnlyLoopback`] when the
    /// host has no other link.
    #[boxed]
    pub async fn uplink_for(&self, address: IpAddr) -> Result<Uplink, LinksError> {
        let links = self.all().await?;
        let holder = self
            .addresses(None)
            .await?
            .into_iter()
            .find(|(_, (a, _))| *a == address)
            .map(|(index, _)| index)
            .ok_or(LinksError::NoSuchAddress(address))?;
        let named = |index: u32| {
            let link = links.iter().find(|l| l.header.index == index)?;
            let outside = !link.header.flags.contains(LinkFlags::Loopback);
            let mtu = link.attributes.iter().find_map(|a| match a {
                LinkAttribute::Mtu(mtu) => Some(*mtu),
                _ => None,
            });
            outside.then(|| Uplink {
                ifname: name(link).unwrap_or_default(),
                ifindex: index,
                mtu: mtu.unwrap_or(ETHERNET_MTU),
                device: is_device(link),
                ethernet: link.header.link_layer_type == LinkLayerType::Ether,
                has_generic_xdp: has_generic_xdp(link),
            })
        };
        if let Some(uplink) = named(holder) {
            return Ok(uplink);
        }
        if let Some(uplink) = self.default_route_link(address.is_ipv4()).await?.and_then(named) {
            return Ok(uplink);
        }
        let mut others: Vec<&LinkMessage> = links.iter().filter(|link| !is_made(link)).collect();
        others.sort_by_key(|l| (!is_device(l), !l.header.flags.contains(LinkFlags::Up)));
        let other = others.into_iter().find_map(|link| named(link.header.index));
        other.ok_or(LinksError::OnlyLoopback)
    }

    /// The address to advertise when none is given, chosen like Docker's. `except` as in
    /// [`Links::node_addresses`].
    ///
    /// # Errors
    /// [`AdvertiseError`] when there is not exactly one.
    #[boxed]
    pub async fn advertise_address(&self, except: &[&str]) -> Result<HostAddress, LinksError> {
        let addresses = self.node_addresses(except).await?;
        Ok(choose_advertise_address(&addresses)?.clone())
    }

    /// The host's address that others are likely to reach, without asking the operator: one on the
    /// link of the default route, else any. `None`: the host has no network. `except` as in
    /// [`Links::node_addresses`].
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn likely_address(&self, except: &[&str]) -> Result<Option<IpAddr>, LinksError> {
        let default = match self.default_route_link(true).await? {
            Some(link) => Some(link),
            None => self.default_route_link(false).await?,
        };
        let all = self.node_addresses(except).await?;
        let best = all
            .iter()
            .min_by_key(|a| (Some(a.ifindex) != default, !a.up, !a.device, a.ifindex, a.address));
        Ok(best.map(|a| a.address))
    }

    /// The host's end of the host veth as an uplink, for a host that has no other link, or none with
    /// Ethernet headers.
    ///
    /// # Errors
    /// When the host veth does not exist, or the kernel refuses.
    #[boxed]
    pub async fn host_veth_uplink(&self) -> Result<Uplink, LinksError> {
        let ifindex = self.index(HOST_VETH_PEER).await?;
        Ok(Uplink {
            ifname: HOST_VETH_PEER.into(),
            ifindex,
            mtu: ETHERNET_MTU,
            device: false,
            ethernet: true,
            has_generic_xdp: false,
        })
    }

    /// Index of the link of the default route in the main table.
    async fn default_route_link(&self, v4: bool) -> Result<Option<u32>, LinksError> {
        let filter = match v4 {
            true => RouteMessageBuilder::<Ipv4Addr>::new().build(),
            false => RouteMessageBuilder::<Ipv6Addr>::new().build(),
        };
        let mut routes = self.handle.route().get(filter).execute();
        loop {
            let route = match routes.try_next().await {
                Ok(Some(route)) => route,
                Ok(None) => return Ok(None),
                Err(e) if errno(&e) == Some(libc::EAFNOSUPPORT) => return Ok(None),
                Err(e) => return Err(netlink("list", "routes")(e)),
            };
            if route.header.destination_prefix_length == 0
                && route.header.table == RouteHeader::RT_TABLE_MAIN
            {
                let link = route.attributes.iter().find_map(|a| match a {
                    RouteAttribute::Oif(index) => Some(*index),
                    // Of several next hops the first, as in [`Links::routes`].
                    RouteAttribute::MultiPath(hops) => hops.first().map(|hop| hop.interface_index),
                    _ => None,
                });
                if link.is_some() {
                    return Ok(link);
                }
            }
        }
    }
}

fn has_generic_xdp(link: &LinkMessage) -> bool {
    let generic = LinkXdp::Attached(XdpAttached::SocketBuffer);
    link.attributes
        .iter()
        .any(|attribute| matches!(attribute, LinkAttribute::Xdp(all) if all.contains(&generic)))
}

/// Chooses the one address to advertise, as Docker does: from links that are up; devices before
/// software interfaces; IPv4 before IPv6. If there are several, the operator has to choose.
///
/// # Errors
/// When there is none, or more than one.
pub fn choose_advertise_address(addresses: &[HostAddress]) -> Result<&HostAddress, AdvertiseError> {
    let up = || addresses.iter().filter(|a| a.up);
    for device in [true, false] {
        for v4 in [true, false] {
            let mut those = up().filter(|a| a.device == device && a.address.is_ipv4() == v4);
            match (those.next(), those.next()) {
                (None, _) => {}
                (Some(one), None) => return Ok(one),
                (Some(a), Some(b)) if a.ifindex == b.ifindex => {
                    return Err(AdvertiseError::SameInterface(
                        a.ifname.clone(),
                        a.address,
                        b.address,
                    ));
                }
                (Some(a), Some(b)) => {
                    return Err(AdvertiseError::DifferentInterfaces(
                        a.ifname.clone(),
                        a.address,
                        b.ifname.clone(),
                        b.address,
                    ));
                }
            }
        }
    }
    Err(AdvertiseError::None)
}

/// Whether other hosts may reach the address: neither host-local, link-local nor multicast.
pub fn is_global_unicast(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(a) => {
            !(a.is_loopback()
                || a.is_link_local()
                || a.is_multicast()
                || a.is_unspecified()
                || a.is_broadcast())
        }
        IpAddr::V6(a) => {
            !(a.is_loopback()
                || a.is_unicast_link_local()
                || a.is_multicast()
                || a.is_unspecified())
        }
    }
}

/// Whether the link is one of Shoal's: a container's, a network's own parent, the host veth, or the
/// overlay's tunnel.
pub(crate) fn is_made(link: &LinkMessage) -> bool {
    let name = name(link).unwrap_or_default();
    [VETH_PREFIX, DUMMY_PREFIX].iter().any(|prefix| name.starts_with(prefix))
        || [HOST_VETH, HOST_VETH_PEER].contains(&name.as_str())
        || link.header.flags.contains(LinkFlags::Pointopoint)
}

/// Whether the link is a device. Only software interfaces have a kind.
fn is_device(link: &LinkMessage) -> bool {
    let has_kind = link.attributes.iter().any(|a| match a {
        LinkAttribute::LinkInfo(info) => info.iter().any(|i| matches!(i, LinkInfo::Kind(_))),
        _ => false,
    });
    !has_kind && !link.header.flags.contains(LinkFlags::Loopback)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on(ifindex: u32, address: &str, device: bool, up: bool) -> HostAddress {
        HostAddress {
            address: address.parse().unwrap(),
            ifname: format!("eth{ifindex}"),
            ifindex,
            device,
            up,
        }
    }

    #[test]
    fn a_single_address_is_chosen_before_those_of_bridges_and_of_links_that_are_down() {
        let all = [
            on(0, "172.17.0.1", false, true),
            on(1, "10.0.0.1", true, true),
            on(1, "2001:db8::1", true, true),
            on(2, "10.9.0.1", true, false),
        ];
        assert_eq!(choose_advertise_address(&all), Ok(&all[1]));
    }

    #[test]
    fn virtual_links_are_used_without_physical_ones() {
        let all = [on(3, "192.168.7.1", false, true)];
        assert_eq!(choose_advertise_address(&all), Ok(&all[0]));
    }

    #[test]
    fn ipv6_alone_is_enough() {
        let all = [on(3, "2001:db8::1", true, true)];
        assert_eq!(choose_advertise_address(&all), Ok(&all[0]));
    }

    #[test]
    fn several_addresses_are_refused_in_dockers_words() {
        let all = [on(0, "10.0.0.1", true, true), on(1, "192.168.0.1", true, true)];
        assert_eq!(
            choose_advertise_address(&all).unwrap_err().to_string(),
            "could not choose an IP address to advertise since this system has multiple addresses \
             on different interfaces (10.0.0.1 on eth0 and 192.168.0.1 on eth1)"
        );
        let all = [on(0, "10.0.0.1", true, true), on(0, "10.0.0.2", true, true)];
        assert_eq!(
            choose_advertise_address(&all).unwrap_err().to_string(),
            "could not choose an IP address to advertise since this system has multiple addresses \
             on interface eth0 (10.0.0.1 and 10.0.0.2)"
        );
        assert_eq!(
            choose_advertise_address(&[]).unwrap_err().to_string(),
            "could not find the system's IP address"
        );
    }

    #[test]
    fn addresses_local_to_a_host_or_link_are_not_global() {
        for local in ["127.0.0.1", "169.254.1.1", "::1", "fe80::1", "224.0.0.1", "ff02::1"] {
            assert!(!is_global_unicast(local.parse().unwrap()), "{local}");
        }
        for global in ["10.0.0.1", "198.51.100.1", "2001:db8::1", "fd00::1"] {
            assert!(is_global_unicast(global.parse().unwrap()), "{global}");
        }
    }
}
