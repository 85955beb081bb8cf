//! Shows how far a transfer is, its rate and its remaining time.
use crate::{demux::Origin, error::CliResult, output::put, text::size};
use shoal_common::durations;
use std::{
    collections::VecDeque,
    io::{IsTerminal, stdout},
    time::{Duration, Instant},
};

/// Characters of the progress bar.
const BAR: usize = 30;
/// The rate is averaged over this window, so that it follows changes in the load of a line.
const RATE_WINDOW: Duration = Duration::from_secs(10);
/// Nodes report their progress in steps, so a shorter time gives no rate.
const MIN_RATE_TIME: Duration = Duration::from_secs(2);
/// Time between two lines, if the output is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
struct Reading {
    at: Instant,
    done: u64,
}

pub(super) struct TransferProgress {
    /// Oldest first.
    readings: VecDeque<Reading>,
    printed: Instant,
}

impl TransferProgress {
    pub(super) fn new() -> TransferProgress {
        TransferProgress { readings: VecDeque::new(), printed: Instant::now() }
    }

    /// Replaces a terminal's last line. Other output gets a new line now and then. A `total` of 0 is
    /// unknown.
    pub(super) fn show(&mut self, done: u64, total: u64) -> CliResult<()> {
        let text = self.describe(Reading { at: Instant::now(), done }, total);
        if done == 0 && total == 0 {
            return TransferProgress::clear();
        }
        if stdout().is_terminal() {
            return replace_line(&format!("{}{text}", bar(done, total)));
        }
        if self.printed.elapsed() > LINE_INTERVAL {
            self.printed = Instant::now();
            println!("{text}");
        }
        Ok(())
    }

    /// Empties a terminal's last line.
    pub(super) fn clear() -> CliResult<()> {
        if stdout().is_terminal() { replace_line("") } else { Ok(()) }
    }

    fn describe(&mut self, reading: Reading, total: u64) -> String {
        let mut text = format!("{} so far", size(reading.done as i64));
        if total > 0 {
            text += &format!(" of {}", size(total as i64));
        }
        let Some(rate) = self.rate(reading).filter(|rate| *rate >= 1.0) else { return text };
        text += &format!(", {}/s", size(rate as i64));
        if total > reading.done {
            let left = Duration::from_secs(((total - reading.done) as f64 / rate) as u64);
            text += &format!(", {} left", durations::words(left).to_lowercase());
        }
        text
    }

    /// Adds a reading, and returns bytes per second.
    fn rate(&mut self, reading: Reading) -> Option<f64> {
        // Another pass starts from zero.
        if self.readings.back().is_some_and(|last| last.done > reading.done) {
            self.readings.clear();
        }
        self.readings.retain(|old| reading.at - old.at <= RATE_WINDOW);
        self.readings.push_back(reading);
        let first = self.readings.front()?;
        let time = reading.at - first.at;
        (time >= MIN_RATE_TIME).then(|| (reading.done - first.done) as f64 / time.as_secs_f64())
    }
}

fn bar(done: u64, total: u64) -> String {
    if total == 0 {
        return String::new();
    }
    let filled = "=".repeat(((done as f64 / total as f64).min(1.0) * BAR as f64) as usize);
    format!("[{filled:BAR$}] ")
}

/// The line must not wrap, or the next one would not replace it.
fn replace_line(line: &str) -> CliResult<()> {
    put(Origin::Out, format!("\r\x1b[K\x1b[?7l{line}\x1b[?7h").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_follows_the_recent_readings_of_one_pass() {
        let began = Instant::now();
        let mut progress = TransferProgress::new();
        let mut after = |seconds, megabytes: u64| {
            let at = began + Duration::from_secs(seconds);
            progress.describe(Reading { at, done: megabytes * 1_000_000 }, 100_000_000)
        };
        assert_eq!(after(0, 0), "0B so far of 100MB");
        assert_eq!(after(10, 40), "40MB so far of 100MB, 4MB/s, 15 seconds left");
        assert_eq!(after(20, 50), "50MB so far of 100MB, 1MB/s, 50 seconds left");
        assert_eq!(after(30, 50), "50MB so far of 100MB");
        assert_eq!(after(31, 2), "2MB so far of 100MB");
    }
}
