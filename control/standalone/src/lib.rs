//! Single containers: those that clients create, and not the cluster's tasks.
//!
//! [`Standalone`] does what Docker does with them, between the container runtime and the API: names,
//! restart policies, networks of this node, published ports. The runtime executes containers, and
//! the node's data plane forwards their packets ([`NodeNetworks`]).
//!
//! Cores without side effects convert a client's request to a specification (`conversion`), decide
//! on restarts (`policy`), and choose subnets and ports. The shells around them are `creation`,
//! `life`, `supervision`, `resume`, `joining`, `links`, `connection` and `local_networks`.
//!
//! **Tasks.** One tokio task follows each container that runs or waits for its restart
//! (`supervision`). Operations of clients run in tasks of their own, so that they are completed if
//! the client disconnects. State that must outlive the daemon is in the container's specification
//! and in `networks.json`.

// Requests in tests have more keys than `json!` takes by default.
#![cfg_attr(test, recursion_limit = "512")]

mod addresses;
mod configuration;
mod connection;
mod conversion;
mod creation;
mod definition;
mod endpoints;
mod error;
mod hosts;
mod image;
mod inside;
mod ipam;
mod joining;
mod life;
mod link_variables;
mod links;
mod local_networks;
mod names;
mod networks;
mod order;
mod policy;
mod ports;
mod request;
mod resolv;
mod resume;
mod slot;
mod standalone;
mod subnets;
mod supervision;
pub mod testnetworks;
mod update;

pub use addresses::{AddressPool, AddressSettings};
pub use configuration::{Configuration, define_node_local};
pub use creation::Created;
pub use endpoints::endpoint_id;
pub use error::StandaloneError;
pub use hosts::link as parse_link;
pub use links::leads_to as link_leads_to;
pub use local_networks::NetworkEvent;
pub use networks::{
    ContainerLink, Endpoint, EndpointNetwork, EndpointRequest, IpamChoices, LocalNetwork,
    NetworkDriver, NetworkRequest, NodeNetworks, PortBinding,
};
pub use request::complete_host_config;
pub use standalone::{Standalone, StandaloneConfig};
