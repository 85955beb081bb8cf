//! Extracts an archive of a client into a container.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Gid, Uid};
use rustix::io::Errno;
use tar::EntryType;

use crate::archive::confined;
use crate::cancel::Cancel;
use crate::confine::{Root, clear, is_directory, is_mount};
use crate::decompress::any_decompressed;
use crate::tar_reader::{Entry, TarReader};
use crate::unpack::{Problem, Unpacker};
use crate::walk::{file_in, remove_tree};

/// How an archive is extracted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Extraction {
    /// Refuse to replace a directory by a file of another kind, and the reverse.
    pub keep_kinds: bool,
    /// User and group that own all extracted files. `None`: the owners in the archive.
    pub owner: Option<(u32, u32)>,
}

/// Why an archive could not be extracted. Entries before the faulty one stay extracted.
#[derive(Debug, thiserror::Error)]
pub enum ExtractError {
    /// A directory would be replaced. The text is Docker's.
    #[error("cannot overwrite directory {path:?} with non-directory {directory:?}")]
    Directory {
        /// Path of the existing directory.
        path: PathBuf,
        /// Where the archive is extracted.
        directory: PathBuf,
    },
    /// A file would be replaced by a directory. The text is Docker's.
    #[error("cannot overwrite non-directory {path:?} with directory {directory:?}")]
    NonDirectory {
        /// Path of the existing file.
        path: PathBuf,
        /// Where the archive is extracted.
        directory: PathBuf,
    },
    /// An entry is not valid.
    #[error("cannot extract {entry:?}: {reason}")]
    Entry {
        /// Name of the entry.
        entry: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The kernel or the disk returned an error.
    #[error("cannot extract {entry:?}: {source}")]
    Io {
        /// Name of the entry.
        entry: PathBuf,
        /// The kernel's reason.
        #[source]
        source: io::Error,
    },
    /// The archive cannot be read.
    #[error("cannot read the archive: {0}")]
    Read(#[source] io::Error),
}

/// Extracts `tar` into `directory`, a path below `root`.
pub(crate) fn extract(
    root: Root,
    directory: &Path,
    tar: impl Read + Send + 'static,
    options: Extraction,
    cancel: &Cancel,
) -> Result<(), ExtractError> {
    let mut plain = any_decompressed(tar).map_err(ExtractError::Read)?;
    let done = root.within(|root| extract_plain(root, directory, &mut plain, options, cancel));
    done.map_err(|source| ExtractError::Io { entry: directory.to_owned(), source })?
}

fn extract_plain(
    root: Root,
    directory: &Path,
    tar: &mut dyn Read,
    options: Extraction,
    cancel: &Cancel,
) -> Result<(), ExtractError> {
    let owner = options.owner.map(|(uid, gid)| (Uid::from_raw(uid), Gid::from_raw(gid)));
    let unpacker = Unpacker::new(root, "archive", owner, cancel);
    let mut extractor = Extractor { unpacker, directory, keep_kinds: options.keep_kinds };
    let mut archive = TarReader::new(tar);
    while let Some(entry) = archive.next_entry().map_err(ExtractError::Read)? {
        extractor.entry(&entry, &mut archive)?;
    }
    let set = extractor.unpacker.finish_directories();
    set.map_err(|source| ExtractError::Io { entry: directory.to_owned(), source })
}

pub(crate) struct Extractor<'a> {
    pub(crate) unpacker: Unpacker,
    pub(crate) directory: &'a Path,
    pub(crate) keep_kinds: bool,
}

impl Extractor<'_> {
    pub(crate) fn entry(
        &mut self,
        entry: &Entry,
        content: &mut impl Read,
    ) -> Result<(), ExtractError> {
        let name = &entry.path;
        let refuse = |reason: String| ExtractError::Entry { entry: name.to_owned(), reason };
        let failed = |problem: Problem| match problem {
            Problem::Refused(reason, _) => refuse(reason),
            Problem::Failed(source) => ExtractError::Io { entry: name.to_owned(), source },
        };
        let inner = confined(name)
            .ok_or_else(|| refuse("its path leaves the directory (\"..\")".to_owned()))?;
        if inner.as_os_str().is_empty() {
            // In a container, attributes of the directory itself stay as they are.
            if self.unpacker.is_exact && entry.kind == EntryType::Directory {
                self.unpacker.directory(entry, inner).map_err(failed)?;
            }
            return Ok(());
        }
        let path = self.directory.join(inner);
        let (parent, file_name) =
            self.unpacker.root.parent_of(&path).map_err(|e| failed(e.into()))?;
        let becomes_directory = entry.kind == EntryType::Directory;
        if file_in(&parent, file_name).map_err(|e| failed(e.into()))?.is_some() {
            let was_directory = is_directory(&parent, file_name);
            if self.keep_kinds && was_directory != becomes_directory {
                return Err(self.conflict(path, was_directory));
            }
            if !(was_directory && becomes_directory) {
                clear_all(&parent, file_name, was_directory).map_err(|e| failed(e.into()))?;
            }
        }
        if becomes_directory {
            return self.unpacker.directory(entry, path).map(drop).map_err(failed);
        }
        self.unpacker.create(entry, content, &parent, file_name, self.directory).map_err(failed)
    }

