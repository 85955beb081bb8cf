//! The list of what Shoal owns in a host's kernel and run directory, and how a reading differs from it.
//! A first start, an upgrade and a repair all work off these differences.
//!
//! The helper processes own their sockets and locks. A container owns its end of the veth pair, with
//! its addresses and routes, so nothing in a container's namespace is listed.
use super::{HostReading, Inventory, NodeState, OwnSettings};
use crate::{
    HostFirewall,
    plane::{CONTROL_VETH, OVERLAY, PLAIN_DEVICE},
    tables::LocalEndpoint,
};
use ipnetwork::IpNetwork;
use shoal_common::{repairs::Repaired, short_id};
use shoal_lb::{HOST_VETH_MACS, Post, Role};
use shoal_links::{
    HOST_VETH, HOST_VETH_MTU, HOST_VETH_PEER, LinkState, RuleSet, VETH_PREFIX, is_global_unicast,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
};

/// Shoal's interfaces, without those of containers.
const OWN_LINKS: [&str; 5] = [OVERLAY, HOST_VETH, HOST_VETH_PEER, CONTROL_VETH, PLAIN_DEVICE];
const LOOPBACK: &str = "lo";
/// The interface that a host has while it is in a swarm of Docker's.
const DOCKER_SWARM_BRIDGE: &str = "docker_gwbridge";

/// Something that Shoal owns. An object with another index or MTU is another object, so setting up a
/// new interface never counts as a repair.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Object {
    /// The pins of all programs, maps and links.
    Pins,
    /// The settings of the loopback device, and that it is up. New connections to published ports pass it.
    Loopback,
    /// Both ends of the host veth.
    HostVeth,
    /// The neighbours and routes by which the host answers containers.
    NextHops,
    /// The host's address on one of its own networks, with the route to that network.
    Gateway(IpNetwork),
    /// That no default route of the host leads into one of Shoal's interfaces. A DHCP client that
    /// takes a veth for a network card adds one, and cuts the host and its containers off.
    DefaultRoutes,
    Rules(RuleSet),
    /// The programs at the containers' control group.
    SocketPrograms,
    Programs {
        post: Post,
        ifindex: u32,
    },
    /// The settings that `shoal net` gave its device with the last table.
    Overlay {
        ifindex: u32,
        settings: OverlaySettings,
    },
    /// The existence of the veth for calls between nodes, and that it is up.
    ControlVeth,
    /// The existence of a container's veth pair.
    Veth {
        container: String,
    },
    /// The host's end of that pair.
    VethEnd {
        container: String,
        ifindex: u32,
        mtu: u32,
    },
    Record {
        container: String,
    },
    /// The file with the results of readiness checks.
    CheckResults,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct OverlaySettings {
    pub(crate) mtu: u32,
    pub(crate) address: Option<IpAddr>,
}

/// How an object differs from what it should be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flaw {
    Missing,
    Down,
    OtherMtu,
    OtherMac,
    NoAddress,
    NoRoute,
    Misled,
    Changed,
    /// It exists, and the node no longer needs it.
    Surplus,
}

impl Flaw {
    pub(crate) fn cause(self) -> &'static str {
        match self {
            Flaw::Missing => "removed",
            Flaw::Down => "set down",
            Flaw::OtherMtu => "MTU changed",
            Flaw::OtherMac => "MAC address changed",
            Flaw::NoAddress => "address removed",
            Flaw::NoRoute => "route removed",
            Flaw::Misled => "another one led into an interface of Shoal's",
            Flaw::Changed => "changed",
            Flaw::Surplus => "no longer needed",
        }
    }
}

impl Object {
    pub(crate) fn kind(&self) -> Repaired {
        match self {
            Object::Pins => Repaired::Pin,
            Object::NextHops | Object::DefaultRoutes => Repaired::Route,
            Object::Gateway(_) => Repaired::Address,
            Object::Rules(_) => Repaired::Rule,
            Object::SocketPrograms | Object::Programs { .. } => Repaired::Attachment,
            Object::Record { .. } | Object::CheckResults => Repaired::File,
            Object::Loopback
            | Object::HostVeth
            | Object::Overlay { .. }
            | Object::ControlVeth
            | Object::Veth { .. }
            | Object::VethEnd { .. } => Repaired::Link,
        }
    }

