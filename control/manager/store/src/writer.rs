//! Writes entries to the disk on a thread of its own, while the leader already replicates them.
//!
//! openraft sends entries to the other managers only once they are in the leader's own log. So a
//! leader reports them as written at once ([`Writer::enqueue`]), and all disks write at the same
//! time. Until an entry is on the leader's disk, too, it is not applied and so not acknowledged,
//! and no manager receives a commit index that includes it ([`Written`]). A leader that dies before
//! that never had the entry: it campaigns without it, and does not continue the term in which it
//! lost it (`Log::read_vote`).

use crate::{disk::Disk, environment::DiskThread, error::DiskError, types::Entry};
use parking_lot::{Mutex, MutexGuard};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::Instant};

/// Writes entries in the order they were queued, all that wait in one transaction. The queue is
/// bounded by its caller: `proposals` has few entries in progress and waits until they are applied.
pub(crate) struct Writer {
    disk: Arc<Disk>,
    thread: DiskThread,
    queue: Mutex<Queue>,
    progress: watch::Sender<Progress>,
}

#[derive(Default)]
struct Queue {
    waiting: Vec<Entry>,
    /// The thread is writing and will check the queue again.
    busy: bool,
}

#[derive(Default)]
struct Progress {
    /// Index of the first entry that is not on the disk.
    pending: Option<u64>,
    /// When the present write began.
    since: Option<Instant>,
    /// Why the last write failed. Nothing is written after that.
    failed: Option<Arc<DiskError>>,
}

impl Progress {
    fn begin(&mut self, pending: Option<u64>) {
        (self.pending, self.since) = (pending, pending.map(|_| Instant::now()));
    }

    fn contains(&self, index: u64) -> bool {
        self.pending.is_none_or(|pending| index < pending)
    }
}

impl Writer {
    pub(crate) fn new(disk: Arc<Disk>) -> Result<Arc<Writer>, DiskError> {
        let (thread, queue, progress) =
            (DiskThread::start()?, Mutex::default(), watch::Sender::default());
        Ok(Arc::new(Writer { disk, thread, queue, progress }))
    }

    /// Queues entries, which must follow the earlier ones.
    pub(crate) fn enqueue(self: &Arc<Writer>, entries: Vec<Entry>) -> Result<(), Arc<DiskError>> {
        if let Some(error) = &self.progress.borrow().failed {
            return Err(error.clone());
        }
        let Some(first) = entries.first().map(|entry| entry.log_id.index) else { return Ok(()) };
        let mut queue = self.queue();
        queue.waiting.extend(entries);
        if !queue.busy {
            queue.busy = true;
            self.progress.send_if_modified(|progress| {
                progress.begin(Some(first));
                false // no task waits for the beginning of a write
            });
            #[cfg(test)]
            if self.disk.latency.is_set() {
                let writer = self.clone();
                tokio::spawn(async move {
                    writer.disk.latency.wait().await;
                    writer.start_writing();
                });
                return Ok(());
            }
            self.start_writing();
        }
        Ok(())
    }

    fn start_writing(self: &Arc<Writer>) {
        let worker = self.clone();
        let writer = self.clone();
        self.thread.run(move || worker.write_queue(), move |error| writer.fail(error));
    }

    /// Writes until the queue is empty.
    fn write_queue(&self) -> Result<(), DiskError> {
        loop {
            let entries = {
                let mut queue = self.queue();
                let entries = std::mem::take(&mut queue.waiting);
                let first = entries.first().map(|entry| entry.log_id.index);
                queue.busy = first.is_some();
                // `enqueue` announced the first batch.
                self.progress.send_if_modified(|progress| {
                    let changed = progress.pending != first;
                    progress.begin(first);
                    changed
                });
                entries
            };
            if entries.is_empty() {
                return Ok(());
            }
            self.disk.append(&entries)?;
        }
    }

    fn fail(&self, error: DiskError) {
        self.progress.send_modify(|progress| progress.failed = Some(Arc::new(error)));
    }

    /// Observes the progress.
    pub(crate) fn written(&self) -> Written {
        Written(self.progress.subscribe())
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }
}

/// The progress of a [`Writer`].
#[derive(Clone)]
pub(crate) struct Written(watch::Receiver<Progress>);

impl Written {
    /// Whether the entry, and so every earlier one, is on the disk.
    pub(crate) fn contains(&self, index: u64) -> bool {
        self.0.borrow().contains(index)
    }

    /// Whether one write has taken longer than this.
    pub(crate) fn is_stalled(&self, longer_than: Duration) -> bool {
        self.0.borrow().since.is_some_and(|since| since.elapsed() > longer_than)
    }

    /// Waits until the entry, and so every earlier one, is on the disk.
    pub(crate) async fn wait_for(&self, index: u64) -> Result<(), Arc<DiskError>> {
        let mut progress = self.0.clone();
        let reached = progress.wait_for(|now| now.contains(index) || now.failed.is_some()).await;
        match reached {
            Ok(now) if now.contains(index) => Ok(()),
            Ok(now) => Err(now.failed.clone().unwrap_or_else(|| Arc::new(DiskError::Ending))),
            Err(_) => Err(Arc::new(DiskError::Ending)),
        }
    }

    /// Waits until the queue is empty.
    pub(crate) async fn wait_idle(&self) -> Result<(), Arc<DiskError>> {
        self.wait_for(u64::MAX).await
    }
}
