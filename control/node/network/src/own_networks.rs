//! The networks of this node: their table, its file `networks.json`, and which containers use them.
//! Configuration networks have a file of their own.
//!
//! The data plane gets the whole table at each change, before the file is written. The default
//! bridge is not in the file.

pub(crate) mod addresses;
pub(crate) mod configuration;
mod configurations;
pub(crate) mod definition;
mod file;
mod ipam;
pub(crate) mod options;
mod plugins;
pub(crate) mod subnets;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chrono::{DateTime, Utc};
use ipnetwork::{Ipv4Network, Ipv6Network};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use shoal_common::{boxed, short_id};
use shoal_model::docker;
use tokio::sync::broadcast;

use self::addresses::{AddressPool, AddressSettings, BridgeHost};
use self::configuration::Configuration;
use self::definition::{AddressSpace, PREDEFINED};
use self::options::{DefaultOption, HOST_BINDING, ICC};
use crate::error::{NetworkError, invalid};
use crate::networks::BRIDGE;
use crate::networks::endpoint_id;
use crate::networks::{DataPlane, IpamChoices, NetworkDefinition, NetworkDriver};
use file::{read, write};

/// Name of the file in the daemon's directory.
const FILE: &str = "networks.json";
/// Maximum number of a user's networks on a node. Docker has no limit.
const MAX_NETWORKS: usize = 1_000;
/// Events that a receiver may be behind. It loses the oldest ones if there are more.
const EVENTS: usize = 256;

/// A change of a network, or of the containers attached to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkEvent {
    /// When it happened.
    pub time: DateTime<Utc>,
    /// `create`, `connect`, `disconnect` or `destroy`.
    pub action: &'static str,
    /// The network.
    pub network: NetworkDefinition,
    /// Id of the container that was connected or disconnected.
    pub container: Option<String>,
}

/// The networks of this node alone, and the single containers that use each network.
pub struct OwnNetworks {
    directory: PathBuf,
    plane: Arc<dyn DataPlane>,
    /// Subnets for networks whose clients name none.
    pools: Vec<AddressPool>,
    default_options: Vec<DefaultOption>,
    /// Held while the definitions are changed.
    changing: tokio::sync::Mutex<()>,
    table: Mutex<Table>,
    events: broadcast::Sender<Arc<NetworkEvent>>,
}

struct Table {
    bridge: NetworkDefinition,
    /// Whether `bridge` is a network. Otherwise it only keeps its subnet for tasks without networks.
    has_bridge: bool,
    /// Users' networks, by name.
    own: BTreeMap<String, NetworkDefinition>,
    /// Networks that their plugins are creating, by name.
    pending: BTreeMap<String, NetworkDefinition>,
    /// Configuration networks, by name. No other network has the name of one.
    configurations: BTreeMap<String, Configuration>,
    /// Ids of those that the data plane refused when the daemon started.
    refused: BTreeSet<String>,
    /// By container id. Contains networks from before they are attached until they are detached.
    users: BTreeMap<String, User>,
}

struct User {
    name: String,
    networks: Vec<NetworkDefinition>,
}

impl Table {
    /// All definitions that the data plane has accepted.
    fn accepted(&self) -> Vec<NetworkDefinition> {
        self.all().filter(|network| !self.refused.contains(&network.id)).cloned().collect()
    }

    fn all(&self) -> impl Iterator<Item = &NetworkDefinition> {
        self.has_bridge.then_some(&self.bridge).into_iter().chain(self.own.values())
    }

    /// The networks whose subnets a new one must leave alone.
    fn with_subnets(&self) -> impl Iterator<Item = &NetworkDefinition> {
        let all = [&self.bridge].into_iter().chain(self.own.values()).chain(self.pending.values());
        all.filter(|network| network.subnets().all(|subnet| subnet.prefix() > 0))
    }

