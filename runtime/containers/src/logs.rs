//! Reads a container's log from its json-file and the rotated files before it.
//!
//! Each reader has one task. It reads batches on tokio's blocking threads and occupies none while
//! it waits. Readers take turns (`turns.rs`). The task ends when the stream is dropped, or where the
//! log ends for its reader (`end.rs`).

mod end;
mod kept;
mod turns;

use shoal_common::{Backoff, spawn};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use chrono::{DateTime, Utc};
use futures_util::stream;
use serde::Deserialize;
use tokio::sync::{mpsc, watch};

use crate::error::{IoContext, RuntimeError};
use crate::info::Stream;
use crate::lifecycle::Lifecycle;
use crate::logfile::LogFile;
use crate::runtime::{Runtime, Shared, blocking};
use end::End;
pub use kept::{EndedLog, KeptLogs};
pub(crate) use turns::Turns;

/// Maximum number of entries that are read at once, and that are queued for a slow reader.
const BATCH: usize = 256;
/// Maximum length of one line in the file, in bytes: 16 KiB of text, each byte escaped (`\u0000`),
/// plus labels and environment variables.
const MAX_LINE: u64 = 1 << 20;
/// Delay before a following reader checks for new entries: initial and maximum value.
const PAUSE: Duration = Duration::from_millis(10);
const LONG_PAUSE: Duration = Duration::from_millis(160);

/// Selects log entries.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// Include standard output.
    pub stdout: bool,
    /// Include standard error.
    pub stderr: bool,
    /// Only entries from this time on.
    pub since: Option<DateTime<Utc>>,
    /// Only entries up to this time.
    pub until: Option<DateTime<Utc>>,
    /// Only the last entries, counted when reading starts.
    pub tail: Option<usize>,
    /// Continue until the container's present run ends.
    pub follow: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { stdout: true, stderr: true, since: None, until: None, tail: None, follow: false }
    }
}

/// One entry of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// When the shim read it from the container.
    pub time: DateTime<Utc>,
    /// The stream it was written to.
    pub stream: Stream,
    /// The text with its newline. Without a newline, it is part of a line longer than 16 KiB, or
    /// the last line.
    pub line: Bytes,
    /// Labels, environment variables and the tag that the log options add to each entry.
    pub attributes: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Raw {
    log: String,
    stream: Stream,
    #[serde(default)]
    attrs: BTreeMap<String, String>,
    time: DateTime<Utc>,
}

impl Runtime {
    /// Reads a container's log. An error if the container's log driver keeps no local log.
    pub fn logs(
        &self,
        reference: &str,
        options: LogOptions,
    ) -> Result<
        impl futures_util::Stream<Item = Result<LogEntry, RuntimeError>> + use<>,
        RuntimeError,
    > {
        let container = self.shared.find(reference)?;
        if !container.stored().spec.log.kept {
            return Err(RuntimeError::LogNotKept);
        }
        let (path, life) = (container.dirs.log(container.id()), container.life.subscribe());
        Ok(entries(path, life, options, &self.shared))
    }
}

fn entries(
    path: PathBuf,
    life: watch::Receiver<Lifecycle>,
    options: LogOptions,
    shared: &Shared,
) -> impl futures_util::Stream<Item = Result<LogEntry, RuntimeError>> + use<> {
    let end = End::new(&life.borrow(), options.follow);
    let (sender, receiver) = mpsc::channel(BATCH);
    spawn(read(path, life, options, end, shared.log_turns.clone(), sender));
    stream::unfold(receiver, async |mut receiver| {
        receiver.recv().await.map(|entry| (entry, receiver))
    })
}

