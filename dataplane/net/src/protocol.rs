//! Protocol of the control socket: one request, one reply, as JSON in length-delimited frames.
use crate::{StatusUpdate, change::TableChange};
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use shoal_dns::{NameLookups, NameTable, PublicZone, RefusedName, ServiceLookups, ServicePolicy};
use shoal_overlay::EngineState;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
};

/// Longest frame in bytes: a table of some ten thousand tasks.
pub(crate) const MAX_FRAME: u32 = 64 << 20;

/// The complete input of the process.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct NetTable {
    /// Generation of its assignment. A table of an older generation is refused.
    pub generation: u64,
    /// The node's own overlay addresses.
    pub addresses: Vec<IpAddr>,
    /// MTU of the overlay device, bytes.
    pub mtu: u32,
    /// MTU of the uplink, bytes. Earlier versions do not send it.
    #[serde(default)]
    pub uplink_mtu: Option<u32>,
    /// The other nodes.
    pub peers: Vec<NetPeer>,
    /// DNS names by network.
    pub names: NameTable,
    /// DNS names for clients outside the cluster.
    #[serde(default)]
    pub zone: PublicZone,
    /// Containers of this node that need a name server.
    pub endpoints: Vec<NetEndpoint>,
    /// What their services may reach outside the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<ServicePolicy>,
    /// Whether this node forwards no datagrams between other nodes.
    #[serde(default)]
    pub no_relay: bool,
}

/// Another node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NetPeer {
    /// Its host name, for metrics.
    pub hostname: String,
    /// WireGuard public key, base64.
    pub public_key: String,
    /// Its WireGuard endpoint.
    pub endpoint: SocketAddr,
    /// Overlay addresses of the node and its tasks (WireGuard's allowed IPs).
    pub allowed_ips: Vec<IpNetwork>,
    /// Its own overlay address, which probes are sent to.
    #[serde(default)]
    pub overlay: Option<Ipv4Addr>,
    /// Whether it accepts sessions with AES-256-GCM.
    #[serde(default)]
    pub accepts_aes: bool,
    /// How else it can be reached.
    #[serde(default)]
    pub paths: PeerPaths,
}

/// The alternatives to a peer's endpoint.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerPaths {
    /// Its endpoints in the other address family.
    pub other_endpoints: Vec<SocketAddr>,
    /// Where it accepts datagrams over TLS. Only managers do.
    pub control_addresses: Vec<SocketAddr>,
    /// Whether it forwards no datagrams between other nodes.
    pub no_relay: bool,
}

/// A container's network namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NetEndpoint {
    /// Task.
    pub task: String,
    /// Name of its service or standalone container, for metrics. Empty: unknown.
    #[serde(default)]
    pub service: String,
    /// Path at which the namespace is mounted.
    pub netns: PathBuf,
    /// Cookie of the namespace. A container that is started again has another namespace at the same
    /// path. 0: unknown.
    #[serde(default)]
    pub netns_cookie: u64,
    /// Ids of the networks whose names it may resolve, in order of preference. The names of its links
    /// are on a network with its own id.
    pub networks: Vec<String>,
    /// Its own resolvers for other names. Empty: the host's.
    #[serde(default)]
    pub resolvers: Vec<IpAddr>,
    /// Whether it is on a network that is not internal. Otherwise the host's resolvers get none of
    /// its queries. Earlier versions do not send this, and send a new table at once.
    #[serde(default = "yes")]
    pub outbound: bool,
}

fn yes() -> bool {
    true
}

