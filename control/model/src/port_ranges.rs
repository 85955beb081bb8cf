//! Ranges of ports. Docker's API has an entry for each port, and a list of all of them would not fit
//! into a proposal or a message. So a long list is written as runs, and read as single ports again.
//!
//! A run is its first port with a note on those that follow. Earlier versions read it as that port
//! alone. Lists that they may get are not long, and stay as they are.
use crate::{
    claims::PortKey,
    docker::{EndpointPortConfig, ServiceSpec},
    task::PublishedPort,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use std::borrow::{Borrow, Cow};

/// Maximum number of ports that are written one by one. With so many a service fits into a proposal.
pub const MAX_LISTED_PORTS: usize = 12_000;
/// Maximum number of ports that are read from runs: all of TCP and UDP, twice.
const MAX_UNPACKED: usize = 4 << 16;
/// Begins the name of a port in a specification that stands for a run.
const MARK: char = '\0';

/// Whether a published port is part of a range. `is_published` says which others are.
pub fn is_in_range((protocol, port): PortKey, is_published: impl Fn(PortKey) -> bool) -> bool {
    let neighbours = [port.checked_sub(1), port.checked_add(1)].into_iter().flatten();
    neighbours.filter(|port| *port != 0).any(|port| is_published((protocol, port)))
}

/// Sorts a long list of ports, so that it has few runs. Docker's client sends a range in any order.
pub fn sort_ports(spec: &mut ServiceSpec) {
    let ports = spec.endpoint_spec.as_mut().and_then(|endpoint| endpoint.ports.as_mut());
    if let Some(ports) = ports.filter(|ports| ports.len() > MAX_LISTED_PORTS) {
        ports.sort_by_key(|p| (p.publish_mode, p.protocol, p.published_port, p.target_port));
    }
}

/// The specification as it is written.
pub fn packed_spec(spec: &ServiceSpec) -> Cow<'_, ServiceSpec> {
    let ports = spec.endpoint_spec.as_ref().and_then(|e| e.ports.as_deref()).unwrap_or_default();
    // A name that looks like a run's is kept by making it one.
    let is_marked =
        |port: &EndpointPortConfig| port.name.as_ref().is_some_and(|n| n.starts_with(MARK));
    if ports.len() <= MAX_LISTED_PORTS && !ports.iter().any(is_marked) {
        return Cow::Borrowed(spec);
    }
    let marked = runs(ports).into_iter().map(|(mut first, run)| {
        if run.more > 0 || is_marked(&first) {
            let note = serde_json::to_string(&(run, &first.name)).expect("it has plain values");
            first.name = Some(format!("{MARK}{note}"));
        }
        first
    });
    let mut packed = spec.clone();
    packed.endpoint_spec.get_or_insert_default().ports = Some(marked.collect());
    Cow::Owned(packed)
}

fn unpacked_spec<E: Error>(mut spec: ServiceSpec) -> Result<ServiceSpec, E> {
    if let Some(ports) = spec.endpoint_spec.as_mut().and_then(|endpoint| endpoint.ports.as_mut()) {
        let read = ports.drain(..).map(|mut first| -> Result<_, E> {
            let Some(note) = first.name.as_deref().and_then(|name| name.strip_prefix(MARK)) else {
                return Ok((first, Run::default()));
            };
            let (run, name) = serde_json::from_str(note).map_err(E::custom)?;
            first.name = name;
            Ok((first, run))
        });
        let read = read.collect::<Result<Vec<_>, E>>()?;
        *ports = single::<_, E>(read)?;
    }
    Ok(spec)
}

/// The ports that follow the first of a run.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Run {
    more: u16,
    /// Whether the published port, and the target, is greater by one in each.
    rises: [bool; 2],
}

trait Port: Clone + PartialEq {
    /// The port that is `steps` further in a run. `None`: it would have no valid number.
    fn after(&self, steps: u16, rises: [bool; 2]) -> Option<Self>;
}

impl Port for PublishedPort {
    fn after(&self, steps: u16, rises: [bool; 2]) -> Option<Self> {
        let [published, target] = rises.map(|rises| if rises { steps } else { 0 });
        let published = self.published.checked_add(published)?;
        Some(PublishedPort { published, target: self.target.checked_add(target)?, ..*self })
    }
}

impl Port for EndpointPortConfig {
    fn after(&self, steps: u16, [published, target]: [bool; 2]) -> Option<Self> {
        let mut port = self.clone();
        for (number, rises) in
            [(&mut port.published_port, published), (&mut port.target_port, target)]
        {
            if rises {
                *number = Some((*number)?.checked_add(steps.into())?);
            }
        }
        Some(port)
    }
}

fn runs<P: Port>(ports: &[P]) -> Vec<(P, Run)> {
    const KINDS: [[bool; 2]; 3] = [[true, true], [true, false], [false, true]];
    let mut runs: Vec<(P, Run)> = Vec::new();
    for port in ports {
        let continued = runs.last().and_then(|(first, run)| {
            let more = run.more.checked_add(1)?;
            let mut kinds = KINDS.into_iter().filter(|kind| more == 1 || *kind == run.rises);
            let rises = kinds.find(|kind| first.after(more, *kind).as_ref() == Some(port))?;
            Some(Run { more, rises })
        });
        match runs.last_mut().zip(continued) {
            Some(((_, run), longer)) => *run = longer,
            None => runs.push((port.clone(), Run::default())),
        }
    }
    runs
}

