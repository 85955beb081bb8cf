//! The operator's settings for the edge between containers and the host's network.
use shoal_model::{FirewallBypass, FirewallHealth};
use shoal_net::host_resolvers;
use std::net::IpAddr;

/// Settings for packets that enter or leave the cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct EdgeConfig {
    /// Whether to attach an XDP program to the uplink.
    pub xdp: bool,
    /// Whether the host's firewall decides about connections to published ports.
    pub firewall: HostFirewall,
    /// Whether it decides about containers' outgoing flows. `None`: no, and a kill switch is reported.
    pub firewall_egress: Option<bool>,
    /// Whether containers are kept from link-local addresses, such as a cloud's metadata service.
    pub forbids_link_local: bool,
}

impl EdgeConfig {
    /// Reads the resolvers that containers may query although their addresses are forbidden.
    pub(crate) fn exempt_resolvers(self) -> Vec<IpAddr> {
        if self.forbids_link_local { host_resolvers() } else { Vec::new() }
    }
}

/// Whether connections to published ports meet the host's firewall.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum HostFirewall {
    /// They do.
    On,
    /// They do not.
    #[default]
    Off,
    /// They do not, as with the earlier version that this node was installed with.
    NotChosen,
}

impl HostFirewall {
    /// What there is to report of this setting alone.
    pub(crate) fn health(self) -> FirewallHealth {
        let bypassed = (self == HostFirewall::NotChosen).then_some(FirewallBypass::NotChosen);
        FirewallHealth { bypassed, ..FirewallHealth::default() }
    }
}
