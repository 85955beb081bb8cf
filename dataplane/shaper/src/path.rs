//! The state of the path to one peer.
//!
//! ```text
//!  unshaped ── a queue stands ──▶ shaped ── shaping is futile ──▶ resting
//!     ▲                            │  ▲                            │  │
//!     ├─ no queue, a faster line ──┘  └────── the rest ends ───────┘  │
//!     └────────────────────── the traffic ends ───────────────────────┘
//! ```

use crate::{
    FULL_PACKET, OVERHEAD,
    bucket::{BATCH, Bucket},
    codel::Tolerance,
    controller::{Controller, Sharing},
    flows::Service,
    meter::{Meter, Reading},
    queue::{Class, Packet, Queue},
    yielding::{Futility, Observation, Rates, Yielding},
};
use std::time::{Duration, Instant};

/// The pause after futile shaping. It grows with each attempt, as each costs about a second.
const FIRST_REST: Duration = Duration::from_secs(10);
const REST_FACTOR: u32 = 3;
const MAX_REST: Duration = Duration::from_secs(120);
/// Probes follow the traffic, so this time without a reading means that a transfer has ended.
const SILENCE: Duration = Duration::from_secs(1);
/// Above 400 Mbit/s, one thread may carry less than several did. So the first attempt, too, has to
/// keep the rate.
const FAST: f64 = 50e6;
/// A queue holds this many seconds at the path's capacity, and at least some GSO packets.
const QUEUE_SECONDS: f64 = 0.5;
const MIN_QUEUE_BYTES: usize = 256 << 10;
/// A path counts as busy, or as carrying only bulk, by its traffic in this time.
const RECENT: Duration = Duration::from_millis(500);
/// The weight of a packet in the share of bulk traffic.
const BULK_SMOOTHING: f64 = 1.0 / 64.0;
/// From this share on, a path yields to others.
const MOSTLY_BULK: f64 = 0.75;
/// The weight of a reading in a mean rate.
const SMOOTHING: f64 = 1.0 / 16.0;

/// What is known about a distant path under load.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Load {
    /// Bytes per second that it carried when it was last full, with the tunnel's headers.
    pub rate: Option<f64>,
    /// The mean round trip during the last traffic.
    pub round_trip: Option<Duration>,
    /// Whether its packets pass the queue.
    pub is_shaped: bool,
}

/// The traffic of a busy shaped path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub(crate) rate: f64,
    pub(crate) target: f64,
    pub(crate) round_trip: f64,
    pub(crate) is_bulk: bool,
}

#[derive(Debug)]
struct Shaping {
    controller: Controller,
    yielding: Yielding,
    bucket: Bucket,
    service: Service,
    bulk_share: f64,
    /// Seconds of queue that it keeps in the modem.
    target: f64,
    last_reading: Reading,
    since: Instant,
    /// The length of the rest that it follows.
    last_rest: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
struct Rest {
    until: Instant,
    length: Duration,
    /// The idle round trip before the rest.
    round_trip: Duration,
    /// The mean rate without shaping, which the next attempt has to match.
    rate: f64,
    last_probe: Instant,
}

#[derive(Debug)]
pub(crate) struct Path {
    peer: u32,
    pub(crate) meter: Meter,
    shaping: Option<Shaping>,
    /// Empties at full speed when shaping has ended.
    queue: Queue,
    rest: Option<Rest>,
    reported_rate: Option<f64>,
}

impl Path {
    pub(crate) fn new(peer: u32, round_trip: Option<Duration>, now: Instant) -> Path {
        Path {
            peer,
            meter: Meter::new(round_trip, now),
            shaping: None,
            queue: Queue::default(),
            rest: None,
            reported_rate: None,
        }
    }

    /// Forgets everything but the queued packets.
    pub(crate) fn reset(&mut self, now: Instant) {
        self.release("the path has changed");
        *self = Path {
            meter: self.meter.successor(now),
            queue: std::mem::take(&mut self.queue),
            ..Path::new(self.peer, None, now)
        };
    }

    pub(crate) fn is_shaped(&self) -> bool {
        self.shaping.is_some() || self.queue.bytes() > 0
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queue.bytes()
    }

    pub(crate) fn load(&self) -> Load {
        Load {
            rate: self.reported_rate,
            round_trip: self.meter.loaded_round_trip(),
            is_shaped: self.is_shaped(),
        }
    }

