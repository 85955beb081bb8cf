//! Single containers on this node's bridges that the HTTP proxies reach. Other nodes cannot send to a
//! bridge, so such a container also takes packets for an address on `ingress`, which no interface shows.
use super::Plane;
use crate::tables::LocalEndpoint;
use anyhow::Result;
use ipnetwork::Ipv4Network;
use parking_lot::Mutex;
use shoal_links::{Links, NetNs};
use std::{collections::BTreeMap, net::Ipv4Addr};

/// The address of each container, by its id, and how the container was when it got that.
type Addresses = BTreeMap<String, (Ipv4Addr, LocalEndpoint)>;

/// What the containers have got. `None` before the first table.
#[derive(Default)]
pub(super) struct Given(Mutex<Option<Addresses>>);

impl Plane {
    /// The node's id, and whether any node runs the proxy. `None` without a cluster.
    pub(crate) fn proxy_outlook(&self) -> Option<(String, bool)> {
        let node = &self.core.read().node;
        (!node.node_id.is_empty())
            .then(|| (node.node_id.clone(), !node.proxies.addresses.is_empty()))
    }

    /// Gives the containers the addresses that the table has for them, and takes others away.
    pub(super) async fn address_routed_containers(&self) {
        let (wanted, subnet) = {
            let desired = self.core.read();
            let Some(ingress) = desired.table.networks.iter().find(|n| n.ingress) else { return };
            let all = desired.node.proxies.local_containers(&desired.local);
            let all = all.map(|(id, at, endpoint)| (id.clone(), (at.v4, endpoint.clone())));
            (BTreeMap::from_iter(all), ingress.subnet)
        };
        let given = self.routed.0.lock().take();
        if given.is_none() {
            self.take_former_addresses(&wanted, subnet).await;
        }
        let mut given = given.unwrap_or_default();
        for (id, (address, endpoint)) in &given {
            if wanted.get(id).is_none_or(|(now, _)| now != address) {
                take(endpoint, *address).await;
            }
        }
        given.retain(|id, before| wanted.get(id) == Some(before));
        for (id, (address, endpoint)) in wanted {
            if given.contains_key(&id) {
                continue;
            }
            match give(&endpoint, address, subnet).await {
                Ok(()) => drop(given.insert(id, (address, endpoint))),
                Err(error) => {
                    tracing::warn!("a container cannot respond to the HTTP proxy: {error:#}")
                }
            }
        }
        *self.routed.0.lock() = Some(given);
    }

    /// Takes away what an earlier daemon has given, and the cluster has withdrawn since.
    async fn take_former_addresses(&self, wanted: &Addresses, ingress: Ipv4Network) {
        let mut single = self.core.read().local.clone();
        single.retain(|_, endpoint| endpoint.container.is_some());
        for (id, endpoint) in &single {
            let Ok(netns) = NetNs::open(&endpoint.netns) else { continue };
            for address in Links::local_routes(&netns).await.unwrap_or_default() {
                if ingress.contains(address)
                    && wanted.get(id).is_none_or(|(now, _)| *now != address)
                {
                    take(endpoint, address).await;
                }
            }
        }
    }

    /// Takes all these addresses away. In the node's next cluster, a proxy may have one of them.
    pub(super) async fn release_routed_containers(&self) {
        let given = self.routed.0.lock().take().unwrap_or_default();
        for (address, endpoint) in given.values() {
            take(endpoint, *address).await;
        }
    }
}

async fn take(endpoint: &LocalEndpoint, address: Ipv4Addr) {
    if let Ok(netns) = NetNs::open(&endpoint.netns)
        && let Err(error) = Links::set_local_route(&netns, address, false).await
    {
        tracing::debug!(%error, "a container keeps its address for the HTTP proxy");
    }
}

async fn give(endpoint: &LocalEndpoint, address: Ipv4Addr, ingress: Ipv4Network) -> Result<()> {
    let netns = NetNs::open(&endpoint.netns)?;
    Links::set_local_route(&netns, address, true).await?;
    // It may have no default route, or one into a VPN.
    let own = endpoint.container.as_ref().map(|one| one.veth_attachments(&endpoint.networks));
    if let Some(by) = own.as_ref().and_then(|all| all.first()) {
        Links::route_from(&netns, endpoint.veth_ifname(), by, ingress.into()).await?;
    }
    Ok(())
}
