//! The tables that the programs fill themselves.
use crate::{ClientLists, DestinationLists};
use shoal_maps::{
    Affinity, AffinityKey, Attempt, BackendStats, CONNECTION_STATES, DropReason, EjectedKey,
    Ejection, ExpectedReplyKey, Flow, FlowKey, FragmentPorts, RoundRobinKey, Traffic, UdpForward,
    UdpForwardKey, UdpReverse, UdpReverseKey, attempt_index,
};
use std::collections::BTreeMap;

/// The programs' own tables. The kernel evicts entries from some of them; the model never does.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Memory {
    /// `FLOWS`.
    pub flows: BTreeMap<FlowKey, Flow>,
    /// `HALF_OPEN`.
    pub half_open: BTreeMap<FlowKey, Flow>,
    /// `FLOW_TIMEOUTS`: idle timeout of a flow, ns, by its state; 0: none. The daemon writes it.
    pub timeouts: [u64; CONNECTION_STATES.len()],
    /// `FRAGMENTS`.
    pub fragments: BTreeMap<FlowKey, FragmentPorts>,
    /// `ATTEMPTS`.
    pub attempts: BTreeMap<FlowKey, Attempt>,
    /// `WAITING`.
    pub waiting: BTreeMap<u64, u64>,
    /// `EJECTIONS`.
    pub ejected: BTreeMap<EjectedKey, Ejection>,
    /// `EJECTED_UNTIL`: monotonic time, ns, until which `EJECTIONS` may have entries that matter.
    /// After it the programs do not look there.
    pub ejected_until: u64,
    /// `BACKEND_STATS` by task. Programs only change entries that exist.
    pub stats: BTreeMap<u64, BackendStats>,
    /// `TRAFFIC` by task, over all CPUs.
    pub traffic: BTreeMap<u64, Traffic>,
    /// `DROP_COUNTS` by the reason's number, over all CPUs.
    pub drops: BTreeMap<u32, u64>,
    /// `AFFINITIES`.
    pub affinities: BTreeMap<AffinityKey, Affinity>,
    /// `ROUND_ROBIN`.
    pub round_robin: BTreeMap<RoundRobinKey, u64>,
    /// `EXPECTED_REPLY`.
    pub expected_replies: BTreeMap<ExpectedReplyKey, u64>,
    /// `UDP_FORWARD`.
    pub udp_forward: BTreeMap<UdpForwardKey, UdpForward>,
    /// `UDP_REVERSE`.
    pub udp_reverse: BTreeMap<UdpReverseKey, UdpReverse>,
    /// `BANS` and `CLIENT_RULES`. The daemon writes them.
    pub clients: ClientLists,
    /// What containers may reach outside the cluster, and what watched services have done.
    pub destinations: DestinationLists,
}

impl Memory {
    /// Adds a SYN at its index in the table. A SYN of another flow with this index is replaced.
    pub(crate) fn record_attempt(&mut self, key: FlowKey, attempt: Attempt) {
        let index = attempt_index(&key);
        self.attempts.retain(|other, _| attempt_index(other) != index);
        self.attempts.insert(key, attempt);
    }

    pub(crate) fn count_drop(&mut self, reason: DropReason) {
        *self.drops.entry(reason as u32).or_default() += 1;
    }

    /// Counts a connection sent to a backend.
    pub(crate) fn count_connection(&mut self, task: u64) {
        if let Some(stats) = self.stats.get_mut(&task) {
            stats.connections += 1;
        }
    }

    /// Changes a backend's open connections.
    pub(crate) fn count_active(&mut self, task: u64, change: i64) {
        if let Some(stats) = self.stats.get_mut(&task) {
            stats.active += change;
        }
    }

    pub(crate) fn count_received(&mut self, task: u64, bytes: usize) {
        let traffic = self.traffic.entry(task).or_default();
        traffic.rx_packets += 1;
        traffic.rx_bytes += bytes as u64;
    }

    pub(crate) fn count_sent(&mut self, task: u64, bytes: usize) {
        let traffic = self.traffic.entry(task).or_default();
        traffic.tx_packets += 1;
        traffic.tx_bytes += bytes as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_attempts_with_one_index_the_later_one_is_stored() {
        let key = |port: u32| {
            let bytes = port.to_be_bytes();
            FlowKey {
                source_port: [bytes[0], bytes[1]],
                destination_port: [bytes[2], bytes[3]],
                protocol: 6,
                ..FlowKey::default()
            }
        };
        let first = key(0);
        let same_index = |port: &u32| attempt_index(&key(*port)) == attempt_index(&first);
        let second =
            key((1..u32::MAX).find(same_index).expect("there are fewer indexes than ports"));
        let neighbour = key((1..u32::MAX).find(|port| !same_index(port)).expect("another index"));
        let mut memory = Memory::default();
        for key in [first, neighbour, second] {
            memory.record_attempt(key, Attempt::default());
        }
        let mut expected = vec![neighbour, second];
        expected.sort();
        assert_eq!(memory.attempts.into_keys().collect::<Vec<_>>(), expected);
    }
}
