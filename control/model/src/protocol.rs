//! The one version boundary between Shoal's programs.
//!
//! Nodes state their protocol level in their sessions, and daemons in each API response. Code asks
//! whether a level has a [`ProtocolFeature`], and never compares levels or versions itself.

pub(crate) mod described;

use serde::{Deserialize, Serialize};
use std::fmt;

/// The header in which a daemon states its level.
pub const PROTOCOL_HEADER: &str = "shoal-protocol";

/// What a program understands. Each release raises the level by one: 0.6.0 has level 6.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ProtocolLevel(u32);

/// What a program of the previous release may lack.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProtocolFeature {
    /// As the leader, it keeps replicas with one copy and records who has used a volume.
    DataRules,
    /// Its API errors carry a code.
    ErrorCodes,
    /// Its API lists the hostnames that several services ask for.
    HostConflicts,
    /// As a node, it measures its round trips to the nodes that the leader names.
    RoundTrips,
    /// It sends a service's outbound traffic through an exit, and can be one.
    Exits,
}

/// The level at which each feature appeared.
const FEATURES: &[(ProtocolFeature, ProtocolLevel)] = &[
    (ProtocolFeature::DataRules, ProtocolLevel(7)),
    (ProtocolFeature::ErrorCodes, ProtocolLevel(7)),
    (ProtocolFeature::HostConflicts, ProtocolLevel(7)),
    (ProtocolFeature::RoundTrips, ProtocolLevel(7)),
    (ProtocolFeature::Exits, ProtocolLevel(7)),
];

impl ProtocolLevel {
    /// The level of these sources.
    pub const CURRENT: Self = Self(7);
    /// The level of the previous release, which is the oldest that can share a cluster with this one.
    pub const PREVIOUS: Self = Self(Self::CURRENT.0 - 1);
    /// The last level that programs did not state.
    pub(crate) const LAST_UNSTATED: Self = Self(6);

    /// The level with this number, as another program has stated it.
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    /// The number that a program states.
    pub const fn number(self) -> u32 {
        self.0
    }

    /// A daemon's level, from the values of [`PROTOCOL_HEADER`] and `Server` in its response. `None`
    /// for Docker's daemon or a proxy.
    pub fn of_daemon(stated: Option<&str>, server: Option<&str>) -> Option<Self> {
        if let Some(stated) = stated {
            return stated.parse().ok().map(Self);
        }
        let (minor, _) = server?.strip_prefix("Shoal/0.")?.split_once('.')?;
        Some(Self(minor.parse::<u32>().ok()?.min(Self::LAST_UNSTATED.0)))
    }

    /// Whether a program of this level has the feature.
    pub fn has(self, feature: ProtocolFeature) -> bool {
        FEATURES.iter().any(|(listed, since)| *listed == feature && self.0 >= since.0)
    }

    /// Whether a node of this level cannot share a cluster with these sources.
    pub fn is_too_old(self) -> bool {
        self.0 < Self::PREVIOUS.0
    }

    /// The release with this level, such as `0.6.0`.
    pub fn release(self) -> String {
        format!("0.{}.0", self.0)
    }

    /// The releases after this level's, up to the one that these sources are.
    pub fn later_releases(self) -> Vec<String> {
        (self.0.saturating_add(1)..=Self::CURRENT.0).map(|number| Self(number).release()).collect()
    }
}

impl Default for ProtocolLevel {
    fn default() -> Self {
        Self::CURRENT
    }
}

impl fmt::Display for ProtocolLevel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails when the level is raised for the next release. Delete the features that it names, and
    /// the compiler then shows the branches that can go.
    #[test]
    fn no_code_asks_for_a_feature_that_every_supported_release_has() {
        let features = FEATURES.iter().map(|(feature, _)| *feature);
        let obsolete = Vec::from_iter(features.filter(|&f| ProtocolLevel::PREVIOUS.has(f)));
        assert_eq!(obsolete, [], "delete these features and the code for programs without them");
    }

    #[test]
    fn a_daemon_that_states_no_level_has_that_of_its_version() {
        let level = |stated, server| ProtocolLevel::of_daemon(stated, Some(server)).map(|l| l.0);
        assert_eq!(level(Some("8"), "nginx"), Some(8));
        assert_eq!(level(None, "Shoal/0.7.0-dev+0f1cbc54 (linux)"), Some(6));
        assert_eq!(level(None, "Shoal/0.6.0+5c7afdb8 (linux)"), Some(6));
        assert_eq!(level(None, "Shoal/0.5.0 (linux)"), Some(5));
        assert_eq!(level(None, "Docker/29.0.0 (linux)"), None);
    }

    #[test]
    fn this_release_has_every_feature() {
        assert!(FEATURES.iter().all(|(feature, _)| ProtocolLevel::CURRENT.has(*feature)));
    }

    #[test]
    fn only_levels_before_the_previous_release_are_too_old() {
        let current = ProtocolLevel::CURRENT.0;
        assert!(ProtocolLevel(current - 2).is_too_old());
        for number in [current - 1, current, current + 1] {
            assert!(!ProtocolLevel(number).is_too_old(), "{number}");
        }
    }
}
