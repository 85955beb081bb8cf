//! Measures the queue on the way to a peer, and the rate at which that queue is served.
//!
//! A probe waits in the modem behind the bytes that were sent before it. So its delay above the
//! lowest one is the queue, and the bytes between two probes' arrivals give the rate. The peer's
//! clock separates the two directions, so that a full downlink does not slow the uplink.
//!
//! Times are in seconds, and rates in bytes per second.

use crate::DISTANT;
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// Probes that wait for a reply: enough for a queue of 2.5 s. A further one displaces the oldest.
const MAX_PROBES: usize = 512;
/// Replies that are kept.
const MAX_SAMPLES: usize = 32;
/// A delay counts only if so many replies in a row show it.
const AGREEING: usize = 3;
/// The shortest time over which a rate is measured, as a timer may be late by a millisecond.
const MIN_WINDOW: f64 = 0.02;
/// It also spans this multiple of the jitter, which would otherwise distort the rate.
const JITTERS_PER_WINDOW: f64 = 8.0;
/// If one gap between probes takes this part of that time, a host or the traffic has paused.
const STALL: f64 = 0.7;
/// A rate of 250 kbit/s builds no queue on a line that is worth shaping.
pub(crate) const QUIET_RATE: f64 = 31_250.0;
/// Round trips that are this much longer without load come from another route. Less may be the queue
/// that another shaped path keeps.
const MIN_DETOUR: f64 = 0.012;
/// A smaller fall of the lowest delay is noise.
const MIN_FALL: f64 = 0.000_25;
/// By how much two clocks may drift apart: twice the tolerance of a common crystal.
const DRIFT: f64 = 100e-6;
/// The peer's count replaces the sender's below this ratio. It is less precise, as several threads
/// add to it.
const HEAVY_LOSS: f64 = 0.9;
/// The weight of a reply in the jitter and in the round trip under load.
const SMOOTHING: f64 = 1.0 / 16.0;
/// One reply counts as at most this much more than four times the jitter, so a stall is no jitter.
const JITTER_STEP: f64 = 0.002;

/// A peer's reply to a probe. A false one affects only the path to that peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The number of the probe.
    pub number: u16,
    /// The peer's clock, from any origin. Other implementations of WireGuard send none.
    pub clock: Option<Duration>,
    /// Bytes that the peer has received from this node. Only Shoal's engine counts them.
    pub received: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SentProbe {
    number: u16,
    pub(crate) at: Instant,
    /// Bytes that were sent before it.
    pub(crate) sent: u64,
    is_quiet: bool,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    probe: SentProbe,
    received: Option<u64>,
    round_trip: f64,
    queue: f64,
}

/// What the latest replies show.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    /// When the newest of their probes left.
    pub(crate) probed_at: Instant,
    pub(crate) queue: f64,
    pub(crate) delivered: f64,
    /// The shortest queue while that rate was measured. Zero if the line may have been idle.
    pub(crate) standing: f64,
    /// The time in which a change of the rate shows its effect.
    pub(crate) round: f64,
    pub(crate) jitter: f64,
    /// Whether the newest probe was faster than all before.
    pub(crate) has_lowered_base: bool,
}

#[derive(Debug)]
pub(crate) struct Meter {
    started: Instant,
    probes: VecDeque<SentProbe>,
    last_probe: Option<SentProbe>,
    next_number: u16,
    /// Newest first.
    samples: VecDeque<Sample>,
    base_round_trip: Option<f64>,
    /// Includes the difference between the clocks.
    base_one_way: Option<f64>,
    has_lowered_base: bool,
    jitter: f64,
    loaded_round_trip: Option<f64>,
}

impl Meter {
    /// `round_trip` is the shortest one that is known.
    pub(crate) fn new(round_trip: Option<Duration>, now: Instant) -> Meter {
        Meter {
            started: now,
            probes: VecDeque::new(),
            last_probe: None,
            next_number: 0,
            samples: VecDeque::new(),
            base_round_trip: round_trip.map(|time| time.as_secs_f64()),
            base_one_way: None,
            has_lowered_base: false,
            jitter: 0.0,
            loaded_round_trip: None,
        }
    }

