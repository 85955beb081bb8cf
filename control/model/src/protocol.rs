//! The one version boundary between Shoal's programs.
//!
//! Nodes state their protocol level in their sessions, and daemons in each API response. Only this
//! module compares levels, and no code compares versions instead.

pub(crate) mod described;

use serde::{Deserialize, Serialize};
use std::fmt;

/// The header in which a daemon states its level.
pub const PROTOCOL_HEADER: &str = "shoal-protocol";

/// What a program understands. Each release raises the level by one: 0.7.0 has level 7.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ProtocolLevel(u32);

impl ProtocolLevel {
    /// The level of these sources.
    pub const CURRENT: Self = Self(8);
    /// The level of the previous release, which is the oldest that can share a cluster with this one.
    pub const PREVIOUS: Self = Self(Self::CURRENT.0 - 1);
    /// The last level that programs did not state.
    const LAST_UNSTATED: Self = Self(6);

    /// The level with this number, as another program has stated it.
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    /// The number that a program states.
    pub const fn number(self) -> u32 {
        self.0
    }

    /// A daemon's level, from the values of [`PROTOCOL_HEADER`] and `Server` in its response. `None`
    /// for Docker's daemon or a proxy. A Shoal daemon that states no level is too old.
    pub fn of_daemon(stated: Option<&str>, server: Option<&str>) -> Option<Self> {
        if let Some(stated) = stated {
            return stated.parse().ok().map(Self);
        }
        server?.starts_with("Shoal/").then_some(Self::LAST_UNSTATED)
    }

    /// Whether a node of this level cannot share a cluster with these sources.
    pub fn is_too_old(self) -> bool {
        self.0 < Self::PREVIOUS.0
    }

    /// Whether a node of this level can be in a pair for shared storage.
    pub fn leases_shared_storage(self) -> bool {
        self.0 >= 8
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

    #[test]
    fn a_daemon_that_states_no_level_is_too_old_unless_it_is_not_shoal() {
        let level = |stated, server| ProtocolLevel::of_daemon(stated, Some(server));
        assert_eq!(level(Some("8"), "nginx"), Some(ProtocolLevel(8)));
        assert!(level(None, "Shoal/0.6.0+5c7afdb8 (linux)").unwrap().is_too_old());
        assert_eq!(level(None, "Docker/29.0.0 (linux)"), None);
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
