//! Keeps the end of the daemon's log in memory, because a pipe or terminal cannot be read back.
use parking_lot::Mutex;
use std::io::{self, Write};

/// Above this size, the older half is dropped.
const MAX_BYTES: usize = 256 << 10;

static RECENT: Mutex<Vec<u8>> = Mutex::new(Vec::new());

pub(super) struct RecordedStderr;

impl Write for RecordedStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        append(&mut RECENT.lock(), line, MAX_BYTES);
        io::stderr().write_all(line)?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// This process's last log lines, without colors. Empty if it logs to its own file.
pub fn recent_lines() -> String {
    let bytes = RECENT.lock().clone();
    without_colors(&String::from_utf8_lossy(&bytes))
}

fn append(log: &mut Vec<u8>, line: &[u8], max_bytes: usize) {
    log.extend_from_slice(line);
    if log.len() > max_bytes {
        let newer = &log[log.len() - max_bytes / 2..];
        *log = newer.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default().to_vec();
    }
}

fn without_colors(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    plain.extend(parts.map(|part| part.split_once('m').map_or(part, |(_, rest)| rest)));
    plain
}

#[cfg(test)]
mod tests {
    use super::{append, without_colors};

    #[test]
    fn a_full_buffer_keeps_its_newest_whole_lines() {
        let mut log = Vec::new();
        for line in ["first\n", "second\n", "third\n"] {
            append(&mut log, line.as_bytes(), 18);
        }
        assert_eq!(log, b"third\n");
    }

    #[test]
    fn colors_are_removed() {
        assert_eq!(without_colors("time \x1b[34mDEBUG\x1b[0m message"), "time DEBUG message");
    }
}