    /// Whether a node that could never set it up must not report its tables as applied.
    pub(super) fn is_essential(&self) -> bool {
        match self {
            Object::Loopback | Object::HostVeth | Object::NextHops => true,
            Object::Programs { post, .. } => is_of_host(post.role),
            _ => false,
        }
    }

    /// Whether the container has no network without it.
    pub(super) fn connects(&self, id: &str, endpoint: &LocalEndpoint) -> bool {
        match self {
            Object::Veth { container } | Object::VethEnd { container, .. } => container == id,
            Object::Programs { post, .. } => post.ifname == endpoint.host_ifname,
            _ => false,
        }
    }

    /// Whether it was complete when its container's record was written.
    pub(super) fn is_of_container(&self) -> bool {
        match self {
            Object::Veth { .. } | Object::VethEnd { .. } | Object::Record { .. } => true,
            Object::Programs { post, .. } => post.role == Role::Container,
            _ => false,
        }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Object::Pins => write!(f, "the pinned BPF programs and maps"),
            Object::Loopback => write!(f, "the settings of the interface {LOOPBACK}"),
            Object::HostVeth => write!(f, "the interface {HOST_VETH_PEER}"),
            Object::NextHops => write!(f, "the routes to containers on {HOST_VETH_PEER}"),
            Object::Gateway(gateway) => write!(f, "the address {gateway} on {HOST_VETH_PEER}"),
            Object::DefaultRoutes => write!(f, "the host's default route"),
            Object::Rules(RuleSet::PublishedPorts) => write!(f, "the nftables rules for ports"),
            Object::Rules(RuleSet::Precedence) => write!(f, "the nftables rule beside Docker"),
            Object::Rules(RuleSet::Egress) => write!(f, "the nftables rules for egress"),
            Object::SocketPrograms => write!(f, "the BPF programs on the containers' cgroup"),
            Object::Programs { post, .. } => write!(f, "the BPF programs on {}", post.ifname),
            Object::Overlay { .. } => write!(f, "the interface {OVERLAY}"),
            Object::ControlVeth => write!(f, "the interface {CONTROL_VETH}"),
            Object::Veth { container } | Object::VethEnd { container, .. } => {
                let ifname = shoal_links::host_ifname(container);
                write!(f, "the interface {ifname} of {}", short_id(container))
            }
            Object::Record { container } => {
                write!(f, "the network record of {} in the run directory", short_id(container))
            }
            Object::CheckResults => write!(f, "the readiness results in the run directory"),
        }
    }
}

/// An object, and what is wrong with it.
pub(super) struct Compared {
    pub(super) object: Object,
    pub(super) flaw: Option<Flaw>,
}

/// The objects in the order in which they are set up.
struct List<'a> {
    inventory: &'a Inventory,
    all: Vec<Compared>,
}

impl List<'_> {
    fn add(&mut self, object: Object, flaw: Option<Flaw>) {
        self.all.push(Compared { object, flaw });
    }

    fn require(&mut self, object: Object, is_present: bool) {
        self.add(object, (!is_present).then_some(Flaw::Missing));
    }

    /// Adds the programs of an interface, if that exists. Returns whether they are attached.
    fn add_programs(&mut self, role: Role, ifname: &str) -> bool {
        let Some(link) = self.inventory.links.get(ifname) else { return false };
        let post = Post { role, ifname: ifname.to_owned() };
        let is_attached = self.inventory.balancer.posts.get(&post) == Some(&true);
        self.require(Object::Programs { post, ifindex: link.ifindex }, is_attached);
        is_attached
    }
}

/// Whether the executor alone attaches the programs of this role. The others are first attached
/// together with their interface.
fn is_of_host(role: Role) -> bool {
    !matches!(role, Role::Plain | Role::Control | Role::Container)
}

fn link_flaw(link: Option<&LinkState>, mtu: u32) -> Option<Flaw> {
    match link {
        None => Some(Flaw::Missing),
        Some(link) if !link.is_up => Some(Flaw::Down),
        Some(link) if link.mtu != mtu => Some(Flaw::OtherMtu),
        Some(_) => None,
    }
}

