//! Shortens the time for which the original has to rest. Where the file system has reflinks, large
//! files are cloned in that time, and read afterwards.

use super::{Pass, Sender, Sink, Walk};
use crate::{
    attributes::Attributes,
    index::{Content, Known},
    spool::unnamed,
    step::Step,
};
use rustix::fs::{ioctl_ficlone, syncfs};
use std::{
    fs::File,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// Smaller files are read faster than they are cloned, bytes.
const MIN_SIZE: u64 = 1 << 20;
/// Each clone is an open file. Further files are read at once.
const MAX_CLONES: usize = 2_048;

/// The files whose content a pass has left for later.
pub struct Clones {
    /// Where they are made. `None` without reflinks.
    directory: Option<PathBuf>,
    files: Vec<Cloned>,
}

struct Cloned {
    path: PathBuf,
    clone: File,
    attributes: Attributes,
}

impl Clones {
    /// For a pass that is about to begin. `directory` is on the original's file system.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn prepare(directory: &Path) -> io::Result<Clones> {
        let probe = unnamed(directory)?;
        let has_reflinks = ioctl_ficlone(&probe, unnamed(directory)?).is_ok();
        if has_reflinks {
            // Cloning waits for a file's dirty pages. The second sync is short, and so leaves few.
            syncfs(&probe).and_then(|()| syncfs(&probe))?;
        }
        Ok(Clones { directory: has_reflinks.then(|| directory.to_owned()), files: Vec::new() })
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
        let clone =
            self.directory.as_deref().filter(|_| is_worth_it).and_then(|it| unnamed(it).ok());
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
