//! Names for clients outside the cluster: `web.app.shoal` is the service `web` on the network
//! `app`. Its addresses are those of the nodes where its tasks serve, since published ports are all
//! that clients can reach.
//!
//! [`PublicZone`] is pure. [`serve_public`] serves it on one address of the node.
use crate::{
    answer::Found,
    listener::{self, Outcome, Responder, Transport, read_query},
    map_change::MapChange,
    message::{
        CLASS_ANY, CLASS_IN, MAX_NAME, MAX_UDP_QUERY, Query, Response, code, encode, kind,
        start_of_authority,
    },
    ports::NamedPorts,
    server::{NameServerError, NameServerHandle, NameServerState},
    table::{Location, TASK_TTL, named_ports, split_service},
};
use serde::{Deserialize, Serialize};
use shoal_model::{PortName, TableService};
use std::{
    collections::HashMap,
    net::{IpAddr, TcpListener, UdpSocket},
    sync::Arc,
};

/// The zone's name, as text and encoded.
const ZONE: &str = "shoal";
const ENCODED_ZONE: &[u8] = b"\x05shoal\0";
/// Name of the zone's server within the zone.
const SERVER: &str = "ns";
const ENCODED_SERVER: &[u8] = b"\x02ns\x05shoal\0";

/// What clients outside the cluster can resolve.
///
/// `shoal net` saves it as JSON, and its next version reads that file. So every new field needs
/// `#[serde(default)]`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PublicZone {
    /// By name in lower case, without the zone's. Names above others are among them, without
    /// records.
    names: HashMap<String, PublicName>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct PublicName {
    addresses: Vec<IpAddr>,
    ports: NamedPorts,
}

/// The difference between two zones.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ZoneChange(MapChange<String, PublicName>);

impl PublicZone {
    /// The difference from this zone to the next one.
    pub fn change_to(&self, next: &PublicZone) -> ZoneChange {
        ZoneChange(MapChange::between(&self.names, &next.names))
    }

    /// Makes this zone the next one.
    pub fn apply(&mut self, ZoneChange(names): ZoneChange) {
        names.apply(&mut self.names);
    }

    /// Adds a service with published ports, on all its networks. `nodes` are addresses of the nodes
    /// where its tasks serve.
    pub fn add_service(&mut self, service: &TableService, nodes: &[IpAddr]) {
        // If several ports lead to one target, the first counts.
        let published = service.ports.iter().rev().map(|p| ((p.protocol, p.target), p.published));
        let published: HashMap<(u8, u16), u16> = published.collect();
        let ports = named_ports(service).filter_map(|named| {
            Some(PortName { port: *published.get(&(named.protocol, named.port))?, ..named })
        });
        let ports: NamedPorts = ports.collect();
        for network in &service.options.networks {
            self.insert(&service.name, network, nodes, &ports);
        }
    }

    /// Adds a name on a network. The numbers of `ports` are those for clients outside.
    pub fn add(&mut self, name: &str, network: &str, nodes: &[IpAddr], ports: &[PortName]) {
        self.insert(name, network, nodes, &ports.iter().cloned().collect());
    }

    fn insert(&mut self, name: &str, network: &str, nodes: &[IpAddr], ports: &NamedPorts) {
        let name = format!("{name}.{network}").to_ascii_lowercase();
        for (dot, _) in name.match_indices('.') {
            self.names.entry(name[dot + 1..].to_owned()).or_default();
        }
        let entry = self.names.entry(name).or_default();
        entry.addresses.extend(nodes);
        entry.ports.append(ports);
    }

    /// Completes the response to a client of the server at `own`.
    fn answer(&self, own: IpAddr, query: &Query<'_>, response: Response<'_>) {
        let mut buffer = [0; MAX_NAME];
        let name = query.name(&mut buffer).and_then(|name| name.strip_suffix(ZONE));
        let name = match name.filter(|_| matches!(query.class, CLASS_IN | CLASS_ANY)) {
            Some("") => None,
            Some(name) if name.ends_with('.') => Some(&name[..name.len() - 1]),
            _ => return response.finish(code::REFUSED),
        };
        let mut response = response.in_zone(ENCODED_ZONE);
        match (name, query.kind) {
            (None, kind::SOA) => {
                let soa = start_of_authority(ENCODED_SERVER, TASK_TTL);
                response.answer(kind::SOA, TASK_TTL, &soa);
            }
            (None, kind::NS) => {
                response.answer(kind::NS, TASK_TTL, ENCODED_SERVER);
                response.additional_address(ENCODED_SERVER, own, TASK_TTL);
            }
            (None, _) => response.no_data(TASK_TTL),
            (Some(SERVER), _) => {
                let found = Found::Addresses { addresses: &[own], ttl: TASK_TTL };
                return found.write(query, response);
            }
            (Some(name), _) => return self.find(name).write(query, response),
        }
        response.finish(code::NO_ERROR);
    }

    fn find(&self, name: &str) -> Found<'_> {
        if let Some(PublicName { addresses, .. }) = self.names.get(name) {
            return Found::Addresses { addresses, ttl: TASK_TTL };
        }
        let found = split_service(name).and_then(|(port, protocol, service)| {
            let PublicName { addresses, ports } = self.names.get(service)?;
            let host = encode(&format!("{service}.{ZONE}"))?;
            let location = |port| Location { host: host.clone(), port, addresses };
            let all: Vec<Location<'_>> = ports.find(port, protocol).map(location).collect();
            (!all.is_empty()).then_some(Found::Locations { all, ttl: TASK_TTL })
        });
        // `_tcp.web.app` exists, too, as there are names below it (RFC 8020).
        let above_ports = || {
            let service = name.strip_prefix("_tcp.").or_else(|| name.strip_prefix("_udp."))?;
            let has_ports = self.names.get(service).is_some_and(|found| !found.ports.is_empty());
            has_ports.then_some(Found::Addresses { addresses: &[], ttl: TASK_TTL })
        };
        found.or_else(above_ports).unwrap_or(Found::Nothing)
    }
}

/// Answers clients outside the cluster.
struct PublicServer {
    state: Arc<NameServerState>,
    own: IpAddr,
}

/// Serves the public zone of `state` on sockets that are bound to one address of the node. Other
/// names are refused: this is no resolver for strangers.
///
/// # Errors
/// If the sockets cannot be used.
pub fn serve_public(
    state: Arc<NameServerState>,
    udp: UdpSocket,
    tcp: TcpListener,
) -> Result<NameServerHandle, NameServerError> {
    let start = || {
        let own = udp.local_addr()?.ip();
        let server = PublicServer { state, own };
        listener::serve(server, udp, tcp)
    };
    start().map(NameServerHandle::new).map_err(NameServerError::Socket)
}

impl Responder for PublicServer {
    fn answer(&self, message: &[u8], transport: Transport, response: &mut Vec<u8>) -> Outcome {
        let query = match read_query(message, response) {
            Ok(query) => query,
            Err(outcome) => return outcome,
        };
        let limit = match transport {
            // Longer responses could be fragmented, and would make an attack with forged source
            // addresses worthwhile.
            Transport::Udp => transport.limit(&query).min(MAX_UDP_QUERY.into()),
            Transport::Tcp => transport.limit(&query),
        };
        let response = Response::new(query, limit, response);
        self.state.zone().answer(self.own, &query, response);
        Outcome::Answered
    }

    /// Never called: all queries are answered at once.
    async fn forward(&self, _: Vec<u8>, _: Transport) -> Vec<u8> {
        Vec::new()
    }

    async fn replaced(&self) {
        self.state.replaced().await;
    }
}
