//! Names for clients outside the cluster: `web.app.shoal` is the service `web` on the network
//! `app`. Its addresses are those of the nodes where its tasks serve, since published ports are all
//! that clients can reach.
//!
//! [`PublicZone`] is pure. [`serve_public`] serves it on one address of the node.
use crate::{
    answer::Found,
    listener::{Outcome, Responder},
    map_change::MapChange,
    name::from_text,
    ports::{NamedPort, PortRanges},
    query::{MAX_UDP_QUERY, Query},
    response::{Response, start_of_authority},
    server::{NameServerError, NameServerHandle, NameServerState},
    table::{Location, TASK_TTL, split_service},
};
use hickory_proto::{
    op::ResponseCode,
    rr::{RData, RecordType, rdata::NS},
};
use hickory_server::{net::xfer::Protocol, server::Request};
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    net::{IpAddr, TcpListener, UdpSocket},
    sync::Arc,
};

/// The zone's name.
const ZONE: &str = "shoal";
/// Name of the zone's server within the zone.
const SERVER: &str = "ns";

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
    ports: PortRanges,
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

    /// Adds a name on a network. `nodes` are addresses of the nodes where it is served. The numbers
    /// of `ports` are those for clients outside.
    pub fn add(&mut self, name: &str, network: &str, nodes: &[IpAddr], ports: &[NamedPort]) {
        let name = format!("{name}.{network}").to_ascii_lowercase();
        for (dot, _) in name.match_indices('.') {
            self.names.entry(name[dot + 1..].to_owned()).or_default();
        }
        let entry = self.names.entry(name).or_default();
        entry.addresses.extend(nodes);
        entry.ports.append(&ports.iter().cloned().collect());
    }

    /// Completes the response to a client of the server at `own`.
    fn answer(&self, own: IpAddr, query: &Query, response: Response<'_>) -> Vec<u8> {
        let name = query.text().and_then(|name| name.strip_suffix(ZONE));
        let name = match name.filter(|_| query.is_for_internet()) {
            Some("") => None,
            Some(name) if name.ends_with('.') => Some(&name[..name.len() - 1]),
            _ => return response.finish(ResponseCode::Refused),
        };
        let [zone, server] =
            [ZONE, &format!("{SERVER}.{ZONE}")].map(|name| from_text(name).expect("it is a name"));
        let mut response = response.in_zone(&zone);
        match (name, query.kind()) {
            (None, RecordType::SOA) => {
                response.answer(TASK_TTL, start_of_authority(&server, TASK_TTL));
            }
            (None, RecordType::NS) => {
                response.answer(TASK_TTL, RData::NS(NS(server.clone())));
                response.additional(&server, TASK_TTL, own.into());
            }
            (None, _) => response.no_data(TASK_TTL),
            (Some(SERVER), _) => {
                let found = Found::Addresses { addresses: &[own], ttl: TASK_TTL };
                return found.write(query, response);
            }
            (Some(name), _) => return self.find(name).write(query, response),
        }
        response.finish(ResponseCode::NoError)
    }

    fn find(&self, name: &str) -> Found<'_> {
        if let Some(PublicName { addresses, .. }) = self.names.get(name) {
            return Found::Addresses { addresses, ttl: TASK_TTL };
        }
        let found = split_service(name).and_then(|(port, protocol, service)| {
            let PublicName { addresses, ports } = self.names.get(service)?;
            let host = from_text(&format!("{service}.{ZONE}"))?;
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
        let server = PublicServer { state: Arc::clone(&state), own };
        state.listeners.serve(server, udp, tcp)
    };
    start().map(NameServerHandle::new).map_err(NameServerError::Socket)
}

impl Responder for PublicServer {
    fn answer(&self, request: &Request) -> Outcome {
        let query = match Query::new(request) {
            Ok(query) => query,
            Err(refusal) => return Outcome::Response(refusal),
        };
        let response = match query.protocol {
            // Longer responses could be fragmented, and would make an attack with forged source
            // addresses worthwhile.
            Protocol::Udp => Response::new(&query).at_most(MAX_UDP_QUERY.into()),
            _ => Response::new(&query),
        };
        Outcome::Response(self.state.zone.read().answer(self.own, &query, response))
    }

    /// Never called: all queries are answered at once.
    async fn forward(&self, query: &Query) -> Vec<u8> {
        Response::new(query).finish(ResponseCode::Refused)
    }
}
