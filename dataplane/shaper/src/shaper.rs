//! The paths of one node: which are probed, which are shaped, and how they share a line.

use crate::{
    cadence::{BYTES_PER_PROBE, SLOW_INTERVAL},
    controller::Sharing,
    meter::Reply,
    path::{Load, Path, Usage},
    queue::Packet,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::{Duration, Instant},
};

/// Paths that are shaped at a time. Further ones stay as they are.
const MAX_SHAPED: usize = 64;
/// Bytes that all queues hold together. Each shaped path gets an equal part.
pub(crate) const MAX_QUEUED_BYTES: usize = 32 << 20;
/// A busy distant path gets so many probes in a round trip, within the limits below.
const PROBES_PER_ROUND_TRIP: u32 = 4;
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(5);
const MAX_PROBE_INTERVAL: Duration = Duration::from_millis(25);
/// All near paths together get one probe in this time, which finds a peer that has moved away.
const NEAR_PROBE_INTERVAL: Duration = Duration::from_millis(400);
/// The time between the dips of all shaped paths.
const DIP_INTERVAL: Duration = Duration::from_secs(1);
/// The weight of a path with only bulk traffic, while another has ordinary traffic.
const BULK_WEIGHT: f64 = 0.2;
/// The limits of the weight that moves paths towards equal rates.
const MIN_WEIGHT: f64 = 0.6;
const MAX_WEIGHT: f64 = 1.5;

/// A probe to send now, behind the packets that were sent so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The reply must repeat it.
    pub number: u16,
}

/// Shapes the paths to a node's peers, which the caller numbers.
///
/// - **Measuring:** when a [`Cadence`](crate::Cadence) is due, call [`Shaper::poll_probe`], and give
///   the reply to [`Shaper::handle_reply`].
/// - **Queueing:** give the packets of [shaped](Shaper::shaped) paths to [`Shaper::handle_packet`].
///   Call [`Shaper::poll_packet`] after any input, and at [`Shaper::poll_timeout`].
///
/// Counts of bytes include the [`OVERHEAD`](crate::OVERHEAD).
#[derive(Debug, Default)]
pub struct Shaper {
    paths: BTreeMap<u32, Path>,
    shaped: BTreeSet<u32>,
    last_near_probe: Option<Instant>,
    last_dip: Option<Instant>,
    dropped: u64,
}

impl Shaper {
    /// Adds a path, unless it is known. `round_trip` is the shortest one that was measured.
    pub fn add_path(&mut self, peer: u32, round_trip: Option<Duration>, now: Instant) {
        self.paths.entry(peer).or_insert_with(|| Path::new(peer, round_trip, now));
    }

    /// The peer's packets take another route, so the measurements no longer apply.
    pub fn handle_route_change(&mut self, peer: u32, now: Instant) {
        if let Some(path) = self.paths.get_mut(&peer) {
            path.reset(now);
        }
    }

    /// Removes the paths of peers that are gone, with their packets.
    pub fn retain(&mut self, exists: impl Fn(u32) -> bool) {
        self.paths.retain(|peer, _| exists(*peer));
        self.shaped.retain(|peer| exists(*peer));
    }

    /// Ends all shaping, so that the queues empty at once.
    pub fn release_all(&mut self) {
        self.paths.values_mut().for_each(|path| path.release("the engine is being replaced"));
    }

    /// `sent`: all bytes that were sent to the peer so far. `may_spend` is asked for a probe that
    /// no traffic pays for.
    pub fn poll_probe(
        &mut self,
        peer: u32,
        sent: u64,
        may_spend: impl FnOnce() -> bool,
        now: Instant,
    ) -> Option<Probe> {
        let interval = self.probe_interval(peer);
        let meter = &mut self.paths.get_mut(&peer)?.meter;
        let last = meter.last_probe();
        let has_traffic =
            last.is_some_and(|last| sent.saturating_sub(last.sent) >= BYTES_PER_PROBE);
        let paid_interval = interval.filter(|_| has_traffic);
        // Each thread has its own cadence, so calls can come at any time.
        let pause = paid_interval.unwrap_or(SLOW_INTERVAL) * 3 / 4;
        if last.is_some_and(|last| now < last.at + pause) {
            return None;
        }
        if meter.is_near() {
            if self.last_near_probe.is_some_and(|last| now < last + NEAR_PROBE_INTERVAL) {
                return None;
            }
            self.last_near_probe = Some(now);
        }
        if paid_interval.is_none() && !may_spend() {
            return None;
        }
        Some(Probe { number: meter.handle_probe(sent, now) })
    }

