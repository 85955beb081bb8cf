//! The addresses at which alone a service's ports are published. Docker's API has no field for them,
//! so they are a label: `5432=127.0.0.1,8000-8010/udp=10.8.0.0/24,:80=::1`.
mod bound;
#[cfg(test)]
mod tests;

pub(crate) use bound::BOUND_OPTION;
pub use bound::{BoundPorts, MeshPorts};

use crate::{PublishedPort, docker, host_mode_ports, requested_ports};
use ipnetwork::IpNetwork;
pub use shoal_labels::PUBLISH_ADDRESSES as PUBLISH_ADDRESSES_LABEL;
use std::{collections::BTreeSet, fmt, net::IpAddr, ops::RangeInclusive, str::FromStr};

/// Maximum number of the label's entries. Each port is compared with all of them.
const MAX_ENTRIES: usize = 256;
const PROTOCOLS: [(&str, u8); 2] = [("tcp", 6), ("udp", 17)];

/// Why the label is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PortAddressError {
    /// An entry cannot be read, or there is none.
    #[error(
        "label {PUBLISH_ADDRESSES_LABEL} has the unreadable entry {0:?}: write PORT=ADDRESS \
         separated by commas, such as 5432=127.0.0.1,8000-8010/udp=10.8.0.0/24"
    )]
    Unreadable(String),
    /// An entry guards nothing, so the port that was meant would be open.
    #[error(
        "label {PUBLISH_ADDRESSES_LABEL} has the entry {0}, but no such port is published: name the \
         port on the nodes, or :TARGET if its number is assigned, or remove the entry"
    )]
    NoPort(String),
    /// There are too many entries.
    #[error("label {PUBLISH_ADDRESSES_LABEL} has more than {MAX_ENTRIES} entries: write ranges")]
    TooMany,
}

/// What the label says. Ports that it does not name are published at all addresses.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PortAddresses(Vec<Entry>);

#[derive(Clone, PartialEq, Eq, Debug)]
struct Entry {
    /// Whether `numbers` are the targets of ports whose published numbers are assigned.
    is_assigned: bool,
    numbers: RangeInclusive<u16>,
    /// `None`: both.
    protocol: Option<u8>,
    at: IpNetwork,
}

impl PortAddresses {
    /// Reads the label of a service, and compares it with the service's ports.
    ///
    /// # Errors
    ///
    /// If the label is refused. If it is stored all the same, the service's ports stay closed.
    pub fn of(spec: &docker::ServiceSpec) -> Result<PortAddresses, PortAddressError> {
        let Some(label) = PortAddresses::label(spec) else { return Ok(PortAddresses::default()) };
        let (addresses, ports): (PortAddresses, _) = (label.parse()?, all_requests(spec));
        match addresses.0.iter().find(|entry| !ports.iter().any(|port| entry.names(*port))) {
            Some(entry) => Err(PortAddressError::NoPort(entry.to_string())),
            None => Ok(addresses),
        }
    }

    /// The label of a service, as it is written.
    pub fn label(spec: &docker::ServiceSpec) -> Option<&str> {
        spec.labels.as_ref()?.get(PUBLISH_ADDRESSES_LABEL).map(String::as_str)
    }

    /// The part of the label that concerns ports in mode `host`, for [`crate::Task::host_addresses`].
    /// For a label that is refused it is empty, which no node can read.
    pub fn for_tasks(spec: &docker::ServiceSpec) -> Option<String> {
        PortAddresses::label(spec)?;
        let ports = Some(host_mode_ports(spec)).filter(|ports| !ports.is_empty())?;
        let Ok(mut own) = PortAddresses::of(spec) else { return Some(String::new()) };
        own.0.retain(|entry| ports.iter().any(|port| entry.names(*port)));
        (!own.is_empty()).then(|| own.to_string())
    }

    /// Whether all ports are published at all addresses.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The addresses of a port as it is requested, so with the number 0 if that is assigned. `None`:
    /// all addresses.
    pub fn at(&self, request: PublishedPort) -> Option<BTreeSet<IpNetwork>> {
        let entries = self.0.iter().filter(|entry| entry.names(request));
        Some(BTreeSet::from_iter(entries.map(|entry| entry.at))).filter(|at| !at.is_empty())
    }

    /// Each of these ports with each of its addresses.
    pub fn pairs(
        &self,
        requests: Vec<PublishedPort>,
    ) -> impl Iterator<Item = (PublishedPort, IpNetwork)> {
        let of = |port| self.at(port).into_iter().flatten().map(move |at| (port, at));
        requests.into_iter().flat_map(of)
    }
}

/// The ports that a specification requests, in both modes.
pub fn all_requests(spec: &docker::ServiceSpec) -> Vec<PublishedPort> {
    mesh_requests(spec).chain(host_mode_ports(spec)).collect()
}

