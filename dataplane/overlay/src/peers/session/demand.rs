//! How much a peer is needed, which decides what is spent on it.
//!
//! | Traffic | Effort |
//! |---|---|
//! | none | nothing |
//! | a short exchange | one handshake |
//! | long packets | a brief measurement, for the path MTU |
//! | sustained | a full measurement, and sessions of the other workers |

use super::PeerSession;
use crate::{
    peers::path::{Depth, MIN_MTU},
    worker::batch::Batch,
};
use shoal_paths::Priority;
use std::{
    mem,
    time::{Duration, Instant},
};

/// After this pause a peer has no traffic. WireGuard notices a lost session within 15 s.
const IDLE_AFTER: Duration = Duration::from_secs(20);
/// Packets without such a pause from which traffic is sustained.
const SUSTAINED: u32 = 100;
/// Nearly every path carries this size (RFC 8899, 5.1.2: BASE_PLPMTU).
const BASE_MTU: usize = 1_200;
/// How often traffic is reported to the first worker, and by it to the finder.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(super) struct Demand {
    /// Whether there are so few peers that each is treated as if it had traffic.
    pub(super) is_among_few: bool,
    pub(super) last_traffic: Option<Instant>,
    packets: u32,
    has_long_packets: bool,
    last_report: Option<Instant>,
    last_served: Option<Instant>,
    used_since_probes: bool,
}

impl Demand {
    /// A container's packet was sent or received.
    pub(super) fn handle_packet(&mut self, length: usize, now: Instant) {
        if !self.used_since_probes && !self.has_traffic(now) {
            self.packets = 0;
            self.has_long_packets = false;
        }
        self.used_since_probes = true;
        self.last_traffic = Some(now);
        self.packets = self.packets.saturating_add(1);
        self.has_long_packets |= length > MIN_MTU.into();
    }

    pub(super) fn has_traffic(&self, now: Instant) -> bool {
        self.last_traffic.is_some_and(|last| now < last + IDLE_AFTER)
    }

    pub(super) fn is_sustained(&self) -> bool {
        self.is_among_few || self.packets >= SUSTAINED
    }

    /// Whether there was traffic since the last call.
    pub(super) fn take_used(&mut self) -> bool {
        mem::take(&mut self.used_since_probes)
    }

    /// The measurement that the traffic is worth.
    pub(super) fn depth(&self, now: Instant) -> Option<Depth> {
        if !self.is_among_few && !self.has_traffic(now) {
            None
        } else if self.is_sustained() {
            Some(Depth::Full)
        } else {
            self.has_long_packets.then_some(Depth::Brief)
        }
    }
}

impl PeerSession {
    pub(crate) fn set_among_few(&mut self, is_among_few: bool) {
        self.demand.is_among_few = is_among_few;
    }

    /// The size into which TCP's batches are split. Traffic precedes a measurement on demand, and a
    /// narrow path that drops fragments would stall it until then.
    pub(crate) fn segment_limit(&self, mtu: usize) -> usize {
        let is_measured_on_demand = !self.demand.is_among_few && self.addresses.is_some();
        if is_measured_on_demand && self.path_mtu().is_none() { mtu.min(BASE_MTU) } else { mtu }
    }

    /// A packet from the peer goes to the kernel.
    pub(crate) fn handle_delivery(&mut self, length: usize, now: Instant) {
        self.demand.handle_packet(length, now);
    }

    /// The lane or another worker carries packets, which this session does not see.
    pub(crate) fn handle_unseen_traffic(&mut self, now: Instant) {
        self.demand.handle_packet(0, now);
        self.demand.packets = SUSTAINED;
    }

    /// The first worker takes a packet that this session cannot send yet.
    pub(crate) fn handle_diverted_packet(&mut self, out: &mut Batch, now: Instant) {
        self.demand.handle_packet(0, now);
        // The first worker's session is enough for a short exchange.
        if self.demand.is_sustained() {
            self.prepare(out, now);
        }
    }

    /// Whether to report now that the path is in use.
    pub(crate) fn poll_traffic_report(&mut self, now: Instant) -> bool {
        let last = self.demand.last_report;
        let is_used = match self.first_worker {
            Some(_) => self.is_up(now) && self.demand.last_traffic > last,
            None => self.path_state.is_chosen && self.is_needed(now),
        };
        let is_due = is_used && last.is_none_or(|last| now >= last + REPORT_INTERVAL);
        if is_due {
            self.demand.last_report = Some(now);
        }
        is_due
    }

    /// Whether the path is kept ready without traffic.
    pub(super) fn is_kept_ready(&self) -> bool {
        self.path_state.is_anchor || self.demand.is_among_few && self.first_worker.is_none()
    }

    /// Whether anything depends on the peer now.
    pub(super) fn is_needed(&self, now: Instant) -> bool {
        self.is_kept_ready() || self.demand.has_traffic(now) || self.is_checked()
    }

    /// The priority of packets for which no traffic is queued.
    pub(super) fn priority(&self, now: Instant) -> Priority {
        // An unresponsive peer gets no traffic until it has responded.
        if self.is_needed(now) || self.liveness.is_waiting() {
            Priority::Upkeep
        } else {
            Priority::Background
        }
    }

    /// Returns whether the budget allows one packet, and charges it if so.
    pub(super) fn spend(&mut self, priority: Priority, now: Instant) -> bool {
        let is_allowed = self.budget.spend(priority, 1, now);
        if is_allowed {
            self.set_served(now);
        }
        is_allowed
    }

    pub(super) fn set_served(&mut self, now: Instant) {
        self.demand.last_served = Some(now);
    }

    /// When the session last drew on the budget.
    pub(crate) fn last_served(&self) -> Option<Instant> {
        self.demand.last_served
    }
}
