//! What a node reports of its own health. Only what deserves attention is reported, so that the
//! report of a healthy node is empty, and changes rarely.
use crate::{FirewallHealth, OomKilledContainer, Overlay, OverlayPeer, Timestamp};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// Loss from which a path is reported. A lower one passes by itself.
const MIN_REPORTED_LOSS: f64 = 0.05;

/// The health of one node. Each list has at most [`NodeHealth::MAX_ENTRIES`] entries.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeHealth {
    /// File systems with Shoal's data that are nearly full.
    pub disks: Vec<NearlyFullDisk>,
    /// Seconds by which the node's clock is ahead of the leader's. 0 below two seconds.
    pub clock_ahead_seconds: i64,
    /// Since when it is.
    pub clock_wrong_since: Option<Timestamp>,
    /// End of its certificate, if the certificate is past the time of its renewal.
    pub certificate_ends: Option<Timestamp>,
    /// End of the cluster's root certificate, if that is less than a month away.
    pub root_ends: Option<Timestamp>,
    /// End of its API's certificate, if that is less than two weeks away.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_certificate_ends: Option<Timestamp>,
    /// Containers whose processes are killed for lack of memory.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub oom_kills: Vec<OomKilledContainer>,
    /// Services with a task on this node whose metrics cannot be scraped.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failing_scrapes: Vec<crate::scrapes::FailingScrape>,
    /// Standalone containers that write the data of its tasks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub second_writers: Vec<crate::engines::SecondWriter>,
    /// The host's firewall and the published ports.
    pub firewall: FirewallHealth,
    /// Set if it has `--xdp`, and the program does not run in the uplink's driver.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub xdp: Option<crate::XdpProblem>,
    /// Ports of services at which single containers answer on this node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kept_ports: Vec<KeptPort>,
    /// TCP ports of the routing mesh at which a program of the host listens, too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hidden_servers: Vec<u16>,
    /// Paths to other nodes with a problem.
    pub paths: Vec<FaultyPath>,
    /// Set while the node is overloaded. It then lists no paths, because their measurements say
    /// nothing about the network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overload: Option<Overload>,
    /// Its paths within trusted subnets, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plain: Option<crate::PlainHealth>,
    /// Tasks that this node has ejected repeatedly.
    pub ejected: Vec<EjectedTask>,
    /// Ports of services at which no task accepts this node's connections.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failing_ports: Vec<FailingPort>,
    /// What its traffic shows of the services that it calls.
    #[serde(skip_serializing_if = "crate::TrafficTroubles::is_empty")]
    pub traffic: crate::TrafficTroubles,
    /// Problems with the readiness checks of the services that it balances.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<crate::checks::CheckProblem>,
    /// Its tasks whose processes have been standing still.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub frozen: Vec<FrozenTask>,
    /// Why the data plane cannot apply the node's table; empty if it can.
    pub data_plane_error: String,
    /// Since when it cannot.
    pub data_plane_failed_since: Option<Timestamp>,
    /// Why its containers' requests to HTTP ports are not balanced one by one; empty if they are.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub requests_error: String,
    /// What it has repaired on its host in the last minutes, the latest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub repairs: Vec<RepairedObject>,
    /// What it cannot repair.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unrepaired: Vec<UnrepairedObject>,
}

/// One of Shoal's objects on a host, which the node has repaired.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RepairedObject {
    /// The object, as in "the interface shoal0".
    pub object: String,
    /// What was wrong the last time.
    pub cause: String,
    /// How often it was repaired.
    pub times: u32,
    /// When it was last repaired.
    pub at: Timestamp,
    /// Whether the failures that nodes still remember of this node's traffic may be due to it.
    pub explains_failures: bool,
}

/// One of Shoal's objects on a host, which the node has repeatedly failed to set up.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UnrepairedObject {
    /// The object.
    pub object: String,
    /// Why the last attempt has failed.
    pub error: String,
}

impl NodeHealth {
    /// Maximum length of each list.
    pub const MAX_ENTRIES: usize = 16;

    /// Whether the node's own state explains why traffic to or from its tasks fails.
    pub fn explains_failures(&self) -> bool {
        self.overload.is_some()
            || !self.data_plane_error.is_empty()
            || !self.unrepaired.is_empty()
            || self.repairs.iter().any(|repair| repair.explains_failures)
    }

