//! Probes the path to a peer: round trip, loss, path MTU, and the offset of the peer's clock. The
//! input is the time and the replies, the output is the requests. No sockets.
//!
//! A path is probed when a session begins, on request, and every ten minutes while there is
//! traffic. Routers' ICMP errors are not trusted (RFC 8899): a size is used only after a probe of
//! that size was answered. Every half minute with traffic one more probe of that size shows whether
//! the path still carries it.

use crate::peers::probe::MIN_LENGTH;
use std::{
    net::Ipv4Addr,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// Short probes sent at each of the first ticks, and the number of these ticks.
const PROBES_PER_TICK: u16 = 10;
const PROBE_TICKS: u16 = 3;
/// Ticks after which unanswered short probes are lost. A tick is 250 ms.
const TIMEOUT_TICKS: u16 = PROBE_TICKS + 4;
/// Ticks at which the same sizes are tried, and how many below the device's MTU at once.
const TRIES_PER_SIZE: u16 = 4;
const SIZES_PER_TRY: u16 = 8;
/// Smaller sizes are not searched: every host accepts such packets (RFC 791, 3.1).
const MIN_MTU: u16 = 576;
/// Precision of the path MTU, bytes.
const MTU_STEP: u16 = 16;
/// RFC 8899, 5.1.1: PMTU_RAISE_TIMER.
const INTERVAL: Duration = Duration::from_secs(600);
/// The interval after a measurement without any reply. It applies without traffic, too, until there
/// is a reply or the session ends.
const INTERVAL_NO_REPLY: Duration = Duration::from_secs(5);
/// The interval after a measurement with so much loss that unanswered long probes do not prove a
/// smaller path MTU.
const INTERVAL_HIGH_LOSS: Duration = Duration::from_secs(30);
const HIGH_LOSS: f64 = 0.2;
/// How often the known path MTU is checked while there is traffic. Until then a link whose MTU has
/// decreased drops long packets.
const MTU_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The result of a measurement of the path to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PathReport {
    /// Mean time from a probe to its reply.
    pub round_trip: Option<Duration>,
    /// The shortest such time, which load on the path or the hosts affects least.
    pub min_round_trip: Option<Duration>,
    /// Share of unanswered probes, 0 to 1.
    pub loss: Option<f64>,
    /// Length of the longest IP packet that passes the tunnel without fragmentation, bytes: at most
    /// the device's MTU.
    pub mtu: Option<u16>,
    /// By how much the peer's clock is ahead, seconds.
    pub clock_ahead: Option<f64>,
}

impl PathReport {
    /// Logs the result for the peer with this overlay address.
    pub(crate) fn log(&self, address: Ipv4Addr) {
        tracing::debug!(
            %address,
            mtu = self.mtu,
            loss = self.loss,
            round_trip = ?self.round_trip,
            "measured the path to a peer"
        );
    }
}

/// Probes one path.
#[derive(Debug)]
pub(crate) struct PathProber {
    /// The device's MTU: longer packets are not probed.
    device_mtu: u16,
    report: PathReport,
    measurement: Option<Box<Measurement>>,
    /// Whether another measurement was requested during this one. The first probes of this one were
    /// sent before the request, so a new measurement follows.
    repeat: bool,
    /// Number of the measurement. It identifies late replies to an earlier measurement, which do
    /// not count.
    serial: u16,
    last_start: Option<Instant>,
    /// When the known path MTU was checked last, and the probes since then without a reply.
    last_check: Option<Instant>,
    unanswered_checks: u16,
}

#[derive(Debug)]
struct Measurement {
    started: Instant,
    ticks: u16,
    /// When the short probes of each tick left.
    sent: Vec<Instant>,
    /// A bit for each short probe.
    answered: u32,
    total_round_trip: Duration,
    /// Round trip of the fastest reply, whose clock is the most precise.
    min_round_trip: Duration,
    clock_ahead: Option<f64>,
    /// The largest size that was answered, and the smallest that is considered lost.
    largest_answered: u16,
    smallest_lost: u16,
    /// The sizes that are being tried are larger than `lower_bound`, and were sent `tries` times.
    lower_bound: u16,
    tries: u16,
}

/// A probe to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProbeRequest {
    /// Upper half: the measurement's serial number. Lower half: the length of a long probe, or the
    /// position of a short one.
    pub(crate) number: u32,
    pub(crate) length: usize,
}

