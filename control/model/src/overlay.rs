//! State of a node's tunnel to the other nodes, as the API shows it.
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// Bytes that the tunnel adds to a packet: IPv6, UDP and WireGuard headers, and the tag.
const OVERHEAD: u16 = 80;
/// Bytes by which a relayed path may be narrower: the relay's header, and the precision of the probes.
const RELAY_ALLOWANCE: u16 = 20 + 16;
/// Lifetime of a WireGuard session, seconds. After a handshake older than this there is no session.
const SESSION_LIFE: f64 = 180.0;
/// Loss from which a path has a problem. Healthy networks lose less.
const LOSS_THRESHOLD: f64 = 0.01;
/// Largest acceptable difference between clocks, seconds. Beyond it certificates and logs suffer.
const MAX_CLOCK_OFFSET: f64 = 5.0;

/// The tunnel of one node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Overlay {
    /// Host name of the node.
    pub node: String,
    /// Its WireGuard public key, base64.
    pub public_key: String,
    /// MTU of the overlay, bytes.
    #[serde(rename = "MTU")]
    pub mtu: u16,
    /// The other nodes.
    pub peers: Vec<OverlayPeer>,
    /// Whether the node lacks CPU time or bandwidth, and has slowed its probes down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overloaded: bool,
    /// Why the node could not answer; empty if it could.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

/// Another node, as seen from this one.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct OverlayPeer {
    /// Host name.
    pub node: String,
    /// WireGuard public key, base64.
    pub public_key: String,
    /// Address and port to which its packets are sent.
    pub endpoint: Option<SocketAddr>,
    /// The kind of path: `lan`, `direct`, `relayed` or `tls`. Empty before the first handshake, and
    /// in earlier versions.
    pub path: String,
    /// Host name of the node that relays its packets, if any.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub relay: String,
    /// Why the path is not better, as a name for programs.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub obstacle: String,
    /// The same for people, with the remedy.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub explanation: String,
    /// Seconds since the last handshake.
    pub handshake_seconds: Option<f64>,
    /// Whether the last session has AES-256-GCM, and not WireGuard's own cipher.
    #[serde(rename = "AES")]
    pub aes: bool,
    /// Whether packets to it are sent without encryption, within a trusted subnet.
    pub plain: bool,
    /// Whether eBPF programs can encrypt short packets to it: `ready`, `untried`, `off`,
    /// `unsupported`, `peer-lacks`, `blocked` or `full`. Earlier versions leave it empty.
    pub lane: String,
    /// Packets that they have sent to it.
    pub lane_packets: u64,
    /// Mean round-trip time of probes.
    pub round_trip_seconds: Option<f64>,
    /// Estimated rate towards a distant peer, with the tunnel's headers. It is known once the path
    /// has been full.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_bytes_per_second: Option<f64>,
    /// Mean round-trip time to a distant peer during its last traffic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loaded_round_trip_seconds: Option<f64>,
    /// Whether packets to it are queued fairly, because the path is full or recently was.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shaped: bool,
    /// Share of probes without an answer, 0 to 1.
    pub loss: Option<f64>,
    /// Path MTU, bytes.
    #[serde(rename = "MTU")]
    pub mtu: Option<u16>,
    /// Offset of its clock; positive if it is ahead.
    pub clock_ahead_seconds: Option<f64>,
    /// Bytes received from it, as UDP payload.
    pub received_bytes: u64,
    /// Bytes sent to it, as UDP payload.
    pub sent_bytes: u64,
    /// Bytes received from it in the last second.
    pub received_bytes_per_second: f64,
    /// Bytes sent to it in the last second.
    pub sent_bytes_per_second: f64,
    /// Whether it did not answer packets for half a second, or repeated handshakes.
    #[serde(rename = "Silent")]
    pub unresponsive: bool,
    /// Problems of the path to it, each with its remedy.
    pub problems: Vec<String>,
}

