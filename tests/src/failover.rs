//! What the tests of standby copies and floating addresses share.

use crate::{Cluster, Node, patiently, wait_for};
use anyhow::{Context as _, ensure};
use shoal_model::{Timestamp, standby::StandbyStatus};
use std::{net::IpAddr, time::SystemTime};

impl Node {
    /// Returns the pairs, as this manager tells them.
    pub fn standbys(&self) -> anyhow::Result<Vec<StandbyStatus>> {
        let body = self.api("GET", "/shoal/standbys", "")?.body;
        serde_json::from_str(&body).context(body)
    }

    /// Waits until the newest pair has a round from after this call.
    pub fn next_round(&self) -> anyhow::Result<StandbyStatus> {
        let now = Timestamp::from(SystemTime::now());
        wait_for("a round", patiently() * 3, || {
            let pair = self.standbys()?.pop().context("there is no pair")?;
            ensure!(pair.state == "copying" && pair.copied > Some(now), "{pair:?}");
            Ok(pair)
        })
    }
}

impl Cluster {
    /// Returns the index of the node with this host name.
    pub fn index_of(&self, host: &str) -> anyhow::Result<usize> {
        self.nodes()
            .iter()
            .position(|node| node.name() == host)
            .with_context(|| format!("{host:?} is no node"))
    }

    /// Returns the nodes whose kernels have this address.
    pub fn holders(&self, address: IpAddr) -> anyhow::Result<Vec<usize>> {
        let mut holders = Vec::new();
        for (index, node) in self.nodes().iter().enumerate() {
            let shown =
                node.run(&["ip", "-o", "address", "show", "to", &address.to_string()])?.ok()?;
            holders.extend((!shown.is_empty()).then_some(index));
        }
        Ok(holders)
    }

    /// Ends a host at once. Its link goes first, or its kernel would close its connections.
    pub fn kill_host(&self, index: usize) -> anyhow::Result<()> {
        self.cut(index)?;
        self.node(index).power_off()
    }
}
