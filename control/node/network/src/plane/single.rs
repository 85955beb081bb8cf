//! Single containers: attaching them to networks, and changing those.
use super::{
    Plane,
    children::usable,
    plugins::Asked,
    veths::{NewEndpoint, Wish, announce_addresses, outside},
};
use crate::tables::{LocalEndpoint, SingleContainer, describe, is_used, usable_mtu};
use crate::{Endpoint, EndpointRequest, NetworkDefinition, NetworkDriver, NetworkRequest};
use anyhow::{Context, Error, Result, bail};
use shoal_common::short_id;
use shoal_dns::NAME_SERVER;
use shoal_links::{Attachment, NetNs, VethSpec};
use shoal_model::{AttachmentRequest, ContainerAttachment};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// How long the managers may take to send a table after they have assigned addresses.
const TABLE_TIMEOUT: Duration = Duration::from_secs(10);

impl Plane {
    /// Sets the definitions of this node's own networks.
    pub(crate) fn set_networks(&self, networks: &[NetworkDefinition]) {
        self.core.change(|state| state.handle_networks(networks));
    }

    /// Refuses a new network of this node if the cluster uses its addresses.
    pub(crate) fn check_network(&self, network: &NetworkDefinition) -> Result<()> {
        let table = Arc::clone(&self.core.read().table);
        if is_used(&table, network) {
            bail!("invalid pool request: Pool overlaps with other one on this address space");
        }
        Ok(())
    }

    /// Creates the network namespace and interfaces of a single container. Returns when its packets
    /// are forwarded.
    pub(crate) async fn attach_single(&self, mut request: EndpointRequest) -> Result<Endpoint> {
        let mtu = self.ready_mtu().await?;
        let id = request.container.clone();
        let networks = std::mem::take(&mut request.networks);
        let kept = request.netns.clone();
        let wish = Wish { networks, mac: request.mac, kept_netns: kept.as_deref(), mtu };
        let describe = |networks| self.endpoint_of_single(EndpointRequest { networks, ..request });
        self.attach_container(&id, wish, describe).await?;
        self.endpoint(&id).context("the container was detached meanwhile")
    }

    fn endpoint_of_single(&self, request: EndpointRequest) -> Result<NewEndpoint> {
        let EndpointRequest { container, name, mac, networks, ports, resolvers, netns, clients } =
            request;
        let new = SingleContainer { clients, ..SingleContainer::new(name, &networks) };
        new.check_ifnames(&networks).map_err(Error::msg)?;
        // As in Docker: such a container is reached at its own addresses.
        let ports = if new.has_spare_veth { Vec::new() } else { ports };
        let addresses = self.core.change(|state| {
            state.check_link_local(&container, &networks)?;
            state.assign(&container, &networks)
        })?;
        let (single, addresses) = new.with_networks(&container, networks, addresses);
        // As in Docker, the driver of the network that leads out publishes the ports.
        let by_plugin = single.children.iter().any(|c| c.joined.is_some() && c.default_routes[0]);
        let ports = if by_plugin { Vec::new() } else { ports };
        Ok(NewEndpoint {
            mac,
            attachments: single.veth_attachments(&addresses),
            networks: addresses,
            ports,
            max_mtu: max_mtu(&single.networks),
            // The node's name server must not forward to itself.
            resolvers: resolvers.into_iter().filter(|ip| *ip != NAME_SERVER.ip()).collect(),
            container: Some(single),
            children: Vec::new(),
            kept_netns: netns,
        })
    }

    /// The data plane's own part of [`Plane::reattach`].
    pub(super) async fn change_networks(
        &self,
        id: &str,
        name: &str,
        requests: Vec<NetworkRequest>,
        asked: &Asked,
    ) -> Result<Endpoint> {
        let (before, addresses) = self.core.change(|desired| {
            let endpoint =
                desired.local.get(id).cloned().context("the container has no network")?;
            let Some(container) = endpoint.container.clone() else {
                bail!("the networks of a task's container are set by its service");
            };
            container.check_ifnames(&requests).map_err(Error::msg)?;
            desired.check_link_local(id, &requests)?;
            Ok(((endpoint, container), desired.assign(id, &requests)?))
        })?;
        let (endpoint, container) = before;
        let (after, of_veth) = container.with_networks(id, requests, addresses.clone());
        let old = usable(container.veth_attachments(&endpoint.networks));
        let new = usable(after.veth_attachments(&of_veth));
        let mut changed = LocalEndpoint {
            outside: outside(&new),
            max_mtu: usable_mtu(max_mtu(&after.networks), &new),
            networks: of_veth,
            attachments: Some(new.clone()),
            container: Some(SingleContainer { name: name.to_owned(), ..after }),
            ..endpoint.clone()
        };
        let attempted = changed.clone();
        let applied = async {
            self.change_children(&endpoint, &mut changed).await?;
            self.change_addresses(&endpoint, &old, &new).await?;
            self.replace(id, changed)?;
            self.wait_until_applied().await?;
            self.tell_plugins(id, asked).await
        };
        if let Err(error) = applied.await {
            // The container stays as it was. An error of this attempt is less important.
            let _ = self.change_children(&attempted, &mut endpoint.clone()).await;
            let _ = self.change_addresses(&endpoint, &new, &old).await;
            let kept = endpoint.all_addresses();
            let _ = self.replace(id, endpoint);
            self.core.change(|state| state.release(id, &kept));
            return Err(error);
        }
        self.core.change(|state| state.release(id, &addresses));
        announce_addresses(&attempted, &new).await;
        self.endpoint(id).context("the container was detached meanwhile")
    }

