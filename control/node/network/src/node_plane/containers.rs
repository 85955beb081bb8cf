//! What single containers ask of the node's present data plane.
use super::{ENDPOINTS, NodePlane};
use crate::{
    Configuration, DataPlane, Endpoint, EndpointRequest, NetworkDefinition, NetworkPlugins,
    NetworkRequest,
    attachable::{self, local_network, set_addresses},
    plane::{remove_parents, update_parents},
    ports::OwnPorts,
    tables::{LocalEndpoint, describe, is_bridge},
};
use anyhow::{Context, Result, bail};
use shoal_common::{JsonFile, JsonFileError, OnDamage, boxed};
use shoal_links::Links;
use shoal_model::{AttachmentRequest, ContainerAttachment};
use std::{collections::BTreeSet, fs, net::IpAddr, path::Path, sync::Arc};

#[boxed]
impl DataPlane for NodePlane {
    async fn set_networks(&self, networks: Vec<NetworkDefinition>) -> Result<()> {
        if let Some(plane) = self.present.read().as_ref() {
            let before = self.networks.lock();
            let is_new =
                |network: &&NetworkDefinition| before.iter().all(|old| old.id != network.id);
            // The load balancer sees no packets of a network with a parent.
            let is_checked = |network: &&NetworkDefinition| {
                !is_bridge(network) && !network.driver.has_own_interface()
            };
            for network in networks.iter().filter(is_new).filter(is_checked) {
                plane.check_network(network)?;
            }
            plane.set_networks(&networks);
        }
        let before = self.networks.lock().clone();
        // Tasks may have interfaces on them.
        let kept = self.configurations.lock().iter().map(Configuration::parent).collect();
        update_parents(&before, &networks, &kept).await?;
        *self.networks.lock() = networks;
        Ok(())
    }

    async fn set_configurations(&self, configurations: Vec<Configuration>) -> Result<()> {
        let mut gone = self.configurations.lock().clone();
        gone.retain(|old| configurations.iter().all(|new| new.id != old.id));
        if let Some(plane) = self.present.read().as_ref() {
            if let Some(used) = gone.iter().find(|old| plane.uses_configuration(old.name())) {
                bail!("configuration network {:?} is in use", used.name());
            }
            plane.set_configurations(&configurations);
        }
        let mut needed: BTreeSet<String> =
            configurations.iter().map(Configuration::parent).collect();
        needed.extend(self.networks.lock().iter().filter_map(NetworkDefinition::parent));
        *self.configurations.lock() = configurations;
        let parents = gone.iter().map(Configuration::parent);
        let parents: Vec<String> = parents.filter(|parent| !needed.contains(parent)).collect();
        if !parents.is_empty() {
            remove_parents(&Links::new()?, parents).await;
        }
        Ok(())
    }

    async fn attach(&self, mut request: EndpointRequest) -> Result<Endpoint> {
        let (_owner, plane) = self.plane().await?;
        let wanted = attachable::wanted(&request.container, &request.name, &request.networks)?;
        if wanted.requests.is_empty() {
            return plane.attach_single(request).await;
        }
        let addresses = self.connect(&wanted).await?;
        set_addresses(&mut request.networks, &addresses);
        let attached = async {
            plane.wait_for_networks(&request.networks).await?;
            plane.attach_single(request).await
        };
        let attached = attached.await;
        if attached.is_err() {
            self.disconnect(&wanted.container).await;
        }
        attached
    }

    async fn reattach(
        &self,
        container: &str,
        name: &str,
        mut networks: Vec<NetworkRequest>,
    ) -> Result<Endpoint> {
        let (_owner, plane) = self.plane().await?;
        let Some(before) = plane.attachment(container) else {
            return plane.reattach(container, name, networks).await; // fails, and says why
        };
        let after = attachable::wanted(container, name, &networks)?;
        // After the node has left a cluster, its networks can only be left, too.
        let has_left = after.requests.is_empty() && self.managers.read().is_none();
        if has_left || has_same_networks(&before, &after) {
            return plane.reattach(container, name, networks).await;
        }
        // Addresses are freed when the container does not use them any more.
        let stays = |old: &&AttachmentRequest| {
            after.requests.iter().any(|new| new.network_id == old.network_id)
        };
        let mut both = after.clone();
        both.requests.extend(before.requests.iter().filter(|old| !stays(old)).cloned());
        let changed = async {
            set_addresses(&mut networks, &self.connect(&both).await?);
            plane.wait_for_networks(&networks).await?;
            plane.reattach(container, name, networks).await
        };
        let changed = changed.await;
        let present = if changed.is_ok() { after } else { before };
        if present != both
            && let Err(error) = self.connect(&present).await
        {
            tracing::warn!(container, "the managers have an old list of its networks: {error:#}");
        }
        changed
    }

