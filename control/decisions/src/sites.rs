//! Keeps services near the services that they call, in a cluster with several sites.
//!
//! | module | question |
//! |---|---|
//! | `heartbeats` | is any node far from the leader? |
//! | `readings` | what does a series of round trips prove? |
//! | `survey` | which round trips are measured next? |
//! | `membership` | which site is each node in? |
//! | `observed_calls` | which services call each other? |
//! | `affinity`, `preference` | which sites suit a service? |
mod affinity;
mod heartbeats;
mod membership;
mod observed_calls;
mod preference;
mod readings;
mod survey;
#[cfg(test)]
mod tests;

pub(crate) use affinity::{Affinity, has_callees, has_only_callers};
pub use observed_calls::ObservedCalls;
pub(crate) use preference::{SitePreference, SiteSet, site_slot};
pub use survey::{SiteProbe, SiteSurvey};
