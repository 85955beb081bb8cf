//! Keeps each floating address on a working node, and moves it when that node fails.
//! The daemon registers [`FEATURE`], and the supervisor runs [`Holder`] while no daemon runs.
//! This crate must not choose a holder itself: `shoal_decisions::floating` does, so the simulator can test it.
#![forbid(unsafe_code)]

mod leader;
mod node;
mod routes;

pub use leader::statuses;
pub use node::{Holder, Orders};
pub use shoal_feature_registration::Contact;

use shoal_feature_registration::{Feature, NodeStart};
use shoal_manager::feature::ManagerStart;

/// Registers floating addresses with the daemon.
pub const FEATURE: Feature = Feature {
    name: "floating addresses",
    routes: routes::all,
    manager: ManagerStart::EachTerm(leader::create),
    // The supervisor has stopped renewing the addresses, so they would expire during a slow start.
    node: Some(NodeStart::Early(node::open)),
};
