//! Reserves the ports of a new container, and says who has one that is taken.
use super::Plane;
use crate::PortBinding;
use crate::ports::{InUse, OwnPorts, TCP, check_addresses, tcp_listeners};
use anyhow::Result;
use shoal_model::{KeptPort, NodeHealth, PortKey, TableService};
use std::collections::{BTreeMap, BTreeSet};

impl Plane {
    /// Reserves the ports of a task or a single container. Returns them with their numbers, and
    /// without the node's own ports in ranges.
    pub(super) fn reserve_ports(
        &self,
        id: &str,
        ports: &[PortBinding],
        is_task: bool,
    ) -> Result<Vec<PortBinding>> {
        if ports.is_empty() {
            return Ok(Vec::new());
        }
        if !is_task {
            check_addresses(ports)?;
        }
        let (own, of_mesh) = {
            let desired = self.core.read();
            // A removed service keeps its ports only as long as nobody else wants them.
            let services =
                desired.table.services.iter().filter(|service| !service.options.is_removed);
            let of_mesh = services.flat_map(TableService::all_ports);
            let of_mesh: BTreeSet<PortKey> = of_mesh.map(|p| (p.protocol, p.published)).collect();
            (desired.node.own_ports.clone(), of_mesh)
        };
        let left_out =
            OwnPorts { of_cluster: &own, of_daemon: &self.daemon_ports }.in_ranges(ports);
        left_out.values().for_each(|warning| tracing::warn!(container = id, "{warning}"));
        let is_kept =
            |port: &&PortBinding| !left_out.contains_key(&(port.protocol, port.published));
        let ports: &[PortBinding] = &Vec::from_iter(ports.iter().filter(is_kept).cloned());
        let net_pid = self.net_status().pid;
        self.ports.lock().net_pid = net_pid;
        // No socket holds the routing mesh's ports, nor the node's own while a process restarts.
        let is_refused = |port: &&PortBinding| {
            let key = (port.protocol, port.published);
            let is_public = port.host_ip.is_none_or(|address| !address.is_loopback());
            // The managers have compared a task's ports with a newer state of the mesh.
            own.contains(&key) && is_public || of_mesh.contains(&key) && !is_task
        };
        let is_unbound = |key: PortKey| own.contains(&key) || of_mesh.contains(&key);
        let taken = match ports.iter().find(is_refused) {
            Some(port) => Err(anyhow::Error::msg(InUse::of(port))),
            None => tokio::task::block_in_place(|| self.ports.lock().take(id, ports, is_unbound)),
        };
        taken.map_err(|mut error| {
            if let Some(in_use) = error.downcast_mut::<InUse>() {
                in_use.holder = self.core.read().port_holder(in_use.key);
            }
            error
        })
    }

    /// The ports of a task on this node alone, each with its address.
    pub fn bindings_of(&self, task: &str) -> Vec<PortBinding> {
        self.core.read().local.get(task).map(|local| local.ports.clone()).unwrap_or_default()
    }

    /// The ports at which this node listens for other nodes.
    pub(crate) fn own_ports(&self) -> Vec<PortKey> {
        self.core.read().node.own_ports.clone()
    }

    /// The container that has published a port on this node, as `container web`.
    pub(crate) fn container_with_port(&self, key: PortKey) -> Option<String> {
        self.core.read().container_with_port(key, false)
    }

    /// The TCP ports at which services get the clients of all of this host's addresses.
    pub fn tcp_ports_of_mesh(&self) -> BTreeSet<u16> {
        let desired = self.core.read();
        let services = desired.table.services.iter().filter(|service| !service.options.is_removed);
        let ports = services.flat_map(|service| &service.ports);
        let mut keys = BTreeSet::from_iter(ports.map(|port| (port.protocol, port.published)));
        // The node and its containers keep their ports, and have findings of their own.
        let of_containers = desired.local.values().flat_map(|endpoint| &endpoint.ports);
        let of_containers = of_containers.map(|port| (port.protocol, port.published));
        for key in of_containers.chain(desired.node.own_ports.iter().copied()) {
            keys.remove(&key);
        }
        keys.into_iter().filter(|(protocol, _)| *protocol == TCP).map(|(_, port)| port).collect()
    }

    /// The ports at which programs of the host accept TCP connections. Blocks.
    pub fn tcp_ports_of_host() -> BTreeSet<u16> {
        tcp_listeners().iter().map(|listener| listener.port()).collect()
    }

    /// One port for each pair of a service and a single container that have the same.
    pub fn kept_ports(&self) -> Vec<KeptPort> {
        let desired = self.core.read();
        let mut holders = BTreeMap::new();
        for endpoint in desired.local.values().filter(|endpoint| endpoint.serving) {
            let Some(container) = &endpoint.container else { continue };
            let keys = endpoint.ports.iter().map(|port| (port.protocol, port.published));
            holders.extend(keys.map(|key| (key, &container.name)));
        }
        let mut pairs = BTreeMap::new();
        for service in desired.table.services.iter().take_while(|_| !holders.is_empty()) {
            for key in service.all_ports().map(|port| (port.protocol, port.published)) {
                if let Some(container) = holders.get(&key) {
                    pairs.entry((&service.id, *container)).or_insert(key);
                }
            }
        }
        let pairs = pairs.into_iter().take(NodeHealth::MAX_ENTRIES);
        pairs
            .map(|((service, container), port)| KeptPort {
                service: service.clone(),
                container: container.clone(),
                port,
            })
            .collect()
    }
}
