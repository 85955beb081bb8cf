//! Probes the path to a peer: round trip, loss, path MTU, and the offset of the peer's clock. The
//! input is the time and the replies, the output is the requests. No sockets.
//!
//! A path is probed when it is first needed, on request, and every ten minutes while there is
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
/// Each short probe of a tick is this much longer than the last. Datagrams of one length leave as one
/// batch, which a queue or a virtual switch drops as a whole.
const LENGTH_STEP: usize = 16;
/// Ticks after which unanswered short probes are lost. A tick is 250 ms.
const TIMEOUT_TICKS: u16 = PROBE_TICKS + 4;
/// Ticks at which the same sizes are tried, and how many below the device's MTU at once.
const TRIES_PER_SIZE: u16 = 4;
const SIZES_PER_TRY: u16 = 8;
/// Smaller sizes are not searched: every host accepts such packets (RFC 791, 3.1).
pub(crate) const MIN_MTU: u16 = 576;
/// Precision of the path MTU, bytes.
const MTU_STEP: u16 = 16;
/// RFC 8899, 5.1.1: PMTU_RAISE_TIMER.
const INTERVAL: Duration = Duration::from_secs(600);
/// The interval after a measurement that found no MTU, and how often it doubles while that lasts.
const INTERVAL_NO_REPLY: Duration = Duration::from_secs(5);
const MAX_DOUBLINGS: u32 = 3;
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

/// How many short probes a measurement sends. Each depth finds the round trip and the path MTU.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Depth {
    /// One, and two more without a reply. This shows only total loss.
    Brief,
    /// Ten.
    Coarse,
    /// Thirty.
    Full,
}

impl Depth {
    fn probes_per_tick(self) -> u16 {
        if self == Depth::Brief { 1 } else { PROBES_PER_TICK }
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
    repeat: Option<Depth>,
    /// The last measurement, whose late replies still count until the next one starts.
    finished: Option<Box<Measurement>>,
    /// Whether such a reply has arrived since the last tick.
    has_late_reply: bool,
    /// Measurements in a row that found no MTU.
    failures: u32,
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
    depth: Depth,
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
            repeat: None,
            finished: None,
            has_late_reply: false,
            failures: 0,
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
        self.measurement.is_some() || self.unanswered_checks > 0 || self.has_late_reply
    }

    /// Notes that the path has changed: the next tick starts a measurement.
    pub(crate) fn path_changed(&mut self) {
        self.last_start = None;
    }

    /// A link of the path has another MTU, so replies to earlier probes prove nothing. `lower`: the
    /// path MTU until the next measurement, if the link is narrower than the path was.
    pub(crate) fn handle_link_change(&mut self, lower: Option<u16>, now: Instant) {
        self.report.mtu = lower.or(self.report.mtu);
        self.finished = None;
        self.has_late_reply = false;
        self.unanswered_checks = 0;
        self.last_start = None;
        if let Some(measurement) = self.measurement.take() {
            self.start_with(measurement.depth, now);
        }
    }

    /// The peer responds again, so a failed measurement is repeated soon.
    pub(crate) fn handle_recovery(&mut self) {
        self.failures = self.failures.min(1);
    }

