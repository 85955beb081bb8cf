//! Defines [`Feature`], the one value by which a feature plugs into the API, the managers and the nodes.
//! Each feature's crate exports such a value, and the daemon holds the list of them.
//! This crate must not depend on any of the features that register through it.
#![forbid(unsafe_code)]

use shoal_api::feature::FeatureRoute;
use shoal_common::{Boxed, boxed};
use shoal_containers::Runtime;
use shoal_manager::feature::ManagerStart;
use shoal_network::NodePlane;
use shoal_node_server::KnownManagers;
use shoal_volume_copies::Member;
use std::{path::PathBuf, sync::Arc};
use tonic::service::Routes;

/// Everything that a feature adds to the daemon.
pub struct Feature {
    /// Names the feature in the log.
    pub name: &'static str,
    /// Its API routes, each with the role that it needs.
    pub routes: fn() -> Vec<FeatureRoute>,
    /// Its task, calls and findings on a manager.
    pub manager: ManagerStart,
    /// Its task and gRPC service on every node, if it has any.
    pub node: Option<NodeStart>,
}

/// A new part, or the error that keeps the daemon from starting.
pub type Opened = anyhow::Result<Box<dyn NodePart>>;

/// When the daemon creates and runs a feature's part.
#[derive(Clone, Copy)]
pub enum NodeStart {
    /// As soon as the daemon has taken over from the supervisor.
    Early(fn(&NodeContext) -> Opened),
    /// When the container runtime is open, and before any container starts.
    WithRuntime(fn(&NodeContext, &Runtime) -> Opened),
}

/// A feature's task and gRPC service on a node.
pub trait NodePart: Send + Sync {
    /// The task, which the daemon cancels when it shuts down.
    fn run(&self) -> Boxed<'static, ()>;

    /// Adds the feature's service to the server for other nodes.
    fn add_service(&self, services: Routes) -> Routes;

    /// Called once, when the node's data plane exists.
    fn set_plane(&self, _plane: Arc<NodePlane>) {}

    /// Called during shutdown, after the task was cancelled.
    fn prepare_restart(&self) -> Boxed<'_, ()> {
        boxed(async {})
    }
}

/// What the daemon gives to the parts of features.
pub struct NodeContext {
    /// The run-time directory (`--exec-root`).
    pub exec_root: PathBuf,
    /// The program that moves an address in a cloud (`--address-command`).
    pub address_command: Option<PathBuf>,
    /// This node as a member of its cluster.
    pub member: Arc<dyn Member>,
    /// The current managers. It knows none while the daemon is starting.
    pub managers: Arc<dyn KnownManagers>,
    /// Tells whether the node is connected to the leader.
    pub contact: Arc<dyn Fn() -> Contact + Send + Sync>,
}

/// The state of a node's connection to its cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    /// It has a session with the leader.
    Session,
    /// It has none, or does not know yet.
    None,
    /// It is in no cluster.
    Left,
}