    async fn detach(&self, container: &str) {
        // Without a record there is nothing to remove, and no data plane is started for that.
        if self.endpoint(container).is_none() {
            return;
        }
        match self.plane().await {
            Ok((_owner, plane)) => {
                let before = plane.attachment(container);
                plane.detach(container).await;
                if before.is_some_and(|before| !before.requests.is_empty()) {
                    self.disconnect(container).await;
                }
            }
            Err(error) => tracing::warn!(container, "cannot disconnect a container: {error:#}"),
        }
    }

    fn plugins(&self) -> Option<Arc<NetworkPlugins>> {
        Some(Arc::clone(&self.plugins))
    }

    async fn used_by_host(&self) -> Vec<ipnetwork::IpNetwork> {
        let read = self.host_networks().await.unwrap_or_else(|error| {
            tracing::warn!("a network may get addresses that the host uses: {error:#}");
            Default::default()
        });
        read.all().collect()
    }

    fn address_on_bridge(&self) -> Option<std::net::Ipv4Addr> {
        self.recorded_on_bridge()
    }

    fn own_ports(&self) -> Vec<shoal_model::PortKey> {
        self.present.read().as_ref().map(|plane| plane.own_ports()).unwrap_or_default()
    }

    fn ports_left_out(&self, ports: &[crate::PortBinding]) -> Vec<String> {
        let own = OwnPorts { of_cluster: &self.own_ports(), of_daemon: &self.daemon_ports() };
        own.in_ranges(ports).into_values().collect()
    }

    fn host_gateway(&self) -> Vec<IpAddr> {
        let present = self.present.read();
        present.as_ref().map_or_else(|| self.config.host_gateway.clone(), |p| p.host_gateway())
    }

    fn proxy_outlook(&self) -> Option<(String, bool)> {
        self.managers.read().as_ref()?;
        self.present.read().as_ref()?.proxy_outlook()
    }

    async fn report_containers(&self, all: &[shoal_routes::Container]) -> Result<()> {
        let managers = self.managers.read().clone();
        managers.context("this node is not part of a swarm")?.report_containers(all).await
    }

    fn host_listeners(&self) -> Vec<std::net::SocketAddr> {
        crate::ports::tcp_listeners()
    }

    fn attached(&self) -> Vec<String> {
        if let Some(plane) = self.present.read().as_ref() {
            return plane.attached_containers();
        }
        let records = fs::read_dir(self.endpoints()).into_iter().flatten().flatten();
        let ids = records.filter_map(|record| {
            record.file_name().to_str()?.strip_suffix(".json").map(str::to_owned)
        });
        ids.filter(|id| self.endpoint(id).is_some()).collect()
    }

    fn endpoint(&self, container: &str) -> Option<Endpoint> {
        if let Some(plane) = self.present.read().as_ref() {
            return plane.endpoint(container);
        }
        describe(&shown_record(&self.config.exec_root, container)?)
    }

    fn networks_of(&self, container: &str) -> Vec<NetworkDefinition> {
        if let Some(plane) = self.present.read().as_ref() {
            return plane.networks_of(container);
        }
        let record = shown_record(&self.config.exec_root, container);
        record.as_ref().map(LocalEndpoint::definitions).unwrap_or_default()
    }

    /// Asks the leader, which may take seconds.
    async fn overlay(&self, reference: &str) -> Option<NetworkDefinition> {
        let managers = self.managers.read().clone()?;
        let found = managers.find(reference).await.unwrap_or_else(|error| {
            tracing::warn!("cannot look for the network {reference} in the swarm: {error:#}");
            None
        });
        found.as_ref().map(local_network)
    }
}

/// The record of an attached task or single container.
pub(super) fn read_record(
    exec_root: &Path,
    id: &str,
) -> Result<Option<LocalEndpoint>, JsonFileError> {
    JsonFile::new(exec_root.join(ENDPOINTS).join(format!("{id}.json")), OnDamage::Ignore).read()
}

fn shown_record(exec_root: &Path, id: &str) -> Option<LocalEndpoint> {
    read_record(exec_root, id)
        .unwrap_or_else(|error| error.logged("the container's networks are unknown"))
}

/// Whether a container is on the same networks of the cluster, with the same names and addresses.
fn has_same_networks(before: &ContainerAttachment, after: &ContainerAttachment) -> bool {
    let same = |old: &AttachmentRequest, new: &AttachmentRequest| {
        old.network_id == new.network_id
            && before.name == after.name
            && old.aliases == new.aliases
            && new.v4.is_none_or(|v4| old.v4 == Some(v4))
    };
    let has = |new: &AttachmentRequest| before.requests.iter().any(|old| same(old, new));
    before.requests.len() == after.requests.len() && after.requests.iter().all(has)
}