impl PathProber {
    pub(crate) fn new(device_mtu: u16) -> PathProber {
        PathProber {
            device_mtu,
            report: PathReport::default(),
            measurement: None,
            repeat: false,
            serial: 0,
            last_start: None,
            last_check: None,
            unanswered_checks: 0,
        }
    }

    pub(crate) fn device_mtu(&self) -> u16 {
        self.device_mtu
    }

    pub(crate) fn report(&self) -> PathReport {
        self.report
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.measurement.is_some() || self.unanswered_checks > 0
    }

    /// Notes that the path has changed: the next tick starts a measurement.
    pub(crate) fn path_changed(&mut self) {
        self.last_start = None;
    }

    /// Starts a measurement: now, or after the one in progress.
    pub(crate) fn start(&mut self, now: Instant) {
        self.repeat = self.measurement.is_some();
        if self.repeat {
            return;
        }
        self.last_start = Some(now);
        self.unanswered_checks = 0;
        self.serial = self.serial.wrapping_add(1);
        self.measurement = Some(Box::new(Measurement {
            started: now,
            ticks: 0,
            sent: Vec::new(),
            answered: 0,
            total_round_trip: Duration::ZERO,
            min_round_trip: Duration::MAX,
            clock_ahead: None,
            largest_answered: 0,
            smallest_lost: self.device_mtu.saturating_add(1),
            lower_bound: MIN_MTU,
            tries: 0,
        }));
    }

    /// Call it every 250 ms. `used`: there was traffic since the last call. Returns the probes to
    /// be sent and, if a measurement has ended, when it started: its result is in the report.
    pub(crate) fn tick(
        &mut self,
        used: bool,
        now: Instant,
    ) -> (Vec<ProbeRequest>, Option<Instant>) {
        let (interval, only_used) = match self.report.loss {
            Some(1.0..) => (INTERVAL_NO_REPLY, false),
            Some(HIGH_LOSS..) => (INTERVAL_HIGH_LOSS, true),
            _ => (INTERVAL, true),
        };
        let is_old = |last| now.saturating_duration_since(last) >= interval;
        if self.last_start.is_none_or(|last| is_old(last) && (used || !only_used)) {
            self.start(now);
        }
        let Some(measurement) = &mut self.measurement else {
            return (self.check_mtu(used, now).into_iter().collect(), None);
        };
        let mut requests = Vec::new();
        let number = |low: u16| u32::from(self.serial) << 16 | u32::from(low);
        measurement.ticks += 1;
        if measurement.ticks <= PROBE_TICKS {
            let first = (measurement.ticks - 1) * PROBES_PER_TICK;
            let short = |at| ProbeRequest { number: number(at), length: MIN_LENGTH };
            requests.extend((first..first + PROBES_PER_TICK).map(short));
            measurement.sent.push(now);
        }
        let sizes = measurement.next_sizes(self.device_mtu);
        let is_done = sizes.is_empty() && measurement.ticks >= TIMEOUT_TICKS;
        let long = |size: u16| ProbeRequest { number: number(size), length: size.into() };
        requests.extend(sizes.into_iter().map(long));
        let started = is_done.then_some(measurement.started);
        if is_done {
            let (before, found) = (self.report.mtu, measurement.report());
            let is_unsure = found.loss.is_some_and(|loss| loss >= HIGH_LOSS) && found.mtu < before;
            self.report = PathReport { mtu: if is_unsure { before } else { found.mtu }, ..found };
            self.measurement = None;
        }
        if is_done && self.repeat {
            self.start(now);
        }
        (requests, started)
    }

    /// Returns a probe of the known path MTU if one is due. Starts a measurement when several were
    /// not answered.
    fn check_mtu(&mut self, used: bool, now: Instant) -> Option<ProbeRequest> {
        let mtu = self.report.mtu?;
        if self.unanswered_checks == TRIES_PER_SIZE {
            self.start(now);
            return None;
        }
        let last = self.last_check.max(self.last_start);
        let is_old =
            last.is_none_or(|last| now.saturating_duration_since(last) >= MTU_CHECK_INTERVAL);
        if self.unanswered_checks == 0 && !(used && is_old) {
            return None;
        }
        self.last_check = Some(now);
        self.unanswered_checks += 1;
        let number = u32::from(self.serial) << 16 | u32::from(mtu);
        Some(ProbeRequest { number, length: mtu.into() })
    }

