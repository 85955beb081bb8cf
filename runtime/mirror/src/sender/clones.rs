//! Shortens the time for which the original has to rest. Where the file system has reflinks, large
//! files are cloned in that time, and read afterwards.

use super::{Pass, Sender, Sink, Walk};
use crate::{
    attributes::Attributes,
    index::{Content, Known, Stamp},
    spool::unnamed,
    step::Step,
    tree::{kind, open_directory, space},
};
use rustix::fs::{
    CWD, Mode, OFlags, ResolveFlags, copy_file_range, fstat, fstatfs, ioctl_ficlone, openat2,
    syncfs,
};
use std::{
    collections::HashMap,
    ffi::OsStr,
    fs::File,
    io,
    os::{fd::AsRawFd, unix::ffi::OsStrExt},
    path::{Path, PathBuf},
};

/// Smaller files are read faster than they are cloned, bytes.
const MIN_SIZE: u64 = 1 << 20;
/// Each clone is an open file. Further files are read at once.
const MAX_CLONES: usize = 2_048;
/// A draft is cloned in parts of this many bytes, since writes to the file wait for each.
const PART: u64 = 4 << 20;
/// linux/magic.h
const XFS_MAGIC: i64 = 0x5846_5342;

/// The files whose content a pass has left for later.
pub struct Clones {
    /// Where they are made. `None` without reflinks.
    directory: Option<PathBuf>,
    files: Vec<Cloned>,
    /// Clones from before the rest, by path. A table that is written at random gets tens of thousands
    /// of extents, and XFS clones it over a draft many times faster, as it skips those that are the same.
    drafts: HashMap<PathBuf, File>,
}

struct Cloned {
    path: PathBuf,
    clone: File,
    attributes: Attributes,
}

impl Clones {
    /// For a pass of this sender that is about to begin. `directory` is on the original's file system.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn prepare(sender: &Sender, directory: &Path) -> io::Result<Clones> {
        let probe = unnamed(directory)?;
        let has_reflinks = ioctl_ficlone(&probe, unnamed(directory)?).is_ok();
        let directory = has_reflinks.then(|| directory.to_owned());
        let mut clones = Clones { directory, files: Vec::new(), drafts: HashMap::new() };
        if has_reflinks {
            // Cloning waits for a file's dirty pages. The second sync is short, and so leaves few.
            syncfs(&probe)?;
            if fstatfs(&probe)?.f_type == XFS_MAGIC {
                clones.draft_all(
                    &open_directory(CWD, &sender.original)?,
                    Path::new(""),
                    &sender.known,
                );
            }
            syncfs(&probe)?;
        }
        Ok(clones)
    }

    fn draft_all(&mut self, top: &File, path: &Path, known: &Known) {
        match &known.content {
            Content::Directory(entries) => {
                for (name, known) in entries {
                    self.draft_all(top, &path.join(OsStr::from_bytes(name)), known);
                }
            }
            Content::Pieces(pieces) if pieces.last().is_some_and(|last| last.offset >= PART) => {
                let draft = self.draft(top, path, known);
                self.drafts.extend(draft.map(|draft| (path.to_owned(), draft)));
            }
            _ => {}
        }
    }

    /// `None` if the file is unchanged, and after any error, since a draft only saves time.
    fn draft(&self, top: &File, path: &Path, known: &Known) -> Option<File> {
        let directory = self.directory.as_deref().filter(|_| self.drafts.len() < MAX_CLONES)?;
        // A container may have put a link or a device in its place.
        let within = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        let held =
            openat2(top, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), within).ok()?;
        let stat = fstat(&held)
            .ok()
            .filter(|it| kind(it).is_file() && known.stamp != Some(Stamp::of(it)))?;
        let file = File::open(format!("/proc/self/fd/{}", held.as_raw_fd())).ok()?;
        let draft = unnamed(directory).ok()?;
        // Its blocks bound the work, since a sparse file may have any size.
        for _ in 0..(stat.st_size as u64).min(space(&stat)) / PART {
            copy_file_range(&file, None, &draft, None, PART as usize).ok()?;
        }
        Some(draft)
    }

    /// Returns whether the file was cloned.
    pub(super) fn add(
        &mut self,
        path: &Path,
        file: &File,
        size: u64,
        attributes: &Attributes,
    ) -> bool {
        let is_worth_it = size >= MIN_SIZE && self.files.len() < MAX_CLONES;
        // The end of a longer draft would stay.
        let draft =
            self.drafts.remove(path).filter(|it| it.metadata().is_ok_and(|it| it.len() <= size));
        let directory = self.directory.as_deref().filter(|_| is_worth_it);
        let clone = directory.and_then(|it| draft.or_else(|| unnamed(it).ok()));
        let Some(clone) = clone.filter(|clone| ioctl_ficlone(clone, file).is_ok()) else {
            return false;
        };
        self.files.push(Cloned { path: path.to_owned(), clone, attributes: attributes.clone() });
        true
    }
}