    pub(crate) fn usage(&self, now: Instant) -> Option<Usage> {
        let shaping = self.shaping.as_ref()?;
        let reading = &shaping.last_reading;
        let is_busy = now < reading.probed_at + RECENT + self.meter.round_trip()?
            && reading.delivered > shaping.controller.capacity() / 4.0;
        is_busy.then_some(Usage {
            rate: shaping.controller.capacity(),
            target: shaping.target,
            round_trip: self.meter.round_trip()?.as_secs_f64(),
            is_bulk: shaping.bulk_share > MOSTLY_BULK,
        })
    }

    /// Begins to shape if the reading shows a full line. Returns whether it has begun.
    pub(crate) fn consider(&mut self, reading: &Reading, sharing: Sharing, now: Instant) -> bool {
        if self.meter.is_quiet() && self.queue.bytes() == 0 {
            // The next transfer may find the line free.
            self.rest = None;
            self.release("its traffic has ended");
            return false;
        }
        if self.shaping.is_some() || self.meter.is_near() {
            return false;
        }
        if self.rest.take_if(|rest| reading.probed_at >= rest.last_probe + SILENCE).is_some() {
            tracing::debug!(peer = self.peer, "a new transfer ends the pause of shaping");
        }
        let mut suspected = *reading;
        if let Some(rest) = &mut self.rest {
            rest.last_probe = reading.probed_at;
            rest.rate += (reading.delivered - rest.rate) * SMOOTHING;
            if now < rest.until {
                return false;
            }
            // The queue that stayed may be this node's by now. Only another attempt can tell.
            let base = self.meter.round_trip().unwrap_or(rest.round_trip);
            let hidden = base.saturating_sub(rest.round_trip).as_secs_f64();
            suspected.queue += hidden;
            suspected.standing += hidden;
        }
        let Some(controller) = Controller::start(&suspected, sharing, now) else { return false };
        tracing::debug!(
            peer = self.peer,
            bytes_per_second = controller.capacity(),
            queue_seconds = suspected.queue,
            "a path is full: shaping it"
        );
        let rest = self.rest.take();
        let unshaped = match rest {
            Some(rest) => Some(rest.rate),
            None if controller.capacity() > FAST => Some(controller.capacity()),
            None => None,
        };
        let unshaped = unshaped.map(|own| Rates { own, others: sharing.others });
        self.reported_rate = Some(controller.capacity());
        self.shaping = Some(Shaping {
            service: service(controller.capacity(), reading),
            target: controller.levels(reading, sharing).target,
            controller,
            yielding: Yielding::new(unshaped, now),
            bucket: Bucket::new(now),
            bulk_share: 0.0,
            last_reading: *reading,
            since: now,
            last_rest: rest.map(|rest| rest.length),
        });
        true
    }

    /// A path has begun to shape. Paths on one line succeed only if they try together.
    pub(crate) fn handle_other_start(&mut self, now: Instant) {
        if let Some(shaping) = &mut self.shaping {
            shaping.yielding.restart_drain();
        }
        if let Some(rest) = &mut self.rest
            && rest.until < now + rest.length / 2
        {
            rest.until = now;
        }
    }

    /// Adjusts the rate. `sent`: all bytes that were sent to the peer so far.
    pub(crate) fn adjust(&mut self, reading: &Reading, sharing: Sharing, sent: u64, now: Instant) {
        let Some(shaping) = &mut self.shaping else { return };
        let controller = &mut shaping.controller;
        shaping.bucket.fill(controller.rate(now), self.queue.bytes() > 0, now);
        controller.advance_dip(reading, sharing, now);
        let levels = controller.levels(reading, sharing);
        controller.estimate_capacity(reading, sharing, now);
        let predicted_queue = self.meter.predict_queue(controller.capacity(), sent, now);
        controller.steer(reading, levels, predicted_queue, now);
        tracing::trace!(
            peer = self.peer,
            ?reading,
            ?controller,
            predicted_queue,
            "adjusted a rate"
        );
        shaping.service = service(controller.capacity(), reading);
        shaping.target = levels.target;
        shaping.last_reading = *reading;
        if let Some(rate) = &mut self.reported_rate {
            *rate += (controller.measured() - *rate) * SMOOTHING;
        }
        let observation = Observation {
            is_high: reading.queue > levels.high,
            noise: levels.noise,
            predicted_queue,
            rates: Rates { own: controller.capacity(), others: sharing.others },
            missed: shaping.bucket.take_missed(),
        };
        if let Some(futility) = shaping.yielding.handle_reading(reading, observation, now) {
            self.begin_rest(futility, reading, now);
        } else if controller.is_outgrown() {
            self.reported_rate = None;
            self.release("it carries much more than before");
        } else if self.meter.is_near() {
            self.release("the peer is near");
        }
    }