    fn conflict(&self, path: PathBuf, was_directory: bool) -> ExtractError {
        let directory = self.directory.to_owned();
        match was_directory {
            true => ExtractError::Directory { path, directory },
            false => ExtractError::NonDirectory { path, directory },
        }
    }
}

/// Deletes a file or a directory with its content, unless something is mounted there: the container
/// would lose the mount.
fn clear_all(parent: &OwnedFd, name: &OsStr, is_directory: bool) -> io::Result<()> {
    if is_mount(parent, name)? {
        return Err(Errno::BUSY.into());
    }
    match is_directory {
        true => remove_tree(parent, name),
        false => clear(parent, name).map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::{MetadataExt, symlink};
    use tar::{Builder, Header};
    use tempfile::TempDir;

    type Item<'a> = (&'a str, EntryType, &'a str);

    /// A tar of files whose content is `new`, directories, and links to the third field.
    fn archive(items: &[Item<'_>]) -> io::Cursor<Vec<u8>> {
        let mut tar = Builder::new(Vec::new());
        for (name, kind, target) in items {
            let mut header = Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_mode(0o640);
            header.set_uid(7);
            header.set_gid(8);
            header.set_mtime(1_000_000);
            header.set_size(if *kind == EntryType::Regular { 3 } else { 0 });
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_link_name_literal(target).unwrap();
            header.set_cksum();
            let content: &[u8] = if *kind == EntryType::Regular { b"new" } else { b"" };
            tar.append(&header, content).unwrap();
        }
        io::Cursor::new(tar.into_inner().unwrap())
    }

    /// A root with `/srv`, and a file outside of it.
    fn home() -> TempDir {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir_all(home.path().join("root/srv/full/deep")).unwrap();
        fs::write(home.path().join("root/srv/file"), "old").unwrap();
        fs::write(home.path().join("secret"), "old").unwrap();
        home
    }

    fn into(home: &TempDir, items: &[Item<'_>], options: Extraction) -> Result<(), String> {
        let root = Root::open(&home.path().join("root")).unwrap();
        let tar = archive(items);
        extract(root, Path::new("/srv"), tar, options, &Cancel::default())
            .map_err(|e| e.to_string())
    }

    #[test]
    fn files_get_the_owners_of_the_archive_or_the_requested_one() {
        let home = home();
        let items = [
            ("./", EntryType::Directory, ""),
            ("new/", EntryType::Directory, ""),
            ("new/file", EntryType::Regular, ""),
            ("again", EntryType::Link, "new/file"),
            ("link", EntryType::Symlink, "/etc/passwd"),
        ];
        into(&home, &items, Extraction::default()).unwrap();
        let srv = home.path().join("root/srv");
        let file = fs::metadata(srv.join("new/file")).unwrap();
        assert_eq!((file.uid(), file.gid(), file.mode() & 0o7777), (7, 8, 0o640));
        assert_eq!((file.nlink(), file.mtime()), (2, 1_000_000));
        assert_eq!(fs::metadata(srv.join("new")).unwrap().mtime(), 1_000_000);
        assert_eq!(fs::read_link(srv.join("link")).unwrap(), Path::new("/etc/passwd"));
        assert_eq!(fs::metadata(&srv).unwrap().uid(), 0, "the directory itself is not changed");
        let owner = Some((70, 80));
        into(&home, &items[1..], Extraction { owner, ..Extraction::default() }).unwrap();
        let file = fs::metadata(srv.join("new/file")).unwrap();
        assert_eq!((file.uid(), file.gid()), (70, 80));
    }

    #[test]
    fn a_directory_and_a_file_replace_each_other_only_if_allowed() {
        let home = home();
        let keep = Extraction { keep_kinds: true, ..Extraction::default() };
        assert_eq!(
            into(&home, &[("full", EntryType::Regular, "")], keep).unwrap_err(),
            r#"cannot overwrite directory "/srv/full" with non-directory "/srv""#
        );
        assert_eq!(
            into(&home, &[("file", EntryType::Directory, "")], keep).unwrap_err(),
            r#"cannot overwrite non-directory "/srv/file" with directory "/srv""#
        );
        into(&home, &[("file", EntryType::Regular, "")], keep).unwrap();
        let both = [("full", EntryType::Regular, ""), ("file", EntryType::Directory, "")];
        into(&home, &both, Extraction::default()).unwrap();
        let srv = home.path().join("root/srv");
        assert_eq!(fs::read_to_string(srv.join("full")).unwrap(), "new");
        assert!(srv.join("file").is_dir());
    }

    #[test]
    fn a_path_may_go_up_within_the_directory_but_not_through_a_link() {
        let home = home();
        let items = [
            ("none/../plain", EntryType::Regular, ""),
            ("link", EntryType::Symlink, "/srv/full/deep"),
            ("link/../beside", EntryType::Regular, ""),
            ("again", EntryType::Link, "none/../plain"),
        ];
        into(&home, &items, Extraction::default()).unwrap();
        let srv = home.path().join("root/srv");
        for name in ["plain", "beside", "again"] {
            assert_eq!(fs::read_to_string(srv.join(name)).unwrap(), "new", "{name}");
        }
        assert!(!srv.join("none").exists() && !srv.join("full/beside").exists());
    }

    #[test]
    fn nothing_is_written_outside_the_root() {
        let home = home();
        let outside = home.path().to_str().unwrap();
        symlink("/../..", home.path().join("root/srv/up")).unwrap();
        let items = [
            ("out", EntryType::Symlink, outside),
            ("out/secret", EntryType::Regular, ""),
            ("up/secret", EntryType::Regular, ""),
        ];
        // The first link's target does not exist in the root.
        let _ = into(&home, &items[..2], Extraction::default());
        into(&home, &items[2..], Extraction::default()).unwrap();
        assert_eq!(fs::read_to_string(home.path().join("secret")).unwrap(), "old");
        assert_eq!(fs::read_to_string(home.path().join("root/secret")).unwrap(), "new");
        for (item, reason) in [
            (("../secret", EntryType::Regular, ""), "leaves the directory"),
            (("full/../../secret", EntryType::Regular, ""), "leaves the directory"),
            (("../srv/file", EntryType::Regular, ""), "leaves the directory"),
            (("a", EntryType::Link, "full/../../../secret"), "leaves the archive"),
            (("a", EntryType::Link, "../../secret"), "leaves the archive"),
            (("a", EntryType::Link, "none"), "is not in this archive"),
        ] {
            let error = into(&home, &[item], Extraction::default()).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