fn single<P: Port, E: Error>(runs: Vec<(P, Run)>) -> Result<Vec<P>, E> {
    if runs.iter().map(|(_, run)| usize::from(run.more)).sum::<usize>() > MAX_UNPACKED {
        return Err(E::custom(format!("there are more than {MAX_UNPACKED} ports")));
    }
    let mut ports = Vec::with_capacity(runs.len());
    for (first, run) in runs {
        for steps in 0..=run.more {
            let port = first.after(steps, run.rises);
            ports.push(port.ok_or_else(|| E::custom("a range goes beyond the last port"))?);
        }
    }
    Ok(ports)
}

/// For serde's `with`: a list of published ports.
pub(crate) mod list {
    use super::{
        Deserialize, Deserializer, MAX_LISTED_PORTS, PublishedPort, Run, Serialize, Serializer,
        runs, single,
    };

    #[derive(Serialize, Deserialize)]
    struct Written {
        protocol: u8,
        published: u16,
        target: u16,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        run: Option<Run>,
    }

    pub(crate) fn serialize<S: Serializer>(
        ports: &[PublishedPort],
        to: S,
    ) -> Result<S::Ok, S::Error> {
        if ports.len() <= MAX_LISTED_PORTS {
            return ports.serialize(to);
        }
        as_runs(ports, to)
    }

    /// For lists that no earlier version reads.
    pub(crate) fn as_runs<S: Serializer>(
        ports: &[PublishedPort],
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_seq(runs(ports).into_iter().map(|(first, run)| {
            let PublishedPort { protocol, published, target } = first;
            Written { protocol, published, target, run: (run.more > 0).then_some(run) }
        }))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<PublishedPort>, D::Error> {
        let read = Vec::<Written>::deserialize(from)?.into_iter().map(|written| {
            let Written { protocol, published, target, run } = written;
            (PublishedPort { protocol, published, target }, run.unwrap_or_default())
        });
        single(read.collect())
    }
}

/// For serde's `with`: a specification, boxed or not.
pub(crate) mod spec {
    use super::{
        Borrow, Deserialize, Deserializer, Serialize, Serializer, ServiceSpec, packed_spec,
        unpacked_spec,
    };

    pub(crate) fn serialize<T: Borrow<ServiceSpec>, S: Serializer>(
        spec: &T,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        packed_spec(spec.borrow()).serialize(to)
    }

    pub(crate) fn deserialize<'de, T: From<ServiceSpec>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        unpacked_spec(ServiceSpec::deserialize(from)?).map(T::from)
    }
}

/// For serde's `with`: a specification that may be missing.
pub(crate) mod optional_spec {
    use super::{
        Deserialize, Deserializer, Serialize, Serializer, ServiceSpec, packed_spec, unpacked_spec,
    };

    pub(crate) fn serialize<S: Serializer>(
        spec: &Option<ServiceSpec>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        spec.as_ref().map(packed_spec).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<ServiceSpec>, D::Error> {
        Option::deserialize(from)?.map(unpacked_spec).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        EndpointState, Service, Timestamp, docker::EndpointPortConfigProtocolEnum as Protocol,
    };

    fn service(ports: Vec<EndpointPortConfig>) -> Service {
        let mut spec = ServiceSpec::default();
        spec.endpoint_spec.get_or_insert_default().ports = Some(ports);
        sort_ports(&mut spec);
        let requests = crate::requested_ports(&spec).into_iter();
        let ports = requests.map(|p| PublishedPort {
            protocol: p.protocol,
            published: p.published,
            target: p.target,
        });
        Service {
            endpoint: Some(EndpointState { ports: ports.collect(), ..EndpointState::default() }),
            previous_spec: Some(spec.clone()),
            ..Service::new("s".to_owned(), spec, Timestamp(1))
        }
    }

    fn port(protocol: Protocol, published: Option<i64>, target: i64) -> EndpointPortConfig {
        let (protocol, target_port) = (Some(protocol), Some(target));
        EndpointPortConfig {
            protocol,
            published_port: published,
            target_port,
            ..Default::default()
        }
    }

    /// Returns the length of what is written.
    fn round_trip(service: &Service) -> usize {
        let written = serde_json::to_string(service).unwrap();
        assert!(serde_json::from_str::<Service>(&written).unwrap() == *service, "{written}");
        written.len()
    }

    #[test]
    fn all_ports_in_any_order_are_written_in_a_few_bytes_and_read_again() {
        let of_number = |n| [port(Protocol::UDP, Some(n), n), port(Protocol::TCP, Some(n), 80)];
        let mut ports: Vec<_> = (1..=65_535).rev().flat_map(of_number).collect();
        ports[7].name = Some("named".to_owned());
        ports.extend((1..100).map(|target| port(Protocol::TCP, None, target)));
        assert!(round_trip(&service(ports)) < 4_000);
    }

    #[test]
    fn a_short_list_is_written_as_earlier_versions_read_it() {
        let short = service((1..=100).rev().map(|n| port(Protocol::UDP, Some(n), n)).collect());
        let written = serde_json::to_value(&short).unwrap();
        assert_eq!(written["spec"], serde_json::to_value(&short.spec).unwrap());
        assert_eq!(written["endpoint"]["ports"][99]["published"], 1);
    }

    #[test]
    fn a_name_that_looks_like_a_run_stays_a_name() {
        let name = Some(format!("{MARK}[{{\"more\":9,\"rises\":[true,true]}},null]"));
        round_trip(&service(vec![EndpointPortConfig { name, ..port(Protocol::TCP, Some(1), 1) }]));
    }
}