    /// Finds a network in Docker's order: full id, name, unique id prefix.
    fn find(&self, reference: &str) -> Result<Option<&NetworkDefinition>, NetworkError> {
        if let Some(found) = self.all().find(|network| network.id == reference) {
            return Ok(Some(found));
        }
        if let Some(found) = self.all().find(|network| network.name == reference) {
            return Ok(Some(found));
        }
        let mut found =
            self.all().filter(|network| !reference.is_empty() && network.id.starts_with(reference));
        match (found.next(), found.count()) {
            (found, 0) => Ok(found),
            (_, more) => invalid(format!(
                "network {reference} is ambiguous ({} matches found based on ID prefix)",
                more + 1
            )),
        }
    }
}

impl OwnNetworks {
    /// Reads the table and passes it to the data plane. A network that the data plane refuses, for
    /// example since its subnet is now used by the host, stays in the table and cannot be used.
    #[boxed]
    pub async fn open(
        directory: &Path,
        hostname: &str,
        addresses: &AddressSettings,
        plane: Arc<dyn DataPlane>,
    ) -> Result<OwnNetworks, NetworkError> {
        let file = directory.join(FILE);
        let mut own = match read(&file).await? {
            Some(own) => own,
            None => {
                let own = in_use(&*plane);
                if !own.is_empty()
                    && let Err(error) = write(&file, own.clone()).await
                {
                    tracing::warn!(%error, "this node's networks are not saved");
                }
                own
            }
        };
        own.extend(plane.plugins().iter().flat_map(|plugins| plugins.own_networks()));
        let host =
            BridgeHost { used: plane.used_by_host().await, present: plane.address_on_bridge() };
        let mut bridge = default_bridge(hostname, addresses, &own, &host);
        let is_used = keep_addresses(&mut bridge, &*plane);
        if is_used && addresses.without_bridge {
            tracing::warn!(
                "the default bridge stays, since containers run on it: stop them, and then restart \
                 the daemon"
            );
        }
        let has_bridge = is_used || !addresses.without_bridge;
        let own = own.into_iter().map(|network| (network.name.clone(), network)).collect();
        let (refused, users, pending) = (BTreeSet::new(), BTreeMap::new(), BTreeMap::new());
        let configurations = configurations::open(directory).await?;
        if let Err(error) =
            plane.set_configurations(configurations.values().cloned().collect()).await
        {
            tracing::warn!("the data plane rejects this node's configuration networks: {error:#}");
        }
        let mut table = Table { bridge, has_bridge, own, pending, configurations, refused, users };
        if let Err(error) = plane.set_networks(table.accepted()).await {
            tracing::warn!(
                error = format!("{error:#}"),
                "the data plane rejects this node's networks; trying them one by one"
            );
            table.refused = table.own.values().map(|network| network.id.clone()).collect();
            for network in table.own.values().cloned().collect::<Vec<_>>() {
                table.refused.remove(&network.id);
                if let Err(error) = plane.set_networks(table.accepted()).await {
                    tracing::error!(
                        network = network.name,
                        error = format!("{error:#}"),
                        "a network cannot be used"
                    );
                    table.refused.insert(network.id);
                }
            }
            // Without this the data plane might have none, after the last one was refused.
            if let Err(error) = plane.set_networks(table.accepted()).await {
                tracing::error!(
                    error = format!("{error:#}"),
                    "standalone containers have no networks: the data plane rejects the default \
                     bridge"
                );
            }
        }
        Ok(OwnNetworks {
            directory: directory.to_owned(),
            plane,
            pools: addresses.pools(),
            default_options: addresses.default_options.clone(),
            changing: tokio::sync::Mutex::default(),
            table: Mutex::new(table),
            events: broadcast::Sender::new(EVENTS),
        })
    }

    /// The host's addresses on the default bridge.
    pub fn bridge_gateways(&self) -> Vec<IpAddr> {
        self.table.lock().bridge.gateways()
    }

    /// Whether there is a default bridge.
    pub fn has_bridge(&self) -> bool {
        self.table.lock().has_bridge
    }

    /// Adds the daemon's default options to a request for a network of any driver.
    pub fn complete(&self, request: &mut docker::NetworkCreateRequest) {
        options::complete(request, &self.default_options);
    }