impl OverlayPeer {
    /// The kind of path with its relay, such as `relayed via vps`.
    pub fn path_label(&self) -> String {
        let kind = match self.path.as_str() {
            "" => "-",
            "lan" => "LAN",
            "tls" => "TLS",
            other => other,
        };
        if self.relay.is_empty() { kind.to_owned() } else { format!("{kind} via {}", self.relay) }
    }

    /// A line with the kind of path, and why it is not better.
    pub fn path_summary(&self) -> String {
        if self.unresponsive {
            "no response".to_owned()
        } else if self.path.is_empty() && self.handshake_seconds.is_none() {
            "not used yet".to_owned()
        } else if self.explanation.is_empty() {
            self.path_label()
        } else {
            format!("{}: {}", self.path_label(), self.explanation)
        }
    }

    /// Explains the obstacle on the path from the node `own`.
    pub fn explain_obstacle(&self, own: &str) -> String {
        const REMEDY: &str =
            "for a direct path, open or forward the overlay's UDP port to either node";
        let node = &self.node;
        match self.obstacle.as_str() {
            "peer-behind-nat" => format!("{node} is behind NAT, on another LAN"),
            "no-route" => format!(
                "{own} has no route to {node}; for a direct path, give both IPv4 or both IPv6"
            ),
            "own-port-changes" => format!("{own}'s router changes ports; {REMEDY}"),
            "peer-port-changes" => format!("{node}'s router changes ports; {REMEDY}"),
            "no-response" => format!("a firewall or router drops direct packets; {REMEDY}"),
            "udp-blocked" => {
                "UDP is blocked; for a faster path, allow UDP from both nodes to the managers"
                    .to_owned()
            }
            other => other.to_owned(),
        }
    }

    /// Whether the path MTU is lower than this kind of path requires. `mtu` is the overlay's.
    pub(crate) fn is_narrow(&self, mtu: u16) -> bool {
        let allowance = if self.relay.is_empty() { 0 } else { RELAY_ALLOWANCE };
        self.mtu.is_some_and(|path| path < mtu.saturating_sub(allowance))
    }

    /// Replaces the problems that late packets explain. `node` is the overloaded end of the path,
    /// and `mtu` is the overlay's.
    pub fn blame_overload(&mut self, node: &str, mtu: u16) {
        let all_arrived = self.loss == Some(0.0) && self.mtu.is_some() && !self.is_narrow(mtu);
        if !self.problems.is_empty() && !all_arrived {
            self.problems = vec![format!(
                "probes are late or lost while {node} is overloaded: give it more CPU time or \
                 bandwidth, and check again"
            )];
        }
    }

