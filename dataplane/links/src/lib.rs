//! Links, routes, neighbours and network namespaces, through netlink.
//!
//! A container has a network namespace of its own ([`NetNs`]) and one veth pair
//! ([`Links::attach_veth`]). Besides, it may have interfaces on those of the host
//! ([`Links::attach_child`]). [`Links`] uses netlink in the namespace in which it was created. It
//! has one tokio task, which serves its socket and ends when the last clone of the handle is
//! dropped.
//!
//! This crate deliberately enables no forwarding on the host's own links, and does not change their
//! `rp_filter`. Neither is needed, because the host's IP stack forwards no packets of containers.
//! The programs on the veths, on the overlay device and on the uplink redirect them. A redirect
//! uses the host's routes and neighbours only for output. The few settings that this crate changes
//! are listed in [`sysctl`]. The only routes that it adds on the host are those of the host veth.
mod announce;
mod children;
mod description;
mod device;
mod egress;
mod error;
mod ethtool;
mod events;
mod firewall;
mod floating;
mod gateways;
mod guest;
mod hops;
mod host;
mod ipsec;
mod lent;
mod links;
mod listener;
mod lookups;
mod messages;
mod neighbours;
mod netns;
mod offload;
mod packet_address;
mod reached;
mod routes;
mod sockets;
pub mod sysctl;
mod veth;
mod vxlan;

pub use announce::announce;
pub use children::{ChildKind, ChildSpec, IpVlanMode, MacVlanMode, child_mac};
pub use egress::{
    HOST_VETH, HOST_VETH_ADDRESSES, HOST_VETH_MTU, HOST_VETH_PEER, InterfaceAddress, TASKS_AT_HOST,
    local_ports,
};
pub use error::LinksError;
pub use events::{Events, LinkDamage};
pub use firewall::{
    EgressRule, PriorityTag, RuleSet, firewall_rules, set_egress_rule, set_firewall_rules,
    set_precedence_over_nat,
};
pub use floating::{AddressLifetime, Lan};
pub use hops::NextHop;
pub use host::{AdvertiseError, HostAddress, Uplink, choose_advertise_address, is_global_unicast};
pub use ipsec::ipsec_destinations;
pub use lent::LentSpec;
pub use links::Links;
pub use lookups::{LinkState, Lookups};
pub use neighbours::{AddressWatch, Heard};
pub use netns::{NetNs, namespaces};
pub use offload::turn_off_lro;
pub use packet_address::packet_address;
pub use routes::{HostRoute, HostRoutes, RouteSource, Routes, is_routed, route_of_host, route_to};
pub use sockets::{
    Connected, Established, Listener, RecentSocket, Transport, connecting, destroy_sockets,
    established, listeners, visit_recent_sockets,
};
pub use sysctl::has_ipv6;
pub use veth::{
    Attachment, MAX_NETWORKS, MtuChange, Reach, VETH_PREFIX, Veth, VethSpec, host_ifname, veth_mac,
};
