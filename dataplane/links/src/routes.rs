//! The host's routes. The eBPF programs ask the kernel for the route of a packet; this is what they
//! cannot ask.
use crate::{
    HOST_VETH_PEER, Links, LinksError,
    links::{errno, netlink},
    veth::gone_is_fine,
};
use futures_util::TryStreamExt;
use ipnetwork::IpNetwork;
use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::{
    AddressFamily, RouteNetlinkMessage,
    route::{
        RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteType, RouteVia,
    },
};
use shoal_common::boxed;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// `RT_TABLE_LOCAL`.
const LOCAL_TABLE: u8 = 255;
const LOOPBACK: u32 = 1;

/// Routes by prefix, with the index of the link; `None` for unreachable destinations.
pub type Routes = BTreeMap<(IpAddr, u8), Option<u32>>;

/// The host's routes, without those by Shoal's own links.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostRoutes {
    /// Those of the main table.
    pub main: Routes,
    /// Destinations that are the host itself, without loopback addresses and link-local ones of IPv6.
    pub local: BTreeSet<(IpAddr, u8)>,
    /// Indexes of the links by which a route of any table leaves, and whether it is IPv4's.
    pub links: BTreeSet<(u32, bool)>,
    /// Destinations of the routes of any table, by the index of their link. An IPv6 route is left out
    /// if a better one has another router: the kernel takes that even for packets bound to the link.
    pub by_link: BTreeMap<u32, Vec<(IpAddr, u8)>>,
    /// Source addresses of routes of any table, the largest destinations first. A route is left out if
    /// it has that of the next larger one on its link.
    pub sources: Vec<RouteSource>,
    /// The main table's routes by the links that the other fields leave out.
    pub of_own_links: Routes,
    /// Indexes of the links of the main table's default routes, Shoal's included.
    pub default_links: BTreeSet<u32>,
}

/// The source address that the host uses on a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RouteSource {
    /// Index of the route's link.
    pub ifindex: u32,
    /// Its destination.
    pub destination: (IpAddr, u8),
    /// The source address.
    pub address: IpAddr,
}

/// How the host's own packets reach a destination.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HostRoute {
    /// Index of the outgoing link.
    pub ifindex: u32,
    /// The source address.
    pub source: IpAddr,
    /// The router, or the destination if it is on the link. An IPv4 route may have an IPv6 router.
    pub next_hop: IpAddr,
}

/// A route with one of its next hops.
#[derive(Clone, Copy, Debug)]
struct Hop {
    destination: (IpAddr, u8),
    table: u8,
    kind: RouteType,
    priority: u32,
    link: Option<u32>,
    gateway: Option<IpAddr>,
    source: Option<IpAddr>,
}

impl Links {
    /// Routes of the main table, without those by the host veth, which lead to containers.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn routes(&self) -> Result<Routes, LinksError> {
        Ok(self.host_routes(&[HOST_VETH_PEER]).await?.main)
    }

    /// Routes of all tables, without those by the links in `except`.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn host_routes(&self, except: &[&str]) -> Result<HostRoutes, LinksError> {
        let mut own = self.indexes_of(except).await?;
        let mut all = Vec::from_iter(self.all_routes().await?.iter().flat_map(hops_of));
        let default_links = all.iter().filter_map(Hop::default_link).collect();
        // A link may have been replaced during the listing.
        own.extend(self.indexes_of(except).await?);
        let of_own_links = all
            .extract_if(.., |hop| hop.link.is_some_and(|link| own.contains(&link)))
            .filter(|hop| hop.table == libc::RT_TABLE_MAIN)
            .map(|hop| (hop.destination, hop.link))
            .collect();
        Ok(HostRoutes { of_own_links, default_links, ..sort(all) })
    }

    /// Removes the main table's default routes by the links whose names `is_chosen` accepts.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub async fn remove_default_routes(
        &self,
        is_chosen: fn(&str) -> bool,
    ) -> Result<(), LinksError> {
        for mut route in self.all_routes().await? {
            let [hop] = hops_of(&route)[..] else { continue };
            let Some(ifname) = hop.default_link().and_then(name_of) else { continue };
            if is_chosen(&ifname) {
                tracing::debug!(ifname, "removing a default route");
                // The kernel reports flags, such as "linkdown", that it rejects in a request.
                route.header.flags = RouteFlags::empty();
                let removed = self.handle.route().del(route).execute().await;
                gone_is_fine(removed).map_err(netlink("remove the default route by", ifname))?;
            }
        }
        Ok(())
    }

    async fn all_routes(&self) -> Result<Vec<RouteMessage>, LinksError> {
        let mut all = Vec::new();
        let v4 = RouteMessageBuilder::<Ipv4Addr>::new().build();
        let v6 = RouteMessageBuilder::<Ipv6Addr>::new().build();
        for filter in [v4, v6] {
            let family = filter.header.address_family;
            let mut routes: Vec<RouteMessage> =
                match self.handle.route().get(filter).execute().try_collect().await {
                    Err(e) if errno(&e) == Some(libc::EAFNOSUPPORT) => continue,
                    other => other.map_err(netlink("list", "routes"))?,
                };
            // A kernel without this family lists the routes of all others.
            routes.retain(|route| route.header.address_family == family);
            all.append(&mut routes);
        }
        Ok(all)
    }

    async fn indexes_of(&self, ifnames: &[&str]) -> Result<Vec<u32>, LinksError> {
        let mut indexes = Vec::new();
        for ifname in ifnames {
            indexes.extend(self.find(ifname).await?.map(|link| link.header.index));
        }
        Ok(indexes)
    }
}

