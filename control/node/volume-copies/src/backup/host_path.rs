//! The source of a bind mount, as a backup reads and a restore writes it.
//!
//! A container may replace a directory on the way by a symbolic link. So the path is resolved and
//! checked once, and then used only through a descriptor.
use super::BackupError;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, mkdirat, openat, openat2, syncfs};
use shoal_containers::{ContainerInfo, ContainerState, Runtime};
use shoal_mirror::{Digests, Pass, Receiver, Sender, check_room, disk_usage, inventory};
use shoal_model::binds::is_system_path;
use shoal_volumes::MountTable;
use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, fchown},
    },
    path::{Path, PathBuf},
};

/// The only entry in the copy of a bind-mounted file.
pub(super) const SINGLE_FILE: &str = "bind-mounted-file";

pub(super) struct HostPath {
    given: PathBuf,
    real: PathBuf,
    handle: File,
    pub(super) is_file: bool,
}

fn rejected(path: &Path, reason: &'static str) -> BackupError {
    BackupError::HostPath { path: path.to_owned(), reason }
}

fn open_without_links(real: &Path) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    Ok(openat2(CWD, real, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?.into())
}

fn overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// `copy` is a directory among the node's volumes.
fn check(real: &Path, copy: &Path) -> Result<(), BackupError> {
    if is_system_path(&real.to_string_lossy()) {
        return Err(rejected(real, "belongs to the operating system"));
    }
    if copy.canonicalize()?.starts_with(real) {
        return Err(rejected(real, "contains Shoal's own data"));
    }
    if MountTable::read().is_shared(real) {
        return Err(rejected(real, "is on a network file system"));
    }
    Ok(())
}

impl HostPath {
    /// Opens a path that is to be copied to or from `copy`.
    pub(super) fn open(given: &Path, copy: &Path) -> Result<HostPath, BackupError> {
        let real = given.canonicalize()?;
        check(&real, copy)?;
        let handle = open_without_links(&real)?;
        let kind = handle.metadata()?.file_type();
        if !kind.is_dir() && !kind.is_file() {
            return Err(rejected(given, "is neither a directory nor a regular file"));
        }
        Ok(HostPath { given: given.to_owned(), real, handle, is_file: kind.is_file() })
    }

    /// Opens or creates a path, and checks that it can take the content of `copy`.
    pub(super) fn prepare(given: &Path, copy: &Path) -> Result<HostPath, BackupError> {
        let is_file = fs::symlink_metadata(copy.join(SINGLE_FILE)).is_ok_and(|it| it.is_file())
            && fs::read_dir(copy)?.count() == 1;
        create(given, is_file, copy)?;
        let path = HostPath::open(given, copy)?;
        if path.is_file != is_file {
            return Err(rejected(
                given,
                "has a different file type than its backup: move it elsewhere",
            ));
        }
        if !is_file {
            check_room(&path.pinned(), disk_usage(copy)?)?;
        }
        Ok(path)
    }

    /// A path to the opened file, whatever happens to its name.
    pub(super) fn pinned(&self) -> PathBuf {
        let end = if self.is_file { "" } else { "/." };
        format!("/proc/self/fd/{}{end}", self.handle.as_raw_fd()).into()
    }

    pub(super) fn size(&self) -> io::Result<u64> {
        if self.is_file { Ok(self.handle.metadata()?.len()) } else { disk_usage(&self.pinned()) }
    }

    pub(super) fn is_empty(&self) -> io::Result<bool> {
        if self.is_file {
            return Ok(self.size()? == 0);
        }
        Ok(fs::read_dir(self.pinned())?.next().is_none())
    }

    /// The running containers that can write to it.
    pub(super) fn writers(&self, runtime: &Runtime) -> Vec<ContainerInfo> {
        let reaches = |source: &Path| overlap(source, &self.given) || overlap(source, &self.real);
        let mut all = runtime.list();
        all.retain(|one| one.state == ContainerState::Running && written(one).any(reaches));
        all
    }

    /// Writable bind mounts that are below it only by name.
    pub(super) fn outside(&self, runtime: &Runtime) -> Vec<String> {
        let leads_out = |source: &&Path| {
            source.starts_with(&self.given)
                && source.canonicalize().is_ok_and(|real| !real.starts_with(&self.real))
        };
        let writers = self.writers(runtime);
        let sources = writers.iter().flat_map(written).filter(leads_out);
        sources.map(|source| source.display().to_string()).collect()
    }

    /// Copies the content into an empty directory. Nothing may write it meanwhile.
    pub(super) fn copy_to(&self, copy: &Path) -> io::Result<()> {
        if self.is_file {
            copy_file(&self.pinned(), &copy.join(SINGLE_FILE))
        } else {
            mirror(&self.pinned(), copy)
        }
    }

    /// Overwrites the content in place, because the path may be a mount point or contain some.
    pub(super) fn fill_from(&self, copy: &Path) -> io::Result<()> {
        if self.is_file {
            copy_file(&copy.join(SINGLE_FILE), &self.pinned())?;
        } else {
            mirror(copy, &self.pinned())?;
        }
        Ok(syncfs(File::open(self.pinned())?)?)
    }
}

/// A monitoring agent that mounts the whole host does not count as a writer of everything.
fn written(container: &ContainerInfo) -> impl Iterator<Item = &Path> {
    let binds = container.mounts.iter().filter(|mount| mount.kind == "bind" && mount.read_write);
    binds.map(|mount| &*mount.source).filter(|source| !is_system_path(&source.to_string_lossy()))
}

/// Creates the missing end of a path.
fn create(given: &Path, is_file: bool, copy: &Path) -> Result<(), BackupError> {
    let existing = given.ancestors().find(|above| above.exists());
    let existing = existing.ok_or_else(|| rejected(given, "is not an absolute path"))?;
    let missing = PathBuf::from_iter(given.iter().skip(existing.iter().count()));
    let mut real = existing.canonicalize()?;
    let whole = real.join(&missing);
    check(&whole, copy)?;
    for name in &missing {
        let parent = open_without_links(&real)?;
        real.push(name);
        let created = if is_file && real == whole {
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            openat(&parent, name, flags, Mode::RUSR | Mode::WUSR).map(drop)
        } else {
            mkdirat(&parent, name, Mode::from_raw_mode(0o755))
        };
        created.map_err(io::Error::from)?;
    }
    Ok(())
}

fn mirror(from: &Path, to: &Path) -> io::Result<()> {
    let digests = Digests::for_size(disk_usage(from)?);
    let present = inventory(to, &digests, &|| Ok(()))?;
    let mut receiver = Receiver::new(to, digests.clone())?;
    let mut sender = Sender::resume(from, digests, &present)?;
    sender.pass(Pass::Last, &mut |batch| receiver.apply(&batch).map(drop))
}

fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let mut source = File::open(from)?;
    let metadata = source.metadata()?;
    let mut copy = File::create(to)?;
    io::copy(&mut source, &mut copy)?;
    fchown(&copy, Some(metadata.uid()), Some(metadata.gid()))?;
    copy.set_permissions(metadata.permissions())?;
    copy.set_modified(metadata.modified()?)
}
