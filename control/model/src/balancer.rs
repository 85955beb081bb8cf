//! What the API shows of a node's load balancer: connections as they occur, and its present state.
//! Everything is from the view of one node.
use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt, net::IpAddr, str::FromStr};

/// What happened to a connection or a packet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// A task was chosen for a new connection.
    Forwarded,
    /// A packet was dropped.
    Dropped,
    /// A container's call to connect was refused.
    Refused,
    /// A connection that its task refused was sent to another task.
    Retried,
    /// A task gets no new connections for a while, because it refused one.
    Ejected,
}

impl Verdict {
    /// All verdicts.
    pub const ALL: [Verdict; 5] = [
        Verdict::Forwarded,
        Verdict::Dropped,
        Verdict::Refused,
        Verdict::Retried,
        Verdict::Ejected,
    ];

    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Forwarded => "forwarded",
            Verdict::Dropped => "dropped",
            Verdict::Refused => "refused",
            Verdict::Retried => "retried",
            Verdict::Ejected => "ejected",
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Verdict {
    type Err = String;

    fn from_str(text: &str) -> Result<Verdict, String> {
        let found = Verdict::ALL.into_iter().find(|v| v.as_str().eq_ignore_ascii_case(text));
        found.ok_or_else(|| {
            let all = Verdict::ALL.map(Verdict::as_str).join(", ");
            format!("there is no verdict {text:?}: it is one of {all}")
        })
    }
}

/// One end of a connection. Unknown fields are absent.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FlowEnd {
    /// Its address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// Its port; 0 when unknown or without ports.
    #[serde(skip_serializing_if = "is_zero")]
    pub port: u16,
    /// Name of the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// Name of the task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Host name of the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Name outside the cluster that the client has looked up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

fn is_zero(port: &u16) -> bool {
    *port == 0
}

/// An event of a connection or a packet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Flow {
    /// Time of the event, by this node's clock.
    pub time_nano: Timestamp,
    /// What happened.
    pub verdict: Verdict,
    /// The reason, if there is one: a label of `shoal_lb_drops_total`, or why a name was refused.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub reason: Option<String>,
    /// Program that reported it: `socket`, `container`, `overlay` or `uplink`; or `resolver`.
    pub hook: String,
    /// `tcp`, `udp` and so on, or the protocol's number.
    pub protocol: String,
    /// The client.
    pub source: FlowEnd,
    /// The address that the client used.
    pub destination: FlowEnd,
    /// The task that was chosen, or that refused.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub backend: Option<FlowEnd>,
    /// Host name of the node through which it leaves the cluster, if the source's service has an exit.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub exit: Option<String>,
}

/// One line of the stream of flows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum FlowLine {
    /// A flow.
    Flow(Box<Flow>),
    /// Some flows are missing here.
    Lost {
        /// Number of missing flows.
        #[serde(rename = "Lost")]
        lost: u64,
    },
}

/// Selects flows. An empty list selects all.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FlowFilter {
    /// Names of services, on either side.
    pub services: Vec<String>,
    /// Verdicts.
    pub verdicts: Vec<Verdict>,
    /// Ports, on either side.
    pub ports: Vec<u16>,
    /// Protocols, by name or number.
    pub protocols: Vec<String>,
}

impl FlowFilter {
    /// Whether the filter selects a line. Lines about missing flows are always selected.
    pub fn includes(&self, line: &FlowLine) -> bool {
        let FlowLine::Flow(flow) = line else { return true };
        let ends = [Some(&flow.source), Some(&flow.destination), flow.backend.as_ref()];
        let of_service =
            |name: &String| ends.iter().flatten().any(|e| e.service.as_ref() == Some(name));
        let of_port = |port: &u16| ends.iter().flatten().any(|end| end.port == *port);
        any(&self.services, of_service)
            && any(&self.verdicts, |verdict| *verdict == flow.verdict)
            && any(&self.ports, of_port)
            && any(&self.protocols, |name| name.eq_ignore_ascii_case(&flow.protocol))
    }
}

fn any<T>(wanted: &[T], test: impl Fn(&T) -> bool) -> bool {
    wanted.is_empty() || wanted.iter().any(test)
}

/// State of a node's load balancer.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Balancer {
    /// Time of this state, by this node's clock.
    pub time_nano: Timestamp,
    /// Host name of the node.
    pub node: String,
    /// Services that it balances: those on the networks of its own tasks, and those with published
    /// ports.
    pub services: Vec<BalancedService>,
    /// Packets dropped since the node joined, by reason.
    pub drops: BTreeMap<String, u64>,
}

/// A service in a node's load balancer.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BalancedService {
    /// Id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Name.
    pub name: String,
    /// Algorithm that chooses a backend for a connection to a VIP.
    pub algorithm: String,
    /// Other load balancer options of the service.
    pub options: BTreeMap<String, String>,
    /// Virtual addresses.
    #[serde(rename = "VirtualIPs")]
    pub virtual_ips: Vec<BalancedVip>,
    /// Published ports.
    pub ports: Vec<BalancedPort>,
    /// Its tasks.
    pub backends: Vec<BalancedTask>,
}

/// A service's address on a network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct BalancedVip {
    /// Name of the network.
    pub network: String,
    /// The address.
    pub address: IpAddr,
}

