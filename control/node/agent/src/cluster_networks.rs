//! Asks the leader for networks of the cluster, and for addresses on them, for single containers.
use crate::session::{SessionConfig, call_leader};
use anyhow::{Context, Result};
use shoal_common::boxed;
use shoal_model::{ContainerAttachment, NetAddresses, Network};
use shoal_network::ClusterNetworks;
use shoal_rpc::{AttachRequest, ContainerReport, FindNetworkRequest};
use std::time::Duration;

/// How long the managers may take to assign addresses.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the managers may take to find a network, and to free addresses. Clients wait for it.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);

#[boxed]
impl ClusterNetworks for SessionConfig {
    async fn attach(&self, wanted: &ContainerAttachment) -> Result<Vec<NetAddresses>> {
        let limit = if wanted.requests.is_empty() { SHORT_TIMEOUT } else { ATTACH_TIMEOUT };
        let request = AttachRequest { container: serde_json::to_vec(wanted)? };
        let reply = call_leader(self, limit, |mut client| {
            let request = request.clone();
            async move { client.attach(request).await }
        });
        let addresses = reply.await?.networks;
        serde_json::from_slice(&addresses)
            .context("cannot read the addresses that a manager has sent")
    }

    async fn report_containers(&self, all: &[shoal_routes::Container]) -> Result<()> {
        let report = ContainerReport { containers: serde_json::to_vec(all)? };
        let reply = call_leader(self, SHORT_TIMEOUT, |mut client| {
            let report = report.clone();
            async move { client.report_containers(report).await }
        });
        reply.await.map(drop)
    }

    async fn find(&self, name: &str) -> Result<Option<Network>> {
        let reply = call_leader(self, SHORT_TIMEOUT, |mut client| {
            let request = FindNetworkRequest { name: name.to_owned() };
            async move { client.find_network(request).await }
        });
        let network = reply.await?.network;
        if network.is_empty() {
            return Ok(None);
        }
        serde_json::from_slice(&network).context("cannot read the network that a manager has sent")
    }
}

#[cfg(test)]
mod tests;
