//! What networks and their endpoints have because of plugins. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};
use serde::{Deserialize, Serialize};

use crate::networks::{NetworkDefinition, PortBinding};

/// Docker's IPAM driver that assigns nothing, so that the network's driver does.
pub(crate) const NULL_IPAM: &str = "null";
/// The subnets of a network with [`NULL_IPAM`], and of one whose IPAM plugin is still to choose them.
pub(crate) const NO_SUBNET: Ipv4Network =
    Ipv4Network::new_checked(Ipv4Addr::UNSPECIFIED, 0).expect("0 is the length of a prefix");
pub(crate) const NO_SUBNET6: Ipv6Network =
    Ipv6Network::new_checked(Ipv6Addr::UNSPECIFIED, 0).expect("0 is the length of a prefix");

/// The plugins of a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PluginSettings {
    /// Name of the network driver, if that is a plugin.
    pub driver: Option<String>,
    /// Name of the IPAM driver, if that is a plugin or `null`.
    pub ipam: Option<String>,
    /// Options for the IPAM plugin (`--ipam-opt`).
    pub ipam_options: BTreeMap<String, String>,
    /// Whether no address is set apart for a gateway, of IPv4 and of IPv6.
    pub without_gateway: [bool; 2],
}

impl PluginSettings {
    /// Whether the network has no plugin.
    pub fn is_empty(&self) -> bool {
        self.driver.is_none() && self.ipam.is_none()
    }

    /// Name of the IPAM driver, if that is a plugin.
    pub(crate) fn ipam_plugin(&self) -> Option<&str> {
        self.ipam.as_deref().filter(|name| *name != NULL_IPAM)
    }
}

impl NetworkDefinition {
    /// Name of its driver, which may be a plugin.
    pub fn driver_name(&self) -> &str {
        self.plugins.driver.as_deref().unwrap_or(self.driver.name())
    }

    /// Its IPv4 subnet, and its IPv6 subnet if it has one.
    pub(crate) fn subnets(&self) -> impl Iterator<Item = IpNetwork> + use<> {
        [self.subnet.into()].into_iter().chain(self.subnet6.map(IpNetwork::V6))
    }
}

/// What a container has for the plugin that drives one of its networks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointOptions {
    /// Driver options of the attachment (`--driver-opt`).
    pub driver: BTreeMap<String, String>,
    /// Exposed ports: IP protocol and number.
    pub exposed: Vec<(u8, u16)>,
    /// Ports to publish, each with the last number of the range that it may be published at.
    pub published: Vec<(PortBinding, u16)>,
    /// The plugin's answer. The data plane sets it.
    pub joined: Option<Joined>,
}

/// The interface that a plugin has made for a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// Id of the endpoint.
    pub(crate) endpoint: String,
    /// Its name on the host.
    pub(crate) host_ifname: String,
    /// What its name in the container begins with.
    pub(crate) prefix: String,
    /// The MAC address that it is to get. Default: the one that it has.
    pub(crate) mac: Option<[u8; 6]>,
    /// The gateways of IPv4 and of IPv6.
    pub(crate) gateways: [Option<IpAddr>; 2],
    /// Further destinations, each with its next hop unless it is on the link.
    pub(crate) routes: Vec<(IpNetwork, Option<IpAddr>)>,
}