/// A published port.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct BalancedPort {
    /// `tcp` or `udp`.
    pub protocol: String,
    /// Port on the nodes.
    pub published: u16,
    /// Port in the containers.
    pub target: u16,
    /// The addresses and prefixes at which alone it is published. Empty: all addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// Share of new clients by task name. The shares add up to 1; without tasks the map is empty.
    pub shares: BTreeMap<String, f64>,
}

/// Whether a task gets new connections.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackendState {
    /// The task gets new connections.
    Serving,
    /// The task refused a connection or did not answer, and gets none for a while.
    Ejected,
    /// The task gets no new connections and still has open ones.
    Draining,
    /// The task runs, but its readiness check keeps new connections away.
    Withdrawn,
    /// The task gets no connections: it starts, is unhealthy, or stops.
    #[default]
    Out,
}

impl BackendState {
    /// All states.
    pub const ALL: [BackendState; 5] = [
        BackendState::Serving,
        BackendState::Ejected,
        BackendState::Draining,
        BackendState::Withdrawn,
        BackendState::Out,
    ];

    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            BackendState::Serving => "serving",
            BackendState::Ejected => "ejected",
            BackendState::Draining => "draining",
            BackendState::Withdrawn => "withdrawn",
            BackendState::Out => "out",
        }
    }
}

/// A task in a node's load balancer. Counters are this node's, since it first saw the task.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BalancedTask {
    /// Id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Name.
    pub name: String,
    /// Host name of its node.
    pub node: String,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// Whether it gets new connections.
    pub state: BackendState,
    /// Connections for which it was chosen.
    pub connections: u64,
    /// Open connections from containers and from this node's published ports.
    pub active: u64,
    /// Connection attempts from containers that it refused.
    pub refused: u64,
    /// Connection attempts from containers that it did not answer.
    pub unanswered: u64,
    /// Retransmitted TCP segments of its connections.
    pub retransmits: u64,
    /// Mean round-trip time of its TCP handshakes, seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handshake_seconds: Option<f64>,
    /// Bytes and packets, if it runs on this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traffic: Option<BalancedTraffic>,
    /// How it has responded over TCP, if it has accepted a connection from this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub responses: Option<BalancedResponses>,
}

/// What became of the requests on a task's TCP connections, whatever their protocol.
///
/// Times are sums and not histograms, because every node reports every task every second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BalancedResponses {
    /// Connections that got a first response.
    pub first: u64,
    /// The sum of the times until their first bytes, microseconds.
    pub first_micros: u64,
    /// Later responses on open connections that were sampled.
    pub later: u64,
    /// The sum of the times until their first bytes, microseconds.
    pub later_micros: u64,
    /// Connections that the task reset without a response.
    pub reset: u64,
    /// Connections that the task closed without a response.
    pub closed: u64,
    /// Connections whose client gave up before a response.
    pub abandoned: u64,
}

impl BalancedResponses {
    /// Responses whose time was measured.
    pub fn timed(&self) -> u64 {
        self.first.saturating_add(self.later)
    }

    /// The sum of their times, microseconds.
    pub fn micros(&self) -> u64 {
        self.first_micros.saturating_add(self.later_micros)
    }

    /// Connections that the task accepted, and that ended without any response.
    pub fn broken(&self) -> u64 {
        self.reset.saturating_add(self.closed).saturating_add(self.abandoned)
    }
}

/// Traffic of a task, IP headers included.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct BalancedTraffic {
    /// Bytes delivered to it.
    pub received_bytes: u64,
    /// Packets delivered to it.
    pub received_packets: u64,
    /// Bytes accepted from it.
    pub sent_bytes: u64,
    /// Packets accepted from it.
    pub sent_packets: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flow() -> Flow {
        Flow {
            time_nano: Timestamp(1),
            verdict: Verdict::Forwarded,
            reason: None,
            hook: "socket".into(),
            exit: None,
            protocol: "tcp".into(),
            source: FlowEnd { service: Some("probe".into()), ..FlowEnd::default() },
            destination: FlowEnd { service: Some("web".into()), port: 80, ..FlowEnd::default() },
            backend: None,
        }
    }

    #[test]
    fn a_filter_looks_at_both_ends() {
        let line = FlowLine::Flow(Box::new(flow()));
        let of = |name: &str| FlowFilter { services: vec![name.into()], ..FlowFilter::default() };
        assert!(of("web").includes(&line) && of("probe").includes(&line));
        assert!(!of("db").includes(&line));
        let all = FlowFilter {
            services: vec!["db".into(), "web".into()],
            verdicts: vec![Verdict::Forwarded],
            ports: vec![80],
            protocols: vec!["TCP".into()],
        };
        assert!(all.includes(&line));
        assert!(!FlowFilter { ports: vec![443], ..all.clone() }.includes(&line));
        assert!(!FlowFilter { verdicts: vec![Verdict::Dropped], ..all }.includes(&line));
    }

    #[test]
    fn that_some_are_missing_passes_every_filter() {
        let filter = FlowFilter { ports: vec![1], ..FlowFilter::default() };
        assert!(filter.includes(&FlowLine::Lost { lost: 3 }));
    }

    #[test]
    fn lines_are_read_as_they_were_written() {
        for line in [FlowLine::Flow(Box::new(flow())), FlowLine::Lost { lost: 7 }] {
            let text = serde_json::to_string(&line).unwrap();
            assert_eq!(serde_json::from_str::<FlowLine>(&text).unwrap(), line, "{text}");
        }
    }
}
