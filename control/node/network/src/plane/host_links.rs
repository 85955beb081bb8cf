//! The host's links that the data plane uses: overlay device, uplink, egress interfaces, and next
//! hops to other nodes.
#[cfg(test)]
mod tests;

use super::{DesiredState, OVERLAY, Plane, overlay_mtu};
use crate::direct::{direct, has_direct_services};
use anyhow::Result;
use ipnetwork::IpNetwork;
use shoal_labels::TRANSPORT;
use shoal_lb::{
    EgressInterfaceEntry, HOST_VETH_MACS, Hop, Lb, MasqueradeSettings, SourceEntry, XdpUplink,
};
use shoal_links::{
    HOST_VETH, HOST_VETH_ADDRESSES, HOST_VETH_PEER, InterfaceAddress, LinksError, NextHop,
    RouteSource, Routes, TASKS_AT_HOST, Uplink, ipsec_destinations, is_routed, local_ports,
    turn_off_lro,
};
use std::{collections::BTreeSet, net::IpAddr};

/// How packets travel between containers and the host, and leave the cluster.
struct Egress {
    masquerade: MasqueradeSettings,
    links: AttachedLinks,
    /// Index of the link on which packets from this node to its own published ports arrive.
    own_ifindex: u32,
    /// The host's addresses on this node's own networks, with the subnets' prefixes.
    gateways: BTreeSet<IpNetwork>,
}

/// Names of the host's links to which programs are attached.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct AttachedLinks {
    /// The Ethernet links with an address or a route: VLANs, bonds and bridges, too.
    uplinks: BTreeSet<String>,
    /// The host veth, and the links without Ethernet headers.
    others: BTreeSet<String>,
}

impl AttachedLinks {
    /// `sources` are the host's addresses. The uplink may be without one, since a routed host has
    /// its address on the loopback device.
    fn new(sources: &[InterfaceAddress], uplink: &Uplink) -> AttachedLinks {
        let mut links = AttachedLinks::default();
        links.others.insert(HOST_VETH.to_owned());
        let of_sources = sources.iter().map(|source| (source.ethernet, &source.ifname));
        for (ethernet, ifname) in of_sources.chain([(uplink.ethernet, &uplink.ifname)]) {
            let names = if ethernet { &mut links.uplinks } else { &mut links.others };
            names.insert(ifname.clone());
        }
        if !uplink.ethernet {
            // This node's own packets to published ports need an Ethernet link to arrive on.
            links.uplinks.insert(HOST_VETH_PEER.to_owned());
        }
        links
    }

    /// The links that lead away from the host.
    fn outer(&self) -> Vec<String> {
        let all = self.uplinks.union(&self.others);
        all.filter(|name| ![HOST_VETH, HOST_VETH_PEER].contains(&name.as_str())).cloned().collect()
    }
}

impl DesiredState {
    /// Whether the host has lost the address that the other nodes know, and another one is used.
    pub(super) fn has_lost_address(&self) -> bool {
        self.uplink_address.is_some_and(|used| self.replaces_lost(used))
    }

    /// Whether this address is used in place of the one that the other nodes know. A cluster of one
    /// node may have a loopback address, which no host loses.
    fn replaces_lost(&self, used: IpAddr) -> bool {
        self.data_path_addr.is_some_and(|known| known != used && !known.is_loopback())
    }
}

impl Plane {
    /// The uplink, and the node's address on it. A node without a cluster has those of its default
    /// route, which may change. So has a node that has lost its address, as by another DHCP lease:
    /// its containers still reach each other and the outside.
    async fn uplink(&self) -> Result<(Uplink, IpAddr)> {
        let advertised = self.desired.lock().data_path_addr;
        if let Some(address) = advertised
            && let Some(uplink) = self.uplink_with(address).await?
        {
            return Ok((uplink, address));
        }
        if let Some(address) = self.links.likely_address(&[OVERLAY, HOST_VETH_PEER]).await?
            && let Some(uplink) = self.uplink_with(address).await?
        {
            return Ok((uplink, address));
        }
        // The host has no network. Its own processes reach published ports by the host veth.
        self.links.ensure_host_veth(HOST_VETH_MACS).await?;
        Ok((self.links.host_veth_uplink().await?, HOST_VETH_ADDRESSES[0]))
    }

