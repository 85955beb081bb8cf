//! Aliases such as `*.shop.test`, which stand for all names below a domain. Pure.
//!
//! The table stores them as they are written, like any other alias.
use super::{NameTable, scope};
use std::net::IpAddr;

/// The domains of reverse lookups.
pub(super) const REVERSE_DOMAINS: [&str; 2] = [".in-addr.arpa", ".ip6.arpa"];

/// Whether an alias stands for the names below a domain.
pub fn is_wildcard(alias: &str) -> bool {
    alias.starts_with("*.")
}

impl NameTable {
    /// The addresses and TTL of the longest wildcard that matches a name.
    pub(crate) fn find_by_wildcard(
        &self,
        networks: &[String],
        name: &str,
    ) -> Option<(&[IpAddr], u32)> {
        if !is_for_a_host(name) {
            return None;
        }
        let scope = scope::of_wildcards(networks);
        let domains = name.match_indices('.').map(|(dot, _)| &name[dot + 1..]);
        // `*.com` would take a whole top-level domain.
        let entry = domains.filter(|domain| domain.contains('.')).find_map(|domain| {
            let alias = format!("*.{domain}");
            let key = scope::key(scope, &alias);
            let scoped = self.on(networks).find_map(|network| network.scoped.get(&key));
            scoped.or_else(|| self.on(networks).find_map(|network| network.names.get(&alias)))
        })?;
        Some((entry.addresses.as_slice(), entry.ttl()))
    }
}

/// Names such as `_acme-challenge.shop.example` and `mail._domainkey.shop.example` are not.
fn is_for_a_host(name: &str) -> bool {
    !name.split('.').any(|label| label.starts_with('_'))
        && !REVERSE_DOMAINS.iter().any(|domain| name.ends_with(domain))
}