    /// A meter for another route, which takes no late reply for one of its own.
    pub(crate) fn successor(&self, now: Instant) -> Meter {
        Meter { next_number: self.next_number, ..Meter::new(None, now) }
    }

    /// The round trip without a queue.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.base_round_trip.map(Duration::from_secs_f64)
    }

    pub(crate) fn loaded_round_trip(&self) -> Option<Duration> {
        self.loaded_round_trip.map(Duration::from_secs_f64)
    }

    pub(crate) fn is_near(&self) -> bool {
        self.base_round_trip.is_some_and(|base| base < DISTANT.as_secs_f64())
    }

    /// Whether this node has sent next to nothing for several probes.
    pub(crate) fn is_quiet(&self) -> bool {
        self.samples.len() >= AGREEING && self.latest().all(|sample| sample.probe.is_quiet)
    }

    pub(crate) fn last_probe(&self) -> Option<SentProbe> {
        self.last_probe
    }

    /// `sent`: all bytes that were sent to the peer so far. Returns the probe's number.
    pub(crate) fn handle_probe(&mut self, sent: u64, now: Instant) -> u16 {
        let number = self.next_number;
        self.next_number = number.wrapping_add(1);
        let is_quiet = self.last_probe.is_some_and(|last| {
            (sent.saturating_sub(last.sent) as f64) < QUIET_RATE * seconds(last.at, now)
        });
        let probe = SentProbe { number, at: now, sent, is_quiet };
        if self.probes.len() == MAX_PROBES {
            self.probes.pop_front();
        }
        self.probes.push_back(probe);
        self.last_probe = Some(probe);
        number
    }

    /// None if the reply is unknown or overtaken, or if there are too few for a reading.
    pub(crate) fn handle_reply(&mut self, reply: Reply, now: Instant) -> Option<Reading> {
        let position = self.probes.iter().position(|probe| probe.number == reply.number)?;
        let probe = self.probes.drain(..=position).next_back()?;
        let round_trip = seconds(probe.at, now);
        let queue = self.queue_of(probe, round_trip, reply.clock);
        self.samples.truncate(MAX_SAMPLES - 1);
        self.samples.push_front(Sample { probe, received: reply.received, round_trip, queue });
        if self.has_longer_route() {
            self.rebase();
        }
        if !probe.is_quiet {
            self.measure_jitter();
            let mean = self.loaded_round_trip.get_or_insert(round_trip);
            *mean += (round_trip - *mean) * SMOOTHING;
        }
        self.reading()
    }

    /// Uses the current delay as the path's idle delay. Any faster reply corrects this.
    pub(crate) fn rebase(&mut self) {
        let shortest = self.latest().map(|sample| sample.round_trip).reduce(f64::min);
        self.base_round_trip = shortest.or(self.base_round_trip);
        self.base_one_way = None;
        self.samples.iter_mut().for_each(|sample| sample.queue = 0.0);
    }

    /// The queue that a packet would find now. Replies are a round trip old, so this adds what was
    /// sent since, and subtracts what the line has carried.
    pub(crate) fn predict_queue(&self, capacity: f64, sent: u64, now: Instant) -> f64 {
        let growth_since = |probe: &SentProbe| {
            sent.saturating_sub(probe.sent) as f64 / capacity - seconds(probe.at, now)
        };
        let predict = |sample: &Sample| sample.queue + growth_since(&sample.probe);
        let from_replies = self.latest().map(predict).reduce(f64::min).unwrap_or(0.0);
        // The modem may have run empty meanwhile, and cannot make up for that time.
        self.probes.iter().map(growth_since).fold(from_replies.max(0.0), f64::max)
    }

    fn latest(&self) -> impl Iterator<Item = &Sample> {
        self.samples.iter().take(AGREEING)
    }

    fn queue_of(&mut self, probe: SentProbe, round_trip: f64, clock: Option<Duration>) -> f64 {
        self.has_lowered_base =
            self.base_round_trip.is_some_and(|base| round_trip < base - MIN_FALL);
        let base = self.base_round_trip.map_or(round_trip, |base| base.min(round_trip));
        self.base_round_trip = Some(base);
        let both_ways = round_trip - base;
        let Some(clock) = clock else { return both_ways };
        let one_way = clock.as_secs_f64() - seconds(self.started, probe.at);
        let elapsed = self.samples.front().map_or(0.0, |last| seconds(last.probe.at, probe.at));
        // A slow clock at the peer would hide a queue, so the base sinks. The round trip bounds the
        // queue, whether that clock is fast or was set.
        let queue = match self.base_one_way {
            Some(base) => (one_way - base + DRIFT * elapsed).clamp(0.0, both_ways),
            None => both_ways,
        };
        self.has_lowered_base |= self.base_one_way.is_some_and(|base| one_way < base - MIN_FALL);
        self.base_one_way = Some(one_way - queue);
        queue
    }

    fn has_longer_route(&self) -> bool {
        let Some(base) = self.base_round_trip.filter(|_| self.is_quiet()) else { return false };
        let shortest = self.latest().map(|sample| sample.round_trip).fold(f64::INFINITY, f64::min);
        let is_no_longer_near = self.is_near() && shortest >= DISTANT.as_secs_f64();
        is_no_longer_near || shortest > base + MIN_DETOUR
    }

    /// Only a zigzag is jitter. A queue grows or shrinks for several replies in a row.
    fn measure_jitter(&mut self) {
        let Some(oldest) = self.samples.get(2) else { return };
        let first = self.samples[1].queue - oldest.queue;
        let second = self.samples[0].queue - self.samples[1].queue;
        let zigzag = if first * second < 0.0 { first.abs().min(second.abs()) } else { 0.0 };
        self.jitter += (zigzag.min(4.0 * self.jitter + JITTER_STEP) - self.jitter) * SMOOTHING;
    }

    fn reading(&self) -> Option<Reading> {
        let newest = self.samples.front()?;
        let base = self.base_round_trip?;
        let since_arrival = |sample: &Sample| {
            seconds(sample.probe.at, newest.probe.at) + newest.queue - sample.queue
        };
        let window = MIN_WINDOW.max(base / 2.0).max(JITTERS_PER_WINDOW * self.jitter);
        let mut older = self.samples.iter().enumerate().skip(AGREEING - 1);
        let (position, oldest) = older.find(|(position, sample)| {
            since_arrival(sample) >= window || *position == MAX_SAMPLES - 1
        })?;
        let span = since_arrival(oldest).max(MIN_WINDOW);
        let sent = newest.probe.sent.saturating_sub(oldest.probe.sent) as f64;
        let received = newest.received.zip(oldest.received);
        let arrived = match received.and_then(|(newest, oldest)| newest.checked_sub(oldest)) {
            Some(received) if (received as f64) < sent * HEAVY_LOSS => received as f64,
            _ => sent,
        };
        let shortest = |count: usize| {
            self.samples.iter().take(count).map(|sample| sample.queue).fold(f64::INFINITY, f64::min)
        };
        let gap =
            |at: usize| since_arrival(&self.samples[at + 1]) - since_arrival(&self.samples[at]);
        let has_stalled = (0..position).any(|at| gap(at) > span * STALL);
        Some(Reading {
            probed_at: newest.probe.at,
            queue: shortest(AGREEING),
            delivered: arrived / span,
            standing: if has_stalled { 0.0 } else { shortest(position + 1) },
            round: base.max(MIN_WINDOW).max(2.0 * span / position as f64),
            jitter: self.jitter,
            has_lowered_base: self.has_lowered_base,
        })
    }
}

pub(crate) fn seconds(from: Instant, to: Instant) -> f64 {
    to.saturating_duration_since(from).as_secs_f64()
}
