//! What one node knows about open and recent connections.
use serde::{Deserialize, Serialize};
use shoal_policy::{ALL_PORTS, Observation};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
};

/// Calls in one node's response. Beyond that, it is marked incomplete.
const MAX_CALLS: usize = 10_000;
/// Clients of one published port, and peers of one caller. Further outside addresses are counted
/// together, so that a busy port or a crawler cannot displace other services' calls.
pub(super) const MAX_PEERS: usize = 256;
pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;

/// One node's open and recent connections.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeRecords {
    pub(crate) calls: Vec<Record>,
    /// The names of the standalone containers on its default bridge, which managers do not know.
    pub(crate) on_bridge: BTreeMap<MemberId, String>,
    pub(crate) watched_seconds: BTreeMap<MemberId, u64>,
    /// Whether calls are missing because of a limit.
    pub is_incomplete: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Record {
    pub(crate) call: Call,
    pub(crate) open: Open,
}

/// The id of a service, task or container, hashed as in the eBPF maps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct MemberId(pub(crate) u64);

impl MemberId {
    pub(crate) fn of(id: &str) -> MemberId {
        MemberId(shoal_lb::id(id))
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Call {
    pub(crate) from: Source,
    pub(crate) to: Target,
    pub(crate) port: Port,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Source {
    Member(MemberId),
    /// A client of a published port.
    Client(IpAddr),
    /// The clients beyond [`MAX_PEERS`].
    OtherClients,
    /// A process of the node, to which no client list applies.
    Host,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Target {
    Member(MemberId),
    /// A published port, at this address of a node.
    Published(IpAddr),
    Outside(Destination),
}

/// Where a container connects to outside the cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Destination {
    /// With the names that led to it. Only services with a policy have them.
    Address(IpAddr, BTreeSet<String>),
    /// The node itself, which cannot be allowed by name.
    OwnHost(IpAddr),
    Name(String),
    /// A name that was only resolved.
    Lookup(String),
    /// The destinations beyond [`MAX_PEERS`].
    Others,
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = |address: &IpAddr| shoal_model::address_before_port((*address).into());
        match self {
            Destination::Address(ip, names) => match names.first() {
                Some(name) => f.write_str(name),
                None => f.write_str(&address(ip)),
            },
            Destination::OwnHost(ip) => f.write_str(&address(ip)),
            Destination::Name(name) => f.write_str(name),
            Destination::Lookup(name) => write!(f, "DNS for {name}"),
            Destination::Others => f.write_str("further outside addresses"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Port {
    pub(crate) number: u16,
    pub(crate) protocol: u8,
}

impl Port {
    /// For a protocol without ports, which only a rule for all ports admits.
    pub(crate) const NONE: Port = Port::tcp(ALL_PORTS);

    pub(crate) const fn tcp(number: u16) -> Port {
        Port { number, protocol: TCP }
    }

    pub(crate) fn new(number: u16, protocol: u8) -> Port {
        if [TCP, UDP].contains(&protocol) { Port { number, protocol } } else { Port::NONE }
    }
}

/// As it follows a name.
impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Port { number: ALL_PORTS, .. } => Ok(()),
            Port { number, protocol: UDP } => write!(f, ":{number}/udp"),
            Port { number, .. } => write!(f, ":{number}"),
        }
    }
}

/// Open connections, counted at both ends: a guest has no sockets here, and a node may not respond.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Open {
    pub(crate) at_caller: u64,
    pub(crate) at_server: u64,
}

impl Open {
    pub(crate) fn add(&mut self, more: Open) {
        self.at_caller = self.at_caller.saturating_add(more.at_caller);
        self.at_server = self.at_server.saturating_add(more.at_server);
    }

    pub(crate) fn count(self) -> u64 {
        self.at_caller.max(self.at_server)
    }
}

/// Collects a node's records within their limits.
#[derive(Default)]
pub(crate) struct Recorder {
    calls: BTreeMap<Call, Open>,
    clients: BTreeMap<Port, usize>,
    peers: BTreeMap<Source, usize>,
    records: NodeRecords,
}

impl Recorder {
    pub(crate) fn add(&mut self, mut call: Call, open: Open) {
        if !self.calls.contains_key(&call) {
            let count = match call.to {
                Target::Published(_) => self.clients.entry(call.port).or_default(),
                _ => self.peers.entry(call.from).or_default(),
            };
            *count += 1;
            match call.to {
                _ if *count <= MAX_PEERS => {}
                Target::Published(_) => call.from = Source::OtherClients,
                Target::Outside(_) => {
                    call.to = Target::Outside(Destination::Others);
                    call.port = Port::NONE;
                }
                Target::Member(_) => {
                    self.records.is_incomplete = true;
                    return;
                }
            }
        }
        if self.calls.len() < MAX_CALLS || self.calls.contains_key(&call) {
            self.calls.entry(call).or_default().add(open);
        } else {
            self.records.is_incomplete = true;
        }
    }

    /// A watch does not record protocols. Policies treat TCP and UDP alike.
    pub(crate) fn add_watch(&mut self, service: MemberId, seen: Observation) {
        self.records.is_incomplete |= seen.overflowed;
        self.records.watched_seconds.extend(seen.seconds.map(|seconds| (service, seconds)));
        let mut add = |from: MemberId, to: Target, port: u16| {
            self.add(
                Call { from: Source::Member(from), to, port: Port::tcp(port) },
                Open::default(),
            );
        };
        for caller in seen.callers {
            add(MemberId(caller.id), Target::Member(service), caller.port);
        }
        for (name, ports) in seen.names {
            if ports.is_empty() {
                add(service, Target::Outside(Destination::Lookup(name.clone())), ALL_PORTS);
            }
            for port in ports {
                add(service, Target::Outside(Destination::Name(name.clone())), port);
            }
        }
        for (address, ports) in seen.addresses {
            for port in ports {
                add(service, Target::Outside(Destination::Address(address, BTreeSet::new())), port);
            }
        }
    }

    pub(crate) fn finish(self) -> NodeRecords {
        let calls = self.calls.into_iter().map(|(call, open)| Record { call, open });
        NodeRecords { calls: calls.collect(), ..self.records }
    }
}
