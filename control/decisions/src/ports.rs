//! Published ports. A port is the same on every node and belongs to one service.
mod addresses;
mod host_servers;

pub use addresses::changed_addresses;
use addresses::check_port_addresses;
pub use host_servers::hidden_host_servers;

use crate::{
    own_ports::{OwnPort, OwnPorts, UDP},
    spec::{host_ports, network_of},
};
use addresses::MAX_BOUND_PORTS;
use shoal_labels::TRANSPORT;
use shoal_maps::GENEVE_PORT;
use shoal_model::{
    HostPort, PortAddressError, PortKey, PortRequest, PublishedPort, Service, ServiceOptions,
    State, Transport, attachments,
    bugs::{self, Bug},
    docker, is_in_range, requested_ports,
};
use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet, VecDeque},
};

/// Range for ports that the cluster chooses (Docker's).
const DYNAMIC_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;

/// The port of packets with transport `direct`.
const GENEVE: PortKey = (UDP, GENEVE_PORT);

/// Why a port cannot be published.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PortError {
    /// Another service has the port. Docker's text.
    #[error("port '{port}' is already in use by service '{name}' ({id}) as an ingress port")]
    InUse {
        /// The port.
        port: u16,
        /// Name of the service that has it.
        name: String,
        /// Its id.
        id: String,
    },
    /// Tasks of another service use the port on their nodes. Docker's text.
    #[error("port '{port}' is already in use by service '{name}' ({id}) as a host-published port")]
    OnHost {
        /// The port.
        port: u16,
        /// Name of the service that has it.
        name: String,
        /// Its id.
        id: String,
    },
    /// Nodes talk to each other by the port.
    #[error("{0} and cannot be published: {remedy}", remedy = .0.remedy())]
    Own(OwnPort),
    /// Nodes send the packets of a service with transport `direct` to the port.
    #[error(
        "port {GENEVE_PORT}/udp cannot be published by service {publisher} while service {direct} \
         has {TRANSPORT}=direct, whose packets the nodes send there: publish another port, or \
         remove that label"
    )]
    Direct {
        /// Name of the service that publishes the port.
        publisher: String,
        /// Name of the service with that transport.
        direct: String,
    },
    /// The label with the ports' addresses is refused.
    #[error(transparent)]
    Addresses(#[from] PortAddressError),
    /// The nodes have no room for so many addresses.
    #[error(
        "a cluster has at most {MAX_BOUND_PORTS} ports at single addresses, each counted once for \
         each address: publish fewer"
    )]
    TooManyAddresses,
    /// No free port is left in the range.
    #[error(
        "no port left to publish target port {target} on: all of {}-{} are in use; name a published port",
        DYNAMIC_PORTS.start(),
        DYNAMIC_PORTS.end()
    )]
    Exhausted {
        /// Port in the container.
        target: u16,
    },
}

/// Checks that the ports of `spec` are free or belong to the service itself. `service` is its id,
/// if it exists already. Several services may have the same port in mode `host`: the scheduler puts
/// their tasks on different nodes.
pub fn check_ports(
    state: &State,
    service: Option<&str>,
    spec: &docker::ServiceSpec,
) -> Result<(), PortError> {
    let requests = requested_ports(spec);
    let (mesh, host) = fixed_ports(spec);
    let present = service.and_then(|id| state.services.get(id));
    check_port_addresses(state, present, spec)?;
    let ports = Ports::of(state);
    if !mesh.is_empty() || !host.is_empty() {
        let (had_mesh, had_host) = present.map(|s| fixed_ports(&s.spec)).unwrap_or_default();
        let is_new = |key| !had_mesh.contains(key) && !had_host.contains(key);
        let has = |key: PortKey| mesh.contains(&key) || host.contains(&key);
        let asked = |own: &&OwnPort| has(own.key) && !is_in_range(own.key, has);
        let mut asked = ports.own().iter().filter(asked);
        if let Some(own) = asked.find(|own| own.node.is_none() || is_new(&own.key)) {
            return Err(PortError::Own(own.clone()));
        }
    }
    ports.check(service, &requests)?;
    let is_other = |other: &&Service| service != Some(other.id.as_str());
    for key in &host {
        if let Some(other) = state.port_holder(*key).filter(is_other) {
            let (name, id) = (other.name().to_owned(), other.id.clone());
            return Err(PortError::InUse { port: key.1, name, id });
        }
    }
    let asked = |port: &HostPort| mesh.contains(&(port.protocol, port.port));
    for other in state.services.values().take_while(|_| !mesh.is_empty()).filter(is_other) {
        if let Some(HostPort { port, .. }) = host_ports(&other.spec).into_iter().find(asked) {
            let (name, id) = (other.name().to_owned(), other.id.clone());
            return Err(PortError::OnHost { port, name, id });
        }
    }
    check_direct(state, service, spec, mesh.contains(&GENEVE) || host.contains(&GENEVE))?;
    // Enough ports must be left to choose from. Those that the service has count as free.
    let mut free = BTreeMap::new();
    for PortRequest { protocol, target, .. } in requests.into_iter().filter(|r| r.published == 0) {
        let had = present.and_then(|s| s.endpoint.as_ref()).map_or(&[][..], |e| &e.ports);
        let left = free.entry(protocol).or_insert_with(|| {
            let unnamed = |key: &PortKey| !mesh.contains(key) && !host.contains(key);
            let own = had.iter().map(|p| (p.protocol, p.published)).filter(|k| k.0 == protocol);
            let others = DYNAMIC_PORTS.map(|port| (protocol, port)).filter(|k| ports.is_free(*k));
            own.chain(others).filter(unnamed).count()
        });
        *left = left.checked_sub(1).ok_or(PortError::Exhausted { target })?;
    }
    Ok(())
}

