//! The host's firewall: finds the published ports that it closes.
use super::{HostFirewall, Plane};
use crate::ports::{answers_at, on_node};
use crate::{direct::direct, state::ProbedPorts, tables::NodeLinks};
use ipnetwork::IpNetwork;
use shoal_lb::{
    firewall_tags::{ASKED, TAGGED},
    model::Probe,
    probe_firewall,
};
use shoal_links::{PriorityTag, RuleSet};
use shoal_model::{FirewallBypass, FirewallHealth, FirewallProgram, NodeHealth, PortRange};
use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
    time::Instant,
};

pub(super) const TAG: PriorityTag = PriorityTag { mask: TAGGED, value: ASKED };
/// A client that no rule admits by its address (RFC 5737, RFC 3849).
pub(super) const UNKNOWN_V4: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 83);
pub(super) const UNKNOWN_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0x5368, 0, 0, 0, 0, 1);
pub(super) const CLIENT_PORT: u16 = 53_680;
/// Ranges of ports that are probed, each by its first port.
const MAX_PROBES: usize = 64;

impl Plane {
    /// Makes the next [`Plane::firewall_health`] probe the ports again.
    pub(super) fn forget_probes(&self) {
        self.core.change(|state| state.firewall.handle_changed_rules());
    }

    /// Blocks for 200 ms when it finds a port closed.
    pub fn firewall_health(&self) -> FirewallHealth {
        let edge = self.core.read().node.masquerade.clone().unwrap_or_default();
        let encrypted = edge.ipsec.into_iter().filter(|(_, is_encrypted)| *is_encrypted);
        let subnets = encrypted.filter_map(|((to, length), _)| IpNetwork::new(to, length).ok());
        let behind_ipsec = subnets.take(NodeHealth::MAX_ENTRIES).collect();
        let egress_error = self.core.read().rule_error(RuleSet::Egress);
        let kill_switch_bypassed = self.bypasses_kill_switch();
        FirewallHealth {
            behind_ipsec,
            kill_switch_bypassed,
            egress_error,
            full_conntrack: super::conntrack::limit_if_full(),
            ..self.health_of_ports()
        }
    }

    fn health_of_ports(&self) -> FirewallHealth {
        if let Some(error) = self.core.read().rule_error(RuleSet::PublishedPorts) {
            return FirewallHealth {
                bypassed: Some(FirewallBypass::Failed(error)),
                ..FirewallHealth::default()
            };
        }
        if self.edge.firewall != HostFirewall::On {
            return self.edge.firewall.health();
        }
        let is_direct = self.edge.xdp && !direct(&self.core.read().table).ports.is_empty();
        let closed = self.closed_ports();
        let program = if closed.is_empty() { FirewallProgram::Other } else { program() };
        let bypassed = is_direct.then_some(FirewallBypass::Direct);
        FirewallHealth { program, closed, bypassed, ..FirewallHealth::default() }
    }

    fn closed_ports(&self) -> Vec<PortRange> {
        let (node, address, published) = {
            let desired = self.core.read();
            // Before the first table the programs may be missing, and no probe would come back.
            let is_ready = desired.completed > 0 && !desired.has_lost_address();
            let Some(address) = desired.uplink_address.filter(|_| is_ready) else {
                return Vec::new();
            };
            let of_mesh = desired.table.services.iter().flat_map(|service| &service.ports);
            let bound = desired.table.services.iter().flat_map(|service| &service.options.bound);
            let bound = bound.filter(|bound| {
                on_node(&bound.addresses, &[address]).iter().any(|at| answers_at(*at, address))
            });
            let of_mesh = of_mesh.chain(bound.flat_map(|bound| &bound.ports));
            let own =
                desired.local.values().filter(|local| local.serving).flat_map(|local| &local.ports);
            let own = own
                .filter(|port| port.host_ip.is_none_or(|ip| ip.is_unspecified() || ip == address));
            let all = of_mesh.map(|port| (port.protocol, port.published));
            let all = all.chain(own.map(|port| (port.protocol, port.published)));
            (desired.node.clone(), address, ranges(all))
        };
        let last = self.core.read().firewall.ports.clone();
        if let Some(last) = last
            && last.holds_for(&published, has_legacy_tables, Instant::now())
        {
            return last.closed;
        }
        let unknown: IpAddr = if address.is_ipv4() { UNKNOWN_V4.into() } else { UNKNOWN_V6.into() };
        let probe = |ports: &PortRange| {
            let (client, server) = ((unknown, CLIENT_PORT).into(), (address, ports.first).into());
            first_packet(ports.udp, [client, server])
        };
        let began = self.core.read().firewall.epoch;
        let admitted = admits(&node, &Vec::from_iter(published.iter().map(probe)));
        let closed = published.iter().zip(admitted).filter(|(_, is_admitted)| !is_admitted);
        let closed: Vec<_> =
            closed.map(|(ports, _)| *ports).take(NodeHealth::MAX_ENTRIES).collect();
        let probed = ProbedPorts { at: Instant::now(), published, closed: closed.clone() };
        self.core.change(|state| state.firewall.handle_ports(began, probed));
        closed
    }
}

