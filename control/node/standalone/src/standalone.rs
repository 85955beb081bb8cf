//! [`Standalone`], and what its operations share.

use shoal_common::{boxed, spawn_to_end};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_containers::{ContainerInfo, ContainerState, Runtime, enforces_selinux};
use shoal_images::ImageStore;
use shoal_model::docker;
use shoal_network::{
    AddressSettings, Configuration, DataPlane, Endpoint, NetworkDefinition, NetworkEvent,
    OwnNetworks,
};
use tokio::sync::broadcast;

use crate::conversion::{Node, online};
use crate::error::StandaloneError;
use crate::slot::Slot;

/// What [`Standalone`] works with.
pub struct StandaloneConfig {
    /// Runs the containers.
    pub runtime: Runtime,
    /// Images on this node.
    pub images: Arc<ImageStore>,
    /// The node's data plane.
    pub networks: Arc<dyn DataPlane>,
    /// Directory of the files with this node's networks.
    pub state_dir: PathBuf,
    /// Host name of this node.
    pub hostname: String,
    /// Addresses of this node's own networks.
    pub addresses: AddressSettings,
}

/// Single containers and networks of one node. Cheap to clone; all clones share their state.
/// When the last one is dropped, containers keep running, and nothing restarts them.
#[derive(Clone)]
pub struct Standalone {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) runtime: Runtime,
    pub(crate) images: Arc<ImageStore>,
    pub(crate) plane: Arc<dyn DataPlane>,
    pub(crate) networks: OwnNetworks,
    pub(crate) hostname: String,
    pub(crate) cpus: BTreeSet<u32>,
    pub(crate) memory_nodes: BTreeSet<u32>,
    /// By container id.
    slots: Mutex<BTreeMap<String, Arc<Slot>>>,
}

impl Standalone {
    /// Reads this node's networks, and passes them to the data plane. Starts no
    /// container; see [`Standalone::resume`].
    ///
    /// # Errors
    /// If `networks.json` cannot be read. A damaged file is no error.
    #[boxed]
    pub async fn open(config: StandaloneConfig) -> Result<Standalone, StandaloneError> {
        let StandaloneConfig { runtime, images, networks: plane, state_dir, hostname, addresses } =
            config;
        let networks =
            OwnNetworks::open(&state_dir, &hostname, &addresses, Arc::clone(&plane)).await?;
        let shared = Arc::new(Shared {
            runtime,
            images,
            plane,
            networks,
            hostname,
            cpus: online("cpu"),
            memory_nodes: online("node"),
            slots: Mutex::default(),
        });
        let weak = Arc::downgrade(&shared);
        shared.runtime.decide_restarts(move |id, status| {
            weak.upgrade().is_some_and(|shared| shared.will_restart(id, status.code))
        });
        Ok(Standalone { shared })
    }

    /// How often a container was restarted by its policy since a user started it. As in Docker, a
    /// restart counts from the end of the run before it.
    pub fn restart_count(&self, id: &str) -> u64 {
        let slot = self.shared.slots.lock().get(id).cloned();
        slot.map_or(0, |slot| slot.restarts())
    }

    /// The networks of this node: `bridge` first, then users' own.
    pub fn networks(&self) -> Vec<NetworkDefinition> {
        self.shared.networks.list()
    }

    /// The networks of a running single container, or the node-local ones of the task with this id.
    pub fn networks_of(&self, container: &str) -> Vec<NetworkDefinition> {
        self.shared.plane.networks_of(container)
    }

    /// The configuration networks of this node, by name.
    pub fn configurations(&self) -> Vec<Configuration> {
        self.shared.networks.configurations()
    }

    /// Whether this node finds a plugin of this name.
    pub fn has_plugin(&self, name: &str) -> bool {
        self.shared.plane.plugins().is_some_and(|plugins| plugins.has(name))
    }

    /// Adds the daemon's default options to a request for a network, also for one of the cluster.
    pub fn complete_network(&self, request: &mut docker::NetworkCreateRequest) {
        self.shared.networks.complete(request);
    }

    /// Creates a network of this node. Returns its id and a warning, which may be empty.
    ///
    /// # Errors
    /// If a network has the name, no subnet is free, or the request has a field that is not
    /// supported.
    #[boxed]
    pub async fn create_network(
        &self,
        request: docker::NetworkCreateRequest,
    ) -> Result<(String, String), StandaloneError> {
        let shared = Arc::clone(&self.shared);
        to_completion(async move { Ok(shared.networks.create(request).await?) }).await
    }

