//! Measures a transfer's rate, and estimates its remaining time.
use crate::{DECIMAL_UNITS, durations, scaled_size};
use serde::{Deserialize, Serialize};
use std::{
    collections::VecDeque,
    fmt,
    time::{Duration, Instant},
};

/// The rate is averaged over this window, so that it follows changes in the load of a line.
const RATE_WINDOW: Duration = Duration::from_secs(10);
/// Data arrives in steps, so a shorter time gives no rate.
const MIN_RATE_TIME: Duration = Duration::from_secs(2);
/// Shortest time between two readings that are kept, which bounds their number.
const READING_INTERVAL: Duration = Duration::from_millis(100);

/// How far a transfer is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Amount {
    /// Bytes so far.
    pub done: u64,
    /// Bytes in all; 0 if unknown. It may be an estimate.
    pub total: u64,
}

/// How far and how fast a transfer is. It displays as `40MB so far of 100MB, 4MB/s, 15 seconds left`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Transferred {
    /// Bytes so far.
    pub done: u64,
    /// Bytes in all; 0 if unknown.
    pub total: u64,
    /// The recent rate. `None` at first, and while nothing arrives.
    pub bytes_per_second: Option<u64>,
}

/// Turns the amounts of one transfer into its rate.
#[derive(Debug, Default)]
pub struct Meter {
    amount: Amount,
    /// Oldest first.
    readings: VecDeque<Reading>,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    at: Instant,
    done: u64,
}

impl Meter {
    /// Notes how far the transfer is.
    pub fn record(&mut self, amount: Amount, now: Instant) {
        // Another pass starts from zero.
        if amount.done < self.amount.done {
            self.readings.clear();
        }
        self.amount = amount;
        if self.readings.back().is_none_or(|last| now - last.at >= READING_INTERVAL) {
            self.readings.retain(|old| now - old.at <= RATE_WINDOW);
            self.readings.push_back(Reading { at: now, done: amount.done });
        }
    }

    /// The last amount, with the rate up to `now`.
    pub fn read(&self, now: Instant) -> Transferred {
        let Amount { done, total } = self.amount;
        // An estimate may have been too low.
        let total = if total == 0 { 0 } else { total.max(done) };
        Transferred { done, total, bytes_per_second: self.rate(now) }
    }

    fn rate(&self, now: Instant) -> Option<u64> {
        let first = self.readings.iter().find(|reading| now - reading.at <= RATE_WINDOW)?;
        let time = now - first.at;
        if time < MIN_RATE_TIME {
            return None;
        }
        let rate = ((self.amount.done - first.done) as f64 / time.as_secs_f64()) as u64;
        (rate > 0).then_some(rate)
    }
}

impl Transferred {
    /// The rate and the remaining time, as in `4MB/s, 15 seconds left`. `None` without a rate.
    pub fn pace(&self) -> Option<String> {
        let rate = self.bytes_per_second?;
        let mut text = format!("{}/s", size(rate));
        if self.total > self.done {
            let left = Duration::from_secs((self.total - self.done).checked_div(rate)?);
            text += &format!(", {} left", durations::words(left).to_lowercase());
        }
        Some(text)
    }
}

impl fmt::Display for Transferred {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} so far", size(self.done))?;
        if self.total > 0 {
            write!(f, " of {}", size(self.total))?;
        }
        match self.pace() {
            Some(pace) => write!(f, ", {pace}"),
            None => Ok(()),
        }
    }
}

fn size(bytes: u64) -> String {
    scaled_size(bytes.cast_signed(), 1000.0, DECIMAL_UNITS, 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_follows_the_recent_readings_of_one_pass() {
        let began = Instant::now();
        let mut meter = Meter::default();
        let mut after = |seconds, megabytes: u64| {
            let now = began + Duration::from_secs(seconds);
            meter.record(Amount { done: megabytes * 1_000_000, total: 100_000_000 }, now);
            meter.read(now).to_string()
        };
        assert_eq!(after(0, 0), "0B so far of 100MB");
        assert_eq!(after(10, 40), "40MB so far of 100MB, 4MB/s, 15 seconds left");
        assert_eq!(after(20, 50), "50MB so far of 100MB, 1MB/s, 50 seconds left");
        assert_eq!(after(30, 50), "50MB so far of 100MB");
        assert_eq!(after(31, 2), "2MB so far of 100MB");
    }

    #[test]
    fn a_silent_transfer_loses_its_rate() {
        let began = Instant::now();
        let mut meter = Meter::default();
        meter.record(Amount { done: 0, total: 0 }, began);
        meter.record(Amount { done: 8_000, total: 0 }, began + MIN_RATE_TIME);
        assert_eq!(meter.read(began + MIN_RATE_TIME).to_string(), "8kB so far, 4kB/s");
        assert_eq!(meter.read(began + 2 * RATE_WINDOW).to_string(), "8kB so far");
    }
}
