//! The files that every container's root has, whatever its image contains.
//!
//! They are written to the container's own layer, and do not count as its changes. A shared layer
//! above the image would replace the owner and mode of the image's `/etc`.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, ResolveFlags, fchmod, mkdirat, open, openat, openat2,
    readlinkat, statat, symlinkat, unlinkat,
};
use rustix::io::Errno;

use crate::error::{ImageError, IoContext};

/// libcontainer writes below these by their paths on the host, so a link would lead it out of the
/// root (CVE-2026-41579).
const KERNEL_DIRECTORIES: [&str; 3] = ["dev", "proc", "sys"];
pub(crate) const MTAB: &str = "etc/mtab";
/// Docker's target for that link.
const MOUNTS: &str = "/proc/mounts";
const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);

/// Makes `/dev`, `/proc` and `/sys` real directories in a mounted root, and adds `/etc/mtab`. Call
/// it before each start, because files can be copied into a stopped container.
///
/// # Errors
/// When one of the directories cannot be created. The container must not start then.
pub fn complete_root(rootfs: &Path) -> Result<(), ImageError> {
    let root = open(rootfs, DIRECTORY, Mode::empty()).at("open", rootfs)?;
    for name in KERNEL_DIRECTORIES {
        ensure_directory(&root, name).at("create", &rootfs.join(name))?;
    }
    // Few programs need the link, so a full disk is no reason to keep a container stopped.
    if let Err(error) = link_mtab(&root) {
        tracing::warn!(?rootfs, %error, "cannot create /etc/mtab in a container");
    }
    Ok(())
}

/// Whether [`complete_root`] puts this file in the place of the image's, which is `before`.
pub(crate) fn is_supplied(path: &Path, file: &File, before: Option<&File>) -> io::Result<bool> {
    let before = || before.map(File::metadata).transpose();
    if is_mtab_link(path, file) {
        return Ok(before()?.is_none_or(|before| before.len() == 0));
    }
    Ok(KERNEL_DIRECTORIES.iter().any(|name| path == Path::new(name))
        && file.metadata()?.is_dir()
        && !before()?.as_ref().is_some_and(Metadata::is_dir))
}

/// Whether this is the link that [`complete_root`] adds.
pub(crate) fn is_mtab_link(path: &Path, file: &File) -> bool {
    path == Path::new(MTAB)
        && readlinkat(file, "", Vec::new()).is_ok_and(|link| link.to_bytes() == MOUNTS.as_bytes())
}

fn ensure_directory(root: &OwnedFd, name: &str) -> io::Result<()> {
    match statat(root, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(found) if FileType::from_raw_mode(found.st_mode) == FileType::Directory => return Ok(()),
        Ok(_) => {
            tracing::debug!(name, "replacing a file in a container's root with a directory");
            unlinkat(root, name, AtFlags::empty())?;
        }
        Err(Errno::NOENT) => {}
        Err(error) => return Err(error.into()),
    }
    create_directory(root, name).map(drop)
}

fn create_directory(root: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    let mode = Mode::from_raw_mode(0o755);
    mkdirat(root, name, mode)?;
    let directory = openat(root, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
    // The daemon's umask must not apply.
    fchmod(&directory, mode)?;
    Ok(directory)
}

/// Keeps the image's own link or table, but not an empty placeholder.
fn link_mtab(root: &OwnedFd) -> io::Result<()> {
    let etc = match openat2(root, "etc", DIRECTORY, Mode::empty(), ResolveFlags::IN_ROOT) {
        Err(Errno::NOENT) => create_directory(root, "etc")?,
        opened => opened?,
    };
    match statat(&etc, "mtab", AtFlags::SYMLINK_NOFOLLOW) {
        Ok(found) if found.st_size > 0 => return Ok(()),
        Ok(_) => unlinkat(&etc, "mtab", AtFlags::empty())?,
        Err(Errno::NOENT) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(symlinkat(MOUNTS, &etc, "mtab")?)
}
