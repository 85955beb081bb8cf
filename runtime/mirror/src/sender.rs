//! Walks the original, and sends what differs from the copy.

mod clones;

pub use clones::Clones;

use crate::{
    attributes::{Attributes, Subject},
    index::{Content, Digests, Entries, Known, Piece, Stamp, decode},
    step::Step,
    tree::{at, check_depth, kind, look, names, open_directory, path_in, space, unless_gone},
};
use rustix::{
    fs::{CWD, Mode, OFlags, SeekFrom, Stat, fstat, fstatfs, openat, readlinkat, seek, syncfs},
    io::Errno,
    time::{ClockId, clock_gettime},
};
use std::{
    collections::HashMap,
    ffi::OsStr,
    fs::File,
    io,
    mem::{replace, take},
    ops::Range,
    os::{
        fd::AsRawFd,
        unix::{ffi::OsStrExt, fs::FileExt},
    },
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// A batch is sent when it has this many bytes, or is this old.
const BATCH: usize = 256 << 10;
const BATCH_AGE: Duration = Duration::from_millis(200);
/// Most files and directories. The sender needs some 200 bytes of memory for each.
const MAX_FILES: u64 = 20_000_000;
/// A file that has changed this shortly before a pass is read again in the next one, seconds. Some
/// file systems keep whole seconds, and a write sets the time before it has copied its data.
const UNSETTLED: i64 = 1;
/// linux/magic.h
const TMPFS_MAGIC: i64 = 0x0102_1994;

/// Whether the original may be written during a pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pass {
    /// It may. The next pass mends what this one has missed.
    Live,
    /// It is at rest. A file that changes while it is read is an error.
    Last,
}

/// Takes the batches of a pass.
type Sink<'a> = dyn FnMut(Vec<u8>) -> io::Result<()> + 'a;

/// The side of the original. After an error it cannot be used again.
pub struct Sender {
    original: PathBuf,
    digests: Digests,
    pub(crate) known: Known,
}

impl Sender {
    /// For a receiver with an empty directory.
    pub fn new(original: &Path, digests: Digests) -> Sender {
        Sender { original: original.to_owned(), digests, known: Known::default() }
    }

    /// For a receiver with this [`inventory`](crate::inventory).
    ///
    /// # Errors
    /// If that is none.
    pub fn resume(original: &Path, digests: Digests, mut inventory: &[u8]) -> io::Result<Sender> {
        let known = Known { stamp: None, content: decode(&mut inventory, 0)? };
        Ok(Sender { known, ..Sender::new(original, digests) })
    }

    /// Gives `send` the batches that bring the copy up to date.
    ///
    /// # Errors
    /// Those of reading, with the file's path, and those of `send`.
    pub fn pass(&mut self, pass: Pass, send: &mut Sink<'_>) -> io::Result<()> {
        self.walk(pass, None, send)
    }

    fn walk(
        &mut self,
        pass: Pass,
        clones: Option<&mut Clones>,
        send: &mut Sink<'_>,
    ) -> io::Result<()> {
        let top = open_directory(CWD, &self.original)?;
        let settled = if pass == Pass::Live { settle(&top)? } else { i64::MIN };
        let mut walk = Walk { clones, ..Walk::new(pass, settled, &self.digests, send)? };
        match walk.directory(&top, take(&mut self.known), 0) {
            Ok(known) => self.known = known,
            Err(error) if walk.out.failed => return Err(error),
            Err(error) => return Err(at(&walk.path, &error)),
        }
        walk.out.flush()
    }
}

/// Returns the second before which a file's time of change proves that it is unchanged.
///
/// A write to a mapped page sets that time only if the page was clean, so all pages are cleaned first.
/// Those of tmpfs never are.
fn settle(top: &File) -> io::Result<i64> {
    let now = clock_gettime(ClockId::Realtime).tv_sec;
    syncfs(top)?;
    Ok(if fstatfs(top)?.f_type == TMPFS_MAGIC { i64::MIN } else { now - UNSETTLED })
}

struct Batches<'a> {
    send: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    batch: Vec<u8>,
    since: Instant,
    reached: u64,
    failed: bool,
}

impl Batches<'_> {
    fn push(&mut self, step: &Step<'_>) -> io::Result<()> {
        postcard::to_extend(step, &mut self.batch).map_err(io::Error::other)
    }

    fn flush_if_due(&mut self) -> io::Result<()> {
        let is_due = self.batch.len() >= BATCH || self.since.elapsed() >= BATCH_AGE;
        if is_due { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.push(&Step::Reached(self.reached))?;
        let sent = (self.send)(replace(&mut self.batch, Vec::with_capacity(BATCH + BATCH / 8)));
        (self.since, self.failed) = (Instant::now(), sent.is_err());
        sent
    }
}