    /// The time between the probes of a busy path. None unless the peer is known to be distant.
    pub fn probe_interval(&self, peer: u32) -> Option<Duration> {
        let meter = &self.paths.get(&peer)?.meter;
        let round_trip = meter.round_trip().filter(|_| !meter.is_near())?;
        Some((round_trip / PROBES_PER_ROUND_TRIP).clamp(MIN_PROBE_INTERVAL, MAX_PROBE_INTERVAL))
    }

    /// `sent`: all bytes that were sent to the peer so far.
    pub fn handle_reply(&mut self, peer: u32, reply: Reply, sent: u64, now: Instant) {
        let Some(path) = self.paths.get_mut(&peer) else { return };
        let Some(reading) = path.meter.handle_reply(reply, now) else { return };
        if self.last_dip.is_none_or(|last| now >= last + DIP_INTERVAL) {
            self.last_dip = Some(now);
        }
        let Some(sharing) = self.sharing(peer, now) else { return };
        let has_room = self.shaped.len() < MAX_SHAPED;
        let Some(path) = self.paths.get_mut(&peer) else { return };
        let has_begun = has_room && path.consider(&reading, sharing, now);
        path.adjust(&reading, sharing, sent, now);
        if path.is_shaped() {
            self.shaped.insert(peer);
        }
        if has_begun {
            for path in self.paths.values_mut() {
                path.handle_other_start(now);
                self.dropped += path.trim(MAX_QUEUED_BYTES / self.shaped.len().max(1));
            }
        }
    }

    /// The peers whose packets have to pass the queue.
    pub fn shaped(&self) -> &BTreeSet<u32> {
        &self.shaped
    }

    /// Queues a packet. It is dropped unless the path is [shaped](Shaper::shaped).
    pub fn handle_packet(&mut self, peer: u32, packet: Packet, now: Instant) {
        match self.paths.get_mut(&peer) {
            Some(path) if self.shaped.contains(&peer) => {
                path.push(packet, now);
                self.dropped += path.trim(MAX_QUEUED_BYTES / self.shaped.len());
            }
            _ => self.dropped += 1,
        }
    }

    /// The next packet that may leave. After none, the path may no longer be shaped.
    pub fn poll_packet(&mut self, peer: u32, now: Instant) -> Option<Vec<u8>> {
        let path = self.paths.get_mut(&peer)?;
        let packet = path.pop(&mut self.dropped, now);
        if packet.is_none() && !path.is_shaped() {
            path.forget_flows();
            self.shaped.remove(&peer);
        }
        packet
    }

    /// When to call [`Shaper::poll_packet`] for the shaped paths.
    pub fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        self.shaped_paths().map(|(_, path)| path.poll_timeout(now)).min()
    }

    /// The number of packets that were dropped since the last call.
    pub fn take_dropped(&mut self) -> u64 {
        mem::take(&mut self.dropped)
    }

    /// Bytes in all queues.
    pub fn queued_bytes(&self) -> usize {
        self.shaped_paths().map(|(_, path)| path.queued_bytes()).sum()
    }

    /// None unless the peer is known to be distant.
    pub fn load(&self, peer: u32) -> Option<Load> {
        self.probe_interval(peer)?;
        self.paths.get(&peer).map(Path::load)
    }

    fn shaped_paths(&self) -> impl Iterator<Item = (u32, &Path)> {
        self.shaped.iter().filter_map(|peer| Some((*peer, self.paths.get(peer)?)))
    }

    fn sharing(&self, peer: u32, now: Instant) -> Option<Sharing> {
        let path = self.paths.get(&peer)?;
        let others = self.shaped_paths().filter(|(other, _)| *other != peer);
        let others: Vec<Usage> = others.filter_map(|(_, path)| path.usage(now)).collect();
        let round_trip = path.meter.round_trip()?.as_secs_f64();
        Some(Sharing {
            round_trip: others.iter().map(|other| other.round_trip).fold(round_trip, f64::min),
            weight: path.usage(now).map_or(1.0, |own| weight(own, &others)),
            others: others.iter().map(|other| other.rate).sum(),
            highest_target: others.iter().map(|other| other.target).fold(0.0, f64::max),
            dip_at: self.last_dip?,
        })
    }
}

/// A path that is slower than the others of its kind gets a higher target, and so catches up.
fn weight(own: Usage, others: &[Usage]) -> f64 {
    if own.is_bulk && others.iter().any(|other| !other.is_bulk) {
        return BULK_WEIGHT;
    }
    let alike = others.iter().filter(|other| other.is_bulk == own.is_bulk);
    let total = own.rate + alike.clone().map(|other| other.rate).sum::<f64>();
    let mean = total / (alike.count() + 1) as f64;
    (mean / own.rate).clamp(MIN_WEIGHT, MAX_WEIGHT)
}