    /// Starts a measurement: now, or after the one in progress.
    pub(crate) fn start_with(&mut self, depth: Depth, now: Instant) {
        if self.measurement.as_ref().is_some_and(|measurement| measurement.ticks > 0) {
            self.repeat = self.repeat.max(Some(depth));
            return;
        }
        self.finished = None;
        self.has_late_reply = false;
        self.last_start = Some(now);
        self.unanswered_checks = 0;
        self.serial = self.serial.wrapping_add(1);
        self.measurement = Some(Box::new(Measurement {
            depth,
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

    /// When a measurement without any reply is repeated, even without traffic.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        let has_failed = self.report.loss == Some(1.0);
        has_failed.then_some(self.last_start? + self.interval())
    }

    fn interval(&self) -> Duration {
        match self.report.loss {
            _ if self.failures > 0 => {
                INTERVAL_NO_REPLY * (1 << (self.failures - 1).min(MAX_DOUBLINGS))
            }
            Some(HIGH_LOSS..) => INTERVAL_HIGH_LOSS,
            _ => INTERVAL,
        }
    }

    /// Starts a measurement unless the last one is recent and deep enough. `used`: there was
    /// traffic since the last tick.
    pub(crate) fn start_if_due(&mut self, depth: Depth, used: bool, now: Instant) {
        if self.measurement.is_some() || self.has_late_reply {
            return;
        }
        let is_shallow = self.finished.as_ref().is_some_and(|last| last.depth < depth);
        let is_due = self
            .last_start
            .is_none_or(|last| used && (is_shallow || now >= last + self.interval()));
        if is_due || self.retry_at().is_some_and(|retry| now >= retry) {
            self.start_with(depth, now);
        }
    }

    /// Call it every 250 ms, or less often to stretch the timeouts. Returns the probes to be sent
    /// and, if the report has a new result, when its measurement started.
    pub(crate) fn advance(
        &mut self,
        used: bool,
        now: Instant,
    ) -> (Vec<ProbeRequest>, Option<Instant>) {
        if std::mem::take(&mut self.has_late_reply) {
            return (Vec::new(), self.evaluate());
        }
        let Some(measurement) = &mut self.measurement else {
            return (self.check_mtu(used, now).into_iter().collect(), None);
        };
        let mut requests = Vec::new();
        let number = |low: u16| u32::from(self.serial) << 16 | u32::from(low);
        measurement.ticks += 1;
        if measurement.needs_short_probes() {
            let count = measurement.depth.probes_per_tick();
            let first = measurement.sent.len() as u16 * count;
            let length = |at: u16| MIN_LENGTH + usize::from(at - first) * LENGTH_STEP;
            let short = |at| ProbeRequest { number: number(at), length: length(at) };
            requests.extend((first..first + count).map(short));
            measurement.sent.push(now);
        }
        let sizes = measurement.next_sizes(self.device_mtu);
        let ends_early = measurement.depth == Depth::Brief && measurement.answered != 0;
        let is_done = sizes.is_empty() && (ends_early || measurement.ticks >= TIMEOUT_TICKS);
        let long = |size: u16| ProbeRequest { number: number(size), length: size.into() };
        requests.extend(sizes.into_iter().map(long));
        if !is_done {
            return (requests, None);
        }
        self.finished = self.measurement.take();
        self.failures += 1;
        let started = self.evaluate();
        if let Some(depth) = self.repeat.take() {
            self.start_with(depth, now);
        }
        (requests, started)
    }

    /// Reports the finished measurement, and returns when it started.
    fn evaluate(&mut self) -> Option<Instant> {
        let measurement = self.finished.as_ref()?;
        let mut found = measurement.report();
        if found.mtu.is_some() && found.round_trip.is_some() {
            self.failures = 0;
        }
        let has_searched = measurement.smallest_lost <= self.device_mtu;
        let is_lossy = found.loss.is_some_and(|loss| loss >= HIGH_LOSS);
        if is_lossy || !has_searched {
            found.mtu = found.mtu.max(self.report.mtu);
        }
        // Three probes give no rate. A rate without an MTU would claim that long packets are lost.
        let is_vague =
            is_lossy && measurement.depth == Depth::Brief || found.mtu.is_none() && !has_searched;
        if is_vague && found.round_trip.is_some() {
            found.loss = None;
        }
        self.report = found;
        Some(measurement.started)
    }

    /// Returns a probe of the known path MTU if one is due. Starts a measurement when several were
    /// not answered.
    fn check_mtu(&mut self, used: bool, now: Instant) -> Option<ProbeRequest> {
        let mtu = self.report.mtu?;
        if self.unanswered_checks == TRIES_PER_SIZE {
            self.start_with(self.finished.as_ref()?.depth, now);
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
        if serial != self.serial {
            return;
        }
        let is_finished = self.measurement.is_none();
        if is_finished && Some(low) == self.report.mtu {
            self.unanswered_checks = 0;
        }
        let Some(measurement) = self.measurement.as_mut().or(self.finished.as_mut()) else {
            return;
        };
        let before = measurement.report();
        if low >= MIN_MTU {
            measurement.handle_long_reply(low, self.device_mtu);
        } else {
            measurement.handle_short_reply(low, clock, now);
        }
        self.has_late_reply |= is_finished && measurement.report() != before;
    }

    /// When the short probe with this number left.
    pub(crate) fn sent_at(&self, number: u32) -> Option<Instant> {
        if (number >> 16) as u16 != self.serial {
            return None;
        }
        self.measurement.as_ref().or(self.finished.as_ref())?.sent_at(number as u16)
    }
}

impl Measurement {
    fn needs_short_probes(&self) -> bool {
        match self.depth {
            Depth::Brief => self.answered == 0 && self.is_retry_tick(),
            Depth::Coarse => self.ticks == 1,
            Depth::Full => self.ticks <= PROBE_TICKS,
        }
    }

    /// Probes without any reply are repeated after pauses that double.
    fn is_retry_tick(&self) -> bool {
        self.ticks.is_power_of_two() && self.ticks < TIMEOUT_TICKS
    }

    fn sent_at(&self, position: u16) -> Option<Instant> {
        self.sent.get(usize::from(position / self.depth.probes_per_tick())).copied()
    }

    /// The sizes to be tried now. Empty when the path MTU is found, or when no probe is answered.
    fn next_sizes(&mut self, device_mtu: u16) -> Vec<u16> {
        if self.largest_answered >= device_mtu {
            return Vec::new();
        }
        if self.largest_answered == 0 && self.answered == 0 {
            // Silence says nothing about sizes, and a search would only add to a busy peer's load.
            self.tries = 1;
            return if self.is_retry_tick() { vec![device_mtu] } else { Vec::new() };
        }
        if self.tries == TRIES_PER_SIZE {
            let mut sizes = self.sizes(device_mtu).into_iter();
            let failed = sizes.find(|size| *size > self.largest_answered);
            self.smallest_lost = self.smallest_lost.min(failed.unwrap_or(device_mtu));
            (self.lower_bound, self.tries) = (self.largest_answered.max(MIN_MTU), 0);
        }
        let is_found = self.tries == 0 && self.smallest_lost - self.lower_bound <= MTU_STEP;
        if is_found {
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
        let Some(sent) = self.sent_at(position) else { return };
        if self.answered & 1 << position != 0 {
            return;
        }
        let round_trip = now.saturating_duration_since(sent);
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
        let probes = self.sent.len().max(1) as u16 * self.depth.probes_per_tick();
        PathReport {
            round_trip: (replies > 0).then(|| self.total_round_trip / replies.max(1)),
            min_round_trip: (replies > 0).then_some(self.min_round_trip),
            loss: Some(1.0 - f64::from(replies) / f64::from(probes)),
            mtu: (self.largest_answered > 0).then_some(self.largest_answered),
            clock_ahead: self.clock_ahead,
        }
    }
}

#[cfg(test)]
mod tests;
