//! A container's veth pair, which connects it to all its networks.
use crate::{
    Links, LinksError, Lookups, NetNs,
    links::{errno, netlink},
    sysctl,
};
use futures_util::TryStreamExt as _;
use ipnetwork::IpNetwork;
use rtnetlink::packet_route::{
    address::AddressFlags,
    link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkInfo, LinkMessage},
    neighbour::NeighbourState,
    route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType},
};
use rtnetlink::{LinkUnspec, RouteMessageBuilder};
use serde::{Deserialize, Serialize};
use shoal_common::boxed;
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::{AsFd, AsRawFd},
};

/// Prefix of the names of all host-side ends.
pub const VETH_PREFIX: &str = "shv-";
/// Maximum length of a link's name, bytes (`IFNAMSIZ` without the final zero).
const MAX_IFNAME: usize = 15;
/// Maximum number of networks of one container, for each address family.
pub const MAX_NETWORKS: usize = 64;
/// Multicast addresses of IPv4 (RFC 5771).
const GROUPS: (IpAddr, u8) = (IpAddr::V4(Ipv4Addr::new(224, 0, 0, 0)), 4);

/// One address of a container.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attachment {
    /// The container's address, which has the subnet's prefix.
    pub address: IpAddr,
    /// The network.
    pub subnet: IpNetwork,
    /// The network's gateway, an address that no container has. A permanent neighbour entry leads
    /// to the MAC address of the host's end of the veth pair.
    pub gateway: IpAddr,
    /// Whether this family's default route uses this gateway. At most one each.
    pub default_route: bool,
    /// How the subnet is reached.
    pub reach: Reach,
}

/// How a container reaches the others of a network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reach {
    /// On the link, where it finds them by ARP.
    Link,
    /// Through the gateway.
    Gateway,
    /// The same, and its multicast of IPv4 is for this network, not for that of the default route. If
    /// there are several, the first counts.
    GatewayAndGroups,
}

/// Specification of a container's veth pair.
#[derive(Debug)]
pub struct VethSpec<'a> {
    /// The container's namespace.
    pub netns: &'a NetNs,
    /// Name of the host's end, see [`host_ifname`].
    pub host_ifname: &'a str,
    /// Name of the container's end, normally `eth0`.
    pub container_ifname: &'a str,
    /// MAC address of the container's end. Default: derived from the name of the host's. Has no
    /// effect on an existing veth pair.
    pub container_mac: Option<[u8; 6]>,
    /// Its addresses.
    pub attachments: &'a [Attachment],
    /// MTU of both ends, bytes.
    pub mtu: u32,
}

/// A container's veth pair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Veth {
    /// Index of the host's end.
    pub ifindex: u32,
    /// MAC address of the host's end.
    pub host_mac: [u8; 6],
    /// MAC address of the container's end.
    pub container_mac: [u8; 6],
}

/// A change of a veth pair's MTU, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct MtuChange {
    /// What Shoal has set before. 0: unknown.
    pub from: u32,
    /// The new MTU.
    pub to: u32,
}

impl Links {
    /// Creates a veth pair with one end in the container. Configures addresses, routes and
    /// permanent neighbours there, so that packets for a gateway reach the host's end without ARP.
    /// On failure only the namespace is left. `self` must be in the host's namespace.
    ///
    /// # Errors
    /// When the specification contradicts itself, a link of that name exists, or the kernel refuses.
    #[boxed]
    pub async fn attach_veth(&self, spec: &VethSpec<'_>) -> Result<Veth, LinksError> {
        check(spec)?;
        // A new device inherits the settings of `default`, so they come first.
        spec.netns.run_in(sysctl::set_container)??;
        self.add_veth(spec, true).await
    }

