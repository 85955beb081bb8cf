//! Traces: what a node's load balancer would do with a connection.
use crate::FlowEnd;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// Protocols that can be traced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TraceProtocol {
    /// TCP.
    #[default]
    Tcp,
    /// UDP.
    Udp,
    /// A ping.
    Icmp,
}

impl TraceProtocol {
    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            TraceProtocol::Tcp => "tcp",
            TraceProtocol::Udp => "udp",
            TraceProtocol::Icmp => "icmp",
        }
    }
}

impl fmt::Display for TraceProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for TraceProtocol {
    type Err = String;

    fn from_str(text: &str) -> Result<TraceProtocol, String> {
        let all = [TraceProtocol::Tcp, TraceProtocol::Udp, TraceProtocol::Icmp];
        let found = all.into_iter().find(|p| p.as_str().eq_ignore_ascii_case(text));
        found.ok_or_else(|| format!("{text:?} cannot be traced: it is one of tcp, udp, icmp"))
    }
}

/// A request for the trace of a connection.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TraceRequest {
    /// The client: an address, a task or a service, optionally with a port.
    pub from: String,
    /// The destination, in the same form.
    pub to: String,
    /// Protocol.
    pub protocol: TraceProtocol,
    /// Whether to trace a later packet of the connection instead of the first.
    pub established: bool,
}

/// The trace of a connection on one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FlowTrace {
    /// Host name of the node.
    pub node: String,
    /// `tcp`, `udp` or `icmp`.
    pub protocol: String,
    /// The client.
    pub source: FlowEnd,
    /// The address that the client uses.
    pub destination: FlowEnd,
    /// The rules of the service's frontend that the client calls, as this node has resolved them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub frontend: Option<String>,
    /// The programs that handle the connection, in order.
    pub stages: Vec<TraceStage>,
    /// What happens to it in the end, on this node.
    pub outcome: String,
}

/// Work of one eBPF program.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TraceStage {
    /// Its name in the kernel.
    pub program: String,
    /// Its packet or system call.
    pub given: String,
    /// Lookups and decisions with their reasons.
    pub steps: Vec<String>,
}
