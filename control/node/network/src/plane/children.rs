//! Containers' interfaces on interfaces of the host, their parents (macvlan, ipvlan). Their packets
//! do not pass the load balancer's programs.
use super::Plane;
use crate::tables::{ChildInterface, LocalEndpoint};
use crate::{NetworkDefinition, NetworkDriver};
use anyhow::{Context, Error, Result};
use shoal_links::{
    Attachment, ChildKind, ChildSpec, IpVlanMode, Links, LinksError, MacVlanMode, NetNs, has_ipv6,
};
use std::collections::BTreeSet;

impl Plane {
    /// Creates or changes a container's interface. Returns its MAC address.
    pub(super) async fn attach_child(
        &self,
        netns: &NetNs,
        child: &ChildInterface,
    ) -> Result<[u8; 6]> {
        if let Some(joined) = &child.joined {
            return self.attach_lent(netns, child, joined).await;
        }
        let network = &child.network;
        let spec = ChildSpec {
            netns,
            ifname: &child.ifname,
            parent: &network.parent().context("the network has no parent interface")?,
            kind: kind(network),
            mac: child.mac,
            mtu: network.mtu,
            attachments: &usable(child.attachments()),
        };
        Ok(self.links.attach_child(&spec).await?)
    }

    /// Gives a running container the interfaces of `after` instead of those of `before`.
    pub(super) async fn change_children(
        &self,
        before: &LocalEndpoint,
        after: &mut LocalEndpoint,
    ) -> Result<()> {
        let Some(container) = &mut after.container else { return Ok(()) };
        if before.children().is_empty() && container.children.is_empty() {
            return Ok(());
        }
        let netns = NetNs::open(&before.netns)?;
        let inside = netns.links()?;
        let names = |children: &[ChildInterface]| -> BTreeSet<String> {
            children.iter().map(|child| child.ifname.clone()).collect()
        };
        let (mut old, new) = (names(before.children()), names(&container.children));
        // A plugin's interface stays until the plugin was told, but without the default routes.
        for child in before.children().iter().filter(|child| child.joined.is_some()) {
            if !new.contains(&child.ifname) && old.remove(&child.ifname) {
                let idle = ChildInterface { default_routes: [false; 2], ..child.clone() };
                // It may be gone with its plugin, or have never arrived.
                let _ = self.attach_child(&netns, &idle).await;
            }
        }
        // A daemon that was killed before it wrote the record may have left an interface with a new
        // one's name, on another parent.
        for ifname in old.symmetric_difference(&new) {
            inside.remove(ifname).await?;
        }
        for child in &mut container.children {
            let stays = child.joined.is_some() && old.contains(&child.ifname);
            match self.attach_child(&netns, child).await {
                // Its plugin may have removed it, which must not hinder changes of other networks.
                Err(error) if stays => tracing::warn!("a container has lost a network: {error:#}"),
                mac => child.mac = mac?,
            }
        }
        Ok(())
    }

    /// Removes a container's interfaces. With the namespace alone they would end some time later,
    /// and the container's next start would find its MAC addresses in use.
    pub(super) async fn detach_children(&self, endpoint: &LocalEndpoint) -> Result<()> {
        if endpoint.children().is_empty() {
            return Ok(());
        }
        let netns = match NetNs::open(&endpoint.netns) {
            // They ended with it.
            Err(LinksError::NoNetNs { .. }) => return Ok(()),
            netns => netns?,
        };
        let inside = netns.links()?;
        for child in endpoint.children() {
            inside.remove(&child.ifname).await?;
        }
        Ok(())
    }
}

/// Creates the parents that new networks need and the host does not have. Removes those that were
/// created for former networks. `kept` are those that other networks may need.
///
/// # Errors
/// If a new network cannot have its parent. When the daemon starts, this is no error: the host's
/// interfaces may come later, and each start of a container tries again.
pub(crate) async fn update_parents(
    before: &[NetworkDefinition],
    after: &[NetworkDefinition],
    kept: &BTreeSet<String>,
) -> Result<()> {
    let parents = |networks: &[NetworkDefinition]| -> BTreeSet<String> {
        networks.iter().filter_map(NetworkDefinition::parent).collect()
    };
    let (old, new) = (parents(before), parents(after));
    if old == new {
        return Ok(());
    }
    let links = Links::new()?;
    for ifname in new.difference(&old) {
        if let Err(error) = links.ensure_parent(ifname).await.map_err(Error::from) {
            // Only before the daemon's start there is no network at all, not even the default one.
            if !before.is_empty() {
                return Err(error);
            }
            tracing::warn!(ifname, "a network cannot be used yet: {error:#}");
        }
    }
    let gone = old.difference(&new).filter(|ifname| !kept.contains(*ifname)).cloned();
    remove_parents(&links, gone.collect()).await;
    Ok(())
}

/// Removes parents of former networks that were created for them.
pub(crate) async fn remove_parents(links: &Links, ifnames: Vec<String>) {
    for ifname in &ifnames {
        if let Err(error) = links.remove_parent(ifname).await.map_err(Error::from) {
            tracing::warn!(ifname, "cannot remove the interface of a former network: {error:#}");
        }
    }
}

/// The kind of the interfaces of a network's containers.
fn kind(network: &NetworkDefinition) -> ChildKind {
    match (network.driver, network.mode()) {
        (NetworkDriver::Ipvlan, "l3") => ChildKind::IpVlan(IpVlanMode::L3),
        (NetworkDriver::Ipvlan, "l3s") => ChildKind::IpVlan(IpVlanMode::L3S),
        (NetworkDriver::Ipvlan, _) => ChildKind::IpVlan(IpVlanMode::L2),
        (_, "private") => ChildKind::MacVlan(MacVlanMode::Private),
        (_, "vepa") => ChildKind::MacVlan(MacVlanMode::Vepa),
        (_, "passthru") => ChildKind::MacVlan(MacVlanMode::Passthrough),
        _ => ChildKind::MacVlan(MacVlanMode::Bridge),
    }
}

/// If the host has no IPv6, the container has its IPv4 addresses only.
pub(super) fn usable(mut attachments: Vec<Attachment>) -> Vec<Attachment> {
    attachments.retain(|a| a.address.is_ipv4() || has_ipv6());
    attachments
}
