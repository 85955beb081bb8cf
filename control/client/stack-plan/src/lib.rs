//! Plans the deployment or rollback of a stack. The command line gathers the facts, and prints or
//! executes the result. This crate must not do I/O, except through the caller's
//! [`Project`](shoal_bind_mounts::Project).
//!
//! 1. A [`Request`] says what is wanted, and what the caller has to look up for the [`Cluster`].
//! 2. [`plan`] returns the steps, or the reason to stop. At first it updates every existing service.
//! 3. A manager checks [`Plan::deployment`]. Only a manager can compare specifications, since it
//!    masks passwords and keeps protection labels. [`Plan::settle`] takes its previews, and drops the
//!    updates that change nothing.
//!
//! | module | question |
//! |---|---|
//! | `routes`, `as_compose`, `jobs` | what does a file for one host mean in a cluster? |
//! | `images`, `reference`, `releases` | which image does each service run? |
//! | `versions`, `networks`, `bridges` | which secrets, configs and networks change? |
//! | `data` | what does `shoal_bind_mounts` decide about the mounts? |
//! | `revisions`, `by_hand` | what is recorded or restored, and what was changed since? |
//! | `changes` | which changes does the user have to hear of? |
//! | `one_off`, `stopping` | what do `compose run`, `stop` and `start` make of a service? |
//! | `takeover` | what does the stack adopt from a Compose project? |
#![forbid(unsafe_code)]

mod as_compose;
mod bridges;
mod by_hand;
mod changes;
mod cluster;
mod data;
mod error;
mod images;
mod jobs;
mod labels;
mod networks;
mod one_off;
mod plan;
pub mod reference;
mod releases;
mod request;
mod revisions;
mod routes;
mod spec;
mod stopping;
pub mod takeover;
#[cfg(test)]
mod tests;
mod versions;

pub use bridges::{COMPOSE_PROJECT, LocalNetwork, NetworkUser};
pub use cluster::{Cluster, LiveService, LiveTask, StoredFile};
pub use error::PlanError;
pub use images::{Lookup, Pinned, Resolve, pin, rename as rename_image};
pub use one_off::OneOff;
pub use plan::{Action, Messages, Plan, ServicePlan, Step, plan};
pub use releases::{BuildVerdict, Releases, order_name};
pub use request::{Request, Rollback};
pub use spec::Spec;
pub use stopping::stopped;
pub use versions::{Comparison, FileIds};
