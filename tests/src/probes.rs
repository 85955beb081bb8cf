//! What the program `shoal-probe` and the fault matrix share: the records of probes, and the files by
//! which the matrix directs the program.

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};

/// The time between two probes of a stream.
pub const TICK: Duration = Duration::from_millis(200);
/// A probe over TCP fails if it has no complete answer after this time.
pub const TIMEOUT: Duration = Duration::from_secs(2);
/// The host name of the service's route.
pub const SITE: &str = "web.test";
/// The port at which the service's HTTP port is published.
pub const PUBLISHED_PORT: u16 = 8080;
/// The service's HTTP port that the kernel balances.
pub const HTTP_PORT: u16 = 80;
/// The service's HTTP port that the mesh balances.
pub const MESH_PORT: u16 = 81;

/// What a probe does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// A request to a VIP, on a new connection.
    Vip,
    /// A byte on one lasting connection to the task on the next node.
    Long,
    /// A datagram to a VIP, from a new port.
    Udp,
    /// A response of 200 kB from a VIP, at every second tick.
    Big,
    /// A request through the mesh.
    Mesh,
    /// A request to a service with only one task.
    Db,
    /// A query for a service's name.
    Dns,
    /// A query for an outside name that no cache has.
    DnsOut,
    /// A request from outside to a published port.
    Port,
    /// A request from outside to the ingress proxy.
    Route,
    /// A request from a container to the outside.
    Out,
    /// One round of the prober itself. A long one shows that it lacks CPU time.
    Machine,
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// The probes of one kind that start or enter at one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stream {
    /// What its probes do.
    pub kind: Kind,
    /// The number in the node's host name, or [`OUTSIDE`].
    pub node: u8,
}

/// Stands for the outside host where a node's number is expected.
pub const OUTSIDE: u8 = 0;

impl fmt::Display for Stream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}@{}", self.kind, self.node)
    }
}

/// How a probe ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// As expected.
    Right,
    /// The lasting connection works, but leads to another node's task than it should.
    Elsewhere,
    /// The lasting connection has ended.
    Broken,
    /// Any other failure, with its reason.
    Failed(String),
}

/// One probe. A prober's log has one in each line, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The stream to which it belongs.
    pub stream: Stream,
    /// When it began, by [`now`].
    pub start: Duration,
    /// How long it took.
    pub took: Duration,
    /// How it ended.
    pub answer: Answer,
}

impl Record {
    /// Whether a client would have seen a failure.
    pub fn has_failed(&self) -> bool {
        matches!(self.answer, Answer::Broken | Answer::Failed(_))
    }
}

/// Returns the time since the machine's boot, which is the same for all hosts and containers.
pub fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the monotonic clock is not negative")
}

/// How a server's HTTP ports misbehave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Misbehaviour {
    /// They read requests and do not answer.
    Hang,
    /// They reset the connection of every second request.
    Reset,
    /// They accept no connection, and their queues are full.
    FullQueue,
}

/// The directory that the matrix shares with all probers and servers.
#[derive(Clone, Debug)]
pub struct Files(pub PathBuf);

impl Files {
    /// Returns the directory.
    pub fn directory(&self) -> &Path {
        &self.0
    }

    /// Returns the log of a node's prober.
    pub fn log(&self, node: u8) -> PathBuf {
        self.0.join(format!("probes-{node}.log"))
    }

    /// While this file exists, a node's prober sends nothing.
    pub fn rest(&self, node: u8) -> PathBuf {
        self.0.join(format!("rest-{node}"))
    }

    /// While this file exists, probers replace a lasting connection that leads to the wrong node.
    pub fn aim(&self) -> PathBuf {
        self.0.join("aim")
    }

    /// While this file exists, it has the [`Misbehaviour`] of the server with this name, as JSON.
    pub fn misbehaviour(&self, server: &str) -> PathBuf {
        self.0.join(format!("misbehaviour-{server}"))
    }
}