    pub(crate) fn release(&mut self, reason: &'static str) {
        if self.shaping.take().is_some() {
            tracing::debug!(peer = self.peer, reason, "a path is no longer shaped");
        }
    }

    pub(crate) fn push(&mut self, packet: Packet, now: Instant) {
        if let Some(Shaping { controller, bucket, .. }) = &mut self.shaping
            && self.queue.bytes() == 0
        {
            bucket.fill(controller.rate(now), false, now);
        }
        self.queue.push(packet, now);
    }

    /// Limits the queue to `max_bytes`, or less on a slow path. Returns the dropped packets.
    pub(crate) fn trim(&mut self, max_bytes: usize) -> u64 {
        let useful = self.shaping.as_ref().map_or(max_bytes, |shaping| {
            MIN_QUEUE_BYTES.max((shaping.controller.capacity() * QUEUE_SECONDS) as usize)
        });
        self.queue.trim(useful.min(max_bytes))
    }

    /// Frees the state of the flows. Call it when the path is no longer shaped.
    pub(crate) fn forget_flows(&mut self) {
        self.queue = Queue::default();
    }

    pub(crate) fn pop(&mut self, dropped: &mut u64, now: Instant) -> Option<Vec<u8>> {
        if self.shaping.as_ref().is_some_and(|shaping| now >= shaping.controller.ends_at()) {
            self.release("it shows no queue");
        }
        if self.queue.bytes() == 0 {
            return None;
        }
        let Some(shaping) = &mut self.shaping else {
            let service = Service { quantum: MIN_QUEUE_BYTES, tolerance: Tolerance::UNLIMITED };
            return self.queue.pop(service, dropped, now).map(|(_, packet)| packet);
        };
        shaping.bucket.fill(shaping.controller.rate(now), true, now);
        if !shaping.bucket.is_open() {
            return None;
        }
        let (class, packet) = self.queue.pop(shaping.service, dropped, now)?;
        shaping.bucket.spend(packet.len() + OVERHEAD);
        let is_bulk = f64::from(u8::from(class == Class::Bulk));
        shaping.bulk_share += (is_bulk - shaping.bulk_share) * BULK_SMOOTHING;
        Some(packet)
    }

    /// When [`Path::pop`] has something to do.
    pub(crate) fn poll_timeout(&self, now: Instant) -> Instant {
        match &self.shaping {
            Some(shaping) if self.queue.bytes() == 0 => shaping.controller.ends_at(),
            Some(shaping) => shaping.bucket.opens_at(shaping.controller.rate(now)),
            None => now,
        }
    }

    fn begin_rest(&mut self, futility: Futility, reading: &Reading, now: Instant) {
        let Some(round_trip) = self.meter.round_trip() else { return };
        let Some(shaping) = self.shaping.take() else { return };
        let length = match shaping.last_rest {
            Some(last) if now < shaping.since + last => MAX_REST.min(last * REST_FACTOR),
            _ => FIRST_REST,
        };
        tracing::debug!(peer = self.peer, ?futility, ?length, "shaping does not help: pausing it");
        self.rest = Some(Rest {
            until: now + length,
            length,
            round_trip,
            rate: reading.delivered,
            last_probe: reading.probed_at,
        });
        // The estimate has followed this node's own retreat.
        self.reported_rate = None;
        if futility == Futility::QueueStays {
            self.meter.rebase();
        }
    }
}

/// A turn lasts for one batch, so that the receiver can merge a fast flow's packets.
fn service(capacity: f64, reading: &Reading) -> Service {
    Service {
        quantum: FULL_PACKET.max(capacity * BATCH.as_secs_f64()) as usize,
        tolerance: Tolerance::of(Duration::from_secs_f64(reading.round)),
    }
}
