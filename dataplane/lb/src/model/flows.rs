//! The flow tables: `HALF_OPEN` until a client has acknowledged an answer, then `FLOWS`.
use super::{
    Packet,
    packet::{ACK, RST, SYN, TCP, UDP},
    run::Run,
};
use shoal_maps::{
    Flow, FlowAction, FlowKey, FragmentPorts, TCP_EVENTS, choose_mask, connection_state,
    next_state_flags, rank_mask, reverse_key, state_flags,
};
use std::collections::BTreeMap;

/// Minimum interval between two writes of a flow's time, ns. Expiry is checked at the same
/// interval.
const TOUCH_INTERVAL: u64 = 1_000_000_000;
/// Maximum distance of a client's first acknowledgement from the answer's sequence number.
const MAX_ANSWER: u32 = 65_535;
/// How long the ports of a fragmented packet are stored, ns.
const REASSEMBLY_TIMEOUT: u64 = 30_000_000_000;

/// The table of a flow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Table {
    Flows,
    HalfOpen,
}

impl Run<'_> {
    fn table(&mut self, table: Table) -> &mut BTreeMap<FlowKey, Flow> {
        match table {
            Table::Flows => &mut self.memory.flows,
            Table::HalfOpen => &mut self.memory.half_open,
        }
    }

    /// Looks up an open flow and marks it as used; `None` if it has expired.
    pub(crate) fn find(&mut self, key: &FlowKey) -> Option<Flow> {
        self.unexpired(key, Table::Flows)
    }

    /// Looks up the flow in `HALF_OPEN` and marks it as used; `None` if it has expired.
    pub(crate) fn find_half_open(&mut self, key: &FlowKey) -> Option<Flow> {
        self.unexpired(key, Table::HalfOpen)
    }

    /// Looks up the flow in `FLOWS` and then in `HALF_OPEN`, and marks it as used.
    pub(crate) fn find_anywhere(&mut self, key: &FlowKey) -> Option<Flow> {
        self.find(key).or_else(|| self.find_half_open(key))
    }

    fn unexpired(&mut self, key: &FlowKey, table: Table) -> Option<Flow> {
        let now = self.context.now;
        let flow = *self.table(table).get(key)?;
        let idle = now.saturating_sub(flow.seen);
        if idle > TOUCH_INTERVAL {
            let state = connection_state(key.protocol == TCP, flow.state_flags) as usize;
            let limit = self.memory.timeouts[state];
            if limit != 0 && idle > limit {
                self.step("the flow it belongs to has expired");
                return None;
            }
            self.both(key, table, |flow| flow.seen = now);
        }
        Some(flow)
    }

    /// Changes both directions of a flow, if its entry determines the other one.
    fn both(&mut self, key: &FlowKey, table: Table, mut change: impl FnMut(&mut Flow)) {
        let Some(flow) = self.table(table).get_mut(key) else { return };
        change(flow);
        let (flow, mut other) = (*flow, FlowKey::default());
        if reverse_key(key, &flow, &mut other)
            && let Some(other) = self.table(table).get_mut(&other)
        {
            change(other);
        }
    }

    /// Looks up the flow of a packet and updates its state. In `HALF_OPEN` only packets with SYN or
    /// RST are looked up.
    pub(crate) fn track(&mut self, packet: &Packet) -> Option<Flow> {
        let key = packet.key();
        if let Some(flow) = self.find(&key) {
            self.update_state(&key, &flow, packet.flags, !answers(&flow));
            return self.memory.flows.get(&key).copied();
        }
        if packet.flags & (SYN | RST) == 0 { None } else { self.track_half_open(packet) }
    }

    /// Looks up the flow of a packet in `HALF_OPEN` only, and records a backend's answer.
    pub(crate) fn track_half_open(&mut self, packet: &Packet) -> Option<Flow> {
        let key = packet.key();
        let flow = self.find_half_open(&key)?;
        let flags = packet.flags;
        if answers(&flow) || flags & (SYN | ACK) == SYN | ACK {
            let tcp = packet.protocol == TCP && !packet.later;
            let sequence = if tcp { packet.numbers()[0] } else { 0 };
            let first = flags & SYN != 0 || flow.state_flags & state_flags::ANSWERED == 0;
            let sequence = if first { sequence } else { flow.sequence };
            let state_flags = next_state_flags(flow.state_flags, false, flags);
            self.both(&key, Table::HalfOpen, |flow| {
                (flow.sequence, flow.state_flags) = (sequence, state_flags);
            });
        }
        self.memory.half_open.get(&key).copied()
    }

    /// Updates the state of an open flow for a packet. A client's SYN does not affect the existing
    /// connection.
    pub(crate) fn update_state(&mut self, key: &FlowKey, flow: &Flow, flags: u8, client: bool) {
        let open = flow.state_flags & !state_flags::FIRST == state_flags::OPEN;
        if open && flags & TCP_EVENTS == 0 || client && flags & SYN != 0 {
            return;
        }
        let state_flags = next_state_flags(flow.state_flags, client, flags);
        if state_flags != flow.state_flags {
            self.both(key, Table::Flows, |flow| flow.state_flags = state_flags);
        }
    }

    /// See [`choose_mask`]. `key` is that of the task's answers.
    pub(crate) fn client_mask(&self, key: &FlowKey, wanted: &Flow, opens: bool) -> Option<u8> {
        let memory = &*self.memory;
        let is_live = |flow: &&Flow| {
            let limit =
                memory.timeouts[connection_state(key.protocol == TCP, flow.state_flags) as usize];
            limit == 0 || self.context.now.saturating_sub(flow.seen) <= limit
        };
        let holder = |destination_port| {
            let key = FlowKey { destination_port, ..*key };
            [&memory.flows, &memory.half_open]
                .iter()
                .find_map(|table| table.get(&key).filter(is_live))
        };
        choose_mask(key.protocol == TCP, opens, true, |nth| {
            rank_mask(wanted, key.destination_port, opens, nth, holder)
        })
    }

    /// Makes sure that the answers to a client's packet have a flow. `key` is the key of the
    /// answers.
    pub(crate) fn expect_answers(&mut self, key: FlowKey, wanted: Flow, packet: &Packet) {
        let over = |flow: &Flow| packet.opens() && flow.state_flags & state_flags::ENDING != 0;
        if let Some(flow) = self.find(&key) {
            if has_same_target(&flow, &wanted) && !over(&flow) {
                return self.update_state(&key, &flow, packet.flags, true);
            }
            self.memory.flows.remove(&key);
        } else if let Some(flow) = self.find_half_open(&key)
            && has_same_target(&flow, &wanted)
            && !over(&flow)
        {
            if confirms(packet, &flow) {
                self.promote(&key);
            }
            return;
        }
        self.put_half_open(key, wanted);
    }

    /// Adds or replaces an open flow. One without state flags counts as open.
    pub(crate) fn put(&mut self, key: FlowKey, flow: Flow) {
        let state_flags = if flow.state_flags == 0 { state_flags::OPEN } else { flow.state_flags };
        self.memory.flows.insert(key, Flow { seen: self.context.now, state_flags, ..flow });
    }

    pub(crate) fn put_half_open(&mut self, key: FlowKey, flow: Flow) {
        let flow = Flow { seen: self.context.now, state_flags: state_flags::FIRST, ..flow };
        self.memory.half_open.insert(key, flow);
    }

    /// Adds a container's flow at its first packet. UDP is open at once.
    pub(crate) fn begin(&mut self, key: FlowKey, flow: Flow) {
        if key.protocol == TCP {
            self.memory.flows.remove(&key);
            self.put_half_open(key, flow);
        } else {
            self.put(key, Flow { state_flags: state_flags::FIRST, ..flow });
        }
    }

    /// Moves both directions of a flow from `HALF_OPEN` to `FLOWS`.
    pub(crate) fn promote(&mut self, key: &FlowKey) {
        let Some(flow) = self.memory.half_open.get(key).copied() else { return };
        let mut other = FlowKey::default();
        let other = reverse_key(key, &flow, &mut other).then_some(other);
        for key in [Some(*key), other].into_iter().flatten() {
            if let Some(flow) = self.memory.half_open.remove(&key) {
                self.memory.flows.insert(
                    key,
                    Flow { state_flags: flow.state_flags | state_flags::OPEN, ..flow },
                );
            }
        }
    }

    /// Removes a flow from both tables.
    pub(crate) fn forget(&mut self, key: &FlowKey) {
        self.memory.flows.remove(key);
        self.memory.half_open.remove(key);
    }

    /// Sets the ports of a fragment to those of its packet, if the first fragment has arrived.
    pub(crate) fn restore_ports(&mut self, packet: &mut Packet) {
        if !packet.fragment || packet.protocol != TCP && packet.protocol != UDP {
            return;
        }
        let [a, b, c, d] = packet.id;
        let key = FlowKey { source_port: [a, b], destination_port: [c, d], ..packet.key() };
        let now = self.context.now;
        if !packet.later {
            let (source, destination) = (packet.source_port, packet.destination_port);
            let ports = FragmentPorts { seen: now, source, destination, pad: [0; 4] };
            self.memory.fragments.insert(key, ports);
        } else if let Some(first) = self.memory.fragments.get(&key)
            && now.saturating_sub(first.seen) <= REASSEMBLY_TIMEOUT
            && (first.source, first.destination) != ([0; 2], [0; 2])
        {
            (packet.source_port, packet.destination_port) = (first.source, first.destination);
            packet.ports = true;
            self.step("a fragment: it uses the ports of the first fragment");
        }
    }
}

/// Whether a client's packet acknowledges the answer to a half-open flow.
pub(crate) fn confirms(packet: &Packet, flow: &Flow) -> bool {
    if flow.state_flags & state_flags::ANSWERED == 0 || packet.flags & (SYN | RST) != 0 {
        return false;
    }
    let acknowledges =
        |packet: &Packet| packet.numbers()[1].wrapping_sub(flow.sequence) <= MAX_ANSWER;
    packet.protocol != TCP || !packet.later && acknowledges(packet)
}

/// Whether a flow has an action.
pub(crate) fn is(flow: &Flow, action: FlowAction) -> bool {
    flow.action == action as u32
}

/// Whether a flow's packets come from a backend.
fn answers(flow: &Flow) -> bool {
    [FlowAction::MeshReply, FlowAction::MeshReturn, FlowAction::VipReply, FlowAction::Unmasquerade]
        .iter()
        .any(|action| is(flow, *action))
}

/// Whether two flows have the same translation.
fn has_same_target(a: &Flow, b: &Flow) -> bool {
    let translation = |flow: &Flow| {
        (
            flow.action,
            flow.ingress_task,
            flow.task,
            flow.port,
            flow.node,
            flow.address,
            flow.established,
        )
    };
    translation(a) == translation(b)
}
