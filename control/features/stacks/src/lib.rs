//! Stores the last deployments of each stack, and lets one client at a time deploy it. Also removes
//! the jobs of `compose run` whose clients are gone.
//! The daemon registers [`FEATURE`]. This crate must not plan or execute a deployment: the client does.
//!
//! Only `leader`, `links` and `routes` do I/O or read a clock.
#![forbid(unsafe_code)]

mod error;
mod leader;
mod ledger;
mod links;
mod packing;
mod report;
mod retention;
mod revisions;
mod routes;
mod runs;

use shoal_feature_registration::Feature;
use shoal_manager::feature::ManagerStart;

/// Registers the stacks' histories with the daemon.
pub const FEATURE: Feature = Feature {
    name: "stack histories",
    routes: routes::all,
    manager: ManagerStart::EachTerm(leader::create),
    node: None,
};
