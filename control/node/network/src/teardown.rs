//! Removes the data plane of a host on which no container runs any more.
//!
//! This needs no records: all links, namespaces and pins of a data plane are found by their names
//! or groups.
use crate::{
    node_plane::{NAMESPACES, NET_SOCKET},
    plane::{CONTROL_VETH, OVERLAY, PLAIN_DEVICE, launch},
};
use anyhow::{Context, Result};
use shoal_common::boxed;
use shoal_http::{Launch, Proxy};
use shoal_lb::Lb;
use shoal_links::{Links, NetNs, VETH_PREFIX, namespaces};
use shoal_net::NetClient;
use std::path::Path;
use tokio::task::block_in_place;

/// Removes what the daemon with this run-time directory and this BPF directory has left, whether
/// its node is in a cluster or not. The daemon has ended.
///
/// # Errors
/// The first part that cannot be removed. The parts after it stay, too.
#[boxed]
pub async fn tear_down(exec_root: &Path, bpf_root: &Path) -> Result<()> {
    if let Some(mut client) = NetClient::find(&exec_root.join(NET_SOCKET)).await
        && let Err(error) = client.stop().await
    {
        tracing::warn!(%error, "the shoal net process does not stop and is killed");
        client.process().start_kill().context("kill the shoal net process")?;
    }
    let ingress = launch(exec_root, None);
    let mesh = Launch { socket: exec_root.join("mesh.sock"), ..ingress.clone() };
    Proxy::new(ingress).stop().await;
    Proxy::new(mesh).stop().await;
    // The programs end before the links that they forward packets to.
    block_in_place(|| Lb::release(bpf_root))?;
    let links = Links::new()?;
    for veth in links.names_with_prefix(VETH_PREFIX).await? {
        links.detach_veth(&veth).await?;
    }
    links.remove(PLAIN_DEVICE).await?;
    links.remove(CONTROL_VETH).await?;
    links.remove_host_veth().await?;
    // A kernel without nftables has no rules.
    let _ = shoal_links::set_firewall_rules(None);
    let _ = shoal_links::set_egress_rule(None);
    for link in links.names_with_prefix("").await? {
        // Others than those that were created for networks stay.
        links.remove_parent(&link).await?;
    }
    // The kernel's WireGuard device outlives a process that was killed.
    links.remove(OVERLAY).await?;
    let directory = exec_root.join(NAMESPACES);
    for name in namespaces(&directory)? {
        block_in_place(|| NetNs::remove(&directory.join(name)))?;
    }
    Ok(())
}