    /// The uplink with this address. `None`: the host does not have the address, or has no link.
    async fn uplink_with(&self, address: IpAddr) -> Result<Option<Uplink>> {
        match self.links.uplink_for(address).await {
            Err(LinksError::NoSuchAddress(_) | LinksError::OnlyLoopback) => Ok(None),
            uplink => Ok(Some(uplink?)),
        }
    }

    /// The host's own addresses, on which published ports answer. The gateways are among them.
    async fn host_addresses(&self, uplink: &Uplink) -> Result<Vec<IpAddr>> {
        // Read first: an address leaves this set only after the kernel has it.
        let mut arriving = self.desired.lock().arriving.clone();
        let all = self.links.node_addresses(&[OVERLAY]).await?;
        let mut addresses: Vec<IpAddr> = all.into_iter().map(|a| a.address).collect();
        arriving.retain(|address| !addresses.contains(address));
        addresses.extend(arriving);
        if uplink.ifname == HOST_VETH_PEER {
            addresses.extend(HOST_VETH_ADDRESSES);
        }
        Ok(addresses)
    }

    /// Reads the host's links, and attaches programs to the overlay device, the uplinks and the
    /// other egress interfaces if those have changed.
    pub(super) async fn update_host_links(&self) -> Result<()> {
        let (overlay, label_key) = {
            let net = self.status.lock();
            (net.ifindex, net.label_key)
        };
        let known = self.desired.lock().node.clone();
        let (uplink, address) = self.uplink().await?;
        if known.overlay_ifindex != overlay {
            self.with_lb(|lb| lb.attach_overlay(OVERLAY))?;
        }
        let before = self.desired.lock().uplink.clone();
        let Egress { masquerade, links, own_ifindex, gateways } =
            self.egress(address, &uplink).await?;
        let moved =
            before.as_deref() != Some(&uplink.ifname) || known.uplink_ifindex != own_ifindex;
        let interfaces = known.masquerade.as_ref().map(|known| &known.egress_interfaces);
        if moved || interfaces != Some(&masquerade.egress_interfaces) {
            let uplinks: Vec<&str> = links.uplinks.iter().map(String::as_str).collect();
            for ifname in &uplinks {
                match turn_off_lro(ifname) {
                    Ok(false) => {}
                    Ok(true) => tracing::info!(ifname, "turned large receive offload off"),
                    Err(error) => {
                        tracing::warn!(ifname, %error, "cannot turn large receive offload off");
                    }
                }
            }
            let (outer, others) = (links.outer(), Vec::from_iter(links.others));
            self.with_lb(|lb| {
                lb.attach_outgoing(&outer)?;
                lb.attach_uplinks(&uplinks)?;
                lb.attach_links(&others)
            })?;
        }
        if moved {
            self.links.complete_host_veth(HOST_VETH_MACS).await?;
            self.with_lb(Lb::attach_loopback)?;
        }
        // Some drivers reset the link when the program is attached, and a link that is down may
        // lose its address. So the program stays where it is until the address is back. A daemon
        // that was started without the address attaches it then.
        let (was_lost, is_lost) = {
            let desired = self.desired.lock();
            (desired.has_lost_address(), desired.replaces_lost(address))
        };
        if !is_lost && (moved || was_lost || known.overlay_mtu != overlay_mtu(uplink.mtu)) {
            self.attach_xdp(&uplink, address)?;
        }
        let addresses = self.host_addresses(&uplink).await?;
        let mut desired = self.desired.lock();
        if is_lost && !was_lost {
            tracing::warn!(
                used = %address,
                "this host has lost the address by which the other nodes know it"
            );
        }
        if desired.uplink_mtu != uplink.mtu {
            tracing::debug!(
                mtu = overlay_mtu(uplink.mtu),
                uplink = uplink.ifname,
                uplink_mtu = uplink.mtu,
                "derived the overlay's MTU from the uplink"
            );
        }
        desired.node.masquerade = Some(masquerade);
        desired.node.gateways = gateways;
        desired.uplink = Some(uplink.ifname.clone());
        desired.uplink_mtu = uplink.mtu;
        desired.node.overlay_ifindex = overlay;
        desired.node.label_key = label_key;
        desired.node.uplink_ifindex = own_ifindex;
        desired.node.outer_ifindex = uplink.ifindex;
        desired.node.overlay_mtu = overlay_mtu(uplink.mtu);
        desired.node.addresses = addresses;
        desired.uplink_address = Some(address);
        Ok(())
    }