impl Sender {
    /// A [`Pass::Last`] that leaves the content of cloned files to [`Self::pass_over_clones`].
    ///
    /// # Errors
    /// As [`Self::pass`].
    pub fn pass_with_clones(&mut self, clones: &mut Clones, send: &mut Sink<'_>) -> io::Result<()> {
        self.walk(Pass::Last, Some(clones), send)
    }

    /// The pass that makes the copy exact, as of the one before. The original may be written meanwhile.
    ///
    /// # Errors
    /// As [`Self::pass`].
    pub fn pass_over_clones(&mut self, clones: Clones, send: &mut Sink<'_>) -> io::Result<()> {
        let mut walk = Walk::new(Pass::Last, i64::MIN, &self.digests, send)?;
        for Cloned { path, clone, attributes } in clones.files {
            let names = Vec::from_iter(path.iter().map(OsStrExt::as_bytes));
            let (Some((name, above)), Some(Content::Pieces(pieces))) =
                (names.split_last(), content_at(&mut self.known, &names))
            else {
                return Err(io::Error::other("the clones are of another pass"));
            };
            above.iter().try_for_each(|name| walk.out.push(&Step::Enter(name)))?;
            walk.out.push(&Step::Open { name, is_new: false })?;
            let size = clone.metadata()?.len();
            *pieces = walk.content(&clone, size, pieces)?;
            walk.out.push(&Step::Close { size, attributes })?;
            above.iter().try_for_each(|_| walk.out.push(&Step::Leave(None)))?;
        }
        walk.out.push(&Step::Leave(None))?;
        walk.out.flush()
    }
}

fn content_at<'a>(top: &'a mut Known, names: &[&[u8]]) -> Option<&'a mut Content> {
    names.iter().try_fold(&mut top.content, |content, name| match content {
        Content::Directory(entries) => Some(&mut entries.get_mut(*name)?.content),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Digests, tests::rounds::on_disk};
    use std::{fs, os::unix::fs::FileExt};

    fn the_clone_is_exact(home: &Path) -> bool {
        let path = home.join("table");
        // Each cuts the file and gives it a size, which leaves a hole between the two.
        [(2 * PART, 3 * PART + 1), (PART, PART), (PART + 1, 2 * PART)].into_iter().all(
            |(cut, size)| {
                fs::write(&path, vec![1; 2 * PART as usize]).unwrap();
                let file = File::options().read(true).write(true).open(&path).unwrap();
                let mut sender = Sender::new(home, Digests::for_size(0));
                sender.pass(Pass::Live, &mut |_| Ok(())).unwrap();
                file.write_all_at(b"before the draft", 0).unwrap();
                let mut clones = Clones::prepare(&sender, home).unwrap();
                assert_eq!(clones.drafts[Path::new("table")].metadata().unwrap().len(), 2 * PART);
                file.write_all_at(b"after it", 100_000).unwrap();
                file.set_len(cut).and_then(|()| file.set_len(size)).unwrap();
                sender.pass_with_clones(&mut clones, &mut |_| Ok(())).unwrap();
                let clone = format!("/proc/self/fd/{}", clones.files[0].clone.as_raw_fd());
                fs::read(clone).unwrap() == fs::read(&path).unwrap()
            },
        )
    }

    #[test]
    fn with_reflinks_nothing_of_a_draft_stays_that_the_file_has_lost() {
        assert_eq!(on_disk("xfs", the_clone_is_exact), Some(true));
    }
}
