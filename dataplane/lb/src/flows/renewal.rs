//! Keeps idle UDP flows of published ports beyond their timeout. A server such as SIP's may send to
//! a client long after the client's last datagram, and must do so from the address that it has used.
//!
//! The programs have one timeout for all UDP flows, and ignore an entry that has exceeded it. So the
//! sweeper advances [`Flow::seen`] before that. A renewed entry has a whole second there, and the
//! second of its last packet in [`Flow::sequence`], which UDP does not use. The next packet
//! overwrites the time, and so ends the renewal.

use super::{FlowSettings, SECOND, UDP};
use shoal_maps::{Address, Flow, FlowAction, FlowKey, connection_state, masked_port};
use std::{cmp::Reverse, collections::BTreeMap};

/// For so long after its last packet a flow is renewed, ns. It is the usual lifetime of a SIP
/// registration (RFC 3261, 10.2.1.1).
const KEPT_FOR: u64 = 3_600 * SECOND;
/// At most one of this many entries of a table is renewed, so that the rest is free for a burst of
/// connections. Beyond that, the flows that have been idle for longest expire.
const SHARE: usize = 8;
/// A renewed entry looks this old, ns. The programs do not record a packet in a younger one.
const APPARENT_AGE: u64 = 2 * SECOND;

/// Chooses the entries to renew. Call `handle_entry` for each unexpired entry of a table, then `due`.
pub(super) struct Renewals<'a> {
    settings: &'a FlowSettings,
    now: u64,
    idle: Vec<Idle>,
    /// Time of the last packet among the flows with a masked port.
    masked: BTreeMap<Sockets, u64>,
}

struct Idle {
    key: FlowKey,
    flow: Flow,
    is_due: bool,
}

/// A task's socket and a client's. They have a flow for each published address that the client uses.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Sockets {
    task: (Address, [u8; 2]),
    client: (Address, [u8; 2]),
}