    /// The default bridge, then users' networks by name.
    pub fn list(&self) -> Vec<NetworkDefinition> {
        self.table.lock().all().cloned().collect()
    }

    /// Events from now on. A receiver that lags loses the oldest.
    pub fn events(&self) -> broadcast::Receiver<Arc<NetworkEvent>> {
        self.events.subscribe()
    }

    /// Finds a network of this node, or an attachable one of the cluster, by name or id.
    #[boxed]
    pub async fn find(&self, reference: &str) -> Result<NetworkDefinition, NetworkError> {
        let own = {
            let table = self.table.lock();
            if table.configuration(reference).is_some() {
                let reason = "cannot create endpoint on configuration-only network";
                return Err(NetworkError::Forbidden(reason.to_owned()));
            }
            table.find(reference)?.cloned()
        };
        if let Some(own) = own {
            return Ok(own);
        }
        let of_cluster = self.plane.overlay(reference).await;
        let of_cluster = of_cluster
            .ok_or_else(|| NetworkError::NotFound(format!("network {reference} not found")))?;
        self.table.lock().on_this_node(of_cluster)
    }

    /// Creates a network. Returns its id and a warning, which may be empty.
    #[boxed]
    pub async fn create(
        &self,
        request: docker::NetworkCreateRequest,
    ) -> Result<(String, String), NetworkError> {
        let changing = self.changing.lock().await;
        let (accepted, all) = {
            let table = self.table.lock();
            if table.own.len() + table.pending.len() + table.configurations.len() >= MAX_NETWORKS {
                return Err(NetworkError::Conflict(format!(
                    "this node already has {MAX_NETWORKS} networks: remove some (docker network prune)"
                )));
            }
            (table.accepted(), table.with_subnets().cloned().collect::<Vec<NetworkDefinition>>())
        };
        let (name, id) = (request.name.clone(), hex::encode(rand::random::<[u8; 32]>()));
        let taken = {
            let table = self.table.lock();
            table.own.contains_key(&name)
                || table.pending.contains_key(&name)
                || table.configurations.contains_key(&name)
        };
        if taken || self.plane.overlay(&name).await.is_some() {
            let reason = format!("network with name {name} already exists");
            return Err(NetworkError::Conflict(reason));
        }
        if request.config_only == Some(true) {
            return self.create_configuration(request, id).await;
        }
        let request = self.table.lock().configured(request)?;
        let space = AddressSpace {
            pools: self.pools.clone(),
            used: all.iter().map(|network| network.subnet).collect(),
            used6: all.iter().filter_map(|network| network.subnet6).collect(),
            routed: self.plane.used_by_host().await,
        };
        let (candidates, warning) =
            definition::candidates(request, id.clone(), Utc::now(), &space)?;
        // They differ only in their subnets.
        if let Some(first) = candidates.first() {
            definition::check_shared_parent(first, &all)?;
            if !first.plugins.is_empty() {
                self.create_with_plugins(first.clone(), changing).await?;
                return Ok((id, warning));
            }
        }
        let network = self.define(&accepted, candidates).await?;
        let mut own: Vec<NetworkDefinition> = self.table.lock().own.values().cloned().collect();
        own.push(network.clone());
        if let Err(error) = self.save(own).await {
            self.restore(accepted).await;
            return Err(error);
        }
        self.table.lock().own.insert(name, network.clone());
        self.publish("create", network, None);
        Ok((id, warning))
    }

    /// Passes the first candidate to the data plane that it accepts. It knows which subnets the
    /// host and the cluster use.
    async fn define(
        &self,
        accepted: &[NetworkDefinition],
        candidates: Vec<NetworkDefinition>,
    ) -> Result<NetworkDefinition, NetworkError> {
        let mut reason = String::new();
        for candidate in candidates {
            let all = accepted.iter().chain([&candidate]).cloned().collect();
            match self.plane.set_networks(all).await {
                Ok(()) => return Ok(candidate),
                // The first reason is that of the subnet that would be best.
                Err(error) if reason.is_empty() => reason = format!("{error:#}"),
                Err(_) => {}
            }
        }
        self.restore(accepted.to_vec()).await;
        Err(NetworkError::Forbidden(reason))
    }

