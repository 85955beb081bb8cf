//! Containers' veth pairs and network namespaces: creation, records, removal.
#[cfg(test)]
pub(super) mod tests;

use super::Plane;
use crate::tables::{
    ChildInterface, LocalEndpoint, NodeLinks, SingleContainer, attachments, bridge_attachment,
    task_children, task_veth_ifname, usable_mtu, veth_mtu,
};
use crate::{
    NetworkDefinition, NetworkRequest, PortBinding, host_gateway::host_gateway,
    ports::task_bindings,
};
use anyhow::{Context, Result};
use shoal_common::{Durability, boxed, replace_file};
use shoal_dns::NAME_SERVER;
use shoal_links::{
    Attachment, NetNs, VETH_PREFIX, VethSpec, announce, has_ipv6, host_ifname, namespaces,
};
use shoal_model::{AssignedTask, NetAddresses, Network, NodeNetwork, PublishedPort, is_proxy};
use shoal_model::{PUBLISH_ADDRESSES_LABEL, docker};
use std::{
    collections::BTreeSet,
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
};

/// A container to attach.
pub(super) struct NewEndpoint {
    /// MAC address of its interface. Default: one that is derived from its id.
    pub(super) mac: Option<[u8; 6]>,
    pub(super) networks: Vec<NetAddresses>,
    pub(super) attachments: Vec<Attachment>,
    /// As requested. With port 0 any free one is taken.
    pub(super) ports: Vec<PortBinding>,
    pub(super) max_mtu: Option<u32>,
    pub(super) resolvers: Vec<IpAddr>,
    pub(super) container: Option<SingleContainer>,
    /// A task's interfaces on interfaces of the host.
    pub(super) children: Vec<ChildInterface>,
    /// A namespace that it gets instead of a new one.
    pub(super) kept_netns: Option<PathBuf>,
}

impl NewEndpoint {
    /// Name of its veth, in the container.
    fn veth_ifname(&self) -> &str {
        match &self.container {
            Some(container) => container.veth_ifname(),
            None => task_veth_ifname(&self.networks, &self.children),
        }
    }
}

/// What a task or a single container asks for, before plugins have completed its networks.
pub(super) struct Wish<'a> {
    /// The networks that this node assigns addresses on, or calls plugins for.
    pub(super) networks: Vec<NetworkRequest>,
    /// MAC address of its veth, if a client has chosen one.
    pub(super) mac: Option<[u8; 6]>,
    pub(super) kept_netns: Option<&'a Path>,
    /// MTU of the overlay, bytes.
    pub(super) mtu: u32,
}

impl Plane {
    /// Creates the network namespace and interfaces of a task's container. Returns when the data
    /// plane contains the container's addresses, so that its packets are forwarded. `node_local` is
    /// what [`Plane::node_local_requests`] has returned.
    #[boxed]
    pub async fn attach(
        &self,
        assigned: &AssignedTask,
        node_local: Vec<NetworkRequest>,
        mtu: u32,
    ) -> Result<PathBuf> {
        let wish = Wish { networks: node_local, mac: None, kept_netns: None, mtu };
        let describe = |node_local| self.endpoint_of_task(assigned, node_local);
        self.attach_container(&assigned.task.id, wish, describe).await
    }

    /// Attaches a task, a single container or the proxy. `describe` gets the completed networks. Returns
    /// the path of the namespace. After an error nothing is left.
    pub(super) async fn attach_container(
        &self,
        id: &str,
        mut wish: Wish<'_>,
        describe: impl FnOnce(Vec<NetworkRequest>) -> Result<NewEndpoint>,
    ) -> Result<PathBuf> {
        // An earlier daemon may have ended while it prepared this container.
        if self.paths.netns.join(id).exists() || self.netns_of(id).is_some() {
            self.detach(id).await;
        }
        let created = async {
            let asked = self.ask_plugins(id, &mut wish.networks, wish.mac, wish.kept_netns).await?;
            let netns = self.create_endpoint(id, describe(wish.networks)?, wish.mtu).await?;
            self.tell_plugins(id, &asked).await.map(|()| netns)
        };
        let created = created.await;
        if created.is_err() {
            self.detach(id).await;
        }
        created
    }

