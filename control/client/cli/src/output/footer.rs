//! Lines at the bottom of a terminal that change in place. All other output appears above them.

use crate::terminal::{CLEAR_BELOW, CLEAR_LINE};
use parking_lot::Mutex;
use std::io::{self, Write};

/// While wrapping is off (DECAWM), a line takes one row however wide its characters are.
const WRAP_OFF: &str = "\x1b[?7l";
const WRAP_ON: &str = "\x1b[?7h";

static SHOWN: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Replaces the footer. The lines have no control characters, and are fewer than the window's rows.
pub(crate) fn show(lines: Vec<String>) {
    let mut shown = SHOWN.lock();
    if *shown != lines {
        draw(shown.len(), &lines);
        *shown = lines;
    }
}

/// Hides the footer while `print` writes whole lines.
pub(super) fn above<T>(print: impl FnOnce() -> T) -> T {
    let shown = SHOWN.lock();
    if shown.is_empty() {
        // A blocked pipe on one stream must not hold up the other.
        drop(shown);
        return print();
    }
    draw(shown.len(), &[]);
    let result = print();
    draw(0, &shown);
    result
}

fn draw(rows_before: usize, lines: &[String]) {
    if rows_before == 0 && lines.is_empty() {
        return;
    }
    let mut frame = format!("\r{WRAP_OFF}");
    if rows_before > 0 {
        frame.push_str(&format!("\x1b[{rows_before}A"));
    }
    for line in lines {
        frame.extend([line.as_str(), CLEAR_LINE, "\n"]);
    }
    frame.extend([CLEAR_BELOW, WRAP_ON]);
    let mut out = io::stdout().lock();
    // A closed terminal must not interrupt the work whose progress it showed.
    let _ = out.write_all(frame.as_bytes()).and_then(|()| out.flush());
}
