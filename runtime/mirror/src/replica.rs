//! Copies that go from one complete round to the next, whenever the host crashes.
//!
//! A round is several passes over one or more directories. They are written to `journal/`, one file
//! each, and the round's note makes them count. Then each is applied, synced and deleted in turn. A
//! pass can be applied again after a crash, as long as no later one has begun.

use crate::{Digests, Receiver, Salvage, Spool, receiver::free_space};
use rustix::{fs::syncfs, io::Errno};
use shoal_common::{Durability, replace_file, unless_missing};
use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

const JOURNAL: &str = "journal";
const NOTE: &str = "round.json";
const DIGESTS: &str = "digests";
/// Most passes of a round, against a sender that never ends one.
const MAX_PASSES: usize = 100_000;

/// Copies of some directories, with a directory for its own files on the same disk.
pub struct Replica {
    directory: PathBuf,
    copies: Vec<PathBuf>,
}

/// A round that is being received. Dropping it leaves the last complete one.
pub struct Intake<'a> {
    replica: &'a Replica,
    digests: &'a [Digests],
    /// The first round has nothing to protect, and so needs no room for a journal.
    is_first: bool,
    pass: Option<Sink>,
    passes: usize,
    bytes: u64,
}

/// A pass in the journal. They sort in the order in which they were sent.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PassFile {
    number: usize,
    copy: usize,
    path: PathBuf,
}

enum Sink {
    Copy(Box<Receiver>),
    Journal(Spool),
}

impl Replica {
    /// Touches no file.
    pub fn new(directory: PathBuf, copies: Vec<PathBuf>) -> Replica {
        Replica { directory, copies }
    }

    /// The note of the last complete round in this directory, which the copies equal after
    /// [`Self::settle`].
    pub fn note(directory: &Path) -> Option<Vec<u8>> {
        fs::read(directory.join(JOURNAL).join(NOTE))
            .or_else(|_| fs::read(directory.join(NOTE)))
            .ok()
    }

    /// Whether this directory may have a complete round, even if its note cannot be read.
    pub fn may_have_round(directory: &Path) -> bool {
        let notes = [directory.join(JOURNAL).join(NOTE), directory.join(NOTE)];
        notes.iter().any(|note| note.try_exists().unwrap_or(true))
    }

    /// Applies a complete round of the journal, and deletes an incomplete one.
    ///
    /// # Errors
    /// If the disk fails or is full. The journal then stays for another attempt.
    pub fn settle(&self) -> io::Result<()> {
        while self.apply_next()? {}
        let (journal, note) = (self.journal(), self.directory.join(NOTE));
        unless_missing(fs::rename(journal.join(NOTE), note))?;
        File::open(&self.directory)?.sync_all()?;
        unless_missing(fs::remove_dir_all(journal)).map(drop)
    }

