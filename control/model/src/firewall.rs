//! What a node reports of its host's firewall.
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use std::fmt;

/// What deserves attention between the host's firewall and the published ports.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FirewallHealth {
    /// The program with which the operator changes the firewall.
    pub program: FirewallProgram,
    /// Published ports that it closes to unknown clients.
    pub closed: Vec<PortRange>,
    /// Why it is not asked, unless the operator has chosen that.
    pub bypassed: Option<FirewallBypass>,
    /// Subnets to which the host encrypts by policies of IPsec. Containers are cut off from them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub behind_ipsec: Vec<IpNetwork>,
    /// Whether it keeps the host from sending by a default route, and containers go past it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub kill_switch_bypassed: bool,
    /// Why it cannot be asked about containers' outgoing connections, although it is to be.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub egress_error: Option<String>,
    /// The limit of the host's table of tracked connections, while that table is full.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_conntrack: Option<u64>,
}

/// Why connections to published ports do not meet the host's firewall.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FirewallBypass {
    /// The node was installed with an earlier version, and the operator has not chosen yet.
    NotChosen,
    /// The XDP program forwards those of services with transport `direct`.
    Direct,
    /// The kernel refuses Shoal's rules, with this error.
    Failed(String),
}

/// A program that manages a firewall.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FirewallProgram {
    /// ufw.
    Ufw,
    /// firewalld.
    Firewalld,
    /// Rules that are written by hand, or by another program.
    #[default]
    #[serde(other)]
    Other,
}

/// Consecutive ports of one protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct PortRange {
    /// Whether they are UDP's, not TCP's.
    pub udp: bool,
    /// The first one.
    pub first: u16,
    /// The last one.
    pub last: u16,
}

impl PortRange {
    fn protocol(self) -> &'static str {
        if self.udp { "udp" } else { "tcp" }
    }

    fn numbers(self, separator: char) -> String {
        let PortRange { first, last, .. } = self;
        if first == last { first.to_string() } else { format!("{first}{separator}{last}") }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.numbers('-'), self.protocol())
    }
}

impl FirewallProgram {
    /// The command that opens the ports, in backticks.
    pub fn command_to_open(self, ports: PortRange) -> String {
        let (protocol, listed, dashed) = (ports.protocol(), ports.numbers(':'), ports.numbers('-'));
        match self {
            FirewallProgram::Ufw => format!("`ufw allow {listed}/{protocol}`"),
            FirewallProgram::Firewalld => {
                format!("`firewall-cmd --permanent --add-port={ports} && firewall-cmd --reload`")
            }
            FirewallProgram::Other => format!(
                "`nft insert rule inet filter input {protocol} dport {dashed} accept` with your table \
                 and chain, or `iptables -I INPUT -p {protocol} --dport {listed} -j ACCEPT`"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_written_as_each_program_wants_it() {
        let range = PortRange { udp: true, first: 10_000, last: 20_000 };
        for (program, expected) in [
            (FirewallProgram::Ufw, "`ufw allow 10000:20000/udp`"),
            (FirewallProgram::Firewalld, "--add-port=10000-20000/udp &&"),
            (FirewallProgram::Other, "udp dport 10000-20000 accept`"),
            (FirewallProgram::Other, "-p udp --dport 10000:20000 -j ACCEPT`"),
        ] {
            let command = program.command_to_open(range);
            assert!(command.contains(expected), "{command}");
        }
    }
}
