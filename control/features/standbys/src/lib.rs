//! Keeps a standby copy of a volume on a second node, which can take over when the first node fails.
//! The daemon registers [`FEATURE`], and the supervisor runs [`renew_saved_leases`] while no daemon runs.
//! This crate must not decide on a takeover itself: `shoal_decisions::standby` does, so the simulator can test it.
#![forbid(unsafe_code)]

mod leader;
mod node;
mod routes;

pub use leader::statuses;
pub use node::renew_saved_leases;

use shoal_feature_registration::{Feature, NodeStart};
use shoal_manager::feature::ManagerStart;

/// Registers standby copies with the daemon.
pub const FEATURE: Feature = Feature {
    name: "standby copies",
    routes: routes::all,
    manager: ManagerStart::EachTerm(leader::create),
    node: Some(NodeStart::WithRuntime(node::open)),
};