    /// Returns whether there was a pass to apply.
    pub(crate) fn apply_next(&self) -> io::Result<bool> {
        let journal = self.journal();
        if !journal.join(NOTE).try_exists()? {
            return Ok(false);
        }
        let Some(PassFile { copy, path, .. }) = self.passes()?.into_iter().min() else {
            return Ok(false);
        };
        let digests: Vec<Digests> =
            postcard::from_bytes(&fs::read(journal.join(DIGESTS))?).map_err(io::Error::other)?;
        let (mut receiver, mut is_complete) = (self.receiver(copy, &digests)?, false);
        Spool(File::open(&path)?).replay(&mut |batch| {
            receiver.apply(&batch).map(|progress| is_complete = progress.is_complete)
        })?;
        if !is_complete {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "a pass in the journal is truncated",
            ));
        }
        receiver.sync()?;
        fs::remove_file(path)?;
        File::open(journal)?.sync_all().map(|()| true)
    }

    fn passes(&self) -> io::Result<Vec<PassFile>> {
        let files = fs::read_dir(self.journal())?.collect::<io::Result<Vec<_>>>()?;
        let passes = files.iter().filter_map(|file| {
            let name = file.file_name();
            let (number, copy) = name.to_str()?.split_once('-')?;
            Some(PassFile {
                number: number.parse().ok()?,
                copy: copy.parse().ok()?,
                path: file.path(),
            })
        });
        Ok(passes.collect())
    }

    /// Adds the blocks that an incomplete round has for this copy to `salvage`. Call it before
    /// [`Self::settle`] deletes that round.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn salvage(&self, copy: usize, salvage: &mut Salvage) -> io::Result<()> {
        if !self.journal().try_exists()? || self.journal().join(NOTE).try_exists()? {
            return Ok(());
        }
        for pass in self.passes()?.into_iter().filter(|pass| pass.copy == copy) {
            match Spool(File::open(pass.path)?).replay(&mut |batch| salvage.add(&batch)) {
                // A crash leaves the end of a pass truncated or damaged.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::UnexpectedEof | ErrorKind::InvalidData
                    ) => {}
                replayed => replayed?,
            }
        }
        Ok(())
    }

    /// Gives up a round that cannot be applied. The copies count for nothing until the next one.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn abandon(&self) -> io::Result<()> {
        // In this order no crash makes the older note count for half-changed copies.
        for directory in [&self.directory, &self.journal()] {
            unless_missing(fs::remove_file(directory.join(NOTE)))?;
            unless_missing(File::open(directory).and_then(|it| it.sync_all()))?;
        }
        self.settle()
    }

    /// Begins a round, with the digests of each copy's sender.
    ///
    /// # Errors
    /// As [`Self::settle`].
    pub fn begin<'a>(&'a self, digests: &'a [Digests]) -> io::Result<Intake<'a>> {
        self.settle()?;
        fs::create_dir(self.journal())?;
        let encoded = postcard::to_vec(digests).map_err(io::Error::other)?;
        fs::write(self.journal().join(DIGESTS), encoded)?;
        let is_first = !self.directory.join(NOTE).try_exists()?;
        Ok(Intake { replica: self, digests, is_first, pass: None, passes: 0, bytes: 0 })
    }

    fn journal(&self) -> PathBuf {
        self.directory.join(JOURNAL)
    }

    fn receiver(&self, copy: usize, digests: &[Digests]) -> io::Result<Receiver> {
        let (path, digests) =
            self.copies.get(copy).zip(digests.get(copy)).ok_or(ErrorKind::InvalidData)?;
        Receiver::new(path, digests.clone())
    }
}

impl Intake<'_> {
    /// Takes a batch for the copy with this index.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn push(&mut self, copy: usize, batch: &[u8]) -> io::Result<()> {
        let sink = match self.pass.take() {
            Some(sink) => sink,
            None if copy >= self.digests.len() || self.passes >= MAX_PASSES => {
                return Err(ErrorKind::InvalidData.into());
            }
            None if self.is_first => Sink::Copy(self.replica.receiver(copy, self.digests)?.into()),
            None => {
                let path = self.replica.journal().join(format!("{}-{copy}", self.passes));
                Sink::Journal(Spool(File::create(path)?))
            }
        };
        match self.pass.insert(sink) {
            Sink::Copy(receiver) => receiver.apply(batch).map(drop),
            Sink::Journal(spool) => spool.push(batch).map(|()| self.bytes += batch.len() as u64),
        }
    }

    /// Ends the present pass, if there is one.
    ///
    /// # Errors
    /// If the disk has lost a write.
    pub fn end_pass(&mut self) -> io::Result<()> {
        self.passes += 1;
        match self.pass.take() {
            Some(Sink::Copy(receiver)) => receiver.sync(),
            Some(Sink::Journal(spool)) => spool.0.sync_all(),
            None => Ok(()),
        }
    }

    /// Makes the round the one that counts, also through a power cut. [`Replica::settle`] applies it.
    ///
    /// # Errors
    /// If the disk fails, or may have no room to apply it.
    pub fn commit(mut self, note: &[u8]) -> io::Result<()> {
        self.end_pass()?;
        let journal = File::open(self.replica.journal())?;
        if free_space(&journal)? < self.bytes {
            return Err(Errno::NOSPC.into());
        }
        syncfs(journal)?;
        replace_file(&self.replica.journal().join(NOTE), note, Durability::PowerCut)
    }
}
