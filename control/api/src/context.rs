//! The parts of the daemon that every handler uses.
use crate::{
    authorization::Authorization,
    backend::{Swarm, read},
    balancing::Balancing,
    diagnosis::Diagnosis,
    events::{Event, Events},
    tunnel::Tunnel,
};
use parking_lot::RwLock;
use shoal_containers::Runtime;
use shoal_images::ImageStore;
use shoal_model::{ControlError, GenericResource, Plugin, State};
use shoal_registry::Puller;
use shoal_standalone::Standalone;
use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

/// Settings that can change while the daemon runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DaemonSettings {
    /// Labels of the daemon (`--label`).
    pub labels: BTreeMap<String, String>,
    /// Whether the daemon logs at debug level.
    pub debug: bool,
}

/// The daemon's description of itself and its host, collected once at start.
#[derive(Clone, Debug)]
pub struct DaemonInfo {
    /// Id of this daemon, the same after restarts.
    pub id: String,
    /// Host name.
    pub hostname: String,
    /// `uname -r`.
    pub kernel_version: String,
    /// Name of the distribution.
    pub operating_system: String,
    /// Version of the distribution; empty when it has none.
    pub os_version: String,
    /// Machine architecture, as `uname` names it (`x86_64`).
    pub architecture: String,
    /// Number of CPUs.
    pub cpus: i64,
    /// Memory, bytes.
    pub memory_bytes: i64,
    /// Whether the host has IPv6, so that ports are also published on its IPv6 addresses.
    pub has_ipv6: bool,
    /// State directory.
    pub data_root: PathBuf,
    /// Settings, which clones share.
    pub settings: Arc<RwLock<DaemonSettings>>,
    /// Drivers of this daemon.
    pub plugins: Vec<Plugin>,
    /// Generic resources of the daemon (`--node-generic-resource`).
    pub generic_resources: Vec<GenericResource>,
    /// What is dangerous about the daemon's settings, for `docker info`.
    pub warnings: Vec<String>,
    /// Version of this program, with its commit.
    pub version: String,
    /// Commit that it was built from; empty if unknown.
    pub git_commit: String,
}

/// The context that every handler gets; cheap to clone.
#[derive(Clone)]
pub struct ApiContext {
    /// The cluster.
    pub swarm: Arc<dyn Swarm>,
    /// This node's load balancer.
    pub balancing: Arc<dyn Balancing>,
    /// This node's overlay tunnel to the other nodes.
    pub tunnel: Arc<dyn Tunnel>,
    /// What is wrong with the cluster and this node.
    pub diagnosis: Arc<dyn Diagnosis>,
    /// Images of this node.
    pub images: Arc<ImageStore>,
    /// Pulls images from registries.
    pub puller: Arc<Puller>,
    /// All containers of this node, and what is the same for tasks and single containers.
    pub runtime: Runtime,
    /// Single containers: those that clients create. Also stops, starts and removes those of tasks.
    pub containers: Standalone,
    /// This host.
    pub daemon: Arc<DaemonInfo>,
    /// Plugins that allow or refuse requests.
    pub authorization: Authorization,
    /// Events of the cluster and of this node; [`crate::serve`] publishes them.
    pub events: Events,
    /// Whether the web page is served (`--ui`).
    pub ui: bool,
}

impl ApiContext {
    /// Replaces the settings that can change while the daemon runs, and reports it as an event.
    pub fn set_settings(&self, settings: DaemonSettings) {
        let event = Event::reloaded(&self.daemon.id, &self.daemon.hostname, &settings);
        *self.daemon.settings.write() = settings;
        self.events.publish(event);
    }

    pub(crate) fn read<R>(&self, reader: impl FnOnce(&State) -> R) -> Result<R, ControlError> {
        read(&*self.swarm, reader)
    }
}
