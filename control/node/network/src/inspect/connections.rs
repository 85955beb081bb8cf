//! The open connections of this node's containers, by caller and service. Flows show only how a
//! connection begins, and a database's clients keep theirs for days.
use super::{Names, OutsideNames};
use serde::Serialize;
use shoal_links::{Established, NetNs, established, listeners};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// Most rows. Connections that would need another one are not counted.
const MAX_ROWS: usize = 2_000;
/// Where Linux's default range of clients' ports begins.
const FIRST_CLIENT_PORT: u16 = 32_768;

/// The TCP connections from one service's containers on this node to a port of another service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct OpenConnections {
    /// Name of the service or single container that has connected.
    pub caller: String,
    /// Name of the one that has accepted, or a name or address outside the cluster.
    pub service: String,
    /// Its port.
    pub port: u16,
    /// Their number.
    pub open: u64,
    /// Whether they leave the cluster. Those are counted only for callers with a policy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub outside: bool,
}

/// The sockets of one container.
pub(crate) struct Sockets {
    pub(crate) listening: BTreeSet<u16>,
    pub(crate) connected: Vec<Established>,
}

impl Sockets {
    /// Reads the sockets of a network namespace. `None` if its container has ended.
    pub(crate) fn read(netns: &Path) -> Option<Sockets> {
        let read = || {
            let listening = listeners().ok()?.iter().map(|one| one.at.port()).collect();
            Some(Sockets { listening, connected: established().ok()? })
        };
        NetNs::open(netns).ok()?.run_in(read).ok()?
    }

    pub(crate) fn outgoing(&self) -> impl Iterator<Item = &Established> {
        self.connected.iter().filter(|one| {
            !is_accepted(&self.listening, one.local.port(), one.peer.port())
                && one.local.ip() != one.peer.ip()
        })
    }
}

/// Whether a socket with these ports is the server's end of its connection.
pub(crate) fn is_accepted(listening: &BTreeSet<u16>, own: u16, peer: u16) -> bool {
    // A server that is stopping has connections, and no listener any more.
    listening.contains(&own) || own < FIRST_CLIENT_PORT && own < peer
}

/// Counts each connection at its caller, so that the rows of all nodes can be added.
pub(crate) fn open_connections(
    names: &Names,
    outside: &OutsideNames,
    containers: impl Iterator<Item = Sockets>,
) -> Vec<OpenConnections> {
    let mut counts = BTreeMap::new();
    for sockets in containers {
        for one in sockets.outgoing() {
            let (from, mut to) = (names.end(one.local), names.end(one.peer));
            let is_outside = !one.peer.ip().is_loopback() && outside.complete(&from, &mut to);
            let address = || is_outside.then(|| one.peer.ip().to_canonical().to_string());
            let ends = from.service.zip(to.service.or(to.name).or_else(address));
            let Some(key) = ends.map(|ends| (ends, one.peer.port(), is_outside)) else { continue };
            if counts.len() < MAX_ROWS || counts.contains_key(&key) {
                *counts.entry(key).or_insert(0) += 1;
            }
        }
    }
    let row = |(((caller, service), port, outside), open)| OpenConnections {
        caller,
        service,
        port,
        open,
        outside,
    };
    counts.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_counts_only_at_the_container_that_has_opened_it() {
        let connected = [(40_000, 5432), (50_051, 41_000), (80, 42_000), (33_000, 50_052)];
        let connected = connected.map(|(own, other): (u16, u16)| Established {
            cgroup: 0,
            local: ([10, 0, 0, 1], own).into(),
            peer: ([10, 0, 0, 2], other).into(),
        });
        let sockets = Sockets { listening: [50_051].into(), connected: connected.into() };
        assert_eq!(Vec::from_iter(sockets.outgoing().map(|one| one.peer.port())), [5432, 50_052]);
    }
}