    /// The peer has answered the request with this number. `clock`: the peer's, as time since 1970.
    pub(crate) fn handle_reply(&mut self, number: u32, clock: Option<Duration>, now: Instant) {
        let (serial, low) = ((number >> 16) as u16, number as u16);
        match &mut self.measurement {
            Some(measurement) if serial == self.serial && low >= MIN_MTU => {
                measurement.handle_long_reply(low, self.device_mtu);
            }
            Some(measurement) if serial == self.serial => {
                measurement.handle_short_reply(low, clock, now);
            }
            None if serial == self.serial && Some(low) == self.report.mtu => {
                self.unanswered_checks = 0;
            }
            _ => {}
        }
    }
}

impl Measurement {
    /// The sizes to be tried now. Empty when the path MTU is found, or when no probe is answered.
    fn next_sizes(&mut self, device_mtu: u16) -> Vec<u16> {
        if self.largest_answered >= device_mtu {
            return Vec::new();
        }
        if self.tries == TRIES_PER_SIZE {
            let mut sizes = self.sizes(device_mtu).into_iter();
            let failed = sizes.find(|size| *size > self.largest_answered);
            self.smallest_lost = self.smallest_lost.min(failed.unwrap_or(device_mtu));
            (self.lower_bound, self.tries) = (self.largest_answered.max(MIN_MTU), 0);
        }
        let no_reply =
            self.ticks >= TIMEOUT_TICKS && self.largest_answered == 0 && self.answered == 0;
        let is_found = self.tries == 0 && self.smallest_lost - self.lower_bound <= MTU_STEP;
        if no_reply || is_found {
            return Vec::new();
        }
        self.tries += 1;
        self.sizes(device_mtu)
    }

    /// The sizes that are being tried, in order. First the device's MTU alone: most paths carry it.
    /// It is tried until the end, as a full queue or a busy peer looks like a smaller path MTU.
    fn sizes(&self, device_mtu: u16) -> Vec<u16> {
        if self.smallest_lost > device_mtu {
            return vec![device_mtu];
        }
        let range = u32::from(self.smallest_lost - self.lower_bound);
        let size = |part| self.lower_bound + (range * part / u32::from(SIZES_PER_TRY + 1)) as u16;
        (1..=SIZES_PER_TRY.into()).map(size).chain([device_mtu]).collect()
    }

    fn handle_long_reply(&mut self, size: u16, device_mtu: u16) {
        // A late reply to another size that is considered lost is left to the next measurement.
        if size == device_mtu || size > self.largest_answered && size < self.smallest_lost {
            self.largest_answered = size;
        }
    }

    fn handle_short_reply(&mut self, position: u16, clock: Option<Duration>, now: Instant) {
        let Some(sent) = self.sent.get(usize::from(position / PROBES_PER_TICK)) else { return };
        if self.answered & 1 << position != 0 {
            return;
        }
        let round_trip = now.saturating_duration_since(*sent);
        self.answered |= 1 << position;
        self.total_round_trip += round_trip;
        self.min_round_trip = self.min_round_trip.min(round_trip);
        if round_trip == self.min_round_trip
            && let Some(theirs) = clock
        {
            let ours = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            // The peer read its clock after half of the round trip.
            let ahead =
                theirs.as_secs_f64() - (ours.as_secs_f64() - round_trip.as_secs_f64() / 2.0);
            self.clock_ahead = Some(ahead);
        }
    }

    fn report(&self) -> PathReport {
        let replies = self.answered.count_ones();
        PathReport {
            round_trip: (replies > 0).then(|| self.total_round_trip / replies.max(1)),
            min_round_trip: (replies > 0).then_some(self.min_round_trip),
            loss: Some(1.0 - f64::from(replies) / f64::from(PROBES_PER_TICK * PROBE_TICKS)),
            mtu: (self.largest_answered > 0).then_some(self.largest_answered),
            clock_ahead: self.clock_ahead,
        }
    }
}

#[cfg(test)]
mod tests;
