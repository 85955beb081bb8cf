//! A manager's simulated disk: its speed, and its content after a power cut.
//!
//! The two files that the store changes in place, the database and the write-ahead log, are written
//! through it. It remembers the former content of each sector until the next flush, and restores
//! some of it after a power cut. Snapshots and keys are ordinary files that are complete before
//! they are used.

use parking_lot::{Mutex, MutexGuard};
use rand::{RngExt as _, rngs::SmallRng};
use redb::{BackendError, StorageBackend, backends::FileBackend};
use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// In the order in which the store opens them.
const FILES: [&str; 2] = ["raft.redb", "raft.tail"];

/// Bytes that a disk writes as a whole or not at all.
const SECTOR: u64 = 512;

#[derive(Debug)]
pub(crate) struct Disk {
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Default, Debug)]
struct State {
    power: Power,
    /// Shortest and longest duration of a write.
    write_time: (Duration, Duration),
    /// Files that the store has opened.
    opened: usize,
    unflushed: [Unflushed; 2],
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum Power {
    #[default]
    On,
    /// The power fails after this many operations.
    Failing(u32),
    Off,
}

/// Former content of a file where it was written since its last flush.
#[derive(Default, Debug)]
struct Unflushed {
    sectors: BTreeMap<u64, Vec<u8>>,
    /// Its former length, if it was truncated.
    length: Option<u64>,
}

impl Disk {
    pub(crate) fn new(dir: PathBuf) -> Arc<Disk> {
        Arc::new(Disk { dir, state: Mutex::default() })
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn set_speed(&self, min: Duration, max: Duration) {
        self.state().write_time = (min, max);
    }

    /// Duration of the next write.
    pub(crate) fn write_time(&self, random: &mut SmallRng) -> Duration {
        let (min, max) = self.state().write_time;
        random.random_range(min..=max)
    }

    /// The store is about to open its files.
    pub(crate) fn opening(&self) {
        self.state().opened = 0;
    }

    /// Lets the power fail after some more writes and flushes.
    pub(crate) fn fail_after(&self, operations: u32) {
        self.state().power = Power::Failing(operations);
    }

    /// Switches the power off: all operations fail.
    pub(crate) fn power_off(&self) {
        self.state().power = Power::Off;
    }

    /// Whether the power is off.
    pub(crate) fn is_off(&self) -> bool {
        self.state().power == Power::Off
    }

    /// Whether the power is on and will not fail.
    pub(crate) fn is_healthy(&self) -> bool {
        self.state().power == Power::On
    }

    /// Switches the power on again. Some of the unflushed writes are on the disk.
    pub(crate) fn power_on(&self, random: &mut SmallRng) -> io::Result<()> {
        let mut state = self.state();
        state.power = Power::On;
        // The disk has written in random order, or in the order of the sectors.
        let (kept, in_order) = match random.random_range(0..6) {
            0 => (0.0, false),
            1 => (1.0, false),
            2 | 3 => (random.random(), true),
            _ => (random.random(), false),
        };
        for (name, unflushed) in FILES.iter().zip(&mut state.unflushed) {
            let Unflushed { sectors, length } = std::mem::take(unflushed);
            if sectors.is_empty() && length.is_none() {
                continue;
            }
            let file = File::options().write(true).open(self.dir.join(name))?;
            if let Some(length) = length {
                file.set_len(length)?;
            }
            let end = file.metadata()?.len();
            let written = (sectors.len() as f64 * kept).round() as usize;
            for (number, (sector, content)) in sectors.into_iter().enumerate() {
                // A truncated part is restored completely.
                let cut = length.is_some_and(|_| sector * SECTOR >= end);
                let there = if in_order { number < written } else { random.random_bool(kept) };
                if cut || !there {
                    file.write_all_at(&content, sector * SECTOR)?;
                }
            }
        }
        Ok(())
    }

    /// Deletes the disk's content.
    pub(crate) fn wipe(&self) -> io::Result<()> {
        self.state().unflushed = Default::default();
        match std::fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// One of the store's files, in the order of [`FILES`].
    pub(crate) fn file(self: &Arc<Disk>, inner: FileBackend) -> Box<dyn StorageBackend> {
        let mut state = self.state();
        let number = state.opened.min(FILES.len() - 1);
        state.opened += 1;
        Box::new(Opened { disk: self.clone(), number, inner })
    }

    /// Counts one operation, which fails if the power is off.
    fn operation(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state();
        match state.power {
            Power::On => Ok(state),
            Power::Failing(0) | Power::Off => {
                state.power = Power::Off;
                Err(io::Error::from_raw_os_error(5)) // EIO
            }
            Power::Failing(left) => {
                state.power = Power::Failing(left - 1);
                Ok(state)
            }
        }
    }
}

#[derive(Debug)]
struct Opened {
    disk: Arc<Disk>,
    number: usize,
    inner: FileBackend,
}

impl Opened {
    /// Remembers the present content of the sectors in a range, unless that was done since the last
    /// flush.
    fn remember(&self, unflushed: &mut Unflushed, from: u64, to: u64) -> io::Result<()> {
        let length = self.inner.len()?;
        for sector in from / SECTOR..to.min(length).div_ceil(SECTOR) {
            if unflushed.sectors.contains_key(&sector) {
                continue;
            }
            let at = sector * SECTOR;
            let mut content = vec![0; SECTOR.min(length - at) as usize];
            self.inner.read(at, &mut content)?;
            unflushed.sectors.insert(sector, content);
        }
        Ok(())
    }
}

impl StorageBackend for Opened {
    fn len(&self) -> Result<u64, BackendError> {
        self.inner.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.inner.read(offset, out)
    }

    /// A file that grows counts as flushed. A truncated part is restored if the power fails before
    /// the next flush.
    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let mut state = self.disk.operation()?;
        let unflushed = &mut state.unflushed[self.number];
        let present = self.inner.len()?;
        if length < present {
            self.remember(unflushed, length, present)?;
            unflushed.length.get_or_insert(present);
        }
        self.inner.set_len(length)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut state = self.disk.operation()?;
        state.unflushed[self.number] = Unflushed::default();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut state = self.disk.operation()?;
        let unflushed = &mut state.unflushed[self.number];
        self.remember(unflushed, offset, offset + data.len() as u64)?;
        self.inner.write(offset, data)
    }
}