impl NodeState {
    /// The names of the links that an inventory must look up.
    pub(crate) fn link_names(&self, newer: Option<&HostReading>) -> BTreeSet<String> {
        let mut names = BTreeSet::from(OWN_LINKS.map(str::to_owned));
        names.extend([LOOPBACK, DOCKER_SWARM_BRIDGE].map(str::to_owned));
        if let Some(host) = newer.or(self.agenda.host.as_ref()) {
            names.extend(host.links.uplinks.union(&host.links.others).cloned());
        }
        names.extend(self.local.values().map(|endpoint| endpoint.host_ifname.clone()));
        names
    }

    /// The indexes of the links that are complete, by name. An interface that is made or replaced
    /// during a reading is left to the next one.
    pub(super) fn complete_links(&self) -> BTreeMap<String, u32> {
        let running = self.local.values().filter(|endpoint| endpoint.serving);
        let mut links =
            BTreeMap::from_iter(running.map(|own| (own.host_ifname.clone(), own.ifindex)));
        if self.node.control_ifindex != 0 {
            links.insert(CONTROL_VETH.to_owned(), self.node.control_ifindex);
        }
        links.extend(self.plain_ifindex.map(|ifindex| (PLAIN_DEVICE.to_owned(), ifindex)));
        links
    }

    /// Compares each owned object with the kernel, and adds the surplus ones.
    pub(super) fn compare(&self, inventory: &Inventory) -> Vec<Compared> {
        let mut list = List { inventory, all: Vec::new() };
        list.require(Object::Pins, !inventory.balancer.lacks_pins);
        let is_loopback_down = inventory.links.get(LOOPBACK).is_some_and(|link| !link.is_up);
        let is_changed = (!inventory.is_loopback_open).then_some(Flaw::Changed);
        list.add(Object::Loopback, is_loopback_down.then_some(Flaw::Down).or(is_changed));
        list.require(Object::SocketPrograms, !inventory.balancer.lacks_socket_programs);
        let mut ends = [HOST_VETH_PEER, HOST_VETH].into_iter().zip(HOST_VETH_MACS);
        let host_veth = ends.find_map(|(ifname, mac)| {
            let end = inventory.links.get(ifname);
            // The programs write these addresses into their packets for the host.
            let has_other_mac = end.is_some_and(|end| end.mac != Some(mac));
            link_flaw(end, HOST_VETH_MTU).or(has_other_mac.then_some(Flaw::OtherMac))
        });
        list.add(Object::HostVeth, host_veth);
        if let Some(host) = &self.agenda.host {
            if host_veth.is_none() {
                add_addresses(&mut list, host);
            }
            add_default_routes(&mut list, &host.own);
            self.add_rules(&mut list, &host.own);
            add_host_programs(&mut list, host);
            self.add_overlay(&mut list, &host.own);
        }
        self.add_own_links(&mut list);
        if self.checks.has_results() {
            list.require(Object::CheckResults, inventory.has_check_results);
        }
        list.all
    }

    /// Whether the operator has chosen the rules.
    pub(super) fn wants_rules(&self, set: RuleSet) -> bool {
        match set {
            RuleSet::PublishedPorts | RuleSet::Precedence => self.edge.firewall == HostFirewall::On,
            RuleSet::Egress => self.edge.firewall_egress == Some(true),
        }
    }

    fn add_rules(&self, list: &mut List<'_>, own: &OwnSettings) {
        for set in RuleSet::ALL {
            // While a swarm of Docker's moves here, both publish the same ports, and Shoal's must win.
            let is_needed = set != RuleSet::Precedence
                || list.inventory.links.contains_key(DOCKER_SWARM_BRIDGE)
                    && self.rule_error(RuleSet::PublishedPorts).is_none();
            let is_wanted = self.wants_rules(set) && is_needed;
            match own.rules.get(&set) {
                present if is_wanted => list.require(Object::Rules(set), present == Some(&true)),
                Some(_) => list.add(Object::Rules(set), Some(Flaw::Surplus)),
                None => {}
            }
        }
    }

    fn add_overlay(&self, list: &mut List<'_>, own: &OwnSettings) {
        let link = list.inventory.links.get(OVERLAY);
        // Without its device `shoal net` ends, and the next process sets up another.
        let link = link.filter(|link| link.ifindex == self.net.ifindex);
        let Some((link, settings)) = link.zip(self.agenda.overlay) else { return };
        let has_address = settings.address.is_none_or(|ip| own.overlay_addresses.contains(&ip));
        let flaw =
            link_flaw(Some(link), settings.mtu).or((!has_address).then_some(Flaw::NoAddress));
        list.add(Object::Overlay { ifindex: link.ifindex, settings }, flaw);
    }

