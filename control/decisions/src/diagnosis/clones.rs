//! Hosts that run as the same node, because one host's disk was copied from the other's.
//!
//! The leader keeps one session for each node, so the hosts keep taking the session from each other.
//! A host that has only moved does not keep returning to its former address.
use super::finding;
use shoal_model::{Fault, Finding, Severity, State, Timestamp};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
    time::Duration,
};

/// Addresses that are kept for each node. A new one displaces the oldest.
const MAX_ARRIVALS: usize = 8;
/// An address counts for this time. A host whose line fails over and back takes longer.
const WINDOW: Duration = Duration::from_secs(45);
/// Returns to an earlier address that make a finding. One failover of a line explains only one.
const MIN_RETURNS: usize = 3;

/// The latest changes of the address from which each node's daemon connects, by node id.
#[derive(Debug, Default)]
pub struct Clones(BTreeMap<String, VecDeque<Arrival>>);

#[derive(Debug)]
struct Arrival {
    address: IpAddr,
    time: Timestamp,
}

impl Clones {
    /// Notes that a node's daemon begins a session from this address.
    pub fn handle_session(&mut self, node: &str, address: IpAddr, now: Timestamp) {
        let arrivals = self.0.entry(node.to_owned()).or_default();
        // One host may alternate between a manager's IPv4 and IPv6 addresses.
        let last = arrivals.iter().rfind(|last| last.address.is_ipv4() == address.is_ipv4());
        if last.is_some_and(|last| last.address == address) {
            return;
        }
        tracing::debug!(node, %address, "the node connects from another address than before");
        if arrivals.len() == MAX_ARRIVALS {
            arrivals.pop_front();
        }
        arrivals.push_back(Arrival { address, time: now });
    }

    /// Says which hosts run as this node, if several do.
    pub fn describe(&self, node: &str, now: Timestamp) -> Option<String> {
        let arrivals = self.0.get(node)?;
        let recent = arrivals.iter().filter(|arrival| now.since(arrival.time) < WINDOW);
        let addresses: BTreeSet<IpAddr> = recent.clone().map(|arrival| arrival.address).collect();
        if recent.count() < addresses.len() + MIN_RETURNS {
            return None;
        }
        let addresses: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
        Some(format!("the hosts at {} take turns connecting as this node", addresses.join(" and ")))
    }

    /// One finding for each node that runs on several hosts. Forgets nodes that were removed.
    pub fn findings(&mut self, state: &State, now: Timestamp) -> Vec<Finding> {
        self.0.retain(|id, _| state.nodes.contains_key(id));
        self.0.keys().filter_map(|node| self.judge(node, now)).collect()
    }

    fn judge(&self, node: &str, now: Timestamp) -> Option<Finding> {
        let what = format!("{}, so its tasks lose traffic", self.describe(node, now)?);
        // The hosts may have different names, and the node has the name of whichever connected last.
        let object = format!("node {node}");
        let remedy = "one host's disk was probably copied from the other's: stop Shoal and its \
            containers on the copy, delete the copy's data root, and join it as a new node";
        Some(finding(Severity::Critical, Fault::AddressConflict, &object, what, remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    fn at(seconds: i64) -> Timestamp {
        Timestamp(seconds * 1_000_000_000)
    }

    /// The findings `pause` seconds after sessions that began at that interval, from these hosts.
    fn after(hosts: &[u8], interval: i64, pause: i64) -> Vec<Finding> {
        let mut world = World::new();
        world.node("n1");
        let mut clones = Clones::default();
        let mut seconds = 0;
        for host in hosts {
            seconds += interval;
            clones.handle_session("n1", IpAddr::from([192, 0, 2, *host]), at(seconds));
        }
        clones.findings(&world.state, at(seconds + pause))
    }

    #[test]
    fn hosts_that_take_turns_as_one_node_are_named_until_they_stop() {
        let turns = [1, 2, 1, 2, 1];
        let found = after(&turns, 3, 0);
        assert_eq!(found.len(), 1);
        assert!(found[0].what.contains("192.0.2.1 and 192.0.2.2"), "{found:?}");
        assert_eq!(after(&turns, 3, 45), []);
    }

    #[test]
    fn a_host_that_reconnects_moves_or_fails_over_is_no_clone() {
        assert_eq!(after(&[1; 9], 1, 0), []);
        assert_eq!(after(&[1, 2, 3, 4, 5, 6], 3, 0), []);
        assert_eq!(after(&[1, 2, 1], 3, 0), []);
        assert_eq!(after(&[1, 2, 1, 2, 1, 2], 60, 0), []);
    }

    #[test]
    fn a_host_that_alternates_between_ipv4_and_ipv6_is_no_clone() {
        let mut clones = Clones::default();
        for address in ["192.0.2.1", "2001:db8::1"].repeat(4) {
            clones.handle_session("n1", address.parse().unwrap(), at(1));
        }
        assert_eq!(clones.describe("n1", at(2)), None);
    }
}
