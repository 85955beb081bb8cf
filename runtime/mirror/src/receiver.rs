//! Carries out a sender's steps in a directory that nothing else writes.

use crate::{
    Digests,
    attributes::Subject,
    step::{Encoded, Step, damaged, take_step},
    tree::{at, check_depth, disk_usage, kind, look, open_directory, path_in},
};
use rustix::{
    fs::{
        AtFlags, CWD, FallocateFlags, FileType, Mode, OFlags, ResolveFlags, fallocate, fstatvfs,
        linkat, mkdirat, mknodat, openat, openat2, symlinkat, syncfs, unlinkat,
    },
    io::{Errno, pwritev},
};
use std::{
    ffi::OsStr,
    fs::File,
    io::{self, IoSlice},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// A copy leaves this part of its disk free for the node's other work, at most so many bytes.
const RESERVE_PART: u64 = 50;
const MAX_RESERVE: u64 = 256 << 20;

/// How far a pass has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// The part of the original's [`disk_usage`] that is dealt with, bytes.
    pub reached: u64,
    /// Whether the last batch has ended the pass.
    pub is_complete: bool,
}

/// The side of the copy. After an error it cannot be used again.
pub struct Receiver {
    digests: Digests,
    top: File,
    /// The directories below it, down to the present one.
    entered: Vec<File>,
    open: Option<File>,
    /// Of the present file, for errors.
    path: PathBuf,
    progress: Progress,
}

/// Pieces that follow each other in a file, and are written by one call.
#[derive(Default)]
struct Run<'a> {
    start: u64,
    end: u64,
    pieces: Vec<IoSlice<'a>>,
}

impl Receiver {
    /// Writes into this directory.
    ///
    /// # Errors
    /// If it cannot be opened.
    pub fn new(copy: &Path, digests: Digests) -> io::Result<Receiver> {
        let (entered, open, path, progress) = Default::default();
        Ok(Receiver { digests, top: open_directory(CWD, copy)?, entered, open, path, progress })
    }

    /// Carries out a batch.
    ///
    /// # Errors
    /// If the disk is full or fails, or the batch is damaged.
    pub fn apply(&mut self, batch: &[u8]) -> io::Result<Progress> {
        self.progress.is_complete = false;
        self.steps(batch).map_err(|error| at(&self.path, &error))?;
        Ok(self.progress)
    }

    /// Waits until the copy survives a power cut.
    ///
    /// # Errors
    /// If the disk has lost a write since the receiver was made.
    pub fn sync(&self) -> io::Result<()> {
        Ok(syncfs(&self.top)?)
    }

    fn steps(&mut self, mut batch: &[u8]) -> io::Result<()> {
        if free_space(&self.top)? < batch.len() as u64 {
            return Err(Errno::NOSPC.into());
        }
        let mut run = Run::default();
        while let Some(Encoded { step, data: bytes, .. }) = take_step(&mut batch)? {
            let Step::Write { offset, length, digest } = step else {
                self.write(&mut run)?;
                self.step(step)?;
                continue;
            };
            if bytes.is_empty() || self.digests.of(bytes) != digest {
                return Err(damaged());
            }
            if offset != run.end {
                self.write(&mut run)?;
                run.start = offset;
            }
            run.end = offset.saturating_add(length.into());
            run.pieces.push(IoSlice::new(bytes));
        }
        self.write(&mut run)
    }

    fn write(&self, run: &mut Run<'_>) -> io::Result<()> {
        let mut rest = &mut run.pieces[..];
        while !rest.is_empty() {
            let written = pwritev(self.file()?, rest, run.start)?;
            IoSlice::advance_slices(&mut rest, written);
            run.start += written as u64;
        }
        run.pieces.clear();
        Ok(())
    }