    pub(super) fn endpoint_of_task(
        &self,
        assigned: &AssignedTask,
        node_local: Vec<NetworkRequest>,
    ) -> Result<NewEndpoint> {
        let task = &assigned.task;
        let bridge = self.core.read().bridge;
        let mut named = task.spec.networks.iter().flatten().filter_map(NodeNetwork::of);
        let names_bridge = named.any(|network| network == NodeNetwork::Bridge);
        let has_veth = node_local.is_empty() || names_bridge || !task.networks.is_empty();
        let (networks, mut attachments) = if !has_veth {
            (Vec::new(), Vec::new())
        } else if task.networks.is_empty() {
            let at = self.core.change(|state| state.assign_on_bridge(&task.id))?;
            let attachment = bridge_attachment(bridge, &at);
            (vec![at], vec![attachment])
        } else {
            let mut networks = task.networks.clone();
            let mut attached = attachments(&assigned.networks, &networks);
            if names_bridge {
                let at = self.core.change(|state| state.assign_on_bridge(&task.id))?;
                let leads_out = attached.iter().any(|a| a.default_route && a.address.is_ipv4());
                let attachment = bridge_attachment(bridge, &at);
                attached.push(Attachment { default_route: !leads_out, ..attachment });
                networks.push(at);
            }
            (networks, attached)
        };
        // As in Docker, such a task is reached at its own addresses.
        let host_ports = if has_veth { task.host_ports.as_slice() } else { &[] };
        // Clients of published ports get their answers by the veth pair.
        let publishes = has_veth && !task.host_ports.is_empty()
            || assigned.networks.iter().any(|network| network.ingress);
        let children = match node_local.is_empty() {
            true => Vec::new(),
            false => {
                let addresses = self.core.change(|state| state.assign(&task.id, &node_local))?;
                task_children(&task.id, node_local, addresses, has_veth, !publishes)
            }
        };
        for a in &mut attachments {
            let family = usize::from(a.address.is_ipv6());
            a.default_route &= !children.iter().any(|child| child.default_routes[family]);
        }
        // A task that an earlier version has stored has no copy of the label.
        let of_service = assigned.service_labels.get(PUBLISH_ADDRESSES_LABEL).map(String::as_str);
        let label = task.host_addresses.as_deref().or(of_service);
        let ports = task_bindings(host_ports, label, &self.core.read().node.addresses)?;
        Ok(NewEndpoint {
            mac: None,
            networks,
            attachments,
            ports,
            max_mtu: assigned.networks.iter().filter_map(Network::mtu).min(),
            resolvers: resolvers(task.spec.container_spec.as_ref()),
            container: None,
            children,
            kept_netns: None,
        })
    }

    /// Creates a container's network namespace and veth pair, and records them. Returns the path of
    /// the namespace, when packets are forwarded.
    async fn create_endpoint(&self, id: &str, new: NewEndpoint, mtu: u32) -> Result<PathBuf> {
        self.opened().await;
        // First, so that no veth exists without the programs that enforce its access rules.
        self.load_programs(shoal_lb::ProgramGroup::Containers).await?;
        let container_ifname = &new.veth_ifname().to_owned();
        let NewEndpoint { mac, networks, mut attachments, ports, max_mtu, resolvers, .. } = new;
        let (mut container, mut children) = (new.container, new.children);
        let ports = self.reserve_ports(id, &ports, container.is_none())?;
        let path = self.paths.netns.join(id);
        let netns = self.namespace(id, new.kept_netns.as_deref())?;
        let netns_cookie = netns.cookie()?;
        let ifname = host_ifname(id);
        // If the host has no IPv6, the container gets its IPv4 addresses only.
        attachments.retain(|a| a.address.is_ipv4() || has_ipv6());
        let max_mtu = usable_mtu(max_mtu, &attachments);
        let mtu = veth_mtu(mtu, max_mtu);
        let spec = VethSpec {
            netns: &netns,
            host_ifname: &ifname,
            container_ifname,
            container_mac: mac,
            attachments: &attachments,
            mtu,
        };
        let veth = self.links.attach_veth(&spec).await?;
        if let Some(container) = &mut container {
            for child in &mut container.children {
                child.mac = self.attach_child(&netns, child).await?;
            }
        }
        for child in &mut children {
            child.mac = self.attach_child(&netns, child).await?;
        }
        self.with_lb(|lb| lb.attach_container(&ifname))?;
        let endpoint = LocalEndpoint {
            netns: path.clone(),
            netns_cookie,
            host_ifname: ifname,
            ifindex: veth.ifindex,
            mac: veth.container_mac,
            host_mac: veth.host_mac,
            networks,
            ports,
            outside: outside(&attachments),
            attachments: Some(attachments.clone()),
            mtu,
            max_mtu,
            resolvers,
            serving: true,
            container,
            children,
        };
        self.record(id, &endpoint)?;
        self.core.change(|state| state.handle_attached(id, endpoint.clone()));
        self.wait_until_applied().await?;
        announce_addresses(&endpoint, &attachments).await;
        Ok(path)
    }

