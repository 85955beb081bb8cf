//! The packets that wait for one path, in three classes.

use crate::{
    OVERHEAD,
    flows::{Flows, Service},
};
use std::time::Instant;

/// How urgent a packet is, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A node's session with the leader.
    Control,
    /// Everything else.
    Ordinary,
    /// A transfer that takes only the capacity that is left.
    Bulk,
}

impl Class {
    const ALL: [Class; 3] = [Class::Control, Class::Ordinary, Class::Bulk];

    /// While it waits, a class earns one byte for so many of more urgent classes, and never starves.
    fn floor(self) -> isize {
        match self {
            Class::Control | Class::Ordinary => 3,
            Class::Bulk => 19,
        }
    }
}

/// A packet for a shaped path.
#[derive(Debug)]
pub struct Packet {
    /// The packet before encryption.
    pub bytes: Vec<u8>,
    /// A hash of its addresses and ports, which senders cannot predict.
    pub flow: u64,
    /// Its class.
    pub class: Class,
}

#[derive(Debug, Default)]
struct Tier {
    flows: Flows,
    /// Bytes that went ahead of it and were not made up for. It goes first while this is positive.
    overtaken: isize,
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    tiers: [Tier; Class::ALL.len()],
}

impl Queue {
    pub(crate) fn bytes(&self) -> usize {
        self.tiers.iter().map(|tier| tier.flows.bytes()).sum()
    }

    pub(crate) fn push(&mut self, packet: Packet, now: Instant) {
        self.tiers[packet.class as usize].flows.push(packet.flow, packet.bytes, now);
    }

    /// Above `limit` bytes, the fattest flow loses packets. Returns their number.
    pub(crate) fn trim(&mut self, limit: usize) -> u64 {
        let mut dropped = 0;
        while self.bytes() > limit {
            let all = self.tiers.iter_mut().filter_map(|tier| Some((tier.flows.fattest()?, tier)));
            let Some((flow, tier)) = all.max_by_key(|(flow, _)| flow.bytes) else { break };
            dropped += tier.flows.trim(flow);
        }
        dropped
    }

    pub(crate) fn pop(
        &mut self,
        service: Service,
        dropped: &mut u64,
        now: Instant,
    ) -> Option<(Class, Vec<u8>)> {
        let is_waiting = |class: &Class| self.tiers[*class as usize].flows.bytes() > 0;
        let is_owed = |class: &Class| self.tiers[*class as usize].overtaken > 0;
        let mut waiting = Class::ALL.into_iter().filter(is_waiting);
        let most_urgent = waiting.next()?;
        let class = waiting.find(is_owed).unwrap_or(most_urgent);
        let tier = &mut self.tiers[class as usize];
        let packet = tier.flows.pop(service, dropped, now)?;
        let size = (packet.len() + OVERHEAD) as isize;
        if class != most_urgent {
            tier.overtaken -= size * class.floor();
        }
        for later in &mut self.tiers[class as usize + 1..] {
            if later.flows.bytes() > 0 {
                later.overtaken += size;
            }
        }
        Some((class, packet))
    }
}
