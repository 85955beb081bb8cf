//! What the kernel reports.
use ipnetwork::IpNetwork;
use shoal_lb::{MasqueradeSettings, Survey};
use shoal_links::{HOST_VETH, HOST_VETH_PEER, InterfaceAddress, LinkState, RuleSet, Uplink};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// The result of [`super::Command::Read`].
#[derive(Clone, Debug)]
pub(crate) struct Reading {
    /// `None` if it was not requested, or the host veth is missing.
    pub(crate) host: Option<HostReading>,
    pub(crate) inventory: Inventory,
}

/// The host's addresses, routes and firewall rules. Reading them is expensive, and the kernel gives
/// notice of each change.
#[derive(Clone, Debug)]
pub(crate) struct HostReading {
    pub(crate) uplink: Uplink,
    /// The node's address on the uplink.
    pub(crate) address: IpAddr,
    /// Index of the link on which packets from this node to its own published ports arrive.
    pub(crate) own_ifindex: u32,
    /// The host's own addresses, on which published ports answer.
    pub(crate) addresses: Vec<IpAddr>,
    /// The node's state decides whether the programs ask the firewall.
    pub(crate) masquerade: MasqueradeSettings,
    pub(crate) links: AttachedLinks,
    /// The gateways of this node's own networks, without those whose subnets the host's other routes
    /// lead to. Containers on such a network reach the host by masquerading.
    pub(crate) free_gateways: BTreeSet<IpNetwork>,
    pub(crate) own: OwnSettings,
}

/// The addresses, routes and rules that are Shoal's.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnSettings {
    /// The addresses on the host's end of the host veth.
    pub(crate) gateways: BTreeSet<IpNetwork>,
    /// The destinations of the routes by that end.
    pub(crate) routes: BTreeSet<IpNetwork>,
    /// Whether that end has all its next hops, with their routes.
    pub(crate) has_next_hops: bool,
    /// Whether that end can have IPv6.
    pub(crate) has_ipv6: bool,
    pub(crate) overlay_addresses: BTreeSet<IpAddr>,
    /// The indexes of the links by which the main table's default routes lead.
    pub(crate) default_links: BTreeSet<u32>,
    /// The sets that have any rule, and whether each is complete.
    pub(crate) rules: BTreeMap<RuleSet, bool>,
}

/// The objects that are cheap to read. Of some, the kernel gives no notice.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inventory {
    /// The links that matter to the node, by name.
    pub(crate) links: BTreeMap<String, LinkState>,
    pub(crate) balancer: Survey,
    pub(crate) is_loopback_open: bool,
    /// The first of the ports that the host gives its own sockets, and their number.
    pub(crate) local_ports: (u16, u16),
    /// IDs of the containers whose record exists.
    pub(crate) records: BTreeSet<String>,
    pub(crate) has_check_results: bool,
}

/// Names of the host's links to which programs are attached.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct AttachedLinks {
    /// The Ethernet links with an address or a route: VLANs, bonds and bridges, too.
    pub(crate) uplinks: BTreeSet<String>,
    /// The host veth, and the links without Ethernet headers.
    pub(crate) others: BTreeSet<String>,
}

impl AttachedLinks {
    /// `sources` are the host's addresses. The uplink may be without one, since a routed host has
    /// its address on the loopback device.
    pub(crate) fn new(sources: &[InterfaceAddress], uplink: &Uplink) -> AttachedLinks {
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
    pub(super) fn outer(&self) -> impl Iterator<Item = &String> {
        let all = self.uplinks.union(&self.others);
        all.filter(|name| ![HOST_VETH, HOST_VETH_PEER].contains(&name.as_str()))
    }
}
