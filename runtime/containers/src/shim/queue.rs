//! A queue for slow log destinations. A thread delivers the entries, so that the container does not
//! block.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use shoal_common::Backoff;

use super::log::Entry;
use super::notes::note;

/// Delay before a failed delivery is repeated: initial and maximum value.
const PAUSE: Duration = Duration::from_millis(50);
const LONG_PAUSE: Duration = Duration::from_secs(3);

/// A destination of log entries.
pub(super) trait Sink: Send {
    /// Delivers one entry. A failed entry is sent again.
    fn send(&mut self, entry: &Entry) -> io::Result<()>;
}

/// A queue of limited size. When it is full, new entries are dropped.
pub(super) struct Queue {
    shared: Arc<Shared>,
    capacity: u64,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Entry>,
    bytes: u64,
    /// Whether the thread is delivering an entry.
    busy: bool,
}

impl Queue {
    /// Starts the thread, which runs until this process ends.
    pub(super) fn start(capacity: u64, sink: Box<dyn Sink>) -> io::Result<Queue> {
        let shared = Arc::new(Shared::default());
        let own = Arc::clone(&shared);
        thread::Builder::new().name("log".to_owned()).spawn(move || deliver(&own, sink))?;
        Ok(Queue { shared, capacity })
    }

    pub(super) fn push(&self, entry: Entry) {
        let mut state = self.shared.state.lock();
        let bytes = entry.line.len() as u64;
        if state.bytes + bytes > self.capacity && !state.waiting.is_empty() {
            drop(state);
            return note("dropped a log entry", "the buffer is full");
        }
        state.bytes += bytes;
        state.waiting.push_back(entry);
        self.shared.changed.notify_all();
    }

    /// Waits until all entries are delivered, at most until the given time.
    pub(super) fn finish(&self, until: Instant) {
        let mut state = self.shared.state.lock();
        while state.busy || !state.waiting.is_empty() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                let left = state.waiting.len() + 1;
                return note("log", format!("{left} entries could not be delivered"));
            }
            self.shared.changed.wait_for(&mut state, left);
        }
    }
}

fn deliver(shared: &Shared, mut sink: Box<dyn Sink>) {
    loop {
        let mut state = shared.state.lock();
        let entry = loop {
            if let Some(entry) = state.waiting.pop_front() {
                state.bytes -= entry.line.len() as u64;
                state.busy = true;
                break entry;
            }
            shared.changed.wait(&mut state);
        };
        drop(state);
        let mut backoff = Backoff::new(PAUSE, LONG_PAUSE);
        while let Err(e) = sink.send(&entry) {
            if e.raw_os_error() == Some(libc::EMSGSIZE) {
                // It never fits into a datagram, and must not stop the entries after it.
                note("dropped a log entry", e);
                break;
            }
            note("cannot deliver a log entry; trying again", e);
            thread::sleep(backoff.advance());
        }
        shared.state.lock().busy = false;
        shared.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::Stream;
    use chrono::DateTime;
    use shoal_test_support::PATIENCE;

    struct Gate {
        open: Arc<Mutex<bool>>,
        got: Arc<Mutex<Vec<u8>>>,
    }

    impl Sink for Gate {
        fn send(&mut self, entry: &Entry) -> io::Result<()> {
            if !*self.open.lock() {
                return Err(io::Error::other("unreachable"));
            }
            self.got.lock().extend(&entry.line);
            Ok(())
        }
    }

    fn entry(text: &str) -> Entry {
        let line = text.as_bytes().to_vec();
        Entry { stream: Stream::Stdout, line, time: DateTime::UNIX_EPOCH }
    }

    #[test]
    fn an_unreachable_server_gets_the_buffered_entries_and_delays_no_container() {
        let (open, got) = (Arc::default(), Arc::default());
        let gate = Gate { open: Arc::clone(&open), got: Arc::clone(&got) };
        let queue = Queue::start(4, Box::new(gate)).unwrap();
        queue.push(entry("a"));
        while !queue.shared.state.lock().busy {
            thread::yield_now();
        }
        // The gate stays closed, so a push that waited for the server would never return.
        ["bb", "cc", "dd"].iter().for_each(|text| queue.push(entry(text)));
        queue.finish(Instant::now() + Duration::from_millis(5));
        assert!(got.lock().is_empty());
        *open.lock() = true;
        queue.finish(Instant::now() + PATIENCE);
        assert_eq!(*got.lock(), b"abbcc");
    }

    struct Datagrams(Arc<Mutex<Vec<u8>>>);

    impl Sink for Datagrams {
        fn send(&mut self, entry: &Entry) -> io::Result<()> {
            if entry.line.len() > 1 {
                return Err(io::Error::from_raw_os_error(libc::EMSGSIZE));
            }
            self.0.lock().extend(&entry.line);
            Ok(())
        }
    }

    #[test]
    fn an_entry_that_is_too_long_for_its_server_does_not_stop_the_others() {
        let got: Arc<Mutex<Vec<u8>>> = Arc::default();
        let queue = Queue::start(100, Box::new(Datagrams(Arc::clone(&got)))).unwrap();
        ["too long", "b"].iter().for_each(|text| queue.push(entry(text)));
        queue.finish(Instant::now() + PATIENCE);
        assert_eq!(got.lock().as_slice(), b"b");
    }
}