    /// Reads the host's interfaces and routes. Updates its addresses on this node's own networks.
    async fn egress(&self, address: IpAddr, uplink: &Uplink) -> Result<Egress> {
        let host_veth_ifindex = self.links.ensure_host_veth(HOST_VETH_MACS).await?;
        self.links.open_loopback()?;
        let routes = self.links.host_routes(&[OVERLAY, HOST_VETH_PEER]).await?;
        let mut sources = self.links.interface_addresses(&[OVERLAY, HOST_VETH_PEER]).await?;
        let is_numbered = |&(ifindex, v4): &(u32, bool)| {
            sources.iter().any(|s| s.ifindex == ifindex && s.address.is_ipv4() == v4)
        };
        let unnumbered: Vec<_> =
            routes.links.iter().copied().filter(|link| !is_numbered(link)).collect();
        let global = routes.local.iter().map(|(address, _)| *address);
        let addresses: Vec<IpAddr> = [address].into_iter().chain(global).collect();
        sources.extend(self.links.unnumbered(unnumbered.into_iter(), &addresses).await?);
        let interface =
            |ifindex, address, ethernet| EgressInterfaceEntry { ifindex, address, ethernet };
        let mut interfaces: Vec<_> =
            sources.iter().map(|s| interface(s.ifindex, s.address, s.ethernet)).collect();
        let of_uplink = |w: &EgressInterfaceEntry| {
            w.ifindex == uplink.ifindex && w.address.is_ipv4() == address.is_ipv4()
        };
        if uplink.ifname == HOST_VETH_PEER {
            interfaces.extend(
                HOST_VETH_ADDRESSES.map(|address| interface(uplink.ifindex, address, true)),
            );
        } else if !interfaces.iter().any(of_uplink) {
            // A routed host has its address on the loopback device.
            interfaces.push(interface(uplink.ifindex, address, uplink.ethernet));
        }
        let mut own_ifindex = uplink.ifindex;
        let mut links = AttachedLinks::new(&sources, uplink);
        // In generic mode the XDP program would see the node's own packets, and take them for spoofed.
        if !uplink.ethernet || self.edge.xdp {
            links.uplinks.insert(HOST_VETH_PEER.to_owned());
            own_ifindex = self.links.host_veth_uplink().await?.ifindex;
            let of_uplink = interfaces.iter().filter(|w| w.ifindex == uplink.ifindex);
            let own: Vec<_> = of_uplink.map(|w| interface(own_ifindex, w.address, true)).collect();
            interfaces.extend(own);
        }
        interfaces.extend(TASKS_AT_HOST.map(|address| interface(host_veth_ifindex, address, true)));
        let (first_port, ports) = local_ports();
        let gateways = self.set_gateways(&routes.main).await;
        // A UDP server of the host answers tasks from its address on the default bridge.
        let bridge = self.desired.lock().bridge;
        let of_bridge = gateways.iter().filter(|gateway| gateway.contains(bridge.ip().into()));
        let of_uplink = interfaces.iter().filter(|w| w.ifindex == uplink.ifindex);
        let behind_gateways =
            of_bridge.map(IpNetwork::ip).chain(of_uplink.map(|w| w.address)).collect();
        let mut first = vec![host_veth_ifindex, own_ifindex, uplink.ifindex];
        let default_routes = routes.main.iter().filter(|((_, length), _)| *length == 0);
        first.extend(default_routes.clone().filter_map(|(_, link)| *link));
        let of_v4 = default_routes.filter(|((to, _), _)| to.is_ipv4());
        let asks_firewall_egress =
            self.update_egress_firewall(of_v4.filter_map(|(_, link)| *link).collect());
        interfaces.sort_by_key(|w| !first.contains(&w.ifindex));
        let source = |RouteSource { ifindex, destination, address }| SourceEntry {
            ifindex,
            destination,
            address,
        };
        let ipsec = ipsec_destinations(&addresses).into_iter();
        let masquerade = MasqueradeSettings {
            ipsec: ipsec.map(|(to, is_encrypted)| ((to.ip(), to.prefix()), is_encrypted)).collect(),
            host_veth_ifindex,
            first_port,
            ports,
            egress_interfaces: interfaces,
            sources: routes.sources.into_iter().map(source).collect(),
            routes: routes.by_link,
            local: routes.local.into_iter().collect(),
            behind_gateways,
            forbids_link_local: self.edge.forbids_link_local,
            asks_firewall: self.update_firewall().await,
            asks_firewall_egress,
        };
        Ok(Egress { masquerade, links, own_ifindex, gateways })
    }

