//! The rates and the buffer of an internet line. Pure.

use std::time::Duration;

/// An internet line between a node and all other hosts.
#[derive(Clone, Copy, Debug)]
pub struct Line {
    /// Mbit/s from the node.
    pub up: f64,
    /// Mbit/s to the node.
    pub down: f64,
    /// The round trip while the line is idle.
    pub round_trip: Duration,
    /// The longest wait in the modem's buffer. Frames that would wait longer are dropped.
    pub buffer: Duration,
    /// Probability that a frame is lost, in each direction.
    pub loss: f64,
    /// The rates alternate between their full value and half of it at this interval.
    pub swing: Option<Duration>,
}

/// One direction of a line. Times count from the start of the line.
pub(crate) struct Modem {
    line: Line,
    megabits: f64,
    busy_until: Duration,
}

impl Modem {
    pub(crate) fn new(line: Line, megabits: f64) -> Modem {
        Modem { line, megabits, busy_until: Duration::ZERO }
    }

    /// Returns how long a frame takes to leave the modem, or nothing if the buffer is full.
    pub(crate) fn admit(&mut self, now: Duration, bytes: usize) -> Option<Duration> {
        let start = self.busy_until.max(now);
        if start - now > self.line.buffer {
            return None;
        }
        let is_slow = |swing: Duration| start.as_millis() / swing.as_millis() % 2 == 1;
        let share = if self.line.swing.is_some_and(is_slow) { 0.5 } else { 1.0 };
        let seconds = bytes as f64 * 8.0 / (self.megabits * 1e6 * share);
        self.busy_until = start + Duration::from_secs_f64(seconds);
        Some(self.busy_until - now)
    }
}
