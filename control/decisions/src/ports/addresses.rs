//! Checks of ports at single addresses, and what an update changes about them.
use super::PortError;
use shoal_model::{
    PUBLISH_ADDRESSES_LABEL, PortAddresses, PublishedPort, Service, State, all_requests, docker,
};
use std::collections::BTreeSet;

/// Maximum number of ports at single addresses in a cluster, each counted once for each address. A
/// node's load balancer needs an entry for each.
pub(super) const MAX_BOUND_PORTS: usize = 65_535;

/// Refuses a label that the nodes could not follow. `present` is the service before its update.
pub(super) fn check_port_addresses(
    state: &State,
    present: Option<&Service>,
    spec: &docker::ServiceSpec,
) -> Result<(), PortError> {
    if PortAddresses::of(spec)?.is_empty() {
        return Ok(());
    }
    let count = |spec: &docker::ServiceSpec| match PortAddresses::of(spec) {
        Ok(label) if !label.is_empty() => {
            label.pairs(all_requests(spec)).take(MAX_BOUND_PORTS + 1).count()
        }
        _ => 0,
    };
    let others = state.services.values().filter(|other| present.is_none_or(|p| p.id != other.id));
    if count(spec) + others.map(|other| count(&other.spec)).sum::<usize>() > MAX_BOUND_PORTS {
        return Err(PortError::TooManyAddresses);
    }
    Ok(())
}

/// Warnings about ports that an update narrows to single addresses, or opens at all of them.
pub fn changed_addresses(old: &docker::ServiceSpec, new: &docker::ServiceSpec) -> Vec<String> {
    if PortAddresses::label(old) == PortAddresses::label(new) {
        return Vec::new();
    }
    let name = old.name.as_deref().unwrap_or_default();
    let narrowed = bound_only_in(new, old).map(|ports| {
        format!(
            "ports of service {name} that were open at all addresses are now open only at {ports}"
        )
    });
    let opened = bound_only_in(old, new).map(|ports| {
        format!(
            "ports of service {name} are now open at all addresses; to close them again, add the \
             label {PUBLISH_ADDRESSES_LABEL}={ports}"
        )
    });
    narrowed.into_iter().chain(opened).collect()
}

/// The ports that `one` has at single addresses and `other` at all, if there are any.
fn bound_only_in(one: &docker::ServiceSpec, other: &docker::ServiceSpec) -> Option<PortAddresses> {
    let (of_one, of_other) = (PortAddresses::of(one).ok()?, PortAddresses::of(other).ok()?);
    let key = |p: PublishedPort| (p.protocol, p.published, (p.published == 0).then_some(p.target));
    let open = all_requests(other).into_iter().filter(|port| of_other.at(*port).is_none());
    let open = BTreeSet::from_iter(open.map(key));
    let pairs = of_one.pairs(all_requests(one)).filter(|(port, _)| open.contains(&key(*port)));
    Some(PortAddresses::from_iter(pairs.take(MAX_BOUND_PORTS))).filter(|ports| !ports.is_empty())
}