    async fn change_addresses(
        &self,
        endpoint: &LocalEndpoint,
        old: &[Attachment],
        new: &[Attachment],
    ) -> Result<()> {
        let netns = NetNs::open(&endpoint.netns)?;
        let spec = VethSpec {
            netns: &netns,
            host_ifname: &endpoint.host_ifname,
            container_ifname: endpoint.veth_ifname(),
            container_mac: None,
            attachments: new,
            mtu: endpoint.mtu,
        };
        Ok(self.links.reattach_veth(&spec, old).await?)
    }

    /// Replaces the record of a container that is still attached.
    pub(super) fn replace(&self, id: &str, mut endpoint: LocalEndpoint) -> Result<()> {
        self.core.change(|state| {
            let present = state.local.get(id).context("the container was detached meanwhile")?;
            // A repair may have replaced the veth pair since the caller read the record.
            endpoint.ifindex = present.ifindex;
            endpoint.mtu = present.mtu;
            self.record(id, &endpoint)?;
            state.handle_attached(id, endpoint);
            Ok(())
        })
    }

    /// A single container, with its present networks and addresses of the cluster as its requests.
    pub(crate) fn attachment(&self, id: &str) -> Option<ContainerAttachment> {
        let desired = self.core.read();
        let endpoint = desired.local.get(id)?;
        let SingleContainer { name, networks, .. } = endpoint.container.as_ref()?;
        let all = networks.iter().zip(&endpoint.networks);
        let requests =
            all.filter(|(network, _)| network.driver == NetworkDriver::Overlay).map(|(_, at)| {
                AttachmentRequest {
                    network_id: at.network_id.clone(),
                    v4: Some(at.v4),
                    aliases: at.aliases.iter().cloned().chain([short_id(id).to_owned()]).collect(),
                }
            });
        Some(ContainerAttachment {
            container: id.to_owned(),
            name: name.clone(),
            requests: requests.collect(),
            ..ContainerAttachment::default()
        })
    }

    /// Waits until the manager's table has the networks of the cluster among these.
    pub(crate) async fn wait_for_networks(&self, requests: &[NetworkRequest]) -> Result<()> {
        let mut requested = self.core.requested();
        let received = async {
            while !self.has_networks(requests) {
                // Cannot fail: `self` holds the sender.
                let _ = requested.changed().await;
            }
        };
        let received = timeout(TABLE_TIMEOUT, received).await;
        received.context("the managers did not send the container's networks in time")
    }

    fn has_networks(&self, requests: &[NetworkRequest]) -> bool {
        let table = Arc::clone(&self.core.read().table);
        let known = |id: &str| table.networks.iter().any(|network| network.id == id);
        let mut of_cluster = requests.iter().filter(|r| r.network.driver == NetworkDriver::Overlay);
        of_cluster.all(|request| known(&request.network.id))
    }

    /// Single containers that are in the manager's table as this node's, but are not attached.
    pub(crate) fn detached_containers(&self) -> Vec<String> {
        let desired = self.core.read();
        let containers = desired
            .table
            .services
            .iter()
            .filter(|service| service.is_container() && !service.is_proxy())
            .filter(|service| shoal_routes::split_routed_id(&service.id).is_none());
        let tasks = containers.flat_map(|service| &service.tasks);
        let here = tasks.filter(|task| task.node_id == desired.node.node_id);
        here.filter(|t| !desired.local.contains_key(&t.id)).map(|task| task.id.clone()).collect()
    }

    /// Ids of the attached single containers.
    pub(crate) fn attached_containers(&self) -> Vec<String> {
        let desired = self.core.read();
        let single = desired.local.iter().filter(|(_, endpoint)| endpoint.container.is_some());
        single.map(|(id, _)| id.clone()).collect()
    }

    /// The networks of a single container, or the node-local ones of a task.
    pub(crate) fn networks_of(&self, id: &str) -> Vec<NetworkDefinition> {
        self.core.read().local.get(id).map(LocalEndpoint::definitions).unwrap_or_default()
    }

    /// The attachment of a single container.
    pub(crate) fn endpoint(&self, id: &str) -> Option<Endpoint> {
        describe(self.core.read().local.get(id)?)
    }

    /// MTU of the overlay device, as soon as the data plane works. Fails with the reason if it does
    /// not.
    async fn ready_mtu(&self) -> Result<u32> {
        if self.core.read().completed == 0 {
            self.wait_until_applied().await?;
        }
        Ok(self.core.read().node.overlay_mtu)
    }
}

/// Smallest MTU that one of the networks sets.
fn max_mtu(networks: &[NetworkDefinition]) -> Option<u32> {
    networks.iter().filter_map(|network| network.mtu).min()
}