    /// Passes an earlier table to the data plane after a change has failed.
    async fn restore(&self, accepted: Vec<NetworkDefinition>) {
        if let Err(error) = self.plane.set_networks(accepted).await {
            tracing::error!(
                error = format!("{error:#}"),
                "the data plane rejects networks that it had before"
            );
        }
    }

    /// Removes a network that no running container uses.
    #[boxed]
    pub async fn remove(&self, reference: &str) -> Result<(), NetworkError> {
        let changing = self.changing.lock().await;
        let configuration = self.table.lock().configuration(reference).cloned();
        if let Some(configuration) = configuration {
            return self.remove_configuration(configuration).await;
        }
        let (network, own) = {
            let mut table = self.table.lock();
            let found = table.find(reference)?.cloned();
            let name = found.as_ref().map_or(reference, |network| network.name.as_str());
            if PREDEFINED.contains(&name) {
                let reason = format!("{name} is a pre-defined network and cannot be removed");
                return Err(NetworkError::Forbidden(reason));
            }
            let Some(network) = found else {
                return Err(NetworkError::NotFound(format!("network {reference} not found")));
            };
            let endpoints = table.users.iter().filter_map(|(container, user)| {
                let mut ids = user.networks.iter().map(|n| &n.id);
                let id = endpoint_id(&network.id, container);
                let shown = || format!("name:{:?} id:{:?}", user.name, short_id(&id));
                ids.any(|id| *id == network.id).then(shown)
            });
            let endpoints: Vec<String> = endpoints.collect();
            if !endpoints.is_empty() {
                return Err(NetworkError::Forbidden(format!(
                    "error while removing network: network {} has active endpoints ({})",
                    network.name,
                    endpoints.join(", ")
                )));
            }
            // From here on no container can be attached to it.
            table.own.remove(&network.name);
            (network, table.own.values().cloned().collect())
        };
        if let Err(error) = self.save_removal(&network, own).await {
            self.table.lock().own.insert(network.name.clone(), network);
            return Err(error);
        }
        let accepted = self.table.lock().accepted();
        self.restore(accepted).await;
        self.table.lock().refused.remove(&network.id);
        drop(changing);
        if let Some(plugins) = self.plane.plugins() {
            plugins.close_unused_network(&network.id).await;
        }
        self.publish("destroy", network, None);
        Ok(())
    }

    /// Records that a container uses these networks, so that they are not removed. Returns them.
    #[boxed]
    pub async fn reserve(
        &self,
        container: &str,
        name: &str,
        references: &[&str],
    ) -> Result<Vec<NetworkDefinition>, NetworkError> {
        let mut networks = Vec::new();
        for reference in references {
            networks.push(self.find(reference).await?);
        }
        let mut table = self.table.lock();
        // One may have been removed since it was found.
        let gone = |network: &&NetworkDefinition| {
            !network.is_of_cluster() && !table.all().any(|n| n.id == network.id)
        };
        if let Some(network) = networks.iter().find(gone) {
            return Err(NetworkError::NotFound(format!("network {} not found", network.name)));
        }
        let user = User { name: name.to_owned(), networks: networks.clone() };
        table.users.insert(container.to_owned(), user);
        Ok(networks)
    }

    /// Ids of the containers that use a network.
    pub fn users(&self, reference: &str) -> Vec<String> {
        let table = self.table.lock();
        let Ok(Some(network)) = table.find(reference) else { return Vec::new() };
        let on = |user: &User| user.networks.iter().any(|n| n.id == network.id);
        table.users.iter().filter(|(_, user)| on(user)).map(|(id, _)| id.clone()).collect()
    }