/// State of the process.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct NetStatus {
    /// Its process id.
    pub pid: u32,
    /// The node's WireGuard public key, base64.
    pub public_key: String,
    /// Index of the overlay device.
    pub ifindex: u32,
    /// MTU of the overlay device, bytes.
    #[serde(default)]
    pub mtu: u16,
    /// Whether it accepts sessions with AES-256-GCM.
    #[serde(default)]
    pub accepts_aes: bool,
    /// The engine's secret for labels ([`shoal_overlay::Engine::label_key`]); 0: it does not
    /// replace them.
    #[serde(default)]
    pub label_key: u64,
    /// Generation of its present table.
    pub generation: u64,
    /// The other nodes.
    pub peers: Vec<PeerReport>,
    /// Packets the engine dropped, by reason.
    pub drops: BTreeMap<String, u64>,
    /// Whether the engine has slowed down, because many replies or its own timers were late.
    #[serde(default)]
    pub overloaded: bool,
    /// Handshakes, probes and other packets that the engine has sent on its own account.
    #[serde(default)]
    pub own_packets_sent: u64,
    /// How often such a packet had to wait for the budget.
    #[serde(default)]
    pub own_packets_deferred: u64,
    /// Answered DNS queries.
    pub questions: u64,
    /// Of these, queries that the kernel answered in place of a name server.
    #[serde(default)]
    pub answered_in_kernel: u64,
    /// Of these, queries that were forwarded, to the host's resolvers or to a service's own.
    pub forwarded: u64,
    /// Queries that were answered with an earlier response of a resolver.
    #[serde(default)]
    pub cached: u64,
    /// Queries for names outside the cluster that no resolver may answer.
    #[serde(default)]
    pub refused: u64,
    /// Queries that policies have refused in the last seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused_names: Vec<RefusedName>,
    /// Containers whose name server failed, with the reason.
    pub failed_endpoints: BTreeMap<String, String>,
}

/// The engine's status of a peer.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerReport {
    /// WireGuard public key, base64.
    pub public_key: String,
    /// Its host name in the table.
    pub hostname: String,
    /// The endpoint that packets are sent to.
    pub endpoint: Option<SocketAddr>,
    /// The name of the path's [kind](shoal_overlay::PathKind). Empty before the first handshake.
    pub path: String,
    /// Host name of the node that relays the packets, if any.
    pub relay: String,
    /// The name of the [obstacle](shoal_overlay::Obstacle) to a better path, if any.
    pub obstacle: String,
    /// Seconds since the last completed handshake.
    pub last_handshake: Option<f64>,
    /// Completed handshakes.
    pub handshakes: u64,
    /// Whether the last session has AES-256-GCM.
    pub aes: bool,
    /// The name of the [state](shoal_overlay::LaneState) of the lane to it.
    pub lane: String,
    /// Packets sent in that lane.
    pub lane_packets: u64,
    /// Bytes received, as UDP payload.
    pub rx_bytes: u64,
    /// Bytes sent, as UDP payload.
    pub tx_bytes: u64,
    /// Whether it is unresponsive: it was sent packets, and has sent nothing for half a second.
    #[serde(rename = "silent")]
    pub unresponsive: bool,
    /// Whether it has not responded to repeated handshakes. This needs no traffic.
    pub unanswered: bool,
    /// Whether a requested measurement has not finished, so that the fields below are older.
    pub pending: bool,
    /// Bytes per second that a distant path carried to it when it was last full.
    pub rate: Option<f64>,
    /// Mean round-trip time of a distant path during its last traffic, in seconds.
    pub loaded_round_trip: Option<f64>,
    /// Whether the engine queues the packets to it.
    pub shaped: bool,
    /// Seconds since path probing to it began. All fields below are from that probing.
    pub measured: Option<f64>,
    /// Mean round-trip time in seconds.
    pub round_trip: Option<f64>,
    /// Shortest round-trip time in seconds.
    pub min_round_trip: Option<f64>,
    /// Part of the probes without an answer, 0 to 1.
    pub loss: Option<f64>,
    /// Path MTU through the tunnel, bytes.
    pub mtu: Option<u16>,
    /// Seconds by which its clock is ahead.
    pub clock_ahead: Option<f64>,
}