    fn step(&mut self, step: Step<'_>) -> io::Result<()> {
        if let Step::Enter(name)
        | Step::Remove(name)
        | Step::Open { name, .. }
        | Step::Link { name, .. }
        | Step::Special { name, .. } = step
        {
            if matches!(name, b"" | b"." | b"..") || name.contains(&b'/') || self.open.is_some() {
                return Err(damaged());
            }
            self.path.push(OsStr::from_bytes(name));
        }
        let here = self.entered.last().unwrap_or(&self.top);
        let ends_file = !matches!(
            step,
            Step::Enter(_) | Step::Open { .. } | Step::Hole { .. } | Step::Reached(_)
        );
        match step {
            Step::Enter(name) => {
                check_depth(self.entered.len() + 1)?;
                if look(here, name)?.is_none_or(|stat| !kind(&stat).is_dir()) {
                    replacing(here, name, || mkdirat(here, name, Mode::RWXU))?;
                }
                self.entered.push(open_directory(here, name)?);
            }
            Step::Leave(attributes) => {
                attributes.map_or(Ok(()), |attributes| attributes.apply(Subject::Open(here)))?;
                self.progress.is_complete = self.entered.pop().is_none();
            }
            Step::Remove(name) => remove(here, name)?,
            Step::Open { name, is_new } => self.open = Some(open(here, name, is_new)?),
            Step::Write { .. } | Step::Reuse { .. } => return Err(damaged()),
            Step::Hole { offset, length } => {
                let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                fallocate(self.file()?, punch, offset, length)?;
            }
            Step::Close { size, attributes } => {
                let file = self.open.take().ok_or_else(damaged)?;
                if file.metadata()?.len() != size {
                    file.set_len(size)?;
                }
                attributes.apply(Subject::Open(&file))?;
            }
            Step::Link { name, first } => {
                let first = Path::new(".").join(OsStr::from_bytes(first));
                let (above, first) = first.parent().zip(first.file_name()).ok_or_else(damaged)?;
                let inside = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
                let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
                let above = openat2(&self.top, above, flags, Mode::empty(), inside)?;
                replacing(here, name, || linkat(&above, first, here, name, AtFlags::empty()))?;
            }
            Step::Special { name, target, device, attributes } => {
                replacing(here, name, || match FileType::from_raw_mode(attributes.mode) {
                    FileType::Symlink => symlinkat(target, here, name),
                    kind => mknodat(here, name, kind, Mode::empty(), device),
                })?;
                attributes.apply(Subject::Named(&path_in(here, name)))?;
            }
            Step::Reached(bytes) => self.progress.reached = bytes,
        }
        if ends_file {
            self.path.pop();
        }
        Ok(())
    }

    fn file(&self) -> io::Result<&File> {
        self.open.as_ref().ok_or_else(damaged)
    }
}

fn open(here: &File, name: &[u8], is_new: bool) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = match is_new {
        true => {
            let new = flags | OFlags::CREATE | OFlags::EXCL;
            replacing(here, name, || openat(here, name, new, Mode::RUSR | Mode::WUSR))?
        }
        // The sender could otherwise make a device, and then write to it.
        false if look(here, name)?.is_some_and(|stat| kind(&stat).is_file()) => {
            openat(here, name, flags, Mode::empty())?
        }
        false => return Err(damaged()),
    };
    Ok(opened.into())
}

/// Makes a file in the place of whatever has its name.
fn replacing<T>(here: &File, name: &[u8], make: impl Fn() -> Result<T, Errno>) -> io::Result<T> {
    match make() {
        Err(Errno::EXIST) => remove(here, name).and_then(|()| Ok(make()?)),
        made => Ok(made?),
    }
}

fn remove(here: &File, name: &[u8]) -> io::Result<()> {
    match unlinkat(here, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => shoal_common::remove_tree(&path_in(here, name)),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn free_space(directory: &File) -> io::Result<u64> {
    let disk = fstatvfs(directory)?;
    let reserve = (disk.f_blocks * disk.f_frsize / RESERVE_PART).min(MAX_RESERVE);
    Ok((disk.f_bavail * disk.f_frsize).saturating_sub(reserve))
}

/// Checks that a copy can grow to `size` bytes.
///
/// # Errors
/// If it cannot, with both amounts.
pub fn check_room(copy: &Path, size: u64) -> io::Result<()> {
    let room = free_space(&open_directory(CWD, copy)?)? + disk_usage(copy)?;
    if size <= room {
        return Ok(());
    }
    let (size, room) = (size.div_ceil(1_000_000), room / 1_000_000);
    let text = format!("a copy needs {size} MB, and the disk has room for {room} MB");
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}