    /// Replaces the paths and the overload with what `overlay` shows.
    pub fn set_overlay(&mut self, overlay: &Overlay, now: Timestamp) {
        self.paths = overlay.faulty_paths(now);
        if overlay.overloaded {
            let since = self.overload.map_or(now, |overload| overload.since);
            let has_faulty_paths = self.paths.iter().any(|path| !path.has_detour);
            self.overload = Some(Overload { since, has_faulty_paths });
            self.paths.clear();
        } else {
            self.overload = None;
        }
    }
}

/// A node's own timers are late, or the replies of many of its peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Overload {
    /// Since when.
    pub since: Timestamp,
    /// Whether paths to other nodes fail meanwhile.
    pub has_faulty_paths: bool,
}

/// A port that a service publishes in the routing mesh, and that a single container had before.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeptPort {
    /// Id of the service.
    pub service: String,
    /// Name of the container.
    pub container: String,
    /// The first port that both have.
    pub port: crate::PortKey,
}

/// A file system that has little room left.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NearlyFullDisk {
    /// The directory with Shoal's data.
    pub path: String,
    /// Used part in percent, of the space or of the inodes.
    pub used_percent: u8,
    /// Whether so little is left that images cannot be stored.
    pub full: bool,
    /// Within how many hours it will be full, if it fills steadily.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hours_left: Option<u64>,
    /// Since when it is nearly full.
    pub since: Timestamp,
}

/// What is wrong with a path between two nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PathFault {
    /// The other node does not answer.
    Blocked,
    /// Only packets up to this length pass, bytes; 0 if that is not known.
    Mtu(u16),
    /// This part of the packets gets lost, in percent.
    Loss(u8),
}

/// A path to another node that has a problem.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FaultyPath {
    /// Host name of the other node.
    pub node: String,
    /// WireGuard key of the other node, base64.
    pub public_key: String,
    /// Where it is reached.
    pub endpoint: Option<SocketAddr>,
    /// What is wrong.
    pub fault: PathFault,
    /// Whether the packets still arrive, over TLS or through a relay. A leader of 0.6.0 knows only TLS.
    #[serde(default, rename = "uses_tls", skip_serializing_if = "std::ops::Not::not")]
    pub has_detour: bool,
    /// Whether that detour is UDP through another node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_relayed: bool,
    /// Since when.
    pub since: Timestamp,
}

/// A task that one node has ejected several times, because it refused connections or did not
/// answer, and that does not serve again.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EjectedTask {
    /// Id of the task.
    pub task: String,
    /// How often.
    pub times: u64,
    /// The first time.
    pub since: Timestamp,
}

/// A TCP port at which all tasks of a service refuse one node's connections, or do not answer them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FailingPort {
    /// Id of the service.
    pub service: String,
    /// The port of its tasks.
    pub port: u16,
    /// The first failure that the node has seen.
    pub since: Timestamp,
    /// The last one.
    pub last: Timestamp,
}

/// A task that counts as running, and whose processes get no CPU.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FrozenTask {
    /// Id of the task.
    pub task: String,
    /// Name of its container.
    pub container: String,
    /// What has frozen it.
    pub by: FrozenBy,
    /// Since when.
    pub since: Timestamp,
}

/// What has frozen a task.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FrozenBy {
    /// The backup of a volume that it writes.
    Backup,
    /// A signal that has stopped its first process.
    Signal,
    /// A client has paused its container.
    #[default]
    #[serde(other)]
    Pause,
}

impl Overlay {
    /// Paths with a problem. One that is not used has none, because nothing is known of it.
    pub fn faulty_paths(&self, now: Timestamp) -> Vec<FaultyPath> {
        let faulty = self.peers.iter().filter_map(|peer| {
            let measured = peer.fault(self.mtu);
            let is_relayed = measured.is_none() && peer.is_relayed_around_firewall();
            Some(FaultyPath {
                node: peer.node.clone(),
                public_key: peer.public_key.clone(),
                endpoint: peer.endpoint,
                fault: measured.or(is_relayed.then_some(PathFault::Blocked))?,
                has_detour: is_relayed || peer.works_over_tls(),
                is_relayed,
                since: now,
            })
        });
        // Paths that work must not displace broken ones.
        let mut faulty: Vec<FaultyPath> = faulty.collect();
        faulty.sort_by_key(|path| path.has_detour);
        faulty.truncate(NodeHealth::MAX_ENTRIES);
        faulty
    }
}

