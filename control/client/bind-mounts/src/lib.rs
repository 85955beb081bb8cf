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
//! | `past`, `content` | which data did each mount have, and what does that hold? |
//! | `storage` | does a mount stay a host path, become a volume, or get its files sent? |
//! | `sites` | which host paths keep their tasks, and which nodes have their data? |
//! | `groups` | on which node do the services run that share data? |
//! | `plan` | which mounts, labels and messages follow from that? |
//! | `rollback` | which data do the mounts of a revision have today? |
//! | `rules`, `objection` | would the result endanger data, and what can the user do? |
#![forbid(unsafe_code)]

mod claims;
mod consents;
mod content;
mod error;
mod groups;
mod objection;
mod past;
mod path_map;
mod plan;
mod project;
mod rollback;
mod rules;
mod sites;
mod specs;
mod stack;
mod storage;
mod survey;
pub mod takeover;
#[cfg(test)]
mod tests;

pub use consents::Consents;
pub use error::PlanError;
pub use objection::{Objection, Objections, Remedy, Rule};
pub use path_map::PathMap;
pub use plan::{Note, Plan, PlannedMount, Seed, ServiceChange, Weight, plan};
pub use project::{Comparison, Counterpart, NotCompared, Packed, Project};
pub use shoal_model::engines;
pub use stack::{Adoption, Deployed, Fate, Orphan, Replicas, Service, Source, Stack, Volume};
pub use survey::{
    Claim, KeepPath, Neighbour, NodeId, NodeSurvey, Owner, PastMount, ServiceSurvey, Survey,
    SurveyRequest,
};
