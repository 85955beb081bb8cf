//! What a container has written: compares its own directory with its image's layers.
//!
//! The result is that of a comparison of all files before and after, as Docker makes it. Only the
//! files that the container has touched are read.

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, fgetxattr};

use crate::cancel::Cancel;
use crate::error::{ImageError, IoContext};
use crate::index::Image;
use crate::pack::capability;
use crate::skeleton::{MTAB, is_supplied};
use crate::snapshot::Snapshot;
use crate::store::ImageStore;
use crate::walk::{directory_below, file_in, names, walk};

/// Maximum number of changes.
const MAX_CHANGES: usize = 1_000_000;
/// Maximum number of files with several names whose size is counted once.
const MAX_LINKS: usize = 1_000_000;
/// Linux's limit for a path, bytes, with its final zero.
const PATH_MAX: usize = 4096;
/// Files and directories that a runtime creates in a container's root, to mount others over them.
/// In Docker they belong to the image.
const MOUNT_POINTS: [&str; 11] = [
    ".dockerenv",
    "dev",
    "dev/console",
    "dev/pts",
    "dev/shm",
    "etc",
    "etc/hostname",
    "etc/hosts",
    "etc/resolv.conf",
    "proc",
    "sys",
];

/// How a file differs from the image. The numbers are those of Docker's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// The file, its attributes, or something in the directory was changed.
    Modified = 0,
    /// The image does not have the file.
    Added = 1,
    /// The container does not have the file any more.
    Deleted = 2,
}

/// A file that differs from the image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Absolute path in the container.
    pub path: PathBuf,
    /// How it differs.
    pub kind: ChangeKind,
}

impl ImageStore {
    /// The files of a container that differ from its image, each directory before its content.
    ///
    /// # Errors
    /// When they cannot be read, or are more than a million.
    pub fn changes(
        &self,
        image: &Image,
        container_id: &str,
        cancel: &Cancel,
    ) -> Result<Vec<Change>, ImageError> {
        let Some((upper, directory)) = self.written_files(container_id)? else {
            return Ok(Vec::new());
        };
        let open_layer = |layer: &String| {
            let path = self.layer_dir(layer).join("diff");
            open(&path).at("open", &path)
        };
        let layers = image.layers.iter().rev().map(open_layer).collect::<Result<_, _>>()?;
        let mut comparison = Comparison { upper, layers, changes: BTreeMap::new() };
        comparison.run(cancel).at("compare the files in", &directory)?;
        let all = comparison.changes.into_iter();
        Ok(all.map(|(path, kind)| Change { path: Path::new("/").join(path), kind }).collect())
    }

    /// Bytes of the files that a container has written, without those that no path can name.
    ///
    /// # Errors
    /// When they cannot be read.
    pub fn written(&self, container_id: &str, cancel: &Cancel) -> Result<u64, ImageError> {
        let Some((upper, directory)) = self.written_files(container_id)? else { return Ok(0) };
        let (mut bytes, mut links) = (0_u64, HashSet::new());
        let counted = walk(&upper, cancel, |found| {
            let metadata = found.metadata;
            let linked = metadata.nlink() > 1 && links.len() < MAX_LINKS;
            let is_mtab = metadata.is_symlink() && found.path == Path::new(MTAB);
            if !metadata.is_dir() && !is_mtab && (!linked || links.insert(metadata.ino())) {
                bytes = bytes.saturating_add(metadata.len());
            }
            // One container must not make the sizes of all fail.
            Ok(found.path.as_os_str().len() < PATH_MAX)
        });
        counted.at("list", &directory)?;
        Ok(bytes)
    }

    /// Opens the directory of a container's writes. `None` if the container was never started.
    fn written_files(&self, container_id: &str) -> Result<Option<(OwnedFd, PathBuf)>, ImageError> {
        let snapshot = Snapshot::new(&self.directory("snapshots"), container_id)?;
        let path = snapshot.upper();
        match open(&path) {
            Ok(directory) => Ok(Some((directory, path))),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e).at("open", &path),
        }
    }
}

fn open(directory: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(directory, flags, Mode::empty())?)
}

struct Comparison {
    /// The container's own directory.
    upper: OwnedFd,
    /// The image's layers, the topmost first.
    layers: Vec<OwnedFd>,
    /// By path. A `PathBuf` is ordered so that a directory comes before its content.
    changes: BTreeMap<PathBuf, ChangeKind>,
}

