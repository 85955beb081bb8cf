//! Copies an image's files at a volume's mount point into the volume, with owners, modes, times,
//! links and extended attributes.
//!
//! Another container may already write to the volume, and could replace a directory by a link. So
//! every step opens the next directory relative to the last one and follows no link. Nothing is
//! written outside the volume.

use std::collections::HashMap;
use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, Uid,
    chmodat, chownat, fchmod, fchown, fstat, futimens, linkat, mkdirat, mknodat, openat, openat2,
    readlinkat, statat, symlinkat, utimensat,
};
use rustix::io::Errno;
use xattr::FileExt;

/// Maximum nesting of directories. Each level has two open files.
const MAX_DEPTH: usize = 256;

/// Whether a directory is empty.
pub(crate) fn is_empty(directory: &OwnedFd) -> io::Result<bool> {
    for entry in Dir::read_from(directory)? {
        if !is_dot(entry?.file_name()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Opens a directory.
pub(crate) fn open(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?)
}

/// Copies the content of `from` into `to`, and the attributes of `from` itself.
pub(crate) fn copy(from: &OwnedFd, to: &OwnedFd) -> io::Result<()> {
    let mut copier = Copier { root: to, links: HashMap::new() };
    copier.directory(from, to, Path::new(""), 0)
}

/// Gives a directory the owner, mode, times and extended attributes of another one.
pub(crate) fn directory_attributes(from: &OwnedFd, to: &OwnedFd) -> io::Result<()> {
    let stat = fstat(from)?;
    attributes(&File::from(from.try_clone()?), &File::from(to.try_clone()?))?;
    set_owner(to, &stat)?;
    fchmod(to, mode(&stat))?;
    Ok(futimens(to, &times(&stat))?)
}

struct Copier<'a> {
    root: &'a OwnedFd,
    /// Files with several names: device and inode, and the first name in the volume.
    links: HashMap<(u64, u64), PathBuf>,
}

impl Copier<'_> {
    fn directory(
        &mut self,
        from: &OwnedFd,
        to: &OwnedFd,
        path: &Path,
        depth: usize,
    ) -> io::Result<()> {
        if depth > MAX_DEPTH {
            let text = format!("{} is more than {MAX_DEPTH} directories deep", path.display());
            return Err(io::Error::other(text));
        }
        for entry in Dir::read_from(from)? {
            let entry = entry?;
            let name = entry.file_name();
            if !is_dot(name) {
                let inner = path.join(OsStr::from_bytes(name.to_bytes()));
                self.entry(from, to, name, &inner, depth)
                    .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", inner.display())))?;
            }
        }
        directory_attributes(from, to)
    }

    fn entry(
        &mut self,
        from: &OwnedFd,
        to: &OwnedFd,
        name: &CStr,
        path: &Path,
        depth: usize,
    ) -> io::Result<()> {
        let stat = statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let kind = FileType::from_raw_mode(stat.st_mode);
        let read = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
        if kind.is_dir() {
            match mkdirat(to, name, Mode::RWXU) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(e) => return Err(e.into()),
            }
            let inner = openat(from, name, read | OFlags::DIRECTORY, Mode::empty())?;
            let made = openat(to, name, read | OFlags::DIRECTORY, Mode::empty())?;
            return self.directory(&inner, &made, path, depth + 1);
        }
        if stat.st_nlink > 1 && self.link(to, name, path, &stat)? {
            return Ok(());
        }
        if kind.is_file() {
            let mut source = File::from(openat(from, name, read, Mode::empty())?);
            let new = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let mut made = File::from(openat(to, name, new, Mode::RUSR | Mode::WUSR)?);
            io::copy(&mut source, &mut made)?;
            set_owner(&made, &stat)?;
            // After the owner, because changing it clears some mode bits and attributes.
            fchmod(&made, mode(&stat))?;
            attributes(&source, &made)?;
            return Ok(futimens(&made, &times(&stat))?);
        }
        if kind.is_symlink() {
            symlinkat(&*readlinkat(from, name, Vec::new())?, to, name)?;
        } else {
            mknodat(to, name, kind, Mode::empty(), stat.st_rdev)?;
        }
        let owner = (Some(uid(&stat)), Some(gid(&stat)));
        let changed = chownat(to, name, owner.0, owner.1, AtFlags::SYMLINK_NOFOLLOW);
        accept_same(changed, &stat, || statat(to, name, AtFlags::SYMLINK_NOFOLLOW))?;
        if !kind.is_symlink() {
            let made = openat(to, name, OFlags::PATH | OFlags::NOFOLLOW, Mode::empty())?;
            let same = format!("/proc/self/fd/{}", made.as_raw_fd());
            chmodat(CWD, same, mode(&stat), AtFlags::empty())?;
        }
        Ok(utimensat(to, name, &times(&stat), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Hard-links a file that was already copied under another name. `false` if it was not copied
    /// yet.
    fn link(&mut self, to: &OwnedFd, name: &CStr, path: &Path, stat: &Stat) -> io::Result<bool> {
        let file = (stat.st_dev, stat.st_ino);
        let Some(first) = self.links.get(&file) else {
            self.links.insert(file, path.to_owned());
            return Ok(false);
        };
        let inside = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let first = openat2(self.root, first, flags, Mode::empty(), inside)?;
        linkat(first.as_fd(), c"", to, name, AtFlags::EMPTY_PATH)?;
        Ok(true)
    }
}

/// Gives a file the owner and group of another one.
fn set_owner(file: impl AsFd, wanted: &Stat) -> io::Result<()> {
    let changed = fchown(&file, Some(uid(wanted)), Some(gid(wanted)));
    accept_same(changed, wanted, || fstat(&file))
}

/// Accepts that the owner cannot be changed if it is the wanted one already. Some servers refuse
/// every change, and give all files one owner.
fn accept_same(
    changed: Result<(), Errno>,
    wanted: &Stat,
    is: impl FnOnce() -> Result<Stat, Errno>,
) -> io::Result<()> {
    let is_same = |is: Stat| uid(&is) == uid(wanted) && gid(&is) == gid(wanted);
    if changed == Err(Errno::PERM) && is().is_ok_and(is_same) {
        return Ok(());
    }
    Ok(changed?)
}

/// Copies extended attributes: file capabilities, access lists, and users' own.
fn attributes(from: &File, to: &File) -> io::Result<()> {
    let names = match from.list_xattr() {
        Err(e) if e.raw_os_error() == Some(Errno::OPNOTSUPP.raw_os_error()) => return Ok(()),
        names => names?,
    };
    for name in names {
        // Skips those of overlayfs, and those that the kernel sets for each file itself.
        let text = name.to_string_lossy();
        if text.starts_with("trusted.overlay.") || text == "security.selinux" {
            continue;
        }
        if let Some(value) = from.get_xattr(&name)? {
            match to.set_xattr(&name, &value) {
                // The file system does not support them, like most network file systems.
                Err(e) if e.raw_os_error() == Some(Errno::OPNOTSUPP.raw_os_error()) => {}
                other => other?,
            }
        }
    }
    Ok(())
}

/// Whether this is `.` or `..`.
pub(crate) fn is_dot(name: &CStr) -> bool {
    [&b"."[..], b".."].contains(&name.to_bytes())
}

fn uid(stat: &Stat) -> Uid {
    Uid::from_raw(stat.st_uid)
}

fn gid(stat: &Stat) -> Gid {
    Gid::from_raw(stat.st_gid)
}

fn mode(stat: &Stat) -> Mode {
    Mode::from_raw_mode(stat.st_mode & 0o7777)
}

fn times(stat: &Stat) -> Timestamps {
    let time = |seconds: i64, nanos: u64| Timespec {
        tv_sec: seconds,
        tv_nsec: i64::try_from(nanos).unwrap_or(0),
    };
    Timestamps {
        last_access: time(stat.st_atime, stat.st_atime_nsec),
        last_modification: time(stat.st_mtime, stat.st_mtime_nsec),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, lchown, symlink};

    #[test]
    fn an_owner_that_cannot_be_changed_may_be_the_right_one() {
        // The kernel does not allow changes of these files.
        let fixed = File::open("/proc/self/ns/net").unwrap();
        let mut wanted = fstat(&fixed).unwrap();
        assert_eq!(fchown(&fixed, Some(uid(&wanted)), None), Err(Errno::PERM));
        set_owner(&fixed, &wanted).unwrap();
        wanted.st_uid += 1;
        assert_eq!(set_owner(&fixed, &wanted).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
    }

    #[test]
    fn contents_and_attributes_are_copied() {
        let home = tempfile::tempdir().unwrap();
        let (from, to) = (home.path().join("from"), home.path().join("to"));
        fs::create_dir_all(from.join("sub/deep")).unwrap();
        fs::create_dir(&to).unwrap();
        fs::write(from.join("sub/tool"), "#!").unwrap();
        chown(from.join("sub/tool"), Some(999), Some(998)).unwrap();
        fs::set_permissions(from.join("sub/tool"), Permissions::from_mode(0o4750)).unwrap();
        fs::hard_link(from.join("sub/tool"), from.join("again")).unwrap();
        symlink("/etc/passwd", from.join("link")).unwrap();
        lchown(from.join("link"), Some(7), None).unwrap();
        mknodat(CWD, from.join("pipe"), FileType::Fifo, Mode::from_raw_mode(0o600), 0).unwrap();
        xattr::set(from.join("sub"), "user.note", b"kept").unwrap();
        chown(&from, Some(70), Some(71)).unwrap();
        fs::set_permissions(&from, Permissions::from_mode(0o700)).unwrap();
        let [source, target] = [&from, &to].map(|p| open(p).unwrap());
        assert!(is_empty(&target).unwrap() && !is_empty(&source).unwrap());
        copy(&source, &target).unwrap();
        let meta = |path: &str| fs::symlink_metadata(to.join(path)).unwrap();
        let root = meta("");
        assert_eq!((root.uid(), root.gid(), root.mode() & 0o7777), (70, 71, 0o700));
        let tool = meta("sub/tool");
        assert_eq!((tool.uid(), tool.gid(), tool.mode() & 0o7777), (999, 998, 0o4750));
        assert_eq!((tool.ino(), tool.nlink()), (meta("again").ino(), 2));
        assert_eq!(tool.mtime_nsec(), fs::metadata(from.join("again")).unwrap().mtime_nsec());
        assert_eq!(fs::read_link(to.join("link")).unwrap(), Path::new("/etc/passwd"));
        assert_eq!(meta("link").uid(), 7);
        assert!(meta("sub/deep").is_dir());
        assert_eq!(meta("pipe").mode(), fs::symlink_metadata(from.join("pipe")).unwrap().mode());
        assert_eq!(xattr::get(to.join("sub"), "user.note").unwrap().unwrap(), b"kept");
    }
}