struct Walk<'a> {
    pass: Pass,
    /// See [`settle`].
    settled: i64,
    digests: &'a Digests,
    descriptors: File,
    /// Of the present file, from the top.
    path: PathBuf,
    /// Files with several names, by device and inode.
    first_names: HashMap<(u64, u64), PathBuf>,
    files: u64,
    buffer: Vec<u8>,
    clones: Option<&'a mut Clones>,
    out: Batches<'a>,
}

impl<'a> Walk<'a> {
    fn new(
        pass: Pass,
        settled: i64,
        digests: &'a Digests,
        send: &'a mut Sink<'a>,
    ) -> io::Result<Self> {
        Ok(Walk {
            pass,
            settled,
            digests,
            descriptors: File::open("/proc/self/fd")?,
            path: PathBuf::new(),
            first_names: HashMap::new(),
            files: 0,
            buffer: vec![0; BATCH.max(digests.block() as usize)],
            clones: None,
            out: Batches {
                send,
                batch: Vec::new(),
                since: Instant::now(),
                reached: 0,
                failed: false,
            },
        })
    }

    fn directory(&mut self, directory: &File, known: Known, depth: usize) -> io::Result<Known> {
        check_depth(depth)?;
        let (stat, names) = (fstat(directory)?, names(directory)?);
        let mut before = match known.content {
            Content::Directory(entries) => entries,
            _ => Entries::new(),
        };
        // Removals come first, as they make room.
        for name in before.keys().filter(|name| names.binary_search(name).is_err()) {
            self.out.push(&Step::Remove(name))?;
            self.out.flush_if_due()?;
        }
        let (mut entries, mut is_same) = (Vec::new(), known.stamp == Some(Stamp::of(&stat)));
        for name in names {
            self.path.push(OsStr::from_bytes(&name));
            let earlier = before.remove(&name).unwrap_or_default();
            let stamp = earlier.stamp;
            let now = self.entry(directory, &name, earlier, depth)?;
            // Whatever the receiver makes anew changes the time of its directory.
            is_same &= stamp.is_some() && now.as_ref().is_some_and(|now| now.stamp == stamp);
            match now {
                Some(now) => entries.push((name, now)),
                None => self.out.push(&Step::Remove(&name))?,
            }
            self.out.flush_if_due()?;
            self.path.pop();
        }
        self.check_rest(directory, &stat)?;
        let attributes = (!is_same).then(|| Attributes::read(Subject::Open(directory), &stat));
        self.out.push(&Step::Leave(attributes.transpose()?))?;
        Ok(self.known(&stat, Content::Directory(entries.into_iter().collect())))
    }

    /// `None` if the file has vanished.
    fn entry(
        &mut self,
        parent: &File,
        name: &[u8],
        known: Known,
        depth: usize,
    ) -> io::Result<Option<Known>> {
        self.files += 1;
        if self.files > MAX_FILES {
            return Err(io::Error::other(format!("more than {MAX_FILES} files")));
        }
        let Some(stat) = look(parent, name)? else { return Ok(None) };
        if kind(&stat).is_dir() {
            let Some(inner) = unless_gone(open_directory(parent, name))? else { return Ok(None) };
            self.out.push(&Step::Enter(name))?;
            return self.directory(&inner, known, depth + 1).map(Some);
        }
        let (inode, reached) = ((stat.st_dev, stat.st_ino), self.out.reached + space(&stat));
        let now = match self.first_names.get(&inode) {
            Some(first) => {
                self.out.push(&Step::Link { name, first: first.as_os_str().as_bytes() })?;
                Some(Known::default())
            }
            None if known.stamp == Some(Stamp::of(&stat)) => Some(known),
            None if kind(&stat).is_file() => self.file(parent, name, known.content)?,
            None => self.special(parent, name, &stat)?,
        };
        if stat.st_nlink > 1 && now.is_some() {
            self.first_names.entry(inode).or_insert_with(|| self.path.clone());
        }
        self.out.reached = reached;
        Ok(now)
    }

    fn special(&mut self, parent: &File, name: &[u8], stat: &Stat) -> io::Result<Option<Known>> {
        let target = match kind(stat).is_symlink().then(|| readlinkat(parent, name, Vec::new())) {
            Some(Err(Errno::NOENT | Errno::INVAL)) => return Ok(None),
            target => target.transpose()?.unwrap_or_default(),
        };
        let attributes = Attributes::read(Subject::Named(&path_in(parent, name)), stat)?;
        let (target, device) = (target.as_bytes(), stat.st_rdev);
        self.out.push(&Step::Special { name, target, device, attributes })?;
        Ok(Some(self.known(stat, Content::Other)))
    }