/// The interface and the source address by which the host would reach `to` for a container with the
/// address `from`. `None` if it has no route there, or is that address. Asks in the calling thread's
/// network namespace.
pub fn route_to(from: IpAddr, to: IpAddr) -> Option<(u32, IpAddr)> {
    let alone = if to.is_ipv4() { 32 } else { 128 };
    let question = || RouteMessageBuilder::<IpAddr>::new().destination_prefix(to, alone).ok();
    let of_host = ask(question()?.build(), to).ok();
    // Only a packet that comes in may have a foreign source, and its route tells no source address.
    let by_sender = question()?.source_prefix(from, alone).ok()?.input_interface(LOOPBACK);
    let hop = match ask(by_sender.build(), to) {
        Err(Some(libc::EACCES)) => return None,
        Ok(Hop { link: Some(link), .. }) if of_host.is_none_or(|hop| hop.link != Some(link)) => {
            ask(question()?.output_interface(link).build(), to).ok()?
        }
        _ => of_host?,
    };
    Some((hop.link?, hop.source?))
}

/// The route of the host's own packets to `to`. They are from `from`, or
/// from the address that the kernel chooses. Asks in the calling thread's network namespace.
pub fn route_of_host(from: Option<IpAddr>, to: IpAddr) -> Option<HostRoute> {
    let alone = if to.is_ipv4() { 32 } else { 128 };
    let mut question = RouteMessageBuilder::<IpAddr>::new().destination_prefix(to, alone).ok()?;
    if let Some(from) = from {
        question = question.source_prefix(from, alone).ok()?;
    }
    let hop = ask(question.build(), to).ok()?;
    Some(HostRoute {
        ifindex: hop.link?,
        source: from.or(hop.source)?,
        next_hop: hop.gateway.unwrap_or(to),
    })
}

/// Asks for the route of one packet. The error is the kernel's, if it has one.
fn ask(question: RouteMessage, to: IpAddr) -> Result<Hop, Option<i32>> {
    let mut request = NetlinkMessage::from(RouteNetlinkMessage::GetRoute(question));
    request.header.flags = NLM_F_REQUEST;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    let exchange = || {
        let socket = Socket::new(NETLINK_ROUTE).ok()?;
        socket.send_to(&bytes, &SocketAddr::new(0, 0), 0).ok()?;
        NetlinkMessage::deserialize(&socket.recv_from_full().ok()?.0).ok()
    };
    match exchange().ok_or(None)?.payload {
        NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewRoute(route)) => {
            hops(&route, to.is_ipv4())
                .pop()
                .filter(|hop| hop.kind == RouteType::Unicast)
                .ok_or(None)
        }
        NetlinkPayload::Error(error) => Err(Some(-error.raw_code())),
        _ => Err(None),
    }
}

/// Whether the host reaches a part of a subnet by one of these routes. Default routes do not count,
/// nor do the two halves by which some VPNs replace them.
pub fn is_routed(routes: &Routes, subnet: IpNetwork) -> bool {
    let (first, last) = (subnet.network(), subnet.broadcast());
    let encloses = |length| matches!(routes.get(&(first_of(first, length), length)), Some(Some(_)));
    let mut inside = routes.range((first, subnet.prefix())..=(last, u8::MAX));
    (2..=subnet.prefix()).any(encloses) || inside.any(|(_, link)| link.is_some())
}