fn mesh_requests(spec: &docker::ServiceSpec) -> impl Iterator<Item = PublishedPort> {
    requested_ports(spec).into_iter().map(|port| PublishedPort {
        protocol: port.protocol,
        published: port.published,
        target: port.target,
    })
}

/// The address, unless this is a prefix with several.
pub fn single_address(at: IpNetwork) -> Option<IpAddr> {
    (at == IpNetwork::from(at.ip())).then(|| at.ip())
}

/// An address as it stands before a port: `127.0.0.1`, `[::1]`, `10.8.0.0/24`.
pub fn address_before_port(at: IpNetwork) -> String {
    if at.is_ipv4() { written(at) } else { format!("[{}]", written(at)) }
}

fn written(at: IpNetwork) -> String {
    single_address(at).map_or_else(|| at.to_string(), |address| address.to_string())
}

/// Whether the number of a port is assigned, and the number by which entries name it.
fn name_of(request: PublishedPort) -> (bool, u16) {
    if request.published == 0 { (true, request.target) } else { (false, request.published) }
}

impl Entry {
    fn parse(text: &str) -> Option<Entry> {
        let (ports, at) = text.split_once('=')?;
        let (ports, protocol) = match ports.trim().split_once('/') {
            Some((ports, name)) => {
                (ports, Some(PROTOCOLS.iter().find(|known| known.0.eq_ignore_ascii_case(name))?.1))
            }
            None => (ports.trim(), None),
        };
        let numbers = ports.strip_prefix(':').unwrap_or(ports);
        let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
        let at = at.trim().replace(['[', ']'], "");
        let at = match at.split_once('/') {
            Some((address, bits)) => {
                IpNetwork::new(address.parse().ok()?, bits.parse().ok()?).ok()?
            }
            None => at.parse::<IpAddr>().ok()?.to_canonical().into(),
        };
        let is_assigned = ports.starts_with(':');
        (0 < first && first <= last).then_some(Entry {
            is_assigned,
            numbers: first..=last,
            protocol,
            at,
        })
    }

    fn names(&self, request: PublishedPort) -> bool {
        let (is_assigned, number) = name_of(request);
        self.is_assigned == is_assigned
            && self.numbers.contains(&number)
            && self.protocol.is_none_or(|protocol| protocol == request.protocol)
    }
}

impl FromStr for PortAddresses {
    type Err = PortAddressError;

    fn from_str(label: &str) -> Result<PortAddresses, PortAddressError> {
        let unreadable = |text: &str| PortAddressError::Unreadable(text.to_owned());
        let texts = label.split([',', '\n']).map(str::trim).filter(|text| !text.is_empty());
        let entries = texts.map(|text| Entry::parse(text).ok_or_else(|| unreadable(text)));
        let entries: Vec<Entry> = entries.take(MAX_ENTRIES + 1).collect::<Result<_, _>>()?;
        match entries.len() {
            // An empty label is usually a variable that was not set.
            0 => Err(unreadable(label)),
            1..=MAX_ENTRIES => Ok(PortAddresses(entries)),
            _ => Err(PortAddressError::TooMany),
        }
    }
}

/// Takes ports as they are requested. Neighbours become ranges.
impl FromIterator<(PublishedPort, IpNetwork)> for PortAddresses {
    fn from_iter<I: IntoIterator<Item = (PublishedPort, IpNetwork)>>(pairs: I) -> PortAddresses {
        let sorted = pairs.into_iter().map(|(port, at)| (at, Some(port.protocol), name_of(port)));
        let mut entries: Vec<Entry> = Vec::new();
        for (at, protocol, (is_assigned, number)) in BTreeSet::from_iter(sorted) {
            let continued = entries.last_mut().filter(|last| {
                (last.at, last.protocol, last.is_assigned) == (at, protocol, is_assigned)
                    && last.numbers.end().checked_add(1) == Some(number)
            });
            match continued {
                Some(last) => last.numbers = *last.numbers.start()..=number,
                None => entries.push(Entry { is_assigned, numbers: number..=number, protocol, at }),
            }
        }
        PortAddresses(entries)
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, last) = (self.numbers.start(), self.numbers.end());
        write!(f, "{}{first}", if self.is_assigned { ":" } else { "" })?;
        if last != first {
            write!(f, "-{last}")?;
        }
        if let Some((name, _)) = PROTOCOLS.iter().find(|known| Some(known.1) == self.protocol) {
            write!(f, "/{name}")?;
        }
        write!(f, "={}", written(self.at))
    }
}

impl fmt::Display for PortAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(Entry::to_string)).join(","))
    }
}
