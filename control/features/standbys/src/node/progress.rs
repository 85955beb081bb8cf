//! How far the writer is with a round.
use parking_lot::Mutex;
use shoal_common::transfers::{Amount, Meter, Transferred};
use shoal_mirror::{disk_usage, reached};
use std::{
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

/// A shorter pass shows no progress, because its total costs a walk over the volumes.
const MIN_PASS: Duration = Duration::from_secs(1);

/// The progress of one connection. The node reads it for its reports.
#[derive(Clone, Default)]
pub(super) struct Progress(Arc<Mutex<Option<Meter>>>);

impl Progress {
    /// `None` between rounds.
    pub(super) fn read(&self) -> Option<Transferred> {
        self.0.lock().as_ref().map(|meter| meter.read(Instant::now()))
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Begins a pass over these directories.
    pub(super) fn begin_pass(&self, directories: Vec<PathBuf>) -> PassProgress {
        PassProgress { shown: self.clone(), directories, began: Instant::now(), sizes: Vec::new() }
    }
}

/// As in a move, unchanged blocks count as done once the pass has reached them.
pub(super) struct PassProgress {
    shown: Progress,
    directories: Vec<PathBuf>,
    began: Instant,
    /// Of each directory. Empty until the pass has lasted [`MIN_PASS`].
    sizes: Vec<u64>,
}

impl PassProgress {
    /// Counts a batch of the directory with this index.
    pub(super) fn count(&mut self, index: usize, batch: &[u8]) -> io::Result<()> {
        if self.began.elapsed() < MIN_PASS {
            return Ok(());
        }
        if self.sizes.is_empty() {
            let sizes = self.directories.iter().map(|directory| disk_usage(directory));
            self.sizes = sizes.collect::<io::Result<_>>()?;
        }
        let done = self.sizes.iter().take(index).sum::<u64>() + reached(batch)?;
        let amount = Amount { done, total: self.sizes.iter().sum() };
        self.shown.0.lock().get_or_insert_default().record(amount, Instant::now());
        Ok(())
    }
}
