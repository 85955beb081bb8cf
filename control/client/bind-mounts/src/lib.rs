//! Decides what each bind mount of a stack becomes in a cluster. `shoal stack deploy` calls it, and
//! the API server shares its request types. It must not do I/O, except through the [`Project`] that
//! the caller provides.
//!
//! The client sends a [`SurveyRequest`], and gives the manager's [`Survey`] to [`plan`]. A dry run
//! prints the [`Plan`], and a deployment carries it out.
//!
//! | module | question |
//! |---|---|
//! | `stack`, `survey` | what do the files ask for, and what does the cluster have? |
//! | `storage` | does a mount stay a host path, become a volume, or get its files sent? |
//! | `sites` | which host paths keep their tasks, and which nodes have their data? |
//! | `groups` | on which node do the services run that share data? |
//! | `plan` | which mounts, labels and messages follow from that? |
#![forbid(unsafe_code)]

mod claims;
mod consents;
mod error;
mod groups;
mod path_map;
mod plan;
mod sites;
mod specs;
mod stack;
mod storage;
mod survey;
#[cfg(test)]
mod tests;

pub use consents::Consents;
pub use error::PlanError;
pub use path_map::PathMap;
pub use plan::{Note, Plan, PlannedMount, Seed, ServiceChange, Weight, plan};
pub use shoal_model::engines;
pub use stack::{
    Adoption, Deployed, Fate, Orphan, Packed, Project, Replicas, Service, Source, Stack, Volume,
};
pub use survey::{Claim, KeepPath, NodeId, NodeSurvey, ServiceSurvey, Survey, SurveyRequest};
