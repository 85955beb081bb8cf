//! Two network namespaces joined by a veth pair. Dropping the value removes them.

use anyhow::Context as _;
use shoal_tests::{Node, Outcome};
use std::{
    net::{IpAddr, Ipv4Addr},
    process::{Command, id},
};

/// Kind of link.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Link {
    /// A default veth pair, which passes GSO packets unsegmented.
    Plain,
    /// A veth pair with frames of 9,000 bytes.
    Jumbo,
    /// All packets are segmented before they are sent, as with a network card without offloads.
    Cut,
}

impl Link {
    /// Returns the MTU of the tunnel device: the link's MTU without WireGuard's overhead over IPv6.
    pub(super) fn mtu(self) -> u32 {
        match self {
            Link::Plain | Link::Cut => 1_420,
            Link::Jumbo => 8_920,
        }
    }
}

pub(super) struct Wire {
    names: [String; 2],
    addresses: [IpAddr; 2],
    pub(super) link: Link,
}

impl Wire {
    pub(super) fn new(link: Link) -> anyhow::Result<Wire> {
        let addresses = [1, 2].map(|last| Ipv4Addr::new(192, 0, 2, last).into());
        let wire = Wire { names: namespace_names(), addresses, link };
        let [a, b] = &wire.names;
        ip(&format!("netns add {a}"))?;
        ip(&format!("netns add {b}"))?;
        ip(&format!("-n {a} link add eth0 type veth peer name eth0 netns {b}"))?;
        for end in 0..2 {
            let name = &wire.names[end];
            let address = wire.address(end);
            ip(&format!("-n {name} addr add {address}/24 dev eth0"))?;
            ip(&format!("-n {name} link set eth0 mtu {} up", link.mtu() + 80))?;
            if link == Link::Cut {
                let off = "tso off gso off tx-udp-segmentation off";
                wire.run(end, &format!("ethtool -K eth0 {off} gro on"))?;
            }
            ip(&format!("-n {name} link set lo up"))?;
        }
        Ok(wire)
    }

    /// Uses the namespaces and the link of two nodes, which outlive the value.
    pub(super) fn between(first: &Node, second: &Node) -> anyhow::Result<Wire> {
        let addresses = [first.addr(), second.addr()];
        let wire = Wire { names: namespace_names(), addresses, link: Link::Plain };
        for (name, node) in wire.names.iter().zip([first, second]) {
            ip(&format!("netns attach {name} {}", node.holder()))?;
        }
        Ok(wire)
    }

    pub(super) fn address(&self, end: usize) -> IpAddr {
        self.addresses[end]
    }

    /// Returns a command for a program at one end.
    pub(super) fn command(&self, end: usize, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.names[end], program]);
        command
    }

    /// Runs a command line at one end, which must succeed. Returns its output.
    pub(super) fn run(&self, end: usize, line: &str) -> anyhow::Result<String> {
        let mut words = line.split_whitespace();
        let mut command = self.command(end, words.next().context("an empty command line")?);
        Outcome::of(command.args(words))?.ok()
    }
}

fn namespace_names() -> [String; 2] {
    ["a", "b"].map(|end| format!("shoal-bench-{}-{end}", id()))
}

fn ip(line: &str) -> anyhow::Result<()> {
    Outcome::of(Command::new("ip").args(line.split_whitespace()))?.ok().map(drop)
}

impl Drop for Wire {
    fn drop(&mut self) {
        for name in &self.names {
            // After an error a namespace may remain. Its name shows its origin.
            let _ = ip(&format!("netns del {name}"));
        }
    }
}
