//! Sets up a node's networks, container interfaces, load balancer tables and published ports. The
//! agent calls it for tasks, and `shoal-standalone` for standalone containers. It must not depend
//! on either of them, or remove anything when the daemon exits.
//!
//! [`NodePlane`] has the node's present data plane, with or without a cluster. Each [`Plane`]
//! creates the containers' namespaces and veth pairs, and applies the leader's table and its own
//! endpoints to the load balancer's maps and to the `shoal net` process. [`OwnNetworks`] has the
//! networks that belong to this node alone, and their files. The pure cores are `state`, `tables`,
//! `incremental`, `services`, `direct`, `cuts`, most of `inspect`, and the readers of clients'
//! requests in `own_networks`.
//!
//! **Tasks.** A data plane has loops that apply the desired state, watch the `shoal net` process and
//! sweep ended connections; in a cluster also ones that follow unresponsive nodes, paths and flows,
//! and free addresses. The agent runs them in a cluster, and [`NodePlane`] without one. A published
//! port may have a relay, with a task for each of its connections. When the loops end, nothing
//! changes any more, and traffic continues. The daemon runs the loop of [`NetworkPlugins`].

mod attachable;
mod bans;
mod change_log;
mod checks;
#[cfg(test)]
mod combinations;
mod cuts;
mod direct;
mod error;
mod exits;
mod guests;
mod host_gateway;
mod incremental;
mod input;
mod inspect;
mod judgement;
mod names;
mod nearness;
mod networks;
mod node_plane;
mod own_networks;
mod plain;
mod plane;
mod plugins;
mod policies;
mod ports;
mod services;
mod state;
mod supervisor;
mod tables;
mod teardown;
pub mod testing;
mod unlisted;
mod xdp;

pub use attachable::ClusterNetworks;
pub use bans::Bans;
pub use cuts::{Evidence, NodeRecords, Prediction};
pub use error::NetworkError;
pub use exits::ExitStatus;
pub use guests::Guests;
pub use inspect::{
    BackendCounts, Ejected, EjectedPort, Flows, OpenConnections, Standing, overlay as overlay_state,
};
pub use networks::{
    BRIDGE, ContainerLink, DataPlane, Endpoint, EndpointNetwork, EndpointRequest, IpamChoices,
    NetworkDefinition, NetworkDriver, NetworkRequest, PortBinding, endpoint_id,
};
pub use node_plane::{ClusterSettings, FIRST_MTU, NET_SOCKET, NodePlane, NodePlaneConfig};
pub use own_networks::addresses::{AddressPool, AddressSettings};
pub use own_networks::configuration::{Configuration, define_node_local};
pub use own_networks::definition::PREDEFINED;
pub use own_networks::options::{DefaultOption, HOST_BINDING, is_ifname};
pub use own_networks::{NetworkEvent, OwnNetworks};
pub use plane::{
    ArrivingAddress, CallObserver, CallerNode, CheckingNode, CheckingNodes, ClosedPort, EdgeConfig,
    Ends, HostFirewall, PlainPath, Plane, ProbeError, ProxyReport, ResultUpdate, SleeperWatch,
    Urgency, closed_to_nodes,
};
pub use plugins::NetworkPlugins;
pub use plugins::settings::{EndpointOptions, Joined, PluginSettings};
pub use ports::InUse;
pub use shoal_lb::id as kernel_id;
pub use tables::{FoundManager, gateway};
pub use teardown::tear_down;