    /// Writes a container's record, completely or not at all. With a truncated record a running
    /// container would lose its network when the daemon restarts.
    pub(super) fn record(&self, task: &str, endpoint: &LocalEndpoint) -> Result<()> {
        let path = self.paths.endpoints.join(format!("{task}.json"));
        // A cleaner may have removed the directory.
        fs::create_dir_all(&self.paths.endpoints)?;
        replace_file(&path, &serde_json::to_vec(endpoint)?, Durability::ProcessEnd)
            .with_context(|| format!("write {}", path.display()))
    }

    /// Removes veth pairs and namespaces without a record, which an earlier daemon left incomplete.
    /// Must be called before any container is attached. Programs attached to those links are
    /// removed when the load balancer is opened.
    pub(crate) async fn remove_unrecorded(&self) -> Result<()> {
        let known: BTreeSet<String> = self.core.read().local.keys().cloned().collect();
        let of_known: BTreeSet<String> = known.iter().map(|task| host_ifname(task)).collect();
        // Links are removed first, because a process may still use a namespace that has no file.
        for link in self.links.names_with_prefix(VETH_PREFIX).await? {
            if !of_known.contains(&link) {
                tracing::info!(link, "removing a veth interface that no container uses");
                self.links.detach_veth(&link).await?;
            }
        }
        for task in namespaces(&self.paths.netns)?.into_iter().filter(|task| !known.contains(task))
        {
            tracing::info!(task, "removing a network namespace that no container uses");
            NetNs::remove(&self.paths.netns.join(task))?;
        }
        Ok(())
    }

    /// The network namespace of a task's container, if it is attached.
    pub fn netns_of(&self, task: &str) -> Option<PathBuf> {
        self.core.read().local.get(task).map(|e| e.netns.clone())
    }

    /// Addresses of a task's container, including those that this node has assigned.
    pub fn addresses_of(&self, task: &str) -> Vec<NetAddresses> {
        self.core.read().local.get(task).map(LocalEndpoint::all_addresses).unwrap_or_default()
    }

    /// Sets what `host-gateway` stands for in place of the default bridge's gateways.
    pub(crate) fn set_host_gateway(&self, addresses: &[IpAddr]) {
        self.core.change(|state| state.handle_host_gateway(addresses));
    }

    /// The addresses that `host-gateway` stands for.
    pub fn host_gateway(&self) -> Vec<IpAddr> {
        let desired = self.core.read();
        if !desired.host_gateway.is_empty() {
            return desired.host_gateway.clone();
        }
        let NodeLinks { bridge, gateways, .. } = &desired.node;
        let has = |address: &IpAddr| {
            gateways.iter().any(|own| own.ip() == *address) && (address.is_ipv4() || has_ipv6())
        };
        let of_bridge = bridge.as_ref().map(NetworkDefinition::gateways).unwrap_or_default();
        host_gateway(of_bridge, has, desired.host_address())
    }

    /// Ports published on this node alone that lead to the task.
    pub fn ports_of(&self, task: &str) -> Vec<PublishedPort> {
        let desired = self.core.read();
        let ports = desired.local.get(task).into_iter().flat_map(|endpoint| &endpoint.ports);
        let port = |port: &PortBinding| PublishedPort {
            protocol: port.protocol,
            published: port.published,
            target: port.target,
        };
        let mut ports: Vec<PublishedPort> = ports.map(port).collect();
        // A port may have several addresses.
        ports.dedup();
        ports
    }