fn hops_of(route: &RouteMessage) -> Vec<Hop> {
    hops(route, route.header.address_family == AddressFamily::Inet)
}

/// `None` if the link is gone.
fn name_of(ifindex: u32) -> Option<String> {
    let socket = Socket::new(NETLINK_ROUTE).ok()?;
    rustix::net::netdevice::index_to_name(&socket, ifindex).ok()
}

fn hops(route: &RouteMessage, v4: bool) -> Vec<Hop> {
    let any =
        if v4 { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    let RouteHeader { table, kind, destination_prefix_length: length, .. } = route.header;
    let destination = (any, length);
    let mut hop =
        Hop { destination, table, kind, priority: 0, link: None, gateway: None, source: None };
    let mut several = &[][..];
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::MultiPath(hops) => several = hops,
            attribute => hop.take(attribute),
        }
    }
    if several.is_empty() {
        return vec![hop];
    }
    let each = several.iter().map(|next| {
        let mut hop = Hop { link: Some(next.interface_index), ..hop };
        next.attributes.iter().for_each(|attribute| hop.take(attribute));
        hop
    });
    each.collect()
}

impl Hop {
    /// The link, if this is a default route of the main table.
    fn default_link(&self) -> Option<u32> {
        self.link.filter(|_| self.table == libc::RT_TABLE_MAIN && self.destination.1 == 0)
    }

    fn take(&mut self, attribute: &RouteAttribute) {
        let ip = |address: &RouteAddress| match address {
            RouteAddress::Inet(v4) => Some(IpAddr::V4(*v4)),
            RouteAddress::Inet6(v6) => Some(IpAddr::V6(*v6)),
            _ => None,
        };
        match attribute {
            RouteAttribute::Destination(to) => {
                self.destination.0 = ip(to).unwrap_or(self.destination.0)
            }
            RouteAttribute::Gateway(gateway) => self.gateway = ip(gateway),
            RouteAttribute::Via(RouteVia::Inet6(gateway)) => self.gateway = Some((*gateway).into()),
            RouteAttribute::PrefSource(source) => self.source = ip(source),
            RouteAttribute::Priority(metric) => self.priority = *metric,
            RouteAttribute::Oif(index) => self.link = Some(*index),
            _ => {}
        }
    }
}

fn sort(mut all: Vec<Hop>) -> HostRoutes {
    all.retain(|hop| !matches!(hop.destination.0, IpAddr::V6(v6) if v6.is_unicast_link_local()));
    all.sort_by_key(|hop| (hop.destination.1, hop.priority));
    let mut routes = HostRoutes { sources: sources(&all), ..HostRoutes::default() };
    let mut best_v6 = BTreeMap::new();
    for hop in all {
        let Hop { destination, table, kind, link, .. } = hop;
        let link = match kind {
            RouteType::Unicast if link.is_some() => link,
            RouteType::BlackHole | RouteType::Unreachable | RouteType::Prohibit => None,
            RouteType::Local if table == LOCAL_TABLE && !destination.0.is_loopback() => {
                routes.local.insert(destination);
                continue;
            }
            _ => continue,
        };
        routes.links.extend(
            link.filter(|link| *link != LOOPBACK).map(|link| (link, destination.0.is_ipv4())),
        );
        let is_usable = destination.0.is_ipv4() || {
            let best = best_v6.entry((table, destination)).or_insert(hop);
            best.priority == hop.priority || best.gateway == hop.gateway
        };
        if is_usable && let Some(link) = link {
            routes.by_link.entry(link).or_default().push(destination);
        }
        if table == RouteHeader::RT_TABLE_MAIN {
            routes.main.entry(destination).or_insert(link);
        }
    }
    routes
}

/// A route without a source of its own has that of the route to its gateway. `all` begins with the
/// largest destinations.
fn sources(all: &[Hop]) -> Vec<RouteSource> {
    type Sources = BTreeMap<(u32, (IpAddr, u8)), IpAddr>;
    let longest = |sources: &Sources, link: u32, (address, length): (IpAddr, u8)| {
        let within = |length| sources.get(&(link, (first_of(address, length), length))).copied();
        (0..=length).rev().find_map(within)
    };
    let unicast = || all.iter().filter(|hop| hop.kind == RouteType::Unicast);
    let on_link = unicast().filter(|hop| hop.gateway.is_none()).rev();
    let on_link: Sources =
        on_link.filter_map(|hop| Some(((hop.link?, hop.destination), hop.source?))).collect();
    let (mut kept, mut seen, mut found) = (Sources::new(), BTreeSet::new(), Vec::new());
    for hop in unicast() {
        let Some(ifindex) = hop.link.filter(|link| seen.insert((*link, hop.destination))) else {
            continue;
        };
        let of_gateway = || longest(&on_link, ifindex, (hop.gateway.filter(IpAddr::is_ipv4)?, 32));
        if let Some(address) = hop.source.or_else(of_gateway)
            && longest(&kept, ifindex, hop.destination) != Some(address)
        {
            kept.insert((ifindex, hop.destination), address);
            found.push(RouteSource { ifindex, destination: hop.destination, address });
        }
    }
    found
}