/// Warnings about the nodes' own ports in the ranges of a specification.
pub fn ports_left_out(state: &State, spec: &docker::ServiceSpec) -> Vec<String> {
    let (mesh, host) = fixed_ports(spec);
    if mesh.is_empty() && host.is_empty() {
        return Vec::new();
    }
    let has = |key: PortKey| mesh.contains(&key) || host.contains(&key);
    let own = OwnPorts::of(state);
    let left_out = own.iter().filter(|own| has(own.key) && is_in_range(own.key, has));
    left_out.map(|own| format!("{own}, so the range is published without it")).collect()
}

/// Warnings about ports of the routing mesh that single containers of a node have already. Takes their
/// ids and ports.
pub fn ports_kept(
    node: &str,
    containers: &[(String, Vec<PortKey>)],
    spec: &docker::ServiceSpec,
) -> Vec<String> {
    let (mesh, _) = fixed_ports(spec);
    let warnings = containers.iter().filter_map(|(id, ports)| {
        let (_, port) = ports.iter().find(|port| mesh.contains(*port))?;
        Some(format!("on node {node} container {id:.12} had port {port} first, and keeps it"))
    });
    warnings.collect()
}

/// The warning for a service with ports in mode `host` whose networks are all internal.
pub fn ports_unreachable(state: &State, spec: &docker::ServiceSpec) -> Option<String> {
    let networks = attachments(spec);
    let is_closed = !networks.is_empty()
        && networks
            .iter()
            .all(|at| network_of(state, at).is_some_and(|n| n.spec.internal == Some(true)));
    let has_host_ports =
        spec.endpoint_spec.as_ref()?.ports.as_ref()?.len() > requested_ports(spec).len();
    let text =
        "its networks are internal: ports in mode host are not reachable without an ordinary one";
    (is_closed && has_host_ports).then(|| text.to_owned())
}

/// The ports whose numbers a specification names: those of the routing mesh, and those in mode
/// `host`.
pub(crate) fn fixed_ports(spec: &docker::ServiceSpec) -> (BTreeSet<PortKey>, BTreeSet<PortKey>) {
    let mesh = requested_ports(spec).into_iter().map(|port| (port.protocol, port.published));
    let host = host_ports(spec).into_iter().map(|port| (port.protocol, port.port));
    (mesh.filter(|(_, port)| *port != 0).collect(), host.collect())
}

/// Checks that [`GENEVE`] is not both published and needed. `publishes`: whether `spec` does.
fn check_direct(
    state: &State,
    service: Option<&str>,
    spec: &docker::ServiceSpec,
    publishes: bool,
) -> Result<(), PortError> {
    let is_direct =
        |spec: &&docker::ServiceSpec| ServiceOptions::of(spec).transport == Transport::Direct;
    let has_port = |spec: &&docker::ServiceSpec| {
        let (mesh, host) = fixed_ports(spec);
        mesh.contains(&GENEVE) || host.contains(&GENEVE)
    };
    let others = state.services.values().filter(|other| service != Some(other.id.as_str()));
    let mut others = others.map(|other| &other.spec);
    let pair = match (publishes, is_direct(&spec)) {
        (true, true) => Some((spec, spec)),
        (true, false) => others.find(is_direct).map(|direct| (spec, direct)),
        (false, true) => others.find(has_port).map(|publisher| (publisher, spec)),
        (false, false) => None,
    };
    let name = |spec: &docker::ServiceSpec| spec.name.clone().unwrap_or_default();
    pair.map_or(Ok(()), |(a, b)| Err(PortError::Direct { publisher: name(a), direct: name(b) }))
}

