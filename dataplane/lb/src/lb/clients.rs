//! Which clients are kept from published ports.
use super::Lb;
use crate::{BanMap, ClientRules, LbError};

impl Lb {
    /// Writes the rules that are new. Call it before the table with their ports is applied, so that
    /// no port is open without its list.
    ///
    /// # Errors
    /// When they are too many, or a map cannot be written.
    pub fn add_client_rules(&mut self, rules: &ClientRules) -> Result<(), LbError> {
        self.maps.clients.add(rules)
    }

    /// Removes all other rules. Call it after that table is applied.
    ///
    /// # Errors
    /// When a map cannot be written.
    pub fn retain_client_rules(&mut self, rules: &ClientRules) -> Result<(), LbError> {
        self.maps.clients.retain(rules)
    }

    /// A handle that writes the bans, independent of `self`.
    ///
    /// # Errors
    /// When the pinned maps cannot be opened.
    pub fn ban_map(&self) -> Result<BanMap, LbError> {
        BanMap::open(&self.dir)
    }
}
