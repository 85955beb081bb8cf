//! Manages standalone containers, which clients create with `docker run` or Docker Compose. The API
//! server calls it. It must not depend on the agent, because it also works without a cluster.
//!
//! [`Standalone`] does what Docker does with them, between the container runtime and the API: names,
//! restart policies, links, published ports. The runtime executes containers, and `shoal_network`
//! has their networks and forwards their packets.
//!
//! Cores without side effects convert a client's request to a specification (`conversion`), decide
//! on restarts (`policy`), and choose ports. The shells around them are `creation`,
//! `life`, `supervision`, `resume`, `joining`, `links` and `connection`.
//!
//! **Tasks.** One tokio task follows each container that runs or waits for its restart
//! (`supervision`). Operations of clients run in tasks of their own, so that they are completed if
//! the client disconnects. State that must outlive the daemon is in the container's specification.
//! The daemon runs one more, which reports containers to the managers for the HTTP proxy (`routes`).

// Requests in tests have more keys than `json!` takes by default.
#![cfg_attr(test, recursion_limit = "512")]

mod connection;
mod conversion;
mod creation;
mod endpoints;
mod error;
mod guests;
mod hosts;
mod image;
mod inside;
mod joining;
mod lending;
mod life;
mod link_variables;
mod links;
mod names;
mod order;
mod policy;
mod ports;
mod request;
mod resolvers;
mod resume;
mod routes;
mod slot;
mod standalone;
mod supervision;
mod update;

pub use creation::Created;
pub use error::StandaloneError;
pub use hosts::link as parse_link;
pub use lending::LentNetwork;
pub use links::leads_to as link_leads_to;
pub use request::complete_host_config;
pub use standalone::{Standalone, StandaloneConfig};
