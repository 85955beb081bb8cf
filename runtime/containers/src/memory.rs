//! Stores a container's secrets and configs in a tmpfs that becomes visible only when it is
//! complete.
//!
//! The tmpfs is filled while it is not mounted, and then mounted at `exec_root/<id>/files` with one
//! system call. If the daemon dies before that call, the kernel frees the tmpfs. After the call,
//! the mount has all files. File names are their positions in the specification. A running
//! container has each file bind-mounted and does not depend on this mount. The mount stays until
//! the container has ended, because the shim may only just have been started.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Gid, Mode, OFlags, Uid, fchmod, fchown, openat};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, FsPickFlags, MountAttrFlags, MoveMountFlags, UnmountFlags,
    fsconfig_create, fsconfig_reconfigure, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen,
    fspick, move_mount, unmount,
};
use shoal_common::short_id;

use crate::disk::Dirs;
use crate::error::{IoContext, RuntimeError};
use crate::files::FileSpec;

/// Files are accounted in pages. Linux's largest page size is 64 KiB. With smaller pages some of
/// the reserved size stays unused.
const PAGE: u64 = 64 << 10;
/// Maximum number of mounts that are removed from a directory. Normally there is one.
const MAX_MOUNTS: u32 = 8;

/// Path on the host of a container's file number `n`.
pub(crate) fn path(files: &Path, n: usize) -> PathBuf {
    files.join(n.to_string())
}

/// Stores a container's files in memory. Either all files exist when this returns, or none.
pub(crate) fn store(dirs: &Dirs, files: &[FileSpec]) -> Result<(), RuntimeError> {
    if files.is_empty() {
        return Ok(());
    }
    release(dirs)?;
    let at = dirs.files();
    fs::create_dir_all(&at).at("create", &at)?;
    let mount = filled(files).at("fill a file system in memory for", &at)?;
    move_mount(mount.as_fd(), "", CWD, &at, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
        .at("mount a file system in memory at", &at)
}

/// Checks that the files still exist.
pub(crate) fn check(dirs: &Dirs, id: &str, files: &[FileSpec]) -> Result<(), RuntimeError> {
    let at = dirs.files();
    // The mount has either all files or none.
    match files.is_empty() || path(&at, files.len() - 1).is_file() {
        true => Ok(()),
        false => Err(RuntimeError::FilesGone { id: short_id(id).to_owned() }),
    }
}

/// Frees the files. Idempotent.
pub(crate) fn release(dirs: &Dirs) -> Result<(), RuntimeError> {
    let at = dirs.files();
    for _ in 0..MAX_MOUNTS {
        // Detached, so that a process with an open file does not block the unmount.
        match unmount(&at, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            Ok(()) => {}
            // Nothing is mounted here.
            Err(Errno::INVAL | Errno::NOENT) => break,
            Err(e) => return Err(e).at("unmount", &at),
        }
    }
    match fs::remove_dir(&at) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e).at("delete", &at),
        _ => Ok(()),
    }
}

/// Creates a tmpfs with these files, not mounted yet.
fn filled(files: &[FileSpec]) -> io::Result<OwnedFd> {
    let fs = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let pages = |file: &FileSpec| (file.content.bytes().len() as u64).div_ceil(PAGE).max(1);
    let size: u64 = files.iter().map(pages).sum::<u64>() * PAGE;
    for (key, value) in [
        ("source", "tmpfs".to_owned()),
        ("mode", "0700".to_owned()),
        ("size", size.to_string()),
        // The root directory needs an inode too.
        ("nr_inodes", (files.len() + 1).to_string()),
    ] {
        fsconfig_set_string(fs.as_fd(), key, value)?;
    }
    // `noswap` needs Linux 6.4. On older kernels the files may be written to swap.
    match fsconfig_set_flag(fs.as_fd(), "noswap") {
        Ok(()) | Err(Errno::INVAL) => {}
        Err(e) => return Err(e.into()),
    }
    fsconfig_create(fs.as_fd())?;
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV
        | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    let mount = fsmount(fs.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, attributes)?;
    for (n, file) in files.iter().enumerate() {
        write(mount.as_fd(), n, file)?;
    }
    // Makes the file system read-only, not just this mount, so that no other mount of it is
    // writable.
    let flags = FsPickFlags::FSPICK_EMPTY_PATH | FsPickFlags::FSPICK_CLOEXEC;
    let fs = fspick(mount.as_fd(), "", flags)?;
    fsconfig_set_flag(fs.as_fd(), "ro")?;
    fsconfig_reconfigure(fs.as_fd())?;
    Ok(mount)
}

fn write(directory: BorrowedFd<'_>, n: usize, spec: &FileSpec) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(openat(directory, n.to_string(), flags, Mode::empty())?);
    file.write_all(spec.content.bytes())?;
    fchown(&file, Some(Uid::from_raw(spec.uid)), Some(Gid::from_raw(spec.gid)))?;
    // After `fchown`, which clears some mode bits. `fchmod` ignores this process's umask.
    fchmod(&file, Mode::from_raw_mode(spec.mode))?;
    Ok(())
}