    /// Removes a network of this node, by name or id.
    ///
    /// # Errors
    /// If running containers or, for a configuration network, other networks use it, or if it is one
    /// of Docker's own.
    #[boxed]
    pub async fn remove_network(&self, reference: &str) -> Result<(), StandaloneError> {
        let (shared, reference) = (Arc::clone(&self.shared), reference.to_owned());
        to_completion(async move {
            shared.release_ended(&reference).await;
            Ok(shared.networks.remove(&reference).await?)
        })
        .await
    }

    /// The addresses and published ports of a running container, by id.
    pub fn endpoint(&self, container: &str) -> Option<Endpoint> {
        self.shared.plane.endpoint(container)
    }

    /// The ports that running single containers publish, with their ids.
    pub fn published_ports(&self) -> Vec<(String, Vec<shoal_model::PortKey>)> {
        let with_ports = |id: String| {
            let ports = self.endpoint(&id)?.ports;
            Some((id, ports.iter().map(|port| (port.protocol, port.published)).collect()))
        };
        self.shared.plane.attached().into_iter().filter_map(with_ports).collect()
    }

    /// Where programs of the host accept TCP connections. Blocks while it reads the kernel's lists.
    pub fn host_listeners(&self) -> Vec<std::net::SocketAddr> {
        self.shared.plane.host_listeners()
    }

    /// Events of this node's networks from now on. A receiver that lags loses the oldest.
    pub fn network_events(&self) -> broadcast::Receiver<Arc<NetworkEvent>> {
        self.shared.networks.events()
    }
}

impl Shared {
    /// The state of a container in memory.
    pub(crate) fn slot(&self, id: &str) -> Arc<Slot> {
        Arc::clone(self.slots.lock().entry(id.to_owned()).or_default())
    }

    /// Ids of the containers that have links to others.
    pub(crate) fn linked(&self) -> Vec<String> {
        let slots = self.slots.lock();
        slots.iter().filter(|(_, slot)| slot.is_linked()).map(|(id, _)| id.clone()).collect()
    }

    /// Waits until the containers on a network that have just ended have left it. Clients remove a
    /// network as soon as they have the whole output of its last container. One that still runs is
    /// not waited for, however long ago its stop began.
    async fn release_ended(&self, network: &str) {
        for id in self.networks.users(network) {
            let slot = self.slots.lock().get(&id).cloned();
            let Some(slot) = slot else { continue };
            let has_ended = || !self.runtime.inspect(&id).is_ok_and(|info| is_running(&info));
            if !has_ended() {
                continue;
            }
            // A start that has begun is completed first.
            let busy = slot.busy.lock().await;
            let ended = has_ended().then(|| slot.run());
            drop(busy);
            if let Some(run) = ended {
                slot.settled(run).await;
            }
        }
    }

    /// Whether a container that has just ended will be started again.
    fn will_restart(&self, id: &str, code: i32) -> bool {
        let slot = self.slots.lock().get(id).cloned();
        slot.is_some_and(|slot| slot.will_restart(code))
    }

    /// Forgets a removed container.
    pub(crate) fn forget(&self, id: &str) {
        self.slots.lock().remove(id);
    }

    /// Calls a function with what conversions need to know of this node.
    pub(crate) fn with_node<T>(&self, work: impl FnOnce(Node<'_>) -> T) -> T {
        let container = |reference: &str| self.runtime.inspect(reference).ok().map(|c| c.spec);
        work(Node {
            hostname: &self.hostname,
            cpus: &self.cpus,
            memory_nodes: &self.memory_nodes,
            limits_swap: self.runtime.limits_swap(),
            missing_controllers: self.runtime.missing_controllers(),
            selinux: enforces_selinux(),
            defaults: self.runtime.defaults(),
            container: &container,
        })
    }
}

/// Whether a container's first process runs. It may be paused.
pub(crate) fn is_running(info: &ContainerInfo) -> bool {
    info.state == ContainerState::Running
}

/// Runs an operation to its end even if the caller is cancelled, for example because a client has
/// closed its connection.
pub(crate) async fn to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, StandaloneError>> + Send + 'static,
) -> Result<T, StandaloneError> {
    match spawn_to_end(work).await {
        Ok(result) => result,
        Err(error) => {
            Err(StandaloneError::Internal(format!("the operation was interrupted: {error}")))
        }
    }
}
