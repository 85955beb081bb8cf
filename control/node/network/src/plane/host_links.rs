//! Reads the host's links that the data plane uses: uplink, egress interfaces, and next hops to other
//! nodes.
#[cfg(test)]
mod tests;

use super::{OVERLAY, Plane};
use crate::{
    direct::{direct, has_direct_services},
    state::{AttachedLinks, HostReading},
};
use anyhow::Result;
use ipnetwork::IpNetwork;
use shoal_labels::TRANSPORT;
use shoal_lb::{EgressInterfaceEntry, Hop, MasqueradeSettings, SourceEntry, XdpUplink};
use shoal_links::{
    HOST_VETH_ADDRESSES, HOST_VETH_PEER, LinksError, NextHop, RouteSource, TASKS_AT_HOST, Uplink,
    ipsec_destinations, is_routed, local_ports,
};
use std::net::IpAddr;

impl Plane {
    /// The uplink, and the node's address on it. A node without a cluster has those of its default
    /// route, which may change. So has a node that has lost its address, as by another DHCP lease:
    /// its containers still reach each other and the outside.
    async fn uplink(&self) -> Result<(Uplink, IpAddr)> {
        let advertised = self.core.read().data_path_addr;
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
        let mut arriving = self.core.read().arriving.clone();
        let all = self.links.node_addresses(&[OVERLAY]).await?;
        let mut addresses: Vec<IpAddr> = all.into_iter().map(|a| a.address).collect();
        arriving.retain(|address| !addresses.contains(address));
        addresses.extend(arriving);
        if uplink.ifname == HOST_VETH_PEER {
            addresses.extend(HOST_VETH_ADDRESSES);
        }
        Ok(addresses)
    }

    /// Reads the host's interfaces, addresses, routes and rules. `host_veth_ifindex` is the index of the
    /// programs' end of the host veth.
    pub(super) async fn read_host(&self, host_veth_ifindex: u32) -> Result<HostReading> {
        let (uplink, address) = self.uplink().await?;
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
        let mut links = AttachedLinks::new(&sources, &uplink);
        // In generic mode the XDP program would see the node's own packets, and take them for spoofed.
        if !uplink.ethernet || self.edge.xdp {
            links.uplinks.insert(HOST_VETH_PEER.to_owned());
            own_ifindex = self.links.host_veth_uplink().await?.ifindex;
            let of_uplink = interfaces.iter().filter(|w| w.ifindex == uplink.ifindex);
            let own: Vec<_> = of_uplink.map(|w| interface(own_ifindex, w.address, true)).collect();
            interfaces.extend(own);
        }
        let is_inward = own_ifindex != uplink.ifindex || uplink.ifname == HOST_VETH_PEER;
        interfaces.extend(TASKS_AT_HOST.map(|address| interface(host_veth_ifindex, address, true)));
        let (first_port, ports) = local_ports();
        let own = self.read_own_settings(&routes).await?;
        let mut free_gateways = self.core.read().gateways.clone();
        free_gateways.retain(|gateway| !is_routed(&routes.main, *gateway));
        let gateways = &free_gateways & &own.gateways;
        // A UDP server of the host answers tasks from its address on the default bridge.
        let bridge = self.core.read().bridge;
        let of_bridge = gateways.iter().filter(|gateway| gateway.contains(bridge.ip().into()));
        let of_uplink = interfaces.iter().filter(|w| w.ifindex == uplink.ifindex);
        let behind_gateways =
            of_bridge.map(IpNetwork::ip).chain(of_uplink.map(|w| w.address)).collect();
        let mut first = vec![host_veth_ifindex, own_ifindex, uplink.ifindex];
        let default_routes = routes.main.iter().filter(|((_, length), _)| *length == 0);
        first.extend(default_routes.clone().filter_map(|(_, link)| *link));
        let of_v4 = default_routes.filter(|((to, _), _)| to.is_ipv4());
        self.set_exits(of_v4.filter_map(|(_, link)| *link).collect());
        interfaces.sort_by_key(|w| !first.contains(&w.ifindex));
        let source = |RouteSource { ifindex, destination, address }| SourceEntry {
            ifindex,
            destination,
            address,
        };
        let ipsec = ipsec_destinations(&addresses).into_iter();
        let mtus = sources.iter().filter_map(|source| Some((source.ifindex, source.mtu?)));
        let masquerade = MasqueradeSettings {
            ipsec: ipsec.map(|(to, is_encrypted)| ((to.ip(), to.prefix()), is_encrypted)).collect(),
            host_veth_ifindex,
            inward_ifindex: is_inward.then_some(own_ifindex),
            first_port,
            ports,
            egress_interfaces: interfaces,
            mtus: mtus.chain([(uplink.ifindex, uplink.mtu)]).collect(),
            sources: routes.sources.into_iter().map(source).collect(),
            routes: routes.by_link,
            local: routes.local.into_iter().collect(),
            behind_gateways,
            forbids_link_local: self.edge.forbids_link_local,
            resolvers: self.edge.exempt_resolvers(),
            asks_firewall: false,
            asks_firewall_egress: false,
        };
        let addresses = self.host_addresses(&uplink).await?;
        Ok(HostReading {
            uplink,
            address,
            own_ifindex,
            addresses,
            masquerade,
            links,
            free_gateways,
            own,
        })
    }

    /// Attaches the XDP program to the uplink if it is enabled. Everything works without it, too.
    pub(super) fn attach_xdp(&self, uplink: &Uplink, address: IpAddr) -> Result<()> {
        if !self.edge.xdp || !uplink.ethernet {
            if self.edge.xdp {
                let cause = anyhow::anyhow!("it is not an Ethernet interface");
                let problem = crate::xdp::problem(&uplink.ifname, Err(cause));
                self.core.change(|state| state.handle_xdp_problem(problem));
            }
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
            has_generic_xdp: uplink.has_generic_xdp,
        };
        let attached = self.with_lb(|lb| lb.attach_xdp(&uplink));
        match &attached {
            Ok(place) => {
                tracing::debug!(uplink = uplink.ifname, ?place, "attached the XDP program")
            }
            Err(error) => tracing::error!(
                "cannot attach the XDP program to the uplink; continuing without it: {error:#}"
            ),
        }
        let problem = crate::xdp::problem(&uplink.ifname, attached);
        self.core.change(|state| state.handle_xdp_problem(problem));
        Ok(())
    }

    /// Why the XDP program does not run in the uplink's driver, although it is enabled.
    pub fn xdp_problem(&self) -> Option<shoal_model::XdpProblem> {
        self.core.read().xdp_problem.clone()
    }

    /// Extends the validity of the next hops that the XDP program uses for transport `direct`.
    pub(super) async fn confirm_next_hops(&self) {
        if !self.edge.xdp || !has_direct_services(&self.core.read().table) {
            return;
        }
        let (uplink, direct) = {
            let desired = self.core.read();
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
