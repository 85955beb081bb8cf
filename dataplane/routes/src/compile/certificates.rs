//! Which certificates the routers need.
use crate::{Challenge, Settings, WantedCertificate, rule::parent};
use std::{collections::HashSet, net::IpAddr};

/// Names in one certificate, as Let's Encrypt allows. More are spread over several.
const MAX_NAMES: usize = 100;

/// Leaves out the names that a wildcard covers, and the certificates that add no name to earlier ones.
pub(super) fn needed(settings: &Settings, asked: &[WantedCertificate]) -> Vec<WantedCertificate> {
    // A wildcard that its resolver cannot prove must not keep other names from their certificates.
    let can_prove = |certificate: &&WantedCertificate| {
        let has_wildcard = certificate.names.iter().any(|name| name.starts_with('*'));
        !has_wildcard
            || settings.resolvers.get(&certificate.resolver).is_some_and(|resolver| {
                resolver.directory.is_none()
                    || !matches!(resolver.challenge, Challenge::Http | Challenge::TlsAlpn)
            })
    };
    let (provable, others): (Vec<_>, Vec<_>) = asked.iter().partition(can_prove);
    let names = provable.iter().flat_map(|certificate| &certificate.names);
    let wildcards: HashSet<&str> = names.filter_map(|name| name.strip_prefix("*.")).collect();
    let is_covered = |name: &str| {
        !name.starts_with('*') && parent(name).is_some_and(|parent| wildcards.contains(parent))
    };
    let (mut needed, mut known) = (Vec::new(), HashSet::new());
    for certificate in provable.into_iter().chain(others) {
        let mut own = HashSet::new();
        let names = certificate.names.iter().filter(|name| !is_covered(name) && own.insert(*name));
        let names: Vec<String> = names.cloned().collect();
        if !own.is_subset(&known) {
            known.extend(own);
            needed.extend(names.chunks(MAX_NAMES).map(|names| WantedCertificate {
                resolver: certificate.resolver.clone(),
                names: names.to_vec(),
            }));
        }
    }
    needed.sort();
    needed
}

/// Puts the IP addresses among one resolver's certificates into a single one. Clients send no server
/// name for an address, so the proxy could not choose between several.
pub(super) fn merge_addresses(wanted: Vec<WantedCertificate>) -> Vec<WantedCertificate> {
    let (addresses, mut others): (Vec<_>, Vec<_>) = wanted
        .into_iter()
        .partition(|one| one.names.iter().any(|name| name.parse::<IpAddr>().is_ok()));
    others.extend(addresses.into_iter().reduce(|mut merged, next| {
        merged.names.extend(next.names);
        merged
    }));
    others
}