    /// Problems of the path, from fresh measurements. `mtu` is the overlay's. `received` is whether
    /// an authentic packet came from the peer since the probes began, `unknown_keys` how many
    /// handshakes with unknown keys arrived.
    pub fn find_problems(&self, mtu: u16, received: bool, unknown_keys: u64) -> Vec<String> {
        let node = &self.node;
        let Some(endpoint) = self.endpoint else {
            return vec![format!("no address is known for {node}; let it join again")];
        };
        let port = endpoint.port();
        let link = |packet: u16| packet.saturating_add(OVERHEAD);
        // A session outlives a broken path by minutes.
        if self.handshake_seconds.is_none_or(|age| age > SESSION_LIFE) || self.loss == Some(1.0) {
            if received {
                return vec![format!(
                    "packets from {node} arrive, packets to it at {endpoint} do not: open port \
                     {port}/udp to {node}, and check that {} is its address",
                    endpoint.ip()
                )];
            }
            let mut problem = format!(
                "{endpoint} does not respond: open port {port}/udp between this node and {node}, \
                 in both directions"
            );
            if unknown_keys > 0 {
                problem.push_str(&format!(
                    "; or its key is not the one the managers know ({unknown_keys} handshakes with unknown keys came in): \
                     let it leave the swarm and join again"
                ));
            }
            return vec![problem];
        }
        let mut problems = Vec::new();
        match (self.loss, self.mtu) {
            (Some(_), None) => problems.push(format!(
                "only short packets reach {node}: something on the path drops long ones; let \
                 packets of {} bytes pass",
                link(mtu)
            )),
            (_, Some(path_mtu)) if self.is_narrow(mtu) => problems.push(format!(
                "the path MTU to {node} is {path_mtu} bytes, not {mtu}: a link on the path has a \
                 smaller MTU than this node's uplink; give it an MTU of {}, or this node's uplink \
                 one of {}",
                link(mtu),
                link(path_mtu)
            )),
            _ => {}
        }
        if let Some(loss) = self.loss.filter(|loss| *loss >= LOSS_THRESHOLD) {
            problems.push(format!("{:.0} % of packets to {node} and back get lost", loss * 100.0));
        }
        if let Some(ahead) = self.clock_ahead_seconds.filter(|ahead| ahead.abs() > MAX_CLOCK_OFFSET)
        {
            let direction = if ahead > 0.0 { "ahead of" } else { "behind" };
            problems.push(format!(
                "the clock of {node} is {:.0} s {direction} this node's: run a time service on both",
                ahead.abs()
            ));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy() -> OverlayPeer {
        OverlayPeer {
            node: "beta".to_owned(),
            endpoint: "192.0.2.2:51820".parse().ok(),
            handshake_seconds: Some(3.0),
            round_trip_seconds: Some(0.000_2),
            loss: Some(0.0),
            mtu: Some(1_420),
            clock_ahead_seconds: Some(0.1),
            ..OverlayPeer::default()
        }
    }

    fn only_problem(peer: &OverlayPeer, received: bool, unknown_keys: u64) -> String {
        let mut problems = peer.find_problems(1_420, received, unknown_keys);
        assert_eq!(problems.len(), 1, "{problems:?}");
        problems.remove(0)
    }

    #[test]
    fn a_healthy_path_has_no_problems() {
        assert!(healthy().find_problems(1_420, true, 5).is_empty());
        let unknown = OverlayPeer { loss: None, mtu: None, clock_ahead_seconds: None, ..healthy() };
        assert!(unknown.find_problems(1_420, true, 0).is_empty());
    }

    #[test]
    fn a_relayed_path_is_explained_and_is_no_problem() {
        let mut peer = OverlayPeer {
            path: "relayed".into(),
            relay: "vps".into(),
            obstacle: "own-port-changes".into(),
            mtu: Some(1_396),
            ..healthy()
        };
        peer.explanation = peer.explain_obstacle("alpha");
        assert!(peer.path_summary().starts_with("relayed via vps: alpha's router changes ports"));
        assert!(peer.find_problems(1_420, true, 0).is_empty());
    }

    #[test]
    fn a_blocked_port_is_named_with_its_direction() {
        let gone = OverlayPeer { handshake_seconds: None, ..healthy() };
        assert!(
            only_problem(&gone, false, 0).contains("51820/udp between this node and beta, in both")
        );
        assert!(only_problem(&gone, true, 0).contains("open port 51820/udp to beta"));
        let old = OverlayPeer { handshake_seconds: Some(200.0), ..healthy() };
        assert!(only_problem(&old, false, 2).contains("2 handshakes with unknown keys"));
    }

    #[test]
    fn path_problems_are_reported_with_their_remedy() {
        let narrow = OverlayPeer { mtu: Some(1_372), ..healthy() };
        let problem = only_problem(&narrow, true, 0);
        assert!(problem.contains("an MTU of 1500") && problem.contains("one of 1452"), "{problem}");
        let hole = OverlayPeer { mtu: None, ..healthy() };
        assert!(only_problem(&hole, true, 0).contains("drops long ones"));
        let lossy = OverlayPeer { loss: Some(0.1), ..healthy() };
        assert!(only_problem(&lossy, true, 0).starts_with("10 % of packets"));
        let slow = OverlayPeer { clock_ahead_seconds: Some(-61.0), ..healthy() };
        assert!(only_problem(&slow, true, 0).contains("61 s behind"));
        let deaf = OverlayPeer { loss: Some(1.0), mtu: None, ..healthy() };
        assert!(only_problem(&deaf, true, 0).contains("open port 51820/udp to beta"));
        assert!(only_problem(&deaf, false, 0).contains("does not respond"));
    }
}
