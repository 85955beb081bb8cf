//! Drops packets at the nodes' switch. Its ports have the names of their nodes.

use crate::lab::sh;
use anyhow::ensure;
use shoal_tests::{Cluster, Host};

/// The switch is also the nodes' router. Packets from and to the outside pass the last two hooks.
const HOOKS: [&str; 3] = ["forward", "input", "output"];

pub(crate) struct Switch<'a>(&'a Host);

impl<'a> Switch<'a> {
    pub(crate) fn of(cluster: &'a Cluster) -> Self {
        Self(cluster.wire())
    }

    /// Drops the packets that match one of these expressions of nftables.
    pub(crate) fn drop(&self, matches: &[&str]) -> anyhow::Result<()> {
        let rules = String::from_iter(matches.iter().map(|rule| format!("{rule} counter drop; ")));
        let chains = HOOKS.map(|hook| {
            format!("chain {hook} {{ type filter hook {hook} priority 0; jump dropped; }}; ")
        });
        let table =
            format!("table bridge fault {{ chain dropped {{ {rules} }}; {} }}", chains.concat());
        sh(self.0, &format!("nft '{table}'")).map(drop)
    }

    /// Passes all packets again. Fails if a rule has dropped none.
    pub(crate) fn pass(&self) -> anyhow::Result<()> {
        let rules =
            sh(self.0, "nft list chain bridge fault dropped; nft delete table bridge fault")?;
        ensure!(!has_unused_counter(&rules), "a rule has dropped nothing: {rules}");
        Ok(())
    }
}

/// Whether a listing of nftables has a rule that no packet has matched.
pub(crate) fn has_unused_counter(rules: &str) -> bool {
    rules.contains("counter packets 0 ")
}
