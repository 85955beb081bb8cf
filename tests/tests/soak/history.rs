//! What has happened in a run. The checks know nothing else.

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Milliseconds since the run began.
pub(crate) type Millis = u64;

/// Something that took place between two moments. A history is ordered by `begin`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Entry {
    pub(crate) begin: Millis,
    pub(crate) end: Millis,
    pub(crate) event: Event,
}

/// Nodes are counted from 0.
#[derive(Clone, Debug, Serialize)]
pub(crate) enum Event {
    Action(&'static str),
    Fault(&'static str),
    /// For the reader of the history alone.
    Note(String),
    Harm(Harm),
    /// On [`Path::Closed`] it is an error to get through.
    Request {
        path: Path,
        node: usize,
        error: Option<String>,
    },
    /// The database has acknowledged this row.
    Inserted(u64),
    /// All rows of the database, as the first and last of each unbroken run.
    Rows(Vec<(u64, u64)>),
    /// From the begin of a backup of the database to the end of its restore, or from the moment that a
    /// standby's copy is said to be of until its takeover.
    Rewound,
    /// A read of the config that serves as a register. It begins with the value 0.
    Read {
        version: u64,
        value: u64,
    },
    /// An update of it that holds only for the version `base`. No two have the same value.
    Write {
        base: u64,
        value: u64,
        answer: Answer,
    },
    /// The containers that work in the database's volume at one moment.
    Writers(Vec<String>),
    /// The warnings and critical findings of `shoal status`.
    Status(Vec<String>),
    /// From now on the trusted subnet has these nodes.
    Trust(Vec<usize>),
    /// So many such packets went from one node to another.
    Packets {
        from: usize,
        to: usize,
        kind: Carried,
        count: usize,
    },
    /// All faults are healed, and the cluster is as asked for.
    Settled,
    /// A step or the cluster has not come to its end.
    Stuck(String),
    /// A line of a log that no fault excuses.
    Alarm(String),
    /// The size of something that must not grow, and by how much it may vary.
    Size {
        of: String,
        size: u64,
        slack: u64,
    },
    /// What the nodes have without any service: before the run, and after it.
    Inventory(BTreeMap<String, u64>),
}

/// What is on the wire between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) enum Carried {
    /// A data message of WireGuard from the engine, or from the lane.
    Engine,
    Lane,
    /// One of those with a nonce that its session has had before.
    Repeated {
        index: u32,
        nonce: u64,
    },
    /// A packet of a container or a client, as trusted subnets have them.
    Plain,
    /// The same from the encrypted network.
    Secret,
    /// A probe of a plain path, which has no content.
    Probe,
    /// Any other datagram, or a packet with an address of the overlay.
    Bare,
}

/// The ways by which clients use the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Path {
    Api,
    Command,
    Database,
    Published,
    Route,
    Vip,
    Mesh,
    Name,
    Closed,
    /// From a task to a name that its list of destinations has.
    Outside,
}

/// Which requests a fault or an action may cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Harm {
    /// Those to the API. Traffic does not depend on daemons.
    Control,
    Database,
    /// Those that enter the cluster at this node.
    Entrance(usize),
    /// Those that pass a proxy of this node.
    Proxy(usize),
    /// Those that this node balances or resolves.
    Tables(usize),
    /// This host is gone: all of the above, and others until the cluster has noticed.
    Host(usize),
    /// All but those to the API.
    Traffic,
    Any,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Answer {
    Done,
    Refused,
    Unknown,
}

/// Collects the entries of all threads.
pub(crate) struct Recorder {
    start: u64,
    entries: Mutex<Vec<Entry>>,
}

impl Recorder {
    pub(crate) fn start() -> Self {
        Self { start: uptime_ms(), entries: Mutex::default() }
    }

    pub(crate) fn now(&self) -> Millis {
        self.at_uptime(uptime_ms())
    }

    pub(crate) fn at_uptime(&self, uptime_ms: u64) -> Millis {
        uptime_ms.saturating_sub(self.start)
    }

    /// Records something that ends now.
    pub(crate) fn since(&self, begin: Millis, event: Event) {
        self.push(Entry { begin, end: self.now(), event });
    }

    pub(crate) fn add(&self, event: Event) {
        self.since(self.now(), event);
    }

    pub(crate) fn note(&self, text: String) {
        println!("{:8.1} {text}", self.now() as f64 / 1e3);
        self.add(Event::Note(text));
    }

    pub(crate) fn push(&self, entry: Entry) {
        self.entries.lock().push(entry);
    }

    /// Makes a request and records how it has ended.
    pub(crate) fn request<T>(
        &self,
        path: Path,
        node: usize,
        ask: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let begin = self.now();
        let result = ask();
        let error = result.as_ref().err().map(|error| format!("{error:#}"));
        self.since(begin, Event::Request { path, node, error });
        result
    }

    /// Returns the entries that have ended at or after a moment.
    pub(crate) fn recent(&self, since: Millis) -> Vec<Entry> {
        self.entries.lock().iter().filter(|entry| entry.end >= since).cloned().collect()
    }

    pub(crate) fn all(&self) -> Vec<Entry> {
        let mut entries = self.recent(0);
        entries.sort_by_key(|entry| entry.begin);
        entries
    }
}

/// The clock of `/proc/uptime`, which the clients in containers read.
fn uptime_ms() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec.unsigned_abs() * 1_000 + now.tv_nsec.unsigned_abs() / 1_000_000
}
