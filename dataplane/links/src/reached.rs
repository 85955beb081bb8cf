//! The networks that the host reaches by a route of their own, in any of its routing tables. A
//! network of containers with such addresses would hide the machines there.
use crate::{
    Links, LinksError, VETH_PREFIX,
    host::is_global_unicast,
    links::{errno, name, netlink},
};
use futures_util::TryStreamExt;
use ipnetwork::IpNetwork;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteType};
use shoal_common::boxed;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// Maximum number of networks. Of more, private ones are kept before public ones, and large ones
/// before small ones: a router may have a million.
const MAX_NETWORKS: usize = 1_024;
/// Routes to larger networks are default routes, or the parts by which VPNs replace them.
const MIN_PREFIX: u8 = 8;
/// Beginning of the names of the overlay device and of the host veth.
const OWN_PREFIX: &str = "shoal";

impl Links {
    /// The networks with the name of a link that leads there, which may be empty. Routes to
    /// containers, and those that refuse packets, are left out.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn reached_networks(&self) -> Result<BTreeMap<IpNetwork, String>, LinksError> {
        let mut names: BTreeMap<u32, String> = BTreeMap::new();
        let mut found = BTreeSet::new();
        let v4 = RouteMessageBuilder::<Ipv4Addr>::new().build();
        for family in [v4, RouteMessageBuilder::<Ipv6Addr>::new().build()] {
            let mut routes = self.handle.route().get(family).execute();
            loop {
                let route = match routes.try_next().await {
                    Ok(Some(route)) => route,
                    Ok(None) => break,
                    Err(e) if errno(&e) == Some(libc::EAFNOSUPPORT) => break,
                    Err(e) => return Err(netlink("list", "routes")(e)),
                };
                let Some((network, link)) = destination(&route) else { continue };
                let ifname = match names.get(&link) {
                    Some(known) => Some(known.clone()),
                    None => self.name_of(link).await?,
                };
                // The route has gone with its link, which may have been one of Shoal's.
                let Some(ifname) = ifname else { continue };
                if ![OWN_PREFIX, VETH_PREFIX].iter().any(|own| ifname.starts_with(own)) {
                    found.insert((is_public(network), network.prefix(), network, ifname.clone()));
                }
                names.insert(link, ifname);
                if found.len() > MAX_NETWORKS {
                    found.pop_last();
                }
            }
        }
        Ok(found.into_iter().map(|(.., network, ifname)| (network, ifname)).collect())
    }

    /// Empty for the index 0. `None` if there is no such link.
    async fn name_of(&self, index: u32) -> Result<Option<String>, LinksError> {
        if index == 0 {
            return Ok(Some(String::new()));
        }
        match self.handle.link().get().match_index(index).execute().try_next().await {
            Err(error) if errno(&error) == Some(libc::ENODEV) => Ok(None),
            Err(error) => Err(netlink("find link", index)(error)),
            Ok(link) => Ok(link.as_ref().and_then(name)),
        }
    }
}

/// Where a route leads, and the index of its link; 0 if it names none.
fn destination(route: &RouteMessage) -> Option<(IpNetwork, u32)> {
    let (mut to, mut link) = (None, 0);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(a)) => to = Some(IpAddr::V4(*a)),
            RouteAttribute::Destination(RouteAddress::Inet6(a)) => to = Some(IpAddr::V6(*a)),
            RouteAttribute::Oif(index) => link = *index,
            RouteAttribute::MultiPath(hops) => link = hops.first()?.interface_index,
            _ => {}
        }
    }
    let to = to.filter(|to| is_global_unicast(*to))?;
    let leads_there = match route.header.kind {
        RouteType::Unicast => true,
        // A host's IPv6 addresses may change daily, and are in a network that it has a route to.
        RouteType::Local => to.is_ipv4(),
        _ => false,
    };
    let prefix = route.header.destination_prefix_length;
    let network =
        IpNetwork::new(to, prefix).ok().filter(|_| leads_there && prefix >= MIN_PREFIX)?;
    Some((network, link))
}

fn is_public(network: IpNetwork) -> bool {
    match network.ip() {
        IpAddr::V4(address) => !address.is_private(),
        IpAddr::V6(address) => !address.is_unique_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_link_that_has_gone_differs_from_a_route_without_a_link() {
        let links = Links::new().unwrap();
        assert_eq!(links.name_of(1).await.unwrap().as_deref(), Some("lo"));
        assert_eq!(links.name_of(0).await.unwrap().as_deref(), Some(""));
        assert_eq!(links.name_of(i32::MAX as u32).await.unwrap(), None);
    }
}
