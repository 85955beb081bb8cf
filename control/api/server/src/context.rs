//! The parts of the daemon that every handler uses.
use crate::{
    audit::Audit,
    authorization::Authorization,
    backend::{Swarm, read},
    balancing::Balancing,
    daemon::{DaemonInfo, DaemonSettings},
    diagnosis::Diagnosis,
    events::{Event, Events},
    image_source::ImageSource,
    metrics::Metrics,
    tunnel::Tunnel,
};
use axum::routing::MethodRouter;
use shoal_containers::Runtime;
use shoal_images::ImageStore;
use shoal_model::{ControlError, State};
use shoal_registry::Puller;
use shoal_standalone::Standalone;
use std::sync::Arc;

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
    /// The metrics of this node and its tasks.
    pub metrics: Arc<dyn Metrics>,
    /// Images of this node.
    pub images: Arc<ImageStore>,
    /// Fetches images from other nodes.
    pub image_source: Arc<dyn ImageSource>,
    /// Pulls images from registries.
    pub puller: Arc<Puller>,
    /// Gets images from other nodes.
    pub exchange: Arc<shoal_image_sharing::Exchange>,
    /// Builds images.
    pub builder: Arc<shoal_build::Builder>,
    /// All containers of this node, and what is the same for tasks and single containers.
    pub runtime: Runtime,
    /// Single containers: those that clients create. Also stops, starts and removes those of tasks.
    pub containers: Standalone,
    /// Machines outside the cluster that this node has invited to a network.
    pub guests: Arc<shoal_network::Guests>,
    /// This host.
    pub daemon: Arc<DaemonInfo>,
    /// Plugins that allow or refuse requests.
    pub authorization: Authorization,
    /// Who has asked this node for which change.
    pub audit: Audit,
    /// Events of the cluster and of this node; [`crate::serve()`] publishes them.
    pub events: Events,
    /// Whether the web page is served (`--ui`).
    pub ui: bool,
    /// Lists the routes that features add to the API.
    pub feature_routes: fn() -> Vec<FeatureRoute>,
}

impl ApiContext {
    /// Replaces the settings that can change while the daemon runs, and reports it as an event.
    pub fn set_settings(&self, settings: DaemonSettings) {
        let event = Event::reloaded(&self.daemon.id, &self.daemon.hostname, &settings);
        *self.daemon.settings.write() = settings;
        self.events.publish(event);
    }

    /// Reads the cluster's state. Fails on a node that is not a manager.
    pub fn read<R>(&self, reader: impl FnOnce(&State) -> R) -> Result<R, ControlError> {
        read(&*self.swarm, reader)
    }
}

/// A route that a feature adds to the API.
pub struct FeatureRoute {
    /// Method and path, such as `POST /shoal/addresses/{address}`.
    pub pattern: &'static str,
    /// Who may call the route.
    pub access: Access,
    pub(crate) path: &'static str,
    pub(crate) handler: MethodRouter<ApiContext>,
}

/// Who may call a feature's route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Only admins.
    Admins,
    /// Also viewers, deployers and the read-only socket.
    Readers(Listing),
    /// Also the viewers and deployers of the stack that the path's first parameter names, and the
    /// read-only socket. The response must have no variables.
    StackViewers,
    /// Also the deployers of that stack.
    StackDeployers,
}

/// The shape of a response, which tells the gate how to hide the objects of other stacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Listing {
    /// An array of entries about volumes.
    Volumes,
    /// The overview of the backups.
    Backups,
}