async fn read(
    path: PathBuf,
    mut life: watch::Receiver<Lifecycle>,
    options: LogOptions,
    mut end: End,
    turns: Turns,
    to: mpsc::Sender<Result<LogEntry, RuntimeError>>,
) {
    let tail = options.tail;
    let mut reader = match blocking(move || Reader::open(path, tail)).await {
        Ok(reader) => reader,
        Err(e) => return drop(to.send(Err(e)).await),
    };
    let mut backoff = Backoff::new(PAUSE, LONG_PAUSE);
    loop {
        // Checked before reading, so that everything written before the end is read.
        let ended = end.is_known(&life.borrow_and_update());
        let batch = turns.run(move || {
            let batch = reader.batch()?;
            Ok((reader, batch))
        });
        let batch = match batch.await {
            Ok((back, batch)) => {
                reader = back;
                batch
            }
            Err(e) => return drop(to.send(Err(e)).await),
        };
        // The run may have ended while the reader waited for its turn, and another one begun.
        end.is_known(&life.borrow());
        let empty = batch.is_empty();
        for entry in batch {
            if end.is_before(entry.time) || options.until.is_some_and(|until| entry.time > until) {
                return;
            }
            let wanted = match entry.stream {
                Stream::Stdout => options.stdout,
                Stream::Stderr => options.stderr,
            };
            let wanted = wanted && options.since.is_none_or(|since| entry.time >= since);
            if wanted && to.send(Ok(entry)).await.is_err() {
                return;
            }
        }
        if !empty {
            backoff.reset();
            continue;
        }
        if ended || options.until.is_some_and(|until| Utc::now() > until) {
            return;
        }
        tokio::select! {
            () = to.closed() => return,
            // The end is noticed before another run can write something.
            _ = life.changed() => {}
            () = tokio::time::sleep(backoff.delay()) => {
                backoff.advance();
            }
        }
    }
}

/// A position in a log, including its rotated files.
struct Reader {
    path: PathBuf,
    file: Option<LogFile>,
    /// The file after the current one, once that has been rotated.
    next: Option<LogFile>,
    /// The start of a line whose end was not written yet.
    partial: Vec<u8>,
}

impl Reader {
    fn open(path: PathBuf, tail: Option<usize>) -> Result<Self, RuntimeError> {
        let file = match tail {
            Some(wanted) => LogFile::last_lines(&path, wanted),
            None => LogFile::oldest(&path),
        };
        let file = file.at("read", &path)?;
        Ok(Self { path, file, next: None, partial: Vec::new() })
    }

    /// Reads the available entries, up to a limit. Empty at the end of the log.
    fn batch(&mut self) -> Result<Vec<LogEntry>, RuntimeError> {
        let mut entries = Vec::new();
        while entries.len() < BATCH {
            let Some(file) = &mut self.file else {
                self.file = LogFile::oldest(&self.path).at("read", &self.path)?;
                if self.file.is_none() {
                    // Nothing was logged yet.
                    break;
                }
                continue;
            };
            let room = MAX_LINE.saturating_sub(self.partial.len() as u64);
            let read = file.read_until(b'\n', room, &mut self.partial);
            if read.at("read", &self.path)? == 0 && room > 0 {
                if file.rewind_truncated().at("read", &self.path)? {
                    self.partial.clear();
                    continue;
                }
                if let Some(next) = self.next.take() {
                    self.file = Some(next);
                    self.partial.clear();
                    continue;
                }
                self.next = file.next(&self.path).at("read", &self.path)?;
                if self.next.is_none() {
                    break;
                }
                // Reads the file once more: entries may have been written just before the rotation.
                continue;
            }
            let complete = self.partial.ends_with(b"\n");
            if !complete && (self.partial.len() as u64) < MAX_LINE {
                // The rest of the line will follow, unless the file ended in the middle of it.
                if self.next.is_some() {
                    continue;
                }
                break;
            }
            match serde_json::from_slice::<Raw>(&self.partial) {
                Ok(raw) => entries.push(LogEntry {
                    time: raw.time,
                    stream: raw.stream,
                    line: raw.log.into_bytes().into(),
                    attributes: raw.attrs,
                }),
                // A crash interrupted a write. Only this line is lost.
                Err(e) => {
                    tracing::warn!(
                        log = %self.path.display(), error = %e,
                        "skipping a damaged line of a container's log"
                    );
                }
            }
            self.partial.clear();
        }
        Ok(entries)
    }
}

#[cfg(test)]
mod tests;
