//! What the store uses of its environment besides the network: the time of day, random numbers, and
//! threads that wait for the disk.
//!
//! The tests on a simulated network (`tests/raft`) compile this crate's source with `simulated.rs`
//! in place of this file. There the simulation provides all of this and observes what is applied.

use crate::{
    disk::Disk,
    error::DiskError,
    types::{Entry, LogId, Vote},
};
use rand::RngExt as _;
use redb::backends::FileBackend;
use shoal_common::spawn_blocking;
use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::{Weak, mpsc},
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::oneshot,
    task::block_in_place,
};

/// Nice value of a background thread: it gets about a tenth of the CPU time when other threads are
/// busy.
const BACKGROUND_NICE: i32 = 10;

/// Time since 1970.
pub(crate) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// A random number from 0 to 1.
pub(crate) fn random() -> f64 {
    rand::rng().random()
}

/// Returns the file that the store uses; the simulation wraps it.
pub(crate) fn file(_dir: &Path, file: FileBackend) -> FileBackend {
    file
}

/// Called before an entry is applied.
#[inline(always)]
pub(crate) fn applying(_: &Disk, _: &Entry) {}

/// Called when a snapshot up to an entry has replaced the state.
#[inline(always)]
pub(crate) fn installed(_: &Disk, _: Option<LogId>) {}

/// The store confirms its vote, and that it has the entries up to the last one of a call.
#[inline(always)]
pub(crate) fn confirmed(_: &Weak<Disk>, _: Vote, _: Option<LogId>) {}

/// The entries from this one on are about to be discarded, for the leader that has this vote.
#[inline(always)]
pub(crate) fn truncating(_: &Disk, _: LogId, _: Option<Vote>) {}

/// A store starts with what is on its disk.
#[inline(always)]
pub(crate) fn opened(_: &Disk) {}

/// Runs blocking work outside the runtime's worker threads.
pub(crate) async fn blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, DiskError> {
    match spawn_blocking(work).await {
        Ok(result) => Ok(result),
        Err(error) if error.is_panic() => Err(panicked(&*error.into_panic())),
        Err(_) => Err(DiskError::Ending),
    }
}

/// Runs long work that no caller waits for, on a thread of its own with low priority.
pub(crate) async fn background<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, DiskError> {
    if clock_may_be_paused() {
        return blocking(work).await;
    }
    let (done, result) = oneshot::channel();
    let thread = thread::Builder::new().name("background".to_owned()).spawn(move || {
        // On Linux the priority belongs to the thread. Without the permission the work runs all the
        // same.
        if let Err(error) = rustix::process::setpriority_process(None, BACKGROUND_NICE) {
            tracing::debug!(%error, "cannot lower a thread's priority");
        }
        let _ = done.send(catch_unwind(AssertUnwindSafe(work)));
    });
    thread.map_err(DiskError::Thread)?;
    match result.await {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(panic)) => Err(panicked(&*panic)),
        Err(_) => Err(DiskError::Ending),
    }
}

/// A thread for disk operations, which it runs one after another. It ends when this is dropped and
/// the queue is empty. The queue holds one piece of work at most: the log's writer adds one only
/// after the one before has finished.
pub(crate) struct DiskThread(mpsc::Sender<Box<dyn FnOnce() + Send>>);

impl DiskThread {
    pub(crate) fn start() -> Result<DiskThread, DiskError> {
        let (sender, receiver) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
        let thread = thread::Builder::new().name("raft-log".to_owned());
        let started = thread.spawn(move || receiver.into_iter().for_each(|work| work()));
        started.map_err(DiskError::Thread)?;
        Ok(DiskThread(sender))
    }

    /// Queues work. `failed` is called if it fails or panics.
    pub(crate) fn run(
        &self,
        work: impl FnOnce() -> Result<(), DiskError> + Send + 'static,
        failed: impl FnOnce(DiskError) + Send + 'static,
    ) {
        let work = move || match catch_unwind(AssertUnwindSafe(work)) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => failed(error),
            Err(panic) => failed(panicked(&*panic)),
        };
        if clock_may_be_paused() {
            drop(spawn_blocking(work));
            return;
        }
        // The thread lives as long as this value: panics in work are caught.
        let _ = self.0.send(Box::new(work));
    }
}

/// Blocks the present thread of the runtime for a lock that is rarely held for long. In a runtime
/// with several threads the others take over its tasks.
pub(crate) fn wait_in_place<R>(wait: impl FnOnce() -> R) -> R {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(wait),
        _ => wait(),
    }
}

/// True in this crate's single-threaded tests. A paused clock waits only for tokio's own blocking
/// threads, so it would run ahead of work on any other thread.
fn clock_may_be_paused() -> bool {
    cfg!(test)
        && Handle::try_current()
            .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::CurrentThread)
}

/// redb panics on damaged pages. The store must then stop with a reason.
fn panicked(panic: &(dyn Any + Send)) -> DiskError {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("?");
    DiskError::Panic(text.to_owned())
}