/// A directory that exists in the container's own directory.
struct Directory {
    path: PathBuf,
    /// The layers that have it, by number.
    layers: Vec<usize>,
    /// Whether the image's files in it are hidden.
    opaque: bool,
}

impl Comparison {
    fn run(&mut self, cancel: &Cancel) -> io::Result<()> {
        let all = (0..self.layers.len()).collect();
        let mut rest = vec![Directory { path: PathBuf::new(), layers: all, opaque: false }];
        while let Some(directory) = rest.pop() {
            // `None`: the container has deleted it meanwhile.
            let Some(upper) = directory_below(&self.upper, &directory.path)? else { continue };
            let mut lower = Vec::new();
            for number in &directory.layers {
                let found = directory_below(&self.layers[*number], &directory.path)?;
                lower.extend(found.map(|found| (*number, found)));
            }
            let opaque = directory.opaque || is_opaque(&upper);
            for name in names(&upper)? {
                cancel.check()?;
                let name = name?;
                let Some(file) = file_in(&upper, &name)? else { continue };
                let metadata = file.metadata()?;
                let path = directory.path.join(&name);
                let before = topmost(&lower, &name)?;
                if is_whiteout(&metadata) {
                    if before.is_some() {
                        self.note(path, ChangeKind::Deleted)?;
                    }
                    continue;
                }
                match before {
                    _ if is_supplied(&path, &file, before.as_ref())? => {}
                    None if is_mount_point(&path, &metadata) => {}
                    None => self.note(path.clone(), ChangeKind::Added)?,
                    Some(before) if differ(&before, &file, &metadata)? => {
                        self.note(path.clone(), ChangeKind::Modified)?;
                    }
                    Some(_) => {}
                }
                if metadata.is_dir() {
                    let layers = with_directory(&lower, &name)?;
                    rest.push(Directory { path, layers, opaque });
                }
            }
            if opaque {
                self.note_hidden(&directory.path, &upper, &lower)?;
            }
        }
        Ok(())
    }

    /// Notes the image's files in a directory that hides them all.
    fn note_hidden(
        &mut self,
        path: &Path,
        upper: &OwnedFd,
        lower: &[(usize, OwnedFd)],
    ) -> io::Result<()> {
        for (_, layer) in lower {
            for name in names(layer)? {
                let name = name?;
                if file_in(upper, &name)?.is_none() && topmost(lower, &name)?.is_some() {
                    self.note(path.join(&name), ChangeKind::Deleted)?;
                }
            }
        }
        Ok(())
    }

    /// Adds a change. The directories above it count as modified.
    fn note(&mut self, path: PathBuf, kind: ChangeKind) -> io::Result<()> {
        for above in path.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty()) {
            if self.changes.contains_key(above) {
                break;
            }
            self.changes.insert(above.to_owned(), ChangeKind::Modified);
        }
        self.changes.insert(path, kind);
        match self.changes.len() > MAX_CHANGES {
            true => Err(io::Error::other(format!("more than {MAX_CHANGES} files have changed"))),
            false => Ok(()),
        }
    }
}

/// The image's file of this name: that of the topmost layer that has one.
fn topmost(lower: &[(usize, OwnedFd)], name: &OsStr) -> io::Result<Option<File>> {
    for (_, layer) in lower {
        if let Some(file) = file_in(layer, name)? {
            let deleted = is_whiteout(&file.metadata()?);
            return Ok((!deleted).then_some(file));
        }
    }
    Ok(None)
}

/// The layers whose directories of this name are merged in the image.
fn with_directory(lower: &[(usize, OwnedFd)], name: &OsStr) -> io::Result<Vec<usize>> {
    let mut layers = Vec::new();
    for (number, layer) in lower {
        let Some(file) = file_in(layer, name)? else { continue };
        // Another kind of file, or a whiteout, hides what is below it.
        if !file.metadata()?.is_dir() {
            break;
        }
        layers.push(*number);
        if directory_below(layer, Path::new(name))?.is_some_and(|found| is_opaque(&found)) {
            break;
        }
    }
    Ok(layers)
}

/// Whether the overlay hides a directory's files in lower layers.
fn is_opaque(directory: &OwnedFd) -> bool {
    let mut value = [0_u8; 1];
    fgetxattr(directory, "trusted.overlay.opaque", &mut value).is_ok_and(|n| n == 1)
        && value == *b"y"
}

fn is_whiteout(metadata: &Metadata) -> bool {
    metadata.file_type().is_char_device() && metadata.rdev() == 0
}