/// Owners of ports: those in the state, and those allocated in this call.
pub(crate) struct Ports<'a> {
    state: &'a State,
    given: BTreeMap<PortKey, &'a Service>,
    /// Host ports of all services. Computed only if a port must be chosen.
    host_ports_in_use: OnceCell<BTreeSet<HostPort>>,
    /// Computed only if a service has ports.
    own: OnceCell<OwnPorts>,
}

impl<'a> Ports<'a> {
    pub(crate) fn of(state: &'a State) -> Ports<'a> {
        let (host_ports_in_use, own) = (OnceCell::new(), OnceCell::new());
        Ports { state, given: BTreeMap::new(), host_ports_in_use, own }
    }

    fn own(&self) -> &OwnPorts {
        self.own.get_or_init(|| OwnPorts::of(self.state))
    }

    /// Whether a port may be chosen.
    fn is_free(&self, key: PortKey) -> bool {
        self.holder(key).is_none()
            && !self.is_host_port(key.0, key.1)
            && self.own().get(key).is_none()
    }

    fn is_host_port(&self, protocol: u8, port: u16) -> bool {
        let all = || self.state.services.values().flat_map(|s| host_ports(&s.spec)).collect();
        self.host_ports_in_use.get_or_init(all).contains(&HostPort { protocol, port })
    }

    fn holder(&self, port: PortKey) -> Option<&'a Service> {
        self.given.get(&port).copied().or_else(|| self.state.port_holder(port))
    }

    fn check(&self, service: Option<&str>, requests: &[PortRequest]) -> Result<(), PortError> {
        for request in requests.iter().filter(|w| w.published != 0) {
            let holder = self.holder((request.protocol, request.published));
            let shared = bugs::active(Bug::SharePort);
            if let Some(other) = holder.filter(|s| service != Some(s.id.as_str()) && !shared) {
                let (name, id) = (other.name().to_owned(), other.id.clone());
                return Err(PortError::InUse { port: request.published, name, id });
            }
        }
        Ok(())
    }

    /// Allocates the ports of a service: the requested one, else the one that it had, else the
    /// lowest free one. A port that all nodes use themselves is left out. Unless it is part of a
    /// range, it is returned as an error beside the others: earlier versions accepted it.
    pub(crate) fn allocate(
        &mut self,
        service: &'a Service,
        had: &[PublishedPort],
    ) -> Result<(Vec<PublishedPort>, Option<PortError>), PortError> {
        let requests = requested_ports(&service.spec);
        self.check(Some(&service.id), &requests)?;
        let (mesh, host) = fixed_ports(&service.spec);
        // The ports that a request without a number may keep, by protocol and target.
        let mut kept: BTreeMap<(u8, u16), VecDeque<u16>> = BTreeMap::new();
        for port in had {
            let key = (port.protocol, port.published);
            if !mesh.contains(&key) && !host.contains(&key) && self.own().everywhere(key).is_none()
            {
                kept.entry((port.protocol, port.target)).or_default().push_back(port.published);
            }
        }
        // For each protocol, the ports that were not tried yet.
        let mut untried = BTreeMap::new();
        let (mut given, mut left_out) = (Vec::with_capacity(requests.len()), None);
        for PortRequest { protocol, published, target } in requests {
            if let Some(own) = self.own().everywhere((protocol, published)) {
                if !is_in_range(own.key, |key| mesh.contains(&key) || host.contains(&key)) {
                    left_out = Some(PortError::Own(own.clone()));
                }
                continue;
            }
            let published = Some(published)
                .filter(|port| *port != 0)
                .or_else(|| kept.get_mut(&(protocol, target))?.pop_front())
                .or_else(|| {
                    let untried = untried.entry(protocol).or_insert(DYNAMIC_PORTS);
                    untried.find(|port| self.is_free((protocol, *port)))
                })
                .ok_or(PortError::Exhausted { target })?;
            self.given.insert((protocol, published), service);
            given.push(PublishedPort { protocol, published, target });
        }
        if bugs::active(Bug::KeepPort) {
            let left: Vec<_> = had.iter().filter(|port| !given.contains(port)).copied().collect();
            given.extend(left);
        }
        Ok((given, left_out))
    }
}

#[cfg(test)]
mod tests;