    /// Like [`Links::attach_veth`], for a running container that has lost its veth pair. The container
    /// keeps the settings of its namespace. The host's end stays down, so that no packet passes before
    /// the caller has attached its programs.
    ///
    /// # Errors
    /// As [`Links::attach_veth`].
    #[boxed]
    pub async fn recreate_veth(&self, spec: &VethSpec<'_>) -> Result<Veth, LinksError> {
        check(spec)?;
        self.add_veth(spec, false).await
    }

    /// Removes the veth pair that was created with this name and index, even if it has been renamed.
    /// Succeeds if there is none.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn remove_renamed_veth(
        &self,
        host_ifname: &str,
        ifindex: u32,
    ) -> Result<(), LinksError> {
        // The address shows that the index has not gone to another program's link.
        let address = LinkAttribute::Address(macs(host_ifname).0.to_vec());
        let removal = async {
            let link = self.handle.link().get().match_index(ifindex).execute().try_next().await?;
            if link.is_some_and(|link| link.attributes.contains(&address)) {
                self.handle.link().del(ifindex).execute().await?;
            }
            Ok(())
        };
        match removal.await {
            Err(error) if errno(&error) == Some(libc::ENODEV) => Ok(()),
            other => other.map_err(netlink("remove link", host_ifname)),
        }
    }

    /// Sets a link up with this MTU, bytes.
    ///
    /// # Errors
    /// When there is no such link, or the kernel refuses.
    #[boxed]
    pub async fn set_up_with_mtu(&self, ifindex: u32, mtu: u32) -> Result<(), LinksError> {
        let change = LinkUnspec::new_with_index(ifindex).mtu(mtu).up().build();
        self.handle.link().set(change).execute().await.map_err(netlink("set up", ifindex))
    }

    async fn add_veth(&self, spec: &VethSpec<'_>, sets_up: bool) -> Result<Veth, LinksError> {
        let veth = self.create_veth(spec).await?;
        let result = self.configure_veth(spec, veth, sets_up).await;
        if result.is_err() {
            // An incomplete veth pair is removed. An error of the removal is ignored, because the
            // first error is the one to report.
            let _ = self.remove(spec.host_ifname).await;
        }
        result.map(|()| veth)
    }

    /// An existing veth pair, such as one that an earlier daemon created; `None` when there is none
    /// of this name. The container's end has the default MAC address.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn find_veth(&self, host_ifname: &str) -> Result<Option<Veth>, LinksError> {
        let (host_mac, container_mac) = macs(host_ifname);
        let link = self.find(host_ifname).await?;
        Ok(link.map(|l| Veth { ifindex: l.header.index, host_mac, container_mac }))
    }

    /// Changes the MTU of both ends of a veth pair. If the container has lowered its own end, that
    /// end is not raised.
    ///
    /// # Errors
    /// When an end or the namespace is gone, or the kernel refuses.
    #[boxed]
    pub async fn set_veth_mtu(
        &self,
        netns: &NetNs,
        host_ifname: &str,
        container_ifname: &str,
        change: MtuChange,
    ) -> Result<(), LinksError> {
        let inside = netns.links()?;
        let present = netns.run_in(|| Lookups::open()?.link(container_ifname))??;
        let own = present.map(|link| link.mtu).filter(|mtu| *mtu < change.from);
        let inner_mtu = own.map_or(change.to, |own| own.min(change.to));
        let ends = [(&inside, container_ifname, inner_mtu), (self, host_ifname, change.to)];
        for (links, ifname, mtu) in ends {
            let change = LinkUnspec::new_with_index(links.index(ifname).await?).mtu(mtu).build();
            let changed = links.handle.link().set(change).execute().await;
            changed.map_err(netlink("set the MTU of", ifname))?;
        }
        Ok(())
    }

    /// Replaces a container's addresses and routes, which were `before`, by those of `spec`. An
    /// address that is in both stays, with its connections. So does a default route that the container
    /// has set itself.
    ///
    /// # Errors
    /// When the specification contradicts itself, the veth pair is gone, or the kernel refuses. When a
    /// new network is to have the default route, and the container has one of its own.
    #[boxed]
    pub async fn reattach_veth(
        &self,
        spec: &VethSpec<'_>,
        before: &[Attachment],
    ) -> Result<(), LinksError> {
        check(spec)?;
        let (host_mac, _) = macs(spec.host_ifname);
        let inside = spec.netns.links()?;
        let index = inside.index(spec.container_ifname).await?;
        let after = spec.attachments;
        let has = |all: &[Attachment], a: &Attachment| all.iter().any(|b| b.address == a.address);
        let leads_out = |all: &[Attachment], a: &Attachment| {
            all.iter().any(|b| b.default_route && b.address == a.address)
        };
        if has_v6(after) && !has_v6(before) {
            spec.netns.run_in(|| sysctl::enable_ipv6(spec.container_ifname))??;
        }
        for new in after.iter().filter(|new| !has(before, new)) {
            inside.attach(index, new, host_mac).await?;
        }
        for old in before.iter().filter(|old| old.default_route && !leads_out(after, old)) {
            inside.remove_route(index, old, (any(old.address), 0), true).await?;
        }
        let mut outcome = Ok(());
        for new in after.iter().filter(|new| new.default_route && !leads_out(before, new)) {
            let added = inside.add_default_route(index, new).await;
            if has(before, new) {
                warn_of(added.err());
            } else if !added? {
                outcome = Err(LinksError::OwnDefaultRoute(new.gateway));
            }
        }
        for old in before.iter().filter(|old| !has(after, old)) {
            inside.detach(index, old).await?;
        }
        match inside.route_groups(index, after).await {
            routed if after.iter().all(|a| has(before, a)) => warn_of(routed.err()),
            routed => routed?,
        }
        if has_v6(before) && !has_v6(after) {
            spec.netns.run_in(|| sysctl::disable_ipv6(spec.container_ifname))??;
        }
        outcome
    }

    /// Gives a container a route to a further subnet, through the gateway of one of its networks.
    ///
    /// # Errors
    /// When the interface or the namespace is gone, or the kernel refuses.
    #[boxed]
    pub async fn route_from(
        netns: &NetNs,
        ifname: &str,
        by: &Attachment,
        to: IpNetwork,
    ) -> Result<(), LinksError> {
        let inside = netns.links()?;
        inside.add_route(inside.index(ifname).await?, by, (to.network(), to.prefix()), true).await
    }

    /// Makes a container take packets for an address that none of its interfaces has, or ends that.
    ///
    /// # Errors
    /// When the namespace is gone, or the kernel refuses.
    #[boxed]
    pub async fn set_local_route(
        netns: &NetNs,
        address: Ipv4Addr,
        exists: bool,
    ) -> Result<(), LinksError> {
        let inside = netns.links()?;
        let message = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(address, 32)
            .output_interface(inside.index("lo").await?)
            .table_id(libc::RT_TABLE_LOCAL.into())
            .scope(RouteScope::Host)
            .kind(RouteType::Local)
            .build();
        let changed = match exists {
            true => inside.handle.route().add(message).replace().execute().await,
            false => gone_is_fine(inside.handle.route().del(message).execute().await),
        };
        changed.map_err(netlink("change local route", address))
    }

    /// The addresses that a container has from [`Links::set_local_route`].
    ///
    /// # Errors
    /// When the namespace is gone, or the kernel refuses.
    #[boxed]
    pub async fn local_routes(netns: &NetNs) -> Result<Vec<Ipv4Addr>, LinksError> {
        let inside = netns.links()?;
        let all = inside.handle.route().get(RouteMessageBuilder::<Ipv4Addr>::new().build());
        let all: Vec<RouteMessage> =
            all.execute().try_collect().await.map_err(netlink("list", "routes"))?;
        // Those for the addresses of interfaces are the kernel's.
        let set = all.into_iter().filter(|route| {
            route.header.kind == RouteType::Local && route.header.protocol == RouteProtocol::Static
        });
        let addresses =
            set.flat_map(|route| route.attributes).filter_map(|attribute| match attribute {
                RouteAttribute::Destination(RouteAddress::Inet(address)) => Some(address),
                _ => None,
            });
        Ok(addresses.collect())
    }

    /// Removes a veth pair. Succeeds if there is none.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn detach_veth(&self, host_ifname: &str) -> Result<(), LinksError> {
        self.remove(host_ifname).await
    }

    /// Creates both ends in their namespaces by one request, so that no end is left in the wrong
    /// namespace.
    async fn create_veth(&self, spec: &VethSpec<'_>) -> Result<Veth, LinksError> {
        let name = spec.host_ifname;
        let (host_mac, container_mac) = macs(name);
        let container_mac = spec.container_mac.unwrap_or(container_mac);
        let mut peer = LinkMessage::default();
        peer.attributes = vec![
            LinkAttribute::IfName(spec.container_ifname.into()),
            LinkAttribute::Address(container_mac.to_vec()),
            LinkAttribute::Mtu(spec.mtu),
            LinkAttribute::NetNsFd(spec.netns.as_fd().as_raw_fd()),
        ];
        let mut pair = LinkMessage::default();
        pair.attributes = vec![
            LinkAttribute::IfName(name.into()),
            LinkAttribute::Address(host_mac.to_vec()),
            LinkAttribute::Mtu(spec.mtu),
            LinkAttribute::LinkInfo(vec![
                LinkInfo::Kind(InfoKind::Veth),
                LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(peer))),
            ]),
        ];
        self.handle.link().add(pair).execute().await.map_err(|e| match errno(&e) {
            Some(libc::EEXIST) => LinksError::Spec {
                ifname: name.into(),
                reason: "an interface of this name exists already, on the host or in the container"
                    .into(),
            },
            _ => netlink("add veth", name)(e),
        })?;
        let ifindex = self.index(name).await?;
        Ok(Veth { ifindex, host_mac, container_mac })
    }

    async fn configure_veth(
        &self,
        spec: &VethSpec<'_>,
        veth: Veth,
        sets_up: bool,
    ) -> Result<(), LinksError> {
        sysctl::disable_ipv6(spec.host_ifname)?;
        if sets_up {
            self.up(veth.ifindex, spec.host_ifname).await?;
        }
        let inside = spec.netns.links()?;
        inside.up(inside.index("lo").await?, "lo").await?;
        let index = inside.index(spec.container_ifname).await?;
        if !has_v6(spec.attachments) {
            spec.netns.run_in(|| sysctl::disable_ipv6(spec.container_ifname))??;
        }
        inside.up(index, spec.container_ifname).await?;
        for attachment in spec.attachments {
            inside.attach(index, attachment, veth.host_mac).await?;
            if attachment.default_route {
                inside.add_default_route(index, attachment).await?;
            }
        }
        inside.route_groups(index, spec.attachments).await
    }

    /// Adds the route for multicast, if a network is to have it. It is removed with its address.
    async fn route_groups(&self, index: u32, all: &[Attachment]) -> Result<(), LinksError> {
        match all.iter().find(|a| a.reach == Reach::GatewayAndGroups && a.address.is_ipv4()) {
            Some(first) => self.add_route(index, first, GROUPS, false).await,
            None => Ok(()),
        }
    }

    /// Adds an address, its gateway's neighbour entry, and the routes to its subnet.
    async fn attach(&self, index: u32, a: &Attachment, mac: [u8; 6]) -> Result<(), LinksError> {
        let on_link = a.reach == Reach::Link;
        let flags = if on_link { AddressFlags::empty() } else { AddressFlags::Noprefixroute };
        self.add_address_with(index, (a.address, a.subnet.prefix()), flags).await?;
        self.handle
            .neighbours()
            .add(index, a.gateway)
            .link_layer_address(&mac)
            .state(NeighbourState::Permanent)
            .replace()
            .execute()
            .await
            .map_err(netlink("add neighbour", a.gateway))?;
        if !on_link {
            self.add_route(index, a, (a.gateway, alone(a.gateway)), false).await?;
            self.add_route(index, a, (a.subnet.network(), a.subnet.prefix()), true).await?;
        }
        Ok(())
    }

    /// Removes an address with its routes and its gateway's neighbour entry. Earlier versions gave
    /// every address routes through the gateway, and no prefix.
    async fn detach(&self, index: u32, a: &Attachment) -> Result<(), LinksError> {
        self.remove_route(index, a, (a.subnet.network(), a.subnet.prefix()), true).await?;
        self.remove_route(index, a, (a.gateway, alone(a.gateway)), false).await?;
        let mut neighbour = self.handle.neighbours().add(index, a.gateway);
        let neighbour = neighbour.message_mut().clone();
        let removed = self.handle.neighbours().del(neighbour).execute().await;
        gone_is_fine(removed).map_err(netlink("remove neighbour", a.gateway))?;
        for (_, present) in self.addresses(Some(index)).await? {
            if present.0 == a.address {
                self.remove_address(index, present).await?;
            }
        }
        Ok(())
    }

    /// Adds a default route through the attachment's gateway. Returns false if there is another one.
    async fn add_default_route(&self, index: u32, a: &Attachment) -> Result<bool, LinksError> {
        let (message, object) = route(index, a, (any(a.address), 0), true)?;
        match self.handle.route().add(message).execute().await {
            Err(error) if errno(&error) == Some(libc::EEXIST) => Ok(false),
            added => added.map(|()| true).map_err(netlink("add route", object)),
        }
    }

    /// Adds a route with the attachment's source address, through its gateway or directly to the
    /// link.
    pub(crate) async fn add_route(
        &self,
        index: u32,
        a: &Attachment,
        to: (IpAddr, u8),
        by_gateway: bool,
    ) -> Result<(), LinksError> {
        let (message, object) = route(index, a, to, by_gateway)?;
        let added = self.handle.route().add(message).replace().execute().await;
        added.map_err(netlink("add route", object))
    }

    /// Removes such a route. Succeeds if there is none.
    pub(crate) async fn remove_route(
        &self,
        index: u32,
        a: &Attachment,
        to: (IpAddr, u8),
        by_gateway: bool,
    ) -> Result<(), LinksError> {
        let (message, object) = route(index, a, to, by_gateway)?;
        let removed = self.handle.route().del(message).execute().await;
        gone_is_fine(removed).map_err(netlink("remove route", object))
    }

    pub(crate) async fn up(&self, index: u32, ifname: &str) -> Result<(), LinksError> {
        let message = LinkUnspec::new_with_index(index).up().build();
        self.handle.link().set(message).execute().await.map_err(netlink("set up", ifname))
    }
}

