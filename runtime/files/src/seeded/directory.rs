//! File operations below a directory that containers control. No path may contain a link.
use crate::{
    Budget,
    scan::open_file,
    tree::{Content, Entry, Owner, Tree, file_content},
};
use rustix::{
    fs::{self as sys, AtFlags, Gid, Mode, OFlags, RenameFlags, ResolveFlags, Uid},
    io::Errno,
};
use std::{
    fs::{self, File, Permissions},
    io::{self, Read as _, Write as _},
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
    },
    path::{Path, PathBuf},
};

pub(crate) struct Directory {
    path: PathBuf,
    handle: File,
}

/// A name within an open directory.
struct Place<'a> {
    parent: File,
    name: &'a str,
}

impl Directory {
    pub(crate) fn open(path: &Path) -> io::Result<Directory> {
        Ok(Directory { path: path.to_owned(), handle: File::open(path)? })
    }

    fn resolve(&self, path: &str, flags: OFlags) -> Result<File, Errno> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mode = if flags.contains(OFlags::CREATE) { Mode::RUSR } else { Mode::empty() };
        let inside = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        sys::openat2(&self.handle, path, flags, mode, inside).map(File::from)
    }

    fn place<'a>(&self, path: &'a str) -> Result<Place<'a>, Errno> {
        let (parent, name) = path.rsplit_once('/').unwrap_or((".", path));
        Ok(Place { parent: self.resolve(parent, OFlags::DIRECTORY)?, name })
    }

    fn new_file(&self, name: &str) -> Result<File, Errno> {
        self.resolve(name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)
    }

    /// What is at a path.
    pub(crate) fn look(&self, path: &str) -> io::Result<Option<Entry>> {
        let found = match self.resolve(path, OFlags::PATH) {
            Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
            Err(Errno::LOOP) => {
                return Ok(Some(Entry {
                    content: Content::Other,
                    mode: 0,
                    owner: Owner::default(),
                }));
            }
            found => found?,
        };
        let metadata = found.metadata()?;
        let content = if metadata.is_dir() {
            Content::Directory
        } else if metadata.is_symlink() {
            Content::Link(sys::readlinkat(&found, "", Vec::new())?.to_string_lossy().into_owned())
        } else if metadata.is_file() && metadata.len() <= Budget::default().bytes {
            file_content(reopen(&found)?.take(metadata.len()))?
        } else {
            Content::Other
        };
        let owner = Owner { uid: metadata.uid(), gid: metadata.gid() };
        Ok(Some(Entry { content, mode: metadata.mode() & 0o7777, owner }))
    }

    pub(super) fn read(&self, path: &str, limit: u64) -> io::Result<Option<Vec<u8>>> {
        let found = match self.resolve(path, OFlags::PATH) {
            Err(Errno::NOENT) => return Ok(None),
            found => found?,
        };
        let mut bytes = Vec::new();
        reopen(&found)?.take(limit).read_to_end(&mut bytes)?;
        Ok(Some(bytes))
    }

    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.new_file(name)?;
        file.write_all(bytes)?;
        file.sync_all()
    }

    /// An empty directory, in place of whatever a crash has left there.
    pub(super) fn fresh_directory(&self, name: &str) -> io::Result<Directory> {
        let path = self.path.join(name);
        if self.resolve(name, OFlags::PATH).is_ok() {
            shoal_common::remove_tree(&path)?;
        }
        sys::mkdirat(&self.handle, name, Mode::RWXU)?;
        Ok(Directory { path, handle: self.resolve(name, OFlags::DIRECTORY)? })
    }

    pub(super) fn delete(self) -> io::Result<()> {
        fs::remove_dir(&self.path).or_else(|_| shoal_common::remove_tree(&self.path))
    }

    /// Creates an entry. A file gets the content and the modification time of `source`.
    pub(super) fn create(
        &self,
        name: &str,
        entry: &Entry,
        source: &Path,
        syncs: bool,
    ) -> io::Result<()> {
        match &entry.content {
            Content::File { .. } => {
                let mut source = open_file(source)?;
                let mut file = self.new_file(name)?;
                io::copy(&mut source, &mut file)?;
                file.set_modified(source.metadata()?.modified()?)?;
                set_attributes(&file, entry)?;
                if syncs { file.sync_all() } else { Ok(()) }
            }
            Content::Link(target) => {
                let uid = Some(Uid::from_raw(entry.owner.uid));
                let gid = Some(Gid::from_raw(entry.owner.gid));
                sys::symlinkat(target, &self.handle, name)?;
                Ok(sys::chownat(&self.handle, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?)
            }
            Content::Directory => {
                sys::mkdirat(&self.handle, name, Mode::RWXU)?;
                self.set_attributes(name, entry)
            }
            Content::Other => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Creates the missing directories of a path, with their attributes in `tree` if it has them.
    /// It stops at a file or a link.
    pub(super) fn create_directories(&self, path: &str, tree: &Tree) -> io::Result<()> {
        for end in path.match_indices('/').map(|(end, _)| end).chain([path.len()]) {
            let part = &path[..end];
            let created =
                self.place(part).and_then(|at| sys::mkdirat(at.parent, at.name, Mode::RWXU));
            match created {
                Err(Errno::EXIST) => continue,
                Err(Errno::NOTDIR | Errno::LOOP) => break,
                created => created?,
            }
            let directory = self.resolve(part, OFlags::DIRECTORY)?;
            match tree.0.get(part) {
                Some(entry) => set_attributes(&directory, entry)?,
                None => directory.set_permissions(Permissions::from_mode(0o755))?,
            }
            self.sync_parent(part)?;
        }
        Ok(())
    }

    pub(super) fn set_attributes(&self, path: &str, entry: &Entry) -> io::Result<()> {
        set_attributes(&reopen(&self.resolve(path, OFlags::PATH)?)?, entry)
    }

    /// Moves an entry of another directory to a path. Returns `false` if something is in the way.
    pub(super) fn take(
        &self,
        from: &Directory,
        name: &str,
        path: &str,
        replaces: bool,
    ) -> io::Result<bool> {
        let flags = if replaces { RenameFlags::empty() } else { RenameFlags::NOREPLACE };
        let rename =
            |to: Place<'_>| sys::renameat_with(&from.handle, name, to.parent, to.name, flags);
        match self.place(path).and_then(rename) {
            Ok(()) => Ok(true),
            Err(Errno::EXIST | Errno::NOTDIR | Errno::LOOP) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns `false` for a directory that is not empty.
    pub(super) fn remove(&self, path: &str, is_directory: bool) -> io::Result<bool> {
        let flags = if is_directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        match self.place(path).and_then(|at| sys::unlinkat(at.parent, at.name, flags)) {
            Ok(()) => Ok(true),
            Err(Errno::NOTEMPTY) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn sync_parent(&self, path: &str) -> io::Result<()> {
        self.place(path)?.parent.sync_all()
    }

    pub(super) fn sync_file_system(&self) -> io::Result<()> {
        Ok(sys::syncfs(&self.handle)?)
    }
}

/// Opens what a path descriptor refers to. Opening by name could open a device that a container has
/// put there meanwhile.
fn reopen(found: &File) -> io::Result<File> {
    let metadata = found.metadata()?;
    if !metadata.is_file() && !metadata.is_dir() {
        return Err(io::Error::other("neither a file nor a directory"));
    }
    File::open(format!("/proc/self/fd/{}", found.as_raw_fd()))
}

/// The owner comes first, because changing it clears the set-uid bit.
fn set_attributes(file: &File, entry: &Entry) -> io::Result<()> {
    fchown(file, Some(entry.owner.uid), Some(entry.owner.gid))?;
    file.set_permissions(Permissions::from_mode(entry.mode))
}
