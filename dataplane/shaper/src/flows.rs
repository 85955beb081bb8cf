//! Serves the flows of one class in turn, and those without a backlog first (FQ-CoDel, RFC 8290).

use crate::{
    OVERHEAD,
    codel::{Codel, Tolerance},
};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Instant,
};

/// Flows whose hashes are equal modulo this number share a queue (RFC 8290, 5.2.3).
const MAX_FLOWS: u64 = 1_024;
/// Packets that one overflow drops at most, so that a flood does not cause a search for each.
const MAX_OVERFLOW_DROPS: usize = 64;
/// Packets for which a flow keeps room, however few it has.
const KEPT_ROOM: usize = 16;

/// How flows are served at the present rate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Service {
    /// Bytes of a flow's turn.
    pub(crate) quantum: usize,
    pub(crate) tolerance: Tolerance,
}

#[derive(Debug)]
struct Waiting {
    bytes: Vec<u8>,
    since: Instant,
}

#[derive(Debug, Default)]
struct Flow {
    packets: VecDeque<Waiting>,
    bytes: usize,
    /// Bytes that it has sent in this turn.
    used: usize,
    /// Whether it is in one of the two lists.
    is_listed: bool,
    codel: Codel,
}

impl Flow {
    /// Otherwise each flow could keep room for a whole queue.
    fn free_room(&mut self) {
        let needed = self.packets.len().max(KEPT_ROOM);
        if self.packets.capacity() > 4 * needed {
            self.packets.shrink_to(2 * needed);
        }
    }
}

/// The flow with the most bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fattest {
    pub(crate) bytes: usize,
    key: u64,
}

/// All sizes include the [`OVERHEAD`], so that short packets count for the memory that they need.
#[derive(Debug, Default)]
pub(crate) struct Flows {
    flows: BTreeMap<u64, Flow>,
    sparse: VecDeque<u64>,
    backlogged: VecDeque<u64>,
    bytes: usize,
}

impl Flows {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn push(&mut self, hash: u64, bytes: Vec<u8>, now: Instant) {
        let key = hash % MAX_FLOWS;
        let flow = self.flows.entry(key).or_default();
        flow.bytes += bytes.len() + OVERHEAD;
        self.bytes += bytes.len() + OVERHEAD;
        flow.packets.push_back(Waiting { bytes, since: now });
        if !flow.is_listed {
            flow.is_listed = true;
            flow.used = 0;
            self.sparse.push_back(key);
        }
    }

    /// Adds the packets that it drops to `dropped`.
    pub(crate) fn pop(
        &mut self,
        service: Service,
        dropped: &mut u64,
        now: Instant,
    ) -> Option<Vec<u8>> {
        loop {
            let is_sparse = !self.sparse.is_empty();
            let list = if is_sparse { &mut self.sparse } else { &mut self.backlogged };
            let key = *list.front()?;
            let flow = self.flows.get_mut(&key).expect("flows are never removed");
            if flow.used >= service.quantum {
                flow.used -= service.quantum;
                list.pop_front();
                self.backlogged.push_back(key);
                continue;
            }
            let Some(packet) = flow.packets.pop_front() else {
                list.pop_front();
                if is_sparse {
                    // Otherwise a flow that keeps just one packet queued would always go first.
                    self.backlogged.push_back(key);
                } else {
                    flow.is_listed = false;
                }
                continue;
            };
            let size = packet.bytes.len() + OVERHEAD;
            flow.bytes -= size;
            self.bytes -= size;
            flow.free_room();
            let waited = now.saturating_duration_since(packet.since);
            if flow.codel.should_drop(waited, flow.packets.is_empty(), service.tolerance, now) {
                *dropped += 1;
                continue;
            }
            flow.used += size;
            return Some(packet.bytes);
        }
    }

    pub(crate) fn fattest(&self) -> Option<Fattest> {
        let all = self.flows.iter().map(|(key, flow)| Fattest { bytes: flow.bytes, key: *key });
        all.max_by_key(|flow| flow.bytes)
    }

    /// Drops the oldest packets of a flow, up to half of them. Returns their number.
    pub(crate) fn trim(&mut self, fattest: Fattest) -> u64 {
        let flow = self.flows.get_mut(&fattest.key).expect("flows are never removed");
        let count = flow.packets.len().div_ceil(2).min(MAX_OVERFLOW_DROPS);
        for packet in flow.packets.drain(..count) {
            flow.bytes -= packet.bytes.len() + OVERHEAD;
            self.bytes -= packet.bytes.len() + OVERHEAD;
        }
        flow.free_room();
        count as u64
    }
}