/// A request of the daemon or of a new `shoal net` process. The serialised names must not change:
/// processes of different versions talk to each other.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Apply(Box<NetTable>),
    /// The difference to the last table that was sent on this connection. It is refused if the
    /// process has another table by now.
    Change(Box<TableChange>),
    Status,
    /// Asks for the status with the peers that have changed since the last such request.
    StatusUpdate {
        /// Whether the caller has the reply to that request. Otherwise it gets all peers.
        has_last: bool,
    },
    /// Tests whether the process responds. The process answers at once, whatever else it does.
    Ping,
    /// Asks for the public keys of the unresponsive peers. The answer comes when they differ from
    /// these, or after a while.
    #[serde(rename = "Silent")]
    UnresponsivePeers(BTreeSet<String>),
    /// Starts path probing to all peers. The results are in the status.
    #[serde(rename = "Survey")]
    ProbePaths,
    /// The same for the peers with these public keys.
    ProbePathsTo(BTreeSet<String>),
    /// Asks this process to hand over to the caller. `handover` uses the connection after the
    /// reply.
    HandOver,
    /// Passes a connection from the control port. Its descriptor follows the reply.
    AdoptStream,
    /// Replaces the control socket, whose file was deleted. A [`shoal_processes::NewSocket`] follows
    /// the reply.
    Listen,
    /// Asks for the totals of DNS lookups.
    Lookups,
    /// Asks for the names that these tasks have looked up since the last such request.
    TakeNames(BTreeSet<String>),
    /// See [`shoal_processes::log::remote`].
    LogFilter(Option<String>),
    Stop,
}

/// A reply to a [`Request`].
#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Status(Box<NetStatus>),
    StatusUpdate(Box<StatusUpdate>),
    #[serde(rename = "Silent")]
    UnresponsivePeers(BTreeSet<String>),
    #[serde(rename = "Estate")]
    HandOver(Box<HandoverReply>),
    Lookups(BTreeMap<String, ServiceLookups>),
    Names(BTreeMap<String, NameLookups>),
    LogFilter(String),
    Refused(String),
}

/// What a process hands over to another, besides the table and the descriptors.
#[derive(Serialize, Deserialize)]
pub(crate) struct HandoverReply {
    /// State of the engine in user space; the kernel's needs none.
    #[serde(rename = "account")]
    pub(crate) engine: Option<EngineState>,
    /// Tasks with a name server, in the order of their sockets.
    pub(crate) tasks: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_and_states_of_earlier_versions_have_one_cipher() {
        let peer =
            r#"{"hostname": "a", "public_key": "k", "endpoint": "[::1]:1", "allowed_ips": []}"#;
        assert!(!serde_json::from_str::<NetPeer>(peer).unwrap().accepts_aes);
        let mut status = serde_json::to_value(NetStatus::default()).unwrap();
        assert!(status.as_object_mut().unwrap().remove("accepts_aes").is_some());
        assert!(!serde_json::from_value::<NetStatus>(status).unwrap().accepts_aes);
    }

    #[test]
    fn serialised_names_stay_those_of_earlier_versions() {
        let request = |request| serde_json::to_string(&request).unwrap();
        let reply = |reply| serde_json::to_string(&reply).unwrap();
        let handover = HandoverReply { engine: None, tasks: Vec::new() };
        // In pieces, so that a search and replace of identifiers does not change them.
        let table = [
            (request(Request::Status), concat!("\"Sta", "tus\"")),
            (request(Request::Ping), concat!("\"Pi", "ng\"")),
            (request(Request::ProbePaths), concat!("\"Sur", "vey\"")),
            (request(Request::HandOver), concat!("\"Hand", "Over\"")),
            (request(Request::Stop), concat!("\"St", "op\"")),
            (request(Request::UnresponsivePeers(BTreeSet::new())), concat!("{\"Sil", "ent\":[]}")),
            (reply(Reply::Done), concat!("\"Do", "ne\"")),
            (reply(Reply::UnresponsivePeers(BTreeSet::new())), concat!("{\"Sil", "ent\":[]}")),
            (
                reply(Reply::HandOver(Box::new(handover))),
                concat!("{\"Est", "ate\":{\"acc", "ount\":null,\"ta", "sks\":[]}}"),
            ),
        ];
        for (found, expected) in table {
            assert_eq!(found, expected);
        }
    }
}
