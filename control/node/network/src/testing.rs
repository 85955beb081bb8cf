//! The node's data plane in memory, for tests of this crate and of its callers. Containers that are
//! attached use the host's network namespace, so nothing is created.

use shoal_common::boxed;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnetwork::Ipv4Network;
use parking_lot::Mutex;
use shoal_containers::HOST_NETNS;

use crate::InUse;
use crate::networks::{
    DataPlane, Endpoint, EndpointNetwork, EndpointRequest, NetworkDefinition, NetworkRequest,
    PortBinding,
};
use crate::own_networks::configuration::Configuration;

/// First number that is given to a port without one.
const FIRST_PORT: u16 = 32_768;

/// Networks that only remember what they were asked for.
#[derive(Default)]
pub struct MemoryNetworks(Mutex<State>);

#[derive(Default)]
struct State {
    networks: Vec<NetworkDefinition>,
    endpoints: BTreeMap<String, Endpoint>,
    /// The networks of attached containers.
    used: BTreeMap<String, Vec<NetworkDefinition>>,
    refused: Vec<Ipv4Network>,
    /// Ports that a program of the host uses.
    ports: BTreeSet<u16>,
    attachments: u32,
}

impl MemoryNetworks {
    /// The present definitions.
    pub fn networks(&self) -> Vec<NetworkDefinition> {
        self.0.lock().networks.clone()
    }

    /// Refuses networks that overlap with this subnet from now on, as if the host used it.
    pub fn refuse(&self, subnet: Ipv4Network) {
        self.0.lock().refused.push(subnet);
    }

    /// Refuses to publish on this port from now on, as if a program of the host used it.
    pub fn use_port(&self, port: u16) {
        self.0.lock().ports.insert(port);
    }

    /// Ids of the attached containers.
    pub fn attached(&self) -> Vec<String> {
        self.0.lock().endpoints.keys().cloned().collect()
    }
}

impl State {
    /// Gives the container its fixed address, or one that differs from all earlier ones.
    fn attach(&mut self, request: NetworkRequest) -> EndpointNetwork {
        self.attachments += 1;
        let first = u32::from(request.network.subnet.network());
        let gateway = request.network.gateway();
        EndpointNetwork {
            network_id: request.network.id,
            v4: request.v4.unwrap_or_else(|| Ipv4Addr::from(first + 1 + self.attachments)),
            prefix: request.network.subnet.prefix(),
            gateway,
            v6: request.v6.zip(request.network.subnet6.map(|subnet| subnet.prefix())),
            gateway6: None,
            aliases: request.aliases,
            mac: request.mac,
        }
    }

    fn publish(&mut self, mut binding: PortBinding) -> anyhow::Result<PortBinding> {
        let of_containers = self.endpoints.values().flat_map(|endpoint| &endpoint.ports);
        let mut used: BTreeSet<u16> = of_containers.map(|port| port.published).collect();
        used.extend(&self.ports);
        if binding.published == 0 {
            let free = (FIRST_PORT..).find(|port| !used.contains(port));
            binding.published = free.unwrap_or(FIRST_PORT);
        }
        if used.contains(&binding.published) {
            return Err(anyhow::Error::msg(InUse::of(&binding)));
        }
        Ok(binding)
    }
}

#[boxed]
impl DataPlane for MemoryNetworks {
    async fn set_networks(&self, networks: Vec<NetworkDefinition>) -> anyhow::Result<()> {
        let mut state = self.0.lock();
        let refused = |network: &&NetworkDefinition| {
            state.refused.iter().any(|subnet| subnet.overlaps(network.subnet))
        };
        if let Some(network) = networks.iter().find(refused) {
            anyhow::bail!("the host uses the subnet {}", network.subnet);
        }
        state.networks = networks;
        Ok(())
    }

    async fn set_configurations(&self, _: Vec<Configuration>) -> anyhow::Result<()> {
        Ok(())
    }

    async fn attach(&self, request: EndpointRequest) -> anyhow::Result<Endpoint> {
        let mut state = self.0.lock();
        state.used.insert(request.container.clone(), definitions(&request.networks));
        let ports = request.ports.into_iter().map(|port| state.publish(port));
        let ports = ports.collect::<anyhow::Result<_>>()?;
        let endpoint = Endpoint {
            netns: HOST_NETNS.into(),
            mac: request.mac.unwrap_or([6, 0, 0, 0, 0, 1]),
            networks: request.networks.into_iter().map(|network| state.attach(network)).collect(),
            ports,
        };
        state.endpoints.insert(request.container, endpoint.clone());
        Ok(endpoint)
    }

    async fn reattach(
        &self,
        container: &str,
        _name: &str,
        networks: Vec<NetworkRequest>,
    ) -> anyhow::Result<Endpoint> {
        let mut state = self.0.lock();
        state.used.insert(container.to_owned(), definitions(&networks));
        let networks = networks.into_iter().map(|network| state.attach(network)).collect();
        let endpoint = state.endpoints.get_mut(container);
        let endpoint = endpoint.ok_or_else(|| anyhow::anyhow!("{container} is not attached"))?;
        endpoint.networks = networks;
        Ok(endpoint.clone())
    }

    async fn detach(&self, container: &str) {
        let mut state = self.0.lock();
        state.endpoints.remove(container);
        state.used.remove(container);
    }

    fn host_gateway(&self) -> Vec<std::net::IpAddr> {
        vec![Ipv4Addr::new(172, 17, 0, 1).into()]
    }

    fn attached(&self) -> Vec<String> {
        self.0.lock().endpoints.keys().cloned().collect()
    }

    fn host_listeners(&self) -> Vec<std::net::SocketAddr> {
        Vec::new()
    }

    fn endpoint(&self, container: &str) -> Option<Endpoint> {
        self.0.lock().endpoints.get(container).cloned()
    }

    fn networks_of(&self, container: &str) -> Vec<NetworkDefinition> {
        self.0.lock().used.get(container).cloned().unwrap_or_default()
    }

    async fn overlay(&self, _: &str) -> Option<NetworkDefinition> {
        None
    }
}

fn definitions(requests: &[NetworkRequest]) -> Vec<NetworkDefinition> {
    requests.iter().map(|request| request.network.clone()).collect()
}