    fn file(&mut self, parent: &File, name: &[u8], known: Content) -> io::Result<Option<Known>> {
        // A container may have put a device in its place, on which even an open has effects.
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let Some(held) = unless_gone(openat(parent, name, flags, Mode::empty()))? else {
            return Ok(None);
        };
        let stat = fstat(&held)?;
        if !kind(&stat).is_file() {
            return Ok(None);
        }
        let flags = OFlags::RDONLY | OFlags::NOATIME | OFlags::CLOEXEC;
        let number = held.as_raw_fd().to_string();
        let file = File::from(openat(&self.descriptors, number, flags, Mode::empty())?);
        let (is_new, before) = match known {
            Content::Pieces(pieces) => (false, pieces),
            _ => (true, Vec::new()),
        };
        self.out.push(&Step::Open { name, is_new })?;
        let (size, attributes) =
            (stat.st_size as u64, Attributes::read(Subject::Open(&file), &stat)?);
        let is_cloned =
            self.clones.as_mut().is_some_and(|all| all.add(&self.path, &file, size, &attributes));
        let pieces = if is_cloned { before } else { self.content(&file, size, &before)? };
        self.check_rest(&file, &stat)?;
        self.out.push(&Step::Close { size, attributes })?;
        Ok(Some(self.known(&stat, Content::Pieces(pieces))))
    }

    /// Sends the data and holes by which a file differs from `before`, and returns its pieces.
    fn content(&mut self, file: &File, size: u64, before: &[Piece]) -> io::Result<Vec<Piece>> {
        let mut offset = 0;
        let mut pieces = Vec::with_capacity(before.len().max(1));
        while offset < size {
            let data = next_data(file, offset..size)?;
            let next =
                before.partition_point(|p| p.offset.saturating_add(p.length.into()) <= offset);
            if data.start > offset && before.get(next).is_some_and(|p| p.offset < data.start) {
                self.out.push(&Step::Hole { offset, length: data.start - offset })?;
            }
            offset = data.end;
            self.data(file, data, before, &mut pieces)?;
        }
        Ok(pieces)
    }

    /// Adds the pieces of a range to `pieces`, and sends those that are not in `before`.
    fn data(
        &mut self,
        file: &File,
        Range { start: mut offset, end }: Range<u64>,
        before: &[Piece],
        pieces: &mut Vec<Piece>,
    ) -> io::Result<()> {
        let block = self.digests.block();
        while offset < end {
            let length = (self.buffer.len() as u64 - offset % block).min(end - offset);
            let read = &mut self.buffer[..length as usize];
            match file.read_exact_at(read, offset) {
                // The file has shrunk, and so has another stamp by now.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => read.fill(0),
                other => other?,
            }
            let (first, rest) = read.split_at(length.min(block - offset % block) as usize);
            for bytes in [first].into_iter().chain(rest.chunks(block as usize)) {
                let (length, digest) = (bytes.len() as u32, self.digests.of(bytes));
                let piece = Piece { offset, length, digest };
                if before.get(before.partition_point(|p| p.offset < offset)) != Some(&piece) {
                    self.out.push(&Step::Write { offset, length, digest })?;
                    self.out.batch.extend_from_slice(bytes);
                }
                pieces.push(piece);
                offset += u64::from(length);
            }
            self.out.reached += length;
            self.out.flush_if_due()?;
        }
        Ok(())
    }

    fn check_rest(&self, file: &File, before: &Stat) -> io::Result<()> {
        match self.pass == Pass::Last && Stamp::of(&fstat(file)?) != Stamp::of(before) {
            true => Err(io::Error::other(
                "it changed while it was read: stop the process that writes to it",
            )),
            false => Ok(()),
        }
    }

    fn known(&self, stat: &Stat, content: Content) -> Known {
        Known { stamp: Some(Stamp::of(stat)).filter(|s| s.changed.0 < self.settled), content }
    }
}

/// The first range of data within a range of a file. It is empty and at the end if there is none.
fn next_data(file: &File, within: Range<u64>) -> io::Result<Range<u64>> {
    let find = |what| match seek(file, what) {
        Err(Errno::NXIO) => Ok(within.end),
        found => found.map(|offset| offset.min(within.end)),
    };
    let start = find(SeekFrom::Data(within.start))?;
    Ok(start..find(SeekFrom::Hole(start))?)
}
