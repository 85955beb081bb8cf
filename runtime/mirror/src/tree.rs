//! Looks into directories that a container may change meanwhile.

use rustix::{
    fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, openat, statat},
    io::Errno,
    path::Arg,
};
use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::{
        fd::{AsFd, AsRawFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
};

/// Deepest nesting of directories. Each level has an open file.
const MAX_DEPTH: usize = 256;

pub(crate) fn check_depth(depth: usize) -> io::Result<()> {
    match depth > MAX_DEPTH {
        true => Err(io::Error::other(format!("more than {MAX_DEPTH} directories deep"))),
        false => Ok(()),
    }
}

pub(crate) fn open_directory(parent: impl AsFd, name: impl Arg) -> Result<File, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::empty()).map(File::from)
}

/// `None` if the file was removed or replaced since it was listed.
pub(crate) fn unless_gone<T>(found: Result<T, Errno>) -> io::Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn look(parent: &File, name: &[u8]) -> io::Result<Option<Stat>> {
    unless_gone(statat(parent, name, AtFlags::SYMLINK_NOFOLLOW))
}

pub(crate) fn kind(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

/// The names in a directory, sorted.
pub(crate) fn names(directory: &File) -> io::Result<Vec<Vec<u8>>> {
    let mut names = Vec::new();
    for entry in unless_gone(Dir::read_from(directory))?.into_iter().flatten() {
        match entry?.file_name().to_bytes() {
            b"." | b".." => {}
            name => names.push(name.to_vec()),
        }
    }
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

/// A path to a name in an open directory, for the calls that take no descriptor.
pub(crate) fn path_in(parent: &File, name: &[u8]) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", parent.as_raw_fd())).join(OsStr::from_bytes(name))
}

/// Names the file in an error.
pub(crate) fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{:?}: {error}", Path::new("/").join(path)))
}

/// The share of a file's disk space that counts for one of its names, bytes.
pub(crate) fn space(stat: &Stat) -> u64 {
    match kind(stat) {
        FileType::RegularFile => (stat.st_blocks * 512 / (stat.st_nlink as i64).max(1)) as u64,
        _ => 0,
    }
}

/// The disk space of the files below a directory, bytes.
///
/// # Errors
/// If a directory cannot be read.
pub fn disk_usage(directory: &Path) -> io::Result<u64> {
    usage_below(&open_directory(CWD, directory)?, 0)
}

fn usage_below(directory: &File, depth: usize) -> io::Result<u64> {
    check_depth(depth)?;
    let mut bytes = 0;
    for name in names(directory)? {
        let Some(stat) = look(directory, &name)? else { continue };
        bytes += space(&stat);
        if kind(&stat).is_dir()
            && let Some(inner) = unless_gone(open_directory(directory, &name[..]))?
        {
            bytes += usage_below(&inner, depth + 1)?;
        }
    }
    Ok(bytes)
}