impl<'a> Renewals<'a> {
    pub(super) fn new(settings: &'a FlowSettings, now: u64) -> Renewals<'a> {
        Renewals { settings, now, idle: Vec::new(), masked: BTreeMap::new() }
    }

    /// `timeout` is that of the flow's state, ns.
    pub(super) fn handle_entry(&mut self, key: &FlowKey, flow: &Flow, timeout: u64) {
        let published = [FlowAction::MeshForward, FlowAction::MeshReply, FlowAction::MeshReturn];
        if key.protocol != UDP || !published.iter().any(|action| flow.action == *action as u32) {
            return;
        }
        let state = connection_state(false, flow.state_flags);
        if self.settings.timeouts.iter().any(|asked| asked.state == state) {
            return;
        }
        let last = last_packet(key, flow);
        if flow.established != 0
            && let Some(sockets) = Sockets::of(key, flow)
        {
            let latest = self.masked.entry(sockets).or_default();
            *latest = last.max(*latest);
        }
        if (timeout / 2..KEPT_FOR).contains(&self.now.saturating_sub(last)) {
            let is_due = self.now.saturating_sub(flow.seen) >= timeout / 2;
            self.idle.push(Idle { key: *key, flow: *flow, is_due });
        }
    }

    /// The entries to renew now in a table of this size, as they were read.
    pub(super) fn due(mut self, size: u32) -> Vec<(FlowKey, Flow)> {
        // A client's port has few masks. One that goes from node to node must not use them up.
        self.idle.retain(|Idle { key, flow, .. }| {
            let latest = Sockets::of(key, flow).and_then(|sockets| self.masked.get(&sockets));
            latest.is_none_or(|latest| *latest <= last_packet(key, flow))
        });
        self.idle.sort_unstable_by_key(|idle| Reverse(last_packet(&idle.key, &idle.flow)));
        let kept = self.idle.into_iter().take(size as usize / SHARE);
        kept.filter(|idle| idle.is_due).map(|idle| (idle.key, idle.flow)).collect()
    }
}

impl Sockets {
    /// `None` unless it is the flow of a task's replies.
    fn of(key: &FlowKey, flow: &Flow) -> Option<Sockets> {
        (flow.action == FlowAction::MeshReply as u32).then(|| Sockets {
            task: (key.source, key.source_port),
            client: (key.destination, masked_port(key.destination_port, flow.established)),
        })
    }
}

/// The entry with which the programs keep the flow for another timeout.
pub(super) fn renewed(key: &FlowKey, flow: &Flow, now: u64) -> Flow {
    let seen = now.saturating_sub(APPARENT_AGE) / SECOND * SECOND;
    let sequence = u32::try_from(last_packet(key, flow) / SECOND).unwrap_or(u32::MAX);
    Flow { seen, sequence, ..*flow }
}

/// Time of the flow's last packet, ns, whether it was renewed or not.
pub(super) fn last_packet(key: &FlowKey, flow: &Flow) -> u64 {
    let is_renewed = key.protocol == UDP && flow.sequence != 0 && flow.seen.is_multiple_of(SECOND);
    if is_renewed { u64::from(flow.sequence) * SECOND } else { flow.seen }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flows::TCP;
    use shoal_maps::state_flags;

    const TIMEOUT: u64 = 120 * SECOND;
    const START: u64 = 1_000 * SECOND + 7;
    const SIZE: u32 = 1_024;

    fn entry(protocol: u8, action: FlowAction) -> (FlowKey, Flow) {
        let key =
            FlowKey { protocol, destination_port: 5_060_u16.to_be_bytes(), ..FlowKey::default() };
        let state_flags = state_flags::OPEN;
        (key, Flow { seen: START, action: action as u32, state_flags, ..Flow::default() })
    }

    fn due(settings: &FlowSettings, entries: &[(FlowKey, Flow)], now: u64) -> Vec<(FlowKey, Flow)> {
        let mut renewals = Renewals::new(settings, now);
        entries.iter().for_each(|(key, flow)| renewals.handle_entry(key, flow, TIMEOUT));
        renewals.due(SIZE)
    }

    /// Minutes until the programs ignore a flow without packets.
    fn lifetime(settings: &FlowSettings, (key, mut flow): (FlowKey, Flow)) -> u64 {
        let mut now = START;
        while now - flow.seen <= TIMEOUT {
            if !due(settings, &[(key, flow)], now).is_empty() {
                flow = renewed(&key, &flow, now);
            }
            now += 10 * SECOND;
        }
        (now - START) / (60 * SECOND)
    }

    #[test]
    fn only_udp_flows_of_published_ports_last_an_hour() {
        let settings = FlowSettings::default();
        for action in [FlowAction::MeshForward, FlowAction::MeshReply, FlowAction::MeshReturn] {
            assert!((60..=62).contains(&lifetime(&settings, entry(UDP, action))), "{action:?}");
            assert_eq!(lifetime(&settings, entry(TCP, action)), 2);
        }
        for action in [FlowAction::VipForward, FlowAction::Masquerade, FlowAction::Unmasquerade] {
            assert_eq!(lifetime(&settings, entry(UDP, action)), 2, "{action:?}");
        }
    }

    #[test]
    fn a_timeout_that_the_user_has_set_is_exact() {
        let with = |timeout: &str| FlowSettings {
            timeouts: vec![timeout.parse().unwrap()],
            ..FlowSettings::default()
        };
        assert_eq!(lifetime(&with("udp_stream=120"), entry(UDP, FlowAction::MeshReply)), 2);
        assert!(lifetime(&with("established=120"), entry(UDP, FlowAction::MeshReply)) >= 60);
    }

    #[test]
    fn a_packet_starts_the_hour_again() {
        let (key, flow) = entry(UDP, FlowAction::MeshReply);
        let flow = renewed(&key, &flow, START + TIMEOUT / 2);
        assert_eq!(last_packet(&key, &flow), 1_000 * SECOND);
        assert_eq!(last_packet(&key, &Flow { seen: START + TIMEOUT, ..flow }), START + TIMEOUT);
    }

    #[test]
    fn only_the_latest_flows_of_a_flood_are_renewed() {
        let (key, flow) = entry(UDP, FlowAction::MeshReturn);
        let flood: Vec<_> = (0..500).map(|n| (key, Flow { seen: START + n, ..flow })).collect();
        let due = due(&FlowSettings::default(), &flood, START + TIMEOUT);
        assert_eq!(due.len(), 128);
        assert!(due.iter().all(|(_, flow)| flow.seen >= START + 372));
    }

    #[test]
    fn a_client_that_has_moved_to_another_node_keeps_only_its_new_flow() {
        let (key, flow) = entry(UDP, FlowAction::MeshReply);
        let masked = FlowKey { destination_port: masked_port(key.destination_port, 5), ..key };
        let moved = (masked, Flow { seen: START + SECOND, established: 5, ..flow });
        assert_eq!(due(&FlowSettings::default(), &[(key, flow), moved], START + TIMEOUT), [moved]);
    }
}