/// First address of the network of this size that contains an address.
fn first_of(address: IpAddr, length: u8) -> IpAddr {
    match address {
        IpAddr::V4(a) => {
            let mask = u32::MAX.checked_shl(32 - u32::from(length)).unwrap_or(0);
            Ipv4Addr::from_bits(a.to_bits() & mask).into()
        }
        IpAddr::V6(a) => {
            let mask = u128::MAX.checked_shl(128 - u32::from(length)).unwrap_or(0);
            Ipv6Addr::from_bits(a.to_bits() & mask).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes(all: &[(&str, u8, Option<u32>)]) -> Routes {
        all.iter().map(|(to, length, link)| ((to.parse().unwrap(), *length), *link)).collect()
    }

    #[test]
    fn a_route_has_its_own_source_or_that_of_its_gateways_subnet() {
        let ip = |text: &str| text.parse::<IpAddr>().ok();
        let hop = |(to, length, gateway, source): (&str, u8, &str, &str)| Hop {
            destination: (ip(to).unwrap(), length),
            table: 52,
            kind: RouteType::Unicast,
            priority: 0,
            link: Some(2),
            gateway: ip(gateway),
            source: ip(source),
        };
        let all = [
            ("192.0.2.0", 24, "", "192.0.2.1"),
            ("198.51.100.0", 24, "", "198.51.100.1"),
            ("0.0.0.0", 0, "192.0.2.254", ""),
            ("10.0.0.0", 8, "198.51.100.254", ""),
            ("10.1.0.0", 16, "198.51.100.253", ""),
            ("10.2.0.0", 16, "198.51.100.254", "203.0.113.1"),
        ];
        let sources = sort(all.map(hop).to_vec()).sources;
        let shown = |s: &RouteSource| format!("{} {}", s.destination.0, s.address);
        let expected = [
            "0.0.0.0 192.0.2.1",
            "10.0.0.0 198.51.100.1",
            "10.2.0.0 203.0.113.1",
            "198.51.100.0 198.51.100.1",
        ];
        assert_eq!(Vec::from_iter(sources.iter().map(shown)), expected);
    }

    #[test]
    fn a_better_route_hides_a_links_own_only_in_ipv6() {
        for (any, router, expected) in
            [("0.0.0.0", "192.0.2.", &[2, 3, 4][..]), ("::", "fe80::", &[2, 3])]
        {
            let hop = |link: u32, priority| Hop {
                destination: (any.parse().unwrap(), 0),
                table: RouteHeader::RT_TABLE_MAIN,
                kind: RouteType::Unicast,
                priority,
                link: Some(link),
                gateway: format!("{router}{link}").parse().ok(),
                source: None,
            };
            let routes = sort(vec![hop(4, 200), hop(3, 100), hop(2, 100)]);
            assert_eq!(Vec::from_iter(routes.by_link.into_keys()), expected);
        }
    }

    #[test]
    fn a_subnet_is_routed_if_a_part_of_it_is_but_not_by_a_default_route() {
        let all = routes(&[
            ("0.0.0.0", 0, Some(2)),
            ("128.0.0.0", 1, Some(3)),
            ("172.18.0.0", 15, Some(2)),
            ("172.20.5.0", 24, Some(2)),
            ("172.21.0.0", 16, None),
            ("fd00:1::", 32, Some(2)),
        ]);
        for (subnet, expected) in [
            ("172.17.0.1/16", false),
            ("172.18.0.1/16", true),
            ("172.19.4.0/24", true),
            ("172.20.0.1/16", true),
            ("172.21.0.1/16", false),
            ("fd00:1:2::1/64", true),
            ("fd00:2::1/64", false),
        ] {
            assert_eq!(is_routed(&all, subnet.parse().unwrap()), expected, "{subnet}");
        }
    }
}