    /// Gives the host an address and a route on each of this node's own networks, unless its other
    /// routes lead to addresses of that network. Returns those addresses. After an error there are
    /// none: then containers reach the host by masquerading, as those of the cluster's networks do.
    async fn set_gateways(&self, routes: &Routes) -> BTreeSet<IpNetwork> {
        let mut gateways = self.desired.lock().gateways.clone();
        gateways.retain(|gateway| !is_routed(routes, *gateway));
        match self.links.set_gateways(&gateways, HOST_VETH_MACS).await {
            Ok(()) => {
                self.errors.clear("gateways");
                gateways
            }
            Err(error) => {
                let error = format!("{:#}", anyhow::Error::from(error));
                if self.errors.is_new("gateways", &error) {
                    tracing::warn!(
                        "the host cannot reach containers at their own addresses; trying again: \
                         {error}"
                    );
                }
                BTreeSet::new()
            }
        }
    }

    /// Restores the loopback device's settings. Returns `false` if that fails, if the host's port
    /// range has changed, or if a firewall rule is missing.
    pub(super) fn check_host_settings(&self) -> bool {
        let known =
            self.desired.lock().node.masquerade.as_ref().map(|of| (of.first_port, of.ports));
        self.links.open_loopback().is_ok()
            && known == Some(local_ports())
            && !self.firewall.lock().has_error()
    }

    /// Requests an update if the host's addresses or routes, or the uplink's MTU, have changed.
    pub(super) async fn follow_host(&self) -> Result<()> {
        let known = {
            let desired = self.desired.lock();
            let node = &desired.node;
            let known = (node.masquerade.clone(), node.gateways.clone(), desired.uplink_mtu);
            let uplink = (desired.uplink.clone(), node.outer_ifindex, desired.uplink_address);
            (known, node.addresses.clone(), uplink)
        };
        let (uplink, address) = self.uplink().await?;
        let Egress { masquerade, gateways, .. } = self.egress(address, &uplink).await?;
        // An address may come without a route or an interface, as that of a virtual router does.
        let addresses = self.host_addresses(&uplink).await?;
        let present = (Some(masquerade), gateways, uplink.mtu);
        if known != (present, addresses, (Some(uplink.ifname), uplink.ifindex, Some(address))) {
            self.request_update();
        }
        Ok(())
    }

    /// Attaches the XDP program to the uplink if it is enabled. Everything works without it, too.
    fn attach_xdp(&self, uplink: &Uplink, address: IpAddr) -> Result<()> {
        if !self.edge.xdp || !uplink.ethernet {
            return self.with_lb(|lb| lb.detach_xdp());
        }
        let uplink = XdpUplink {
            ifname: uplink.ifname.clone(),
            address: match address {
                IpAddr::V4(address) => Some(address),
                IpAddr::V6(_) => None,
            },
            mtu: uplink.mtu,
            device: uplink.device,
        };
        if let Err(error) = self.with_lb(|lb| lb.attach_xdp(&uplink)) {
            tracing::error!(
                "cannot attach the XDP program to the uplink; continuing without it: {error:#}"
            );
        }
        Ok(())
    }

    /// Extends the validity of the next hops that the XDP program uses for transport `direct`.
    pub(super) async fn confirm_next_hops(&self) {
        if !self.edge.xdp || !has_direct_services(&self.desired.lock().table) {
            return;
        }
        let (uplink, direct) = {
            let desired = self.desired.lock();
            (desired.uplink.clone(), direct(&desired.table))
        };
        let Some(uplink) = uplink.filter(|_| !direct.ports.is_empty()) else {
            return;
        };
        let confirmed = match self.links.next_hops(&uplink, direct.nodes.into_values()).await {
            Ok(hops) => {
                let hop = |hop: NextHop| Hop { to: hop.to, from: hop.from };
                let hops = hops.into_iter().map(|(node, next)| (node, hop(next))).collect();
                self.with_lb(|lb| lb.confirm_hops(hops))
            }
            Err(error) => Err(error.into()),
        };
        match confirmed.map_err(|error| format!("{error:#}")) {
            Ok(()) => self.errors.clear("next hops"),
            Err(error) if self.errors.is_new("next hops", &error) => tracing::warn!(
                "cannot confirm the next hops to other nodes; {TRANSPORT}=direct uses the \
                 tunnel: {error}"
            ),
            Err(_) => {}
        }
    }
}