impl OverlayPeer {
    /// A relay is no problem where NAT or the address families leave no other way.
    fn is_relayed_around_firewall(&self) -> bool {
        self.path == "relayed" && self.obstacle == "no-response"
    }

    fn works_over_tls(&self) -> bool {
        self.path == "tls" && !self.unresponsive && self.loss != Some(1.0)
    }

    /// What the last measurements say. `mtu` is the overlay's.
    fn fault(&self, mtu: u16) -> Option<PathFault> {
        if self.unresponsive || self.loss == Some(1.0) || self.works_over_tls() {
            return Some(PathFault::Blocked);
        }
        let loss = self.loss?;
        match self.mtu {
            None => Some(PathFault::Mtu(0)),
            Some(path) if self.is_narrow(mtu) => Some(PathFault::Mtu(path)),
            _ if loss >= MIN_REPORTED_LOSS => Some(PathFault::Loss(percent(loss))),
            _ => None,
        }
    }
}

/// A part as a whole number of percents.
fn percent(part: f64) -> u8 {
    (part * 100.0).clamp(0.0, 100.0).round() as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_measured_problems_of_a_path_are_reported() {
        let peer = |unresponsive, loss, mtu| OverlayPeer {
            unresponsive,
            loss,
            mtu,
            ..OverlayPeer::default()
        };
        for (peer, fault) in [
            (peer(false, None, None), None),
            (peer(false, Some(0.0), Some(1_420)), None),
            (peer(false, Some(0.02), Some(1_420)), None),
            (peer(true, None, None), Some(PathFault::Blocked)),
            (peer(false, Some(1.0), None), Some(PathFault::Blocked)),
            (peer(false, Some(0.0), None), Some(PathFault::Mtu(0))),
            (peer(false, Some(0.0), Some(1_372)), Some(PathFault::Mtu(1_372))),
            (peer(false, Some(0.25), Some(1_420)), Some(PathFault::Loss(25))),
        ] {
            let overlay = Overlay { mtu: 1_420, peers: vec![peer], ..Overlay::default() };
            let found = overlay.faulty_paths(Timestamp(7));
            assert_eq!(found.first().map(|path| path.fault), fault, "{overlay:?}");
        }
    }

    #[test]
    fn a_relay_is_reported_only_if_a_direct_path_should_work() {
        let paths = |obstacle: &str, loss| {
            let path = "relayed".to_owned();
            let obstacle = obstacle.to_owned();
            let peer = OverlayPeer { path, obstacle, loss, mtu: Some(1_420), ..Default::default() };
            let overlay = Overlay { mtu: 1_420, peers: vec![peer], ..Overlay::default() };
            overlay.faulty_paths(Timestamp(7))
        };
        assert_eq!(paths("peer-port-changes", None), []);
        assert_eq!(paths("no-route", None), []);
        let relayed = paths("no-response", None).remove(0);
        assert!(relayed.is_relayed && relayed.has_detour);
        let lossy = paths("no-response", Some(0.5)).remove(0);
        assert!(lossy.fault == PathFault::Loss(50) && !lossy.has_detour);
    }

    #[test]
    fn an_overloaded_node_accuses_no_path_until_the_overload_ends() {
        let silent = OverlayPeer { unresponsive: true, ..OverlayPeer::default() };
        let mut overlay = Overlay { overloaded: true, peers: vec![silent], ..Overlay::default() };
        let mut health = NodeHealth::default();
        health.set_overlay(&overlay, Timestamp(1));
        health.set_overlay(&overlay, Timestamp(2));
        assert_eq!(health.overload, Some(Overload { since: Timestamp(1), has_faulty_paths: true }));
        assert_eq!(health.paths, []);
        overlay.overloaded = false;
        health.set_overlay(&overlay, Timestamp(3));
        assert_eq!(health.overload, None);
        assert_eq!(health.paths[0].fault, PathFault::Blocked);
    }

    #[test]
    fn the_report_of_a_healthy_node_is_read_by_any_version() {
        let read = |text| serde_json::from_str::<NodeHealth>(text).unwrap();
        assert_eq!(read("{}"), NodeHealth::default());
        assert_eq!(read("{\"fans\":2}"), NodeHealth::default());
    }
}