/// A container may have set its interface down, or removed an address. A network that stays then
/// cannot take over a route, which must not keep the container from leaving another.
fn warn_of(error: Option<LinksError>) {
    if let Some(error) = error {
        tracing::warn!(error = shoal_common::chain(&error), "a container is left without a route");
    }
}

/// A route with an attachment's source address, and its description.
fn route(
    index: u32,
    a: &Attachment,
    (destination, length): (IpAddr, u8),
    by_gateway: bool,
) -> Result<(RouteMessage, String), LinksError> {
    let object = format!("{destination}/{length} via {}", a.gateway);
    let failed = |reason: String| LinksError::Spec { ifname: object.clone(), reason };
    let mut builder = RouteMessageBuilder::<IpAddr>::new()
        .destination_prefix(destination, length)
        .map_err(|e| failed(e.to_string()))?
        .output_interface(index);
    if by_gateway {
        builder = builder.gateway(a.gateway).map_err(|e| failed(e.to_string()))?;
    } else if destination.is_ipv4() {
        builder = builder.scope(RouteScope::Link);
    }
    let mut message: RouteMessage = builder.build();
    message.attributes.push(RouteAttribute::PrefSource(a.address.into()));
    Ok((message, object))
}

/// Length of the prefix that contains only this address.
pub(crate) fn alone(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn has_v6(attachments: &[Attachment]) -> bool {
    attachments.iter().any(|a| a.address.is_ipv6())
}

/// The unspecified address of the same family, which is the destination of a default route.
pub(crate) fn any(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// The kernel removes a route with its source address, so it may be gone already.
pub(crate) fn gone_is_fine(removed: Result<(), rtnetlink::Error>) -> Result<(), rtnetlink::Error> {
    match removed {
        Err(error) if matches!(errno(&error), Some(libc::ESRCH | libc::ENOENT)) => Ok(()),
        other => other,
    }
}

/// Name of the host's end for a task or container: the prefix and 44 bits of a hash of its id.
pub fn host_ifname(id: &str) -> String {
    format!("{VETH_PREFIX}{:011x}", hash(id) >> 20)
}

/// The default MAC address of the container's end, for a task or container.
pub fn veth_mac(id: &str) -> [u8; 6] {
    macs(&host_ifname(id)).1
}

/// MAC addresses of both ends, derived from the name of the host's: locally administered, and the
/// same after a restart.
fn macs(host_ifname: &str) -> ([u8; 6], [u8; 6]) {
    let h = hash(host_ifname).to_be_bytes();
    ([0x02, h[0], h[1], h[2], h[3], h[4]], [0x06, h[0], h[1], h[2], h[3], h[4]])
}

/// FNV-1a, 64 bits, with a final mixing step, so that the upper bits of short ids differ, too.
pub(crate) fn hash(id: &str) -> u64 {
    let h = id.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |h, byte| {
        (h ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    (h ^ (h >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn check(spec: &VethSpec<'_>) -> Result<(), LinksError> {
    let refuse = |reason: String| Err(LinksError::Spec { ifname: spec.host_ifname.into(), reason });
    for name in [spec.host_ifname, spec.container_ifname] {
        if name.is_empty() || name.len() > MAX_IFNAME || name.contains(['/', ' ', ':']) {
            return refuse(format!(
                "{name:?} is not a valid interface name (1 to {MAX_IFNAME} bytes)"
            ));
        }
    }
    let mut defaults = [0_usize; 2];
    let mut count = [0_usize; 2];
    let mut addresses = BTreeSet::new();
    for a in spec.attachments {
        let v6 = usize::from(a.address.is_ipv6());
        count[v6] += 1;
        defaults[v6] += usize::from(a.default_route);
        if !a.subnet.contains(a.address) || !a.subnet.contains(a.gateway) {
            return refuse(format!(
                "address {} and gateway {} must be in the subnet {}",
                a.address, a.gateway, a.subnet
            ));
        }
        if a.address == a.gateway {
            return refuse(format!("{} is the gateway's address", a.address));
        }
        if !addresses.insert(a.address) {
            return refuse(format!("address {} is given twice", a.address));
        }
    }
    if count.iter().any(|c| *c > MAX_NETWORKS) {
        return refuse(format!("more than {MAX_NETWORKS} networks"));
    }
    if defaults.iter().any(|d| *d > 1) {
        return refuse("more than one default route".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_a_link_and_differ_between_ids_that_differ_in_one_character() {
        let names: BTreeSet<String> = (0..10_000).map(|i| host_ifname(&format!("t{i}"))).collect();
        assert_eq!(names.len(), 10_000);
        assert!(names.iter().all(|n| n.len() == MAX_IFNAME && n.starts_with(VETH_PREFIX)));
    }

    #[test]
    fn both_macs_are_local_unicast_and_differ() {
        let (host, container) = macs("shv-00000000001");
        assert_ne!(host, container);
        for mac in [host, container] {
            assert_eq!(mac[0] & 0b11, 0b10, "locally administered, not a group");
        }
    }
}
