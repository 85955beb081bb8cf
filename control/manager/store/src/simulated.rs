//! Replaces `environment.rs` where a simulation runs the store (`tests/raft`). Everything happens
//! on one thread; the simulation provides time, random numbers and disks. Not part of the product.

use crate::{
    disk::Disk,
    error::DiskError,
    types::{Entry, LogId, Vote},
};
use openraft::EntryPayload;
use redb::{BackendError, StorageBackend, backends::FileBackend};
use std::{cell::RefCell, path::Path, rc::Rc, sync::Weak, time::Duration};

/// An entry's origin and content.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Content {
    /// Term of the leader that created it.
    pub term: u64,
    /// Node id of that leader.
    pub leader: String,
    /// CRC-32 of its content.
    pub digest: u32,
}

/// The vote and the last entry of a store. The greater one is the newer one.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Persisted {
    /// Term, and the node id of the candidate that has the vote.
    pub vote: Option<(u64, String)>,
    /// Term and node id of the leader that created the last entry, and its index.
    pub last: Option<(u64, String, u64)>,
}

impl Persisted {
    fn new(vote: Option<Vote>, last: Option<LogId>) -> Persisted {
        let vote = vote.map(|vote| (vote.leader_id.term, vote.leader_id.node_id.into()));
        let by = |id: LogId| (id.leader_id.term, id.leader_id.node_id.into(), id.index);
        Persisted { vote, last: last.map(by) }
    }
}

/// The simulation, as its stores use it.
pub trait World {
    /// Time since 1970.
    fn now(&self) -> Duration;
    /// A random number from 0 to 1.
    fn random(&self) -> f64;
    /// Duration of the next disk operation of the present host.
    fn disk_takes(&self) -> Duration;
    /// Wraps a file of the store in `dir`: first the database, then the write-ahead log.
    fn file(&self, dir: &Path, file: FileBackend) -> Box<dyn StorageBackend>;
    /// The store with the database `path` is about to apply an entry.
    fn applying(&self, path: &Path, index: u64, content: Content);
    /// The store with the database `path` has installed a snapshot up to the entry at `index`.
    fn installed(&self, path: &Path, index: u64);
    /// The store has confirmed to another manager that this is on its disk.
    fn confirmed(&self, path: &Path, persisted: Persisted);
    /// The store discards the entries from the last of these on, for the leader that has its vote.
    fn truncating(&self, path: &Path, persisted: Persisted);
    /// The store starts, with this on its disk.
    fn opened(&self, path: &Path, persisted: Persisted);
    /// Whether this bug is switched on.
    fn has(&self, bug: crate::bugs::Bug) -> bool;
}

thread_local! {
    static WORLD: RefCell<Option<Rc<dyn World>>> = const { RefCell::new(None) };
}

/// Sets or removes this thread's simulation.
pub fn enter(world: Option<Rc<dyn World>>) {
    WORLD.set(world);
}

fn world() -> Rc<dyn World> {
    WORLD.with_borrow(Clone::clone).expect("a simulation runs in this thread")
}

pub(crate) fn has(bug: crate::bugs::Bug) -> bool {
    world().has(bug)
}

pub(crate) fn now() -> Duration {
    world().now()
}

pub(crate) fn random() -> f64 {
    world().random()
}

pub(crate) fn applying(disk: &Disk, entry: &Entry) {
    let digest = match &entry.payload {
        EntryPayload::Normal(batch) => batch.digest(),
        EntryPayload::Membership(membership) => crc32fast::hash(membership.to_string().as_bytes()),
        EntryPayload::Blank => 0,
    };
    let by = entry.log_id.leader_id;
    let content = Content { term: by.term, leader: by.node_id.into(), digest };
    world().applying(disk.path(), entry.log_id.index, content);
}

pub(crate) fn installed(disk: &Disk, last: Option<LogId>) {
    if let Some(last) = last {
        world().installed(disk.path(), last.index);
    }
}

/// Entries of former leaders do not count: they may be this store's own, which it sent before they
/// were on its disk. A leader does not count the copies of those.
pub(crate) fn confirmed(disk: &Weak<Disk>, vote: Vote, last: Option<LogId>) {
    if let Some(disk) = disk.upgrade() {
        let last = last.filter(|last| last.leader_id == vote.leader_id);
        world().confirmed(disk.path(), Persisted::new(Some(vote), last));
    }
}

pub(crate) fn truncating(disk: &Disk, from: LogId, vote: Option<Vote>) {
    world().truncating(disk.path(), Persisted::new(vote, Some(from)));
}

pub(crate) fn opened(disk: &Disk) {
    // One that cannot be read is not opened.
    if let (Ok(vote), Ok([_, last])) = (disk.vote(), disk.log_ends()) {
        world().opened(disk.path(), Persisted::new(vote, last));
    }
}

/// Does the work after the simulated duration. It is done even if the future is dropped, as by a
/// real thread.
pub(crate) async fn blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, DiskError> {
    let takes = world().disk_takes();
    let done = tokio::spawn(async move {
        if !takes.is_zero() {
            tokio::time::sleep(takes).await;
        }
        work()
    });
    match done.await {
        Ok(result) => Ok(result),
        Err(error) if error.is_panic() => Err(DiskError::Panic("in the simulated disk".into())),
        Err(_) => Err(DiskError::Ending),
    }
}

pub(crate) async fn background<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, DiskError> {
    blocking(work).await
}

/// Replaces the thread: each piece of work takes its simulated duration.
pub(crate) struct DiskThread;

impl DiskThread {
    pub(crate) fn start() -> Result<DiskThread, DiskError> {
        Ok(DiskThread)
    }

    pub(crate) fn run(
        &self,
        work: impl FnOnce() -> Result<(), DiskError> + Send + 'static,
        failed: impl FnOnce(DiskError) + Send + 'static,
    ) {
        tokio::spawn(async move {
            if let Err(error) = blocking(work).await.and_then(|done| done) {
                failed(error);
            }
        });
    }
}

pub(crate) fn wait_in_place<R>(wait: impl FnOnce() -> R) -> R {
    wait()
}

pub(crate) fn file(dir: &Path, file: FileBackend) -> Medium {
    Medium(world().file(dir, file))
}

/// The simulation's file.
#[derive(Debug)]
pub(crate) struct Medium(Box<dyn StorageBackend>);

impl StorageBackend for Medium {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.write(offset, data)
    }
}