    fn add_own_links(&self, list: &mut List<'_>) {
        let links = &list.inventory.links;
        let was_read = |ifname: &str, ifindex| self.agenda.links_read.get(ifname) == Some(&ifindex);
        if was_read(CONTROL_VETH, self.node.control_ifindex) {
            let link = links.get(CONTROL_VETH);
            let flaw = link_flaw(link, link.map_or(0, |link| link.mtu));
            list.add(Object::ControlVeth, flaw);
            if flaw.is_none() {
                list.add_programs(Role::Control, CONTROL_VETH);
            }
        }
        // The task that probes the plain paths replaces their device.
        if self.plain_ifindex.is_some_and(|ifindex| was_read(PLAIN_DEVICE, ifindex)) {
            list.add_programs(Role::Plain, PLAIN_DEVICE);
        }
        for (id, endpoint) in &self.local {
            let LocalEndpoint { host_ifname, ifindex, mtu, serving, .. } = endpoint;
            if !serving || !was_read(host_ifname, *ifindex) {
                continue;
            }
            list.require(
                Object::Record { container: id.clone() },
                list.inventory.records.contains(id),
            );
            let link = links.get(host_ifname).filter(|link| link.ifindex == *ifindex);
            list.require(Object::Veth { container: id.clone() }, link.is_some());
            // Without its programs the veth must not come up: the host would get the container's packets.
            if link.is_some() && list.add_programs(Role::Container, host_ifname) && *mtu != 0 {
                let end = Object::VethEnd { container: id.clone(), ifindex: *ifindex, mtu: *mtu };
                list.add(end, link_flaw(link, *mtu));
            }
        }
    }
}

/// Whether no route to the outside can lead by the interface with this name.
pub(crate) fn is_own_link(ifname: &str) -> bool {
    ifname.starts_with(VETH_PREFIX) || OWN_LINKS.contains(&ifname)
}

fn add_default_routes(list: &mut List<'_>, own: &OwnSettings) {
    let mut links = list.inventory.links.iter();
    let is_misled = links
        .any(|(ifname, link)| is_own_link(ifname) && own.default_links.contains(&link.ifindex));
    list.add(Object::DefaultRoutes, is_misled.then_some(Flaw::Misled));
}

fn add_addresses(list: &mut List<'_>, host: &HostReading) {
    let own = &host.own;
    // A new gateway may have the subnet of an old one. Link-local addresses may be another program's.
    for old in own.gateways.difference(&host.free_gateways) {
        if is_global_unicast(old.ip()) {
            list.add(Object::Gateway(*old), Some(Flaw::Surplus));
        }
    }
    list.require(Object::NextHops, own.has_next_hops);
    for gateway in host.free_gateways.iter().filter(|gateway| gateway.is_ipv4() || own.has_ipv6) {
        let is_its_subnet = |route: &IpNetwork| {
            route.network() == gateway.network() && route.prefix() == gateway.prefix()
        };
        let flaw = if own.gateways.contains(gateway) {
            (!own.routes.iter().any(is_its_subnet)).then_some(Flaw::NoRoute)
        } else {
            Some(Flaw::Missing)
        };
        list.add(Object::Gateway(*gateway), flaw);
    }
}

fn add_host_programs(list: &mut List<'_>, host: &HostReading) {
    let mut wanted = vec![Post { role: Role::Overlay, ifname: OVERLAY.to_owned() }];
    let mut want = |role, ifname: &str| wanted.push(Post { role, ifname: ifname.to_owned() });
    host.links.outer().for_each(|ifname| want(Role::Outgoing, ifname));
    host.links.uplinks.iter().for_each(|ifname| want(Role::Uplink, ifname));
    host.links.others.iter().for_each(|ifname| want(Role::OtherExit, ifname));
    want(Role::Loopback, LOOPBACK);
    for post in &wanted {
        list.add_programs(post.role, &post.ifname);
    }
    // These come after the wanted ones, because a renamed interface is among both.
    for post in list.inventory.balancer.posts.keys().filter(|post| is_of_host(post.role)) {
        let is_gone = !list.inventory.links.contains_key(&post.ifname);
        if is_gone || !wanted.contains(post) {
            list.add(Object::Programs { post: post.clone(), ifindex: 0 }, Some(Flaw::Surplus));
        }
    }
}