/// If the firewall does not admit a connection between these ends, the command that opens the port.
pub(super) fn refusal(node: &NodeLinks, udp: bool, ends: [SocketAddr; 2]) -> Option<String> {
    let port = PortRange { udp, first: ends[1].port(), last: ends[1].port() };
    let is_refused = admits(node, &[first_packet(udp, ends)]) == [false];
    is_refused.then(|| program().command_to_open(port))
}

fn first_packet(udp: bool, [client, server]: [SocketAddr; 2]) -> Probe {
    if udp { Probe::Udp(client, server) } else { Probe::TcpSyn(client, server) }
}

/// Whether the firewall admits each packet on the uplink. Empty if that cannot be found out.
fn admits(node: &NodeLinks, probes: &[Probe]) -> Vec<bool> {
    if probes.is_empty() || !node.masquerade.as_ref().is_some_and(|edge| edge.asks_firewall) {
        return Vec::new();
    }
    probe_firewall(node.outer_ifindex, probes).unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot probe the firewall");
        Vec::new()
    })
}

/// The first [`MAX_PROBES`] runs of consecutive ports. Takes protocols and numbers.
fn ranges(ports: impl Iterator<Item = (u8, u16)>) -> Vec<PortRange> {
    const UDP: u8 = 17;
    let mut ranges: Vec<PortRange> = Vec::new();
    for (udp, port) in BTreeSet::from_iter(ports.map(|(protocol, port)| (protocol == UDP, port))) {
        match ranges.last_mut() {
            Some(range) if range.udp == udp && range.last + 1 == port => range.last = port,
            _ => ranges.push(PortRange { udp, first: port, last: port }),
        }
    }
    // Neighbours may belong to different services, each with a rule of its own.
    let singly = |range: PortRange| {
        let is_short = range.last - range.first < 8;
        let each = (range.first..=range.last).map(move |port| PortRange {
            first: port,
            last: port,
            ..range
        });
        if is_short { each.collect() } else { vec![range] }
    };
    ranges.into_iter().flat_map(singly).take(MAX_PROBES).collect()
}

pub(super) fn program() -> FirewallProgram {
    let ufw = fs::read_to_string("/etc/ufw/ufw.conf").unwrap_or_default();
    if ufw.lines().any(|line| line.trim().replace('"', "").eq_ignore_ascii_case("ENABLED=yes")) {
        FirewallProgram::Ufw
    } else if Path::new("/run/firewalld").exists() {
        FirewallProgram::Firewalld
    } else {
        FirewallProgram::Other
    }
}

fn has_legacy_tables() -> bool {
    let lists = ["/proc/net/ip_tables_names", "/proc/net/ip6_tables_names"];
    lists.iter().any(|list| fs::read(list).is_ok_and(|names| !names.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_range_is_probed_once_and_neighbours_each() {
        let ports = [(6, 81), (6, 80), (6, 65_535), (17, 80)].into_iter();
        let found = ranges(ports.chain((10_000..=20_000).map(|port| (17, port))));
        let found: Vec<String> = found.iter().map(PortRange::to_string).collect();
        assert_eq!(found, ["80/tcp", "81/tcp", "65535/tcp", "80/udp", "10000-20000/udp"]);
    }
}