    /// Records the networks of a container that an earlier daemon has started.
    pub fn adopt(&self, container: &str, name: &str, networks: Vec<NetworkDefinition>) {
        let user = User { name: name.to_owned(), networks };
        self.table.lock().users.insert(container.to_owned(), user);
    }

    /// Forgets the networks of a container. Returns them.
    pub fn release(&self, container: &str) -> Vec<NetworkDefinition> {
        self.table.lock().users.remove(container).map(|user| user.networks).unwrap_or_default()
    }

    /// Publishes an event.
    pub fn publish(
        &self,
        action: &'static str,
        network: NetworkDefinition,
        container: Option<&str>,
    ) {
        let container = container.map(str::to_owned);
        // This fails if there is no receiver.
        let _ = self.events.send(Arc::new(NetworkEvent {
            time: Utc::now(),
            action,
            network,
            container,
        }));
    }
}

/// The network of containers for which a client names none. `own` are users' networks.
fn default_bridge(
    hostname: &str,
    addresses: &AddressSettings,
    own: &[NetworkDefinition],
    host: &BridgeHost,
) -> NetworkDefinition {
    // Differs between hosts, and is the same after a restart.
    let id = hex::encode(Sha256::digest(format!("{hostname} {BRIDGE}")));
    let own = own.iter().filter(|network| network.subnet.prefix() > 0);
    let used: Vec<Ipv4Network> = own.clone().map(|network| network.subnet).collect();
    let used6: Vec<Ipv6Network> = own.filter_map(|network| network.subnet6).collect();
    let (subnet, subnet6) = addresses.of_bridge(&id, &used, &used6, host);
    let closed = addresses.closed.then(|| (ICC.to_owned(), false.to_string()));
    let binding = addresses.publish_at.map(|ip| (HOST_BINDING.to_owned(), ip.to_string()));
    NetworkDefinition {
        id,
        name: BRIDGE.to_owned(),
        driver: NetworkDriver::Bridge,
        subnet,
        subnet6,
        range: addresses.range.map(subnets::whole),
        ipam: IpamChoices {
            gateway: addresses.bridge.map(|address| address.ip()),
            gateway6: subnet6.and(addresses.bridge6).map(|address| address.ip()),
            range6: subnet6.and(addresses.range6).map(subnets::whole6),
            ..IpamChoices::default()
        },
        internal: false,
        mtu: addresses.mtu,
        created: DateTime::<Utc>::UNIX_EPOCH,
        labels: BTreeMap::new(),
        options: closed.into_iter().chain(binding).collect(),
        attachable: false,
        config_from: None,
        plugins: Default::default(),
    }
}

/// Leaves the default bridge its addresses as long as containers run on it, whatever the flags say
/// now. Returns whether any do.
fn keep_addresses(bridge: &mut NetworkDefinition, plane: &dyn DataPlane) -> bool {
    let mut attached = plane.attached().into_iter().flat_map(|id| plane.networks_of(&id));
    let former = attached.find(|n| n.driver == NetworkDriver::Bridge && n.name == BRIDGE);
    let Some(former) = former else { return false };
    if (former.subnet, former.subnet6) != (bridge.subnet, bridge.subnet6) {
        tracing::warn!(
            subnet = %former.subnet, new = %bridge.subnet,
            "the default bridge keeps its addresses, since containers run on it: stop them, and then \
             restart the daemon"
        );
        (bridge.subnet, bridge.subnet6) = (former.subnet, former.subnet6);
        (bridge.range, bridge.ipam) = (former.range, former.ipam);
    }
    true
}

/// This node's networks that containers are attached to.
fn in_use(plane: &dyn DataPlane) -> Vec<NetworkDefinition> {
    let all = plane.attached().into_iter().flat_map(|container| plane.networks_of(&container));
    let own = all.filter(|n| !n.is_of_cluster() && n.name != BRIDGE && n.plugins.is_empty());
    let by_id: BTreeMap<String, NetworkDefinition> = own.map(|n| (n.id.clone(), n)).collect();
    by_id.into_values().collect()
}

#[cfg(test)]
mod tests;
