//! Sends the findings of `shoal status` and heartbeats to receivers outside the cluster.
//! The daemon registers [`FEATURE`].
//! This crate must not log or return a receiver's URL, which may contain a secret.
#![forbid(unsafe_code)]

mod manager;
mod routes;

use shoal_feature_registration::Feature;
use shoal_manager::feature::ManagerStart;

/// Registers alerts with the daemon.
pub const FEATURE: Feature = Feature {
    name: "alerts",
    routes: routes::all,
    // A manager that has lost the quorum sends an alert about that.
    manager: ManagerStart::Always(manager::create),
    node: None,
};
