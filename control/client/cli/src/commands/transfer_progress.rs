//! Shows how far a transfer is, its rate and its remaining time.
use crate::{demux::Origin, error::CliResult, output::put};
use shoal_common::transfers::{Amount, Meter};
use std::{
    io::{IsTerminal, stdout},
    time::{Duration, Instant},
};

/// Characters of the progress bar.
const BAR: usize = 30;
/// Time between two lines, if the output is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct TransferProgress {
    meter: Meter,
    printed: Instant,
}

impl TransferProgress {
    pub(super) fn new() -> TransferProgress {
        TransferProgress { meter: Meter::default(), printed: Instant::now() }
    }

    /// Replaces a terminal's last line. Other output gets a new line now and then. A `total` of 0 is
    /// unknown.
    pub(super) fn show(&mut self, done: u64, total: u64) -> CliResult<()> {
        let now = Instant::now();
        self.meter.record(Amount { done, total }, now);
        let text = self.meter.read(now);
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
