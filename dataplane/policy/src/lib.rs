//! What a service may reach outside the cluster. Pure.
//!
//! [`Policy`] is read from a service's labels, and has its [`Destinations`]. While a service is watched,
//! each node has an [`Observation`] of it, from which [`suggest`] makes labels.
#![forbid(unsafe_code)]

mod cuts;
mod destinations;
mod suggestion;

pub use cuts::{Cut, Cuts};
pub use destinations::{ALL_PORTS, Destinations, ListError, MAX_DESTINATIONS, Ports};
pub use suggestion::{Observation, SeenCaller, Subject, Suggestion, suggest};

use serde::{Deserialize, Serialize};
use shoal_labels::{ALLOW_TO, InvalidValue, WATCH, Watch};

/// The policy of a service for connections that leave the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Policy {
    /// What it may reach.
    pub allowed: Destinations,
    /// Whether it may reach everything, and that is recorded.
    pub watches: bool,
}

/// Why the labels of a service are refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PolicyError {
    /// The list cannot be read.
    #[error("label {ALLOW_TO}: {0}")]
    List(ListError),
    /// The label that watches has another value than its words.
    #[error(transparent)]
    Watch(#[from] InvalidValue),
}

impl Policy {
    /// Reads the labels that `label` looks up. `None`: the service has no such policy.
    ///
    /// # Errors
    /// With the first entry that is refused.
    pub fn parse<'a>(
        label: impl Fn(&str) -> Option<&'a String>,
    ) -> Result<Option<Policy>, PolicyError> {
        let watch = label(WATCH).map(|value| Watch::parse(value)).transpose()?;
        let watches = matches!(watch, Some(Watch::All | Watch::Egress));
        let allowed = label(ALLOW_TO).map(|list| list.parse()).transpose();
        let allowed = allowed.map_err(PolicyError::List)?;
        let applies = watches || allowed.is_some();
        Ok(applies.then(|| Policy { allowed: allowed.unwrap_or_default(), watches }))
    }

    /// The same for labels that a manager has accepted. Those of a later version may be unreadable,
    /// and then allow nothing.
    pub fn from_accepted<'a>(label: impl Fn(&str) -> Option<&'a String>) -> Option<Policy> {
        Policy::parse(label).unwrap_or_else(|_| Some(Policy::default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn an_empty_list_and_one_that_cannot_be_read_allow_nothing() {
        let read = |labels: &[(&str, &str)]| {
            let labels = BTreeMap::from_iter(labels.iter().map(|(k, v)| (*k, (*v).to_owned())));
            Policy::from_accepted(|name| labels.get(name))
        };
        assert_eq!(read(&[]), None);
        assert_eq!(read(&[("shoal.policy.watch", "False")]), None);
        assert!(read(&[("shoal.policy.watch", " 'Egress' ")]).unwrap().watches);
        for closed in
            [("shoal.policy.allow-to", ""), ("shoal.policy.allow-to", "a..b"), (WATCH, "later")]
        {
            assert_eq!(read(&[closed]), Some(Policy::default()), "{closed:?}");
        }
    }
}
