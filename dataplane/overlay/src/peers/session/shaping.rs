//! What a session does for the [shaper](crate::worker::shaping).

use super::PeerSession;
use crate::{
    drops::Drops,
    packet::omitted::{self, Checksums},
    peers::{peer::PeerRecord, probe},
    worker::batch::Batch,
};
use shoal_paths::{Member, PathKind, Priority};
use shoal_shaper::Probe;
use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

/// The lower half of the number of the shaper's probes. For the [prober](crate::peers::path), it is
/// neither a length nor a position.
const LOAD_PROBE: u16 = 256;

/// Where a session's datagrams go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route {
    endpoint: SocketAddr,
    is_tls: bool,
    relay: Option<Member>,
}

/// The shaper's number of a probe. None if the probe is not the shaper's.
pub(super) fn load_probe_number(number: u32) -> Option<u16> {
    (number as u16 == LOAD_PROBE).then_some((number >> 16) as u16)
}

impl PeerSession {
    /// The peer's state at the first worker.
    pub(crate) fn record(&self) -> &PeerRecord {
        self.first_worker.as_ref().unwrap_or(&self.record)
    }

    /// Whether packets have to pass the first worker's queue.
    pub(crate) fn is_shaped(&self) -> bool {
        self.record().is_shaped()
    }

    /// Counts bytes that were sent, and returns whether to ask the shaper for a probe.
    pub(crate) fn is_worth_probe(&mut self, bytes: usize, now: Instant) -> bool {
        let interval = self.record().probe_interval();
        self.demand.is_sustained() && self.cadence.handle_sent(bytes, interval, now)
    }

    /// None if no probe can be sent.
    pub(crate) fn probed_route(&self, now: Instant) -> Option<Route> {
        let endpoint = self.endpoint.filter(|_| self.can_probe(now))?;
        let chosen = self.record.chosen();
        Some(Route {
            endpoint,
            is_tls: chosen.is_some_and(|chosen| chosen.kind == PathKind::Tls),
            relay: chosen.and_then(|chosen| chosen.relay),
        })
    }

    pub(crate) fn min_round_trip(&self) -> Option<Duration> {
        self.path.as_ref()?.report().min_round_trip
    }

    /// Charges the budget for a probe that no traffic pays for.
    pub(crate) fn may_probe_without_load(&self, now: Instant) -> bool {
        self.budget.spend(Priority::Background, 1, now)
    }

    pub(crate) fn send_load_probe(
        &mut self,
        probe: Probe,
        out: &mut Batch,
        drops: &Drops,
        now: Instant,
    ) {
        let Some(addresses) = self.addresses else { return };
        let number = u32::from(probe.number) << 16 | u32::from(LOAD_PROBE);
        let request = probe::request(number, probe::MIN_LENGTH, addresses);
        self.send_own_packet(&request, out, drops, now);
    }

    /// Encrypts a segment that has waited in the queue.
    pub(crate) fn send_shaped(
        &mut self,
        segment: &mut [u8],
        device_mtu: usize,
        out: &mut Batch,
        drops: &Drops,
        now: Instant,
    ) {
        // The session whose peer waived the checksums may have ended meanwhile.
        if self.checksums(now) == Checksums::Present
            && omitted::take_mark(segment) == Checksums::Omitted
        {
            omitted::complete(segment);
        }
        let mtu = self.path_mtu().map_or(device_mtu, |path_mtu| path_mtu.min(device_mtu));
        self.send_packet(segment, mtu, out, drops, now);
    }
}
