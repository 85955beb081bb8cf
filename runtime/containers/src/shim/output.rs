//! Transfers a container's output to its log and to attached clients: one thread per stream, and
//! one for a log driver that may be slow.

use parking_lot::Mutex;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use chrono::Utc;
use rustix::buffer::spare_capacity;
use rustix::io::{Errno, read};
use shoal_options::{LogConfig, LogDriver};

use super::LogSource;
use super::clients::Clients;
use super::journald::Journald;
use super::log::{Entry, Lines, Log};
use super::notes::note;
use super::queue::{Queue, Sink};
use super::{fluentd, gelf, syslog};
use crate::info::Stream;
use crate::wire::CHUNK;

/// Time limit for reading and delivering the remaining output after the container has ended. All
/// its processes have ended by then; only the pipes' content is left.
const DRAIN: Duration = Duration::from_secs(5);
/// Interval at which a terminal is read that no process has open.
const REOPEN: Duration = Duration::from_millis(100);
/// Maximum size in bytes of entries that are queued for a journal or a log server, if the log
/// options give none.
/// Further entries are dropped and counted, so a slow server never blocks the container.
const BUFFER: u64 = 1 << 20;

/// The destinations of a container's output: opened, but without threads yet.
pub(super) struct Sinks {
    file: Option<Log>,
    /// Maximum number of bytes queued for the file; `None`: the container blocks until its output
    /// is written.
    buffer: Option<u64>,
    /// The journal or log server, and the maximum number of bytes queued for it.
    remote: Option<(Box<dyn Sink>, u64)>,
}

impl Sinks {
    /// Opens the destinations. Starts no thread.
    pub(super) fn open(path: &Path, log: &LogConfig, source: &LogSource) -> io::Result<Self> {
        let remote: Option<Box<dyn Sink>> = if log.driver == LogDriver::Journald {
            Some(Box::new(Journald::open(source)?))
        } else if let Some(server) = &log.syslog {
            Some(Box::new(syslog::Sender::open(server, &source.tag)?))
        } else if let Some(server) = &log.gelf {
            Some(Box::new(gelf::Sender::new(server, source)))
        } else if let Some(server) = &log.fluentd {
            Some(Box::new(fluentd::Sender::open(server, source)?))
        } else {
            None
        };
        let mut attributes = source.attributes.clone();
        if log.driver == LogDriver::JsonFile && !source.tag.is_empty() {
            attributes.insert("tag".to_owned(), source.tag.clone());
        }
        let file = log.kept.then(|| Log::open(path, log, attributes)).transpose()?;
        let buffer = log.buffer.filter(|_| remote.is_none());
        let remote = remote.map(|sink| (sink, log.buffer.unwrap_or(BUFFER)));
        Ok(Self { file, buffer, remote })
    }
}

impl Sink for Log {
    fn send(&mut self, entry: &Entry) -> io::Result<()> {
        self.write(entry)
    }
}

/// The destinations of a container's output, with running threads.
struct Targets {
    /// A log file that is written directly; the container blocks meanwhile.
    file: Option<Mutex<Log>>,
    queues: Vec<Queue>,
}

impl Targets {
    fn start(sinks: Sinks) -> io::Result<Self> {
        let mut queues = Vec::new();
        if let Some((remote, bytes)) = sinks.remote {
            queues.push(Queue::start(bytes, remote)?);
        }
        let mut file = None;
        match (sinks.file, sinks.buffer) {
            (Some(log), Some(bytes)) => queues.push(Queue::start(bytes, Box::new(log))?),
            (Some(log), None) => file = Some(Mutex::new(log)),
            (None, _) => {}
        }
        Ok(Self { file, queues })
    }

    fn write(&self, stream: Stream, line: &[u8]) {
        let entry = Entry { stream, line: line.to_vec(), time: Utc::now() };
        if let Some(file) = &self.file
            && let Err(e) = file.lock().write(&entry)
        {
            // If the disk is full, log lines are lost. The container must not block on a full pipe.
            note("lost a log entry", e);
        }
        for queue in &self.queues {
            queue.push(entry.clone());
        }
    }
}

/// The threads that read the streams. Each drops its sender when its stream has ended.
pub(super) struct Outputs {
    /// Nothing is sent on it.
    done: Receiver<()>,
    targets: Arc<Targets>,
    clients: Arc<Clients>,
}

impl Outputs {
    pub(super) fn start(
        sinks: Sinks,
        clients: Arc<Clients>,
        streams: Vec<(Stream, OwnedFd)>,
    ) -> io::Result<Self> {
        let (sender, done) = std::sync::mpsc::channel();
        let targets = Arc::new(Targets::start(sinks)?);
        for (stream, fd) in streams {
            let (targets, sender) = (Arc::clone(&targets), sender.clone());
            let clients = Arc::clone(&clients);
            thread::Builder::new().name("output".to_owned()).spawn(move || {
                clients.wait_for_awaited();
                carry(fd, stream, &targets, &clients);
                drop(sender);
            })?;
        }
        Ok(Self { done, targets, clients })
    }

    /// Waits until all output is logged, with a time limit. Clients that read slowly do not delay
    /// this.
    pub(super) fn finish(self) {
        self.clients.wait_for_awaited();
        self.clients.end();
        let until = Instant::now() + DRAIN;
        // The threads send no message. `recv_timeout` returns when all senders are dropped, or
        // after the time limit.
        if self.done.recv_timeout(DRAIN) == Err(RecvTimeoutError::Timeout) {
            note(
                "the output has not ended with the container",
                "the remaining output is not logged",
            );
        }
        for queue in &self.targets.queues {
            queue.finish(until);
        }
    }
}

fn carry(from: OwnedFd, stream: Stream, targets: &Targets, clients: &Clients) {
    let mut lines = Lines::default();
    // Not filled with zeros: a stream without output then uses none of this memory.
    let mut chunk: Vec<u8> = Vec::with_capacity(CHUNK);
    let write = |line: &[u8]| targets.write(stream, line);
    let mut ended = false;
    loop {
        chunk.clear();
        match read(&from, spare_capacity(&mut chunk)) {
            Ok(n) if n > 0 => {
                lines.push(&chunk, write);
                clients.send(stream, &chunk);
            }
            Err(Errno::INTR) => {}
            // No process has the terminal open. Another one may open it later: systemd opens it for
            // each message. After the container's end, what was written last is still read.
            Err(Errno::IO) if !ended => ended = clients.wait_for_end(REOPEN),
            // A pipe is closed.
            _ => break,
        }
    }
    lines.finish(write);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_much_waits_for_a_syslog_server_as_the_log_options_allow() {
        let bytes = |options: &[(&str, &str)]| {
            let options = options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
            let log = LogConfig::parse("syslog", options.collect()).unwrap();
            let dir = tempfile::tempdir().unwrap();
            let sinks = Sinks::open(&dir.path().join("log"), &log, &LogSource::default()).unwrap();
            assert_eq!(sinks.buffer, None, "the local copy is written directly");
            sinks.remote.unwrap().1
        };
        assert_eq!(bytes(&[]), BUFFER);
        assert_eq!(bytes(&[("mode", "non-blocking"), ("max-buffer-size", "4m")]), 4 << 20);
    }
}
