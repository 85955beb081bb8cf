//! Ports of services with the addresses that flags and stack files give them. Pure.
use crate::FormError;
use shoal_model::{
    PUBLISH_ADDRESSES_LABEL, PortAddresses, PublishedPort, all_requests, docker, protocol_number,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// A port, and the address at which alone it is to be published.
pub type PortAt = (docker::EndpointPortConfig, Option<IpAddr>);

/// Reads `127.0.0.1` or `[::1]`. An empty text stands for all addresses.
pub fn address(text: &str) -> Result<Option<IpAddr>, FormError> {
    match text.trim().trim_start_matches('[').trim_end_matches(']') {
        "" => Ok(None),
        text => match text.parse::<IpAddr>() {
            Ok(address) => Ok(Some(address.to_canonical())),
            Err(_) => Err(FormError::Address(text.to_owned())),
        },
    }
}

/// The parts of `[[ADDRESS:]PUBLISHED:]TARGET`. Those that are missing are empty.
pub fn parts(text: &str) -> [&str; 3] {
    let (rest, target) = text.rsplit_once(':').unwrap_or(("", text));
    let (address, published) = rest.rsplit_once(':').unwrap_or(("", rest));
    [address, published, target]
}

/// The numbers of a port of the API.
pub fn numbers(port: &docker::EndpointPortConfig) -> PublishedPort {
    let number = |n: Option<i64>| n.and_then(|n| n.try_into().ok()).unwrap_or(0);
    let (published, target) = (number(port.published_port), number(port.target_port));
    PublishedPort { protocol: protocol_number(port.protocol), published, target }
}

/// Adds ports to a service, and their addresses to its label. A port that is named for several
/// addresses is added once.
///
/// If a port is named both for single addresses and for all, as when a second file narrows it, the
/// single ones count.
pub fn add(spec: &mut docker::ServiceSpec, added: Vec<PortAt>) -> Result<(), FormError> {
    let mut bound: BTreeMap<PublishedPort, BTreeSet<IpAddr>> = BTreeMap::new();
    for (port, address) in &added {
        if let Some(address) = address {
            bound.entry(numbers(port)).or_default().insert(*address);
        }
    }
    let ports = spec.endpoint_spec.get_or_insert_default().ports.get_or_insert_default();
    let key = |port: &docker::EndpointPortConfig| (numbers(port), port.publish_mode);
    let mut known = BTreeSet::from_iter(ports.iter().map(key));
    let added = added.into_iter().map(|(port, _)| port);
    ports.extend(
        added.filter(|port| known.insert(key(port)) || !bound.contains_key(&numbers(port))),
    );
    for ((one, _), (next, _)) in known.iter().zip(known.iter().skip(1)) {
        if (one.protocol, one.published) == (next.protocol, next.published)
            && one.published != 0
            && (bound.contains_key(one) || bound.contains_key(next))
        {
            return Err(FormError::PortConflict(one.published));
        }
    }
    let pairs = bound.iter().flat_map(|(port, all)| narrowest(all).map(|at| (*port, at.into())));
    let entries = PortAddresses::from_iter(pairs).to_string();
    for entry in entries.split_terminator(',') {
        let labels = spec.labels.get_or_insert_default();
        let label = labels.entry(PUBLISH_ADDRESSES_LABEL.to_owned()).or_insert(entry.to_owned());
        if !label.split(',').any(|present| present == entry) {
            *label = format!("{label},{entry}");
        }
    }
    Ok(())
}

/// Leaves out `0.0.0.0` and `::` beside an address of their family. Both alone are no limit at all.
fn narrowest(all: &BTreeSet<IpAddr>) -> impl Iterator<Item = IpAddr> {
    let is_open = all.len() == 2 && all.iter().all(IpAddr::is_unspecified);
    let is_alone = |a: &IpAddr| all.iter().all(|b| a == b || a.is_ipv4() != b.is_ipv4());
    all.iter().copied().filter(move |a| !is_open && (!a.is_unspecified() || is_alone(a)))
}

/// Takes the ports that a service no longer has out of its label.
pub fn forget_removed(spec: &mut docker::ServiceSpec) {
    // The daemon says what is wrong with a label that cannot be read.
    let Some(Ok(label)) = PortAddresses::label(spec).map(str::parse::<PortAddresses>) else {
        return;
    };
    let kept = PortAddresses::from_iter(label.pairs(all_requests(spec)));
    let labels = spec.labels.get_or_insert_default();
    match kept.is_empty() {
        true => labels.remove(PUBLISH_ADDRESSES_LABEL),
        false => labels.insert(PUBLISH_ADDRESSES_LABEL.to_owned(), kept.to_string()),
    };
}