    /// Marks a task's container as ended. It gets no new connections, and its host ports are freed.
    /// Does not wait until the data plane is updated.
    pub fn retire(&self, task: &str) {
        self.ports.lock().release(task);
        self.core.change(|state| state.handle_exit(task));
    }

    /// Removes the veth pair and namespace of a task or single container, if they exist.
    #[boxed]
    pub async fn detach(&self, task: &str) {
        self.ports.lock().release(task);
        let endpoint = self.core.change(|state| state.handle_detaching(task));
        // If this daemon ends now, the record leads the next one to what is left. It must not take the
        // missing parts of a running container for damage.
        if let Some(endpoint) = &endpoint
            && let Err(error) =
                self.record(task, &LocalEndpoint { serving: false, ..endpoint.clone() })
        {
            tracing::debug!(task, "cannot record that a container has ended: {error:#}");
        }
        self.return_to_plugins(task).await;
        if let Some(endpoint) = endpoint
            && let Err(error) = self.detach_children(&endpoint).await
        {
            tracing::warn!(task, "cannot remove an interface of a container: {error:#}");
        }
        let ifname = host_ifname(task);
        if let Err(error) = self.with_lb(|lb| lb.detach_container(&ifname)) {
            tracing::warn!(task, %error, "cannot detach a BPF program");
        }
        if let Err(error) = self.links.detach_veth(&ifname).await {
            tracing::warn!(task, %error, "cannot remove a container's veth pair");
        }
        let path = self.paths.netns.join(task);
        if let Err(error) = tokio::task::block_in_place(|| NetNs::remove(&path)) {
            tracing::warn!(task, %error, "cannot remove a network namespace");
        }
        let _ = fs::remove_file(self.paths.endpoints.join(format!("{task}.json")));
        // The addresses are freed last, because the veth had them until now.
        self.core.change(|state| state.handle_detached(task));
    }

    /// Tasks whose containers are attached.
    pub fn attached_tasks(&self) -> Vec<String> {
        let desired = self.core.read();
        let tasks = desired.local.iter().filter(|(_, endpoint)| endpoint.container.is_none());
        tasks.map(|(task, _)| task.clone()).filter(|task| !is_proxy(task)).collect()
    }

    /// The addresses of all attached containers.
    pub fn addresses_in_use(&self) -> Vec<std::net::Ipv4Addr> {
        self.core.read().local.values().flat_map(|e| &e.networks).map(|at| at.v4).collect()
    }

    /// Whether any container is attached.
    pub(crate) fn has_endpoints(&self) -> bool {
        !self.core.read().local.is_empty()
    }
}

/// Tells a container's neighbours its addresses, once its frames are forwarded. Without that they
/// find it some seconds later.
pub(super) async fn announce_addresses(endpoint: &LocalEndpoint, attachments: &[Attachment]) {
    let interface = (endpoint.veth_ifname(), endpoint.mac);
    let announced =
        async { announce(&NetNs::open(&endpoint.netns)?, interface, attachments).await };
    if let Err(error) = announced.await {
        let error = anyhow::Error::from(error);
        tracing::info!(link = endpoint.host_ifname, "a container is not announced: {error:#}");
    }
}

/// Source addresses of the default routes.
pub(super) fn outside(attachments: &[Attachment]) -> Vec<IpAddr> {
    attachments.iter().filter(|a| a.default_route).map(|a| a.address).collect()
}

/// The DNS servers in the service's specification. Its containers query the node's name server,
/// which forwards names outside the cluster to these.
fn resolvers(spec: Option<&docker::TaskSpecContainerSpec>) -> Vec<IpAddr> {
    let servers = spec.and_then(|s| s.dns_config.as_ref()).and_then(|d| d.nameservers.as_ref());
    let servers = servers.into_iter().flatten().filter_map(|server| server.parse().ok());
    // The node's name server must not forward to itself.
    servers.filter(|server| *server != NAME_SERVER.ip()).collect()
}