/// Whether the runtime has created this file, which the image does not have.
fn is_mount_point(path: &Path, metadata: &Metadata) -> bool {
    let empty = metadata.is_dir() || metadata.len() == 0;
    empty && MOUNT_POINTS.iter().any(|known| path == Path::new(known))
}

/// Whether a file is another one than in the image. A directory's size and time say nothing: they
/// change with its content.
fn differ(before: &File, file: &File, after: &Metadata) -> io::Result<bool> {
    let old = before.metadata()?;
    let attributes = |m: &Metadata| (m.mode(), m.uid(), m.gid(), m.rdev());
    let content = |m: &Metadata| (m.len(), m.mtime(), m.mtime_nsec());
    if attributes(&old) != attributes(after) {
        return Ok(true);
    }
    if after.is_dir() {
        return Ok(false);
    }
    let same = content(&old) == content(after);
    Ok(!same || after.is_file() && capability(before)? != capability(file)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use rustix::fs::{CWD, FileType, XattrFlags, mknodat, setxattr};

    #[test]
    fn changes_are_found_among_layers_whiteouts_and_opaque_directories() {
        let home = tempfile::tempdir().unwrap();
        let [upper, top, base] = ["upper", "top", "base"].map(|name| home.path().join(name));
        for directory in ["etc", "opt/in", "srv", "var"] {
            fs::create_dir_all(base.join(directory)).unwrap();
        }
        for file in ["etc/gone", "etc/same", "etc/text", "opt/old", "opt/in/old", "srv/twice"] {
            fs::write(base.join(file), "base").unwrap();
        }
        let whiteout = |path: PathBuf| {
            mknodat(CWD, &path, FileType::CharacterDevice, Mode::empty(), 0).unwrap();
        };
        fs::create_dir_all(top.join("srv")).unwrap();
        whiteout(top.join("srv/twice"));
        for directory in ["etc", "opt/in", "srv", "dev", "new/deep"] {
            fs::create_dir_all(upper.join(directory)).unwrap();
        }
        whiteout(upper.join("etc/gone"));
        // Copied without a change, as for a program that opens a file for writing.
        fs::copy(base.join("etc/same"), upper.join("etc/same")).unwrap();
        let time = fs::metadata(base.join("etc/same")).unwrap().modified().unwrap();
        let copy = File::options().write(true).open(upper.join("etc/same")).unwrap();
        copy.set_modified(time).unwrap();
        for file in ["etc/text", "etc/hosts", "opt/new", "srv/twice", "new/deep/file"] {
            let text = if file == "etc/hosts" { "" } else { "changed" };
            fs::write(upper.join(file), text).unwrap();
        }
        setxattr(upper.join("opt"), "trusted.overlay.opaque", b"y", XattrFlags::empty()).unwrap();
        let layers = [&top, &base].map(|path| open(path).unwrap()).into();
        let upper = open(&upper).unwrap();
        let mut comparison = Comparison { upper, layers, changes: BTreeMap::new() };
        comparison.run(&Cancel::default()).unwrap();
        let letter = |kind: &ChangeKind| ["C", "A", "D"][*kind as usize];
        let found = comparison.changes.iter();
        let found: Vec<_> =
            found.map(|(path, kind)| format!("{} {}", letter(kind), path.display())).collect();
        assert_eq!(
            found,
            [
                "C etc",
                "D etc/gone",
                "C etc/text",
                "A new",
                "A new/deep",
                "A new/deep/file",
                "C opt",
                "C opt/in",
                "D opt/in/old",
                "A opt/new",
                "D opt/old",
                "C srv",
                "A srv/twice",
            ]
        );
    }

    #[test]
    fn a_directory_is_changed_by_its_mode_and_not_by_its_time() {
        let home = tempfile::tempdir().unwrap();
        let [upper, base] = ["upper", "base"].map(|name| home.path().join(name));
        for directory in [&upper, &base] {
            fs::create_dir_all(directory.join("mode")).unwrap();
            fs::create_dir_all(directory.join("time")).unwrap();
        }
        fs::set_permissions(upper.join("mode"), fs::Permissions::from_mode(0o700)).unwrap();
        let layers = vec![open(&base).unwrap()];
        let upper = open(&upper).unwrap();
        let mut comparison = Comparison { upper, layers, changes: BTreeMap::new() };
        comparison.run(&Cancel::default()).unwrap();
        let found = comparison.changes.into_iter().collect::<Vec<_>>();
        assert_eq!(found, [(PathBuf::from("mode"), ChangeKind::Modified)]);
    }
}
