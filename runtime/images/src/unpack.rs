//! Creates the files of a tar, with their owners, modes, extended attributes and times. Every file
//! is created below one directory, whatever the tar contains.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags, chmodat,
    chownat, fchmod, fsetxattr, linkat, lsetxattr, makedev, mkdirat, mknodat, openat, symlinkat,
    utimensat,
};
use rustix::io::Errno;
use shoal_confine::with_path_to;
use tar::EntryType;

use crate::acl::{self, ACCESS, Acl, DEFAULT};
use crate::archive::confined;
use crate::cancel::Cancel;
use crate::confine::{Root, clear, is_directory};
use crate::error::{REMEDY_BUILD, REMEDY_COPY};
use crate::space::Copier;
use crate::tar_reader::Entry;

/// Maximum size of the default ACLs of one tar, bytes: those of some million directories.
const MAX_DEFAULT_ACLS: usize = 256 << 20;

/// Extended attributes, by name.
type Attributes = Vec<(OsString, Vec<u8>)>;

/// What is wrong with one entry.
pub(crate) enum Problem {
    /// The archive is at fault, and is refused. Reason and remedy.
    Refused(String, &'static str),
    /// The disk or the kernel is at fault, or damage was found while reading.
    Failed(io::Error),
}

impl<E: Into<io::Error>> From<E> for Problem {
    fn from(e: E) -> Self {
        Self::Failed(e.into())
    }
}

/// Creates files from the entries of one tar.
pub(crate) struct Unpacker {
    pub(crate) root: Root,
    /// What the tar is, for errors: `layer` or `archive`.
    what: &'static str,
    /// Owner of all files. `None`: the owners in the tar.
    owner: Option<(Uid, Gid)>,
    /// Whether the files are a volume's, which is no layer of overlayfs and keeps nanoseconds.
    pub(crate) is_exact: bool,
    copier: Copier,
    /// Directories in the tar's order, with their times. The times are set last, because every file
    /// created in a directory changes its time.
    directories: Vec<(PathBuf, Timespec)>,
    /// Their default ACLs. These are set last, too, or the tar's files would inherit them.
    default_acls: Vec<(PathBuf, Vec<u8>)>,
    default_acl_bytes: usize,
}

impl Unpacker {
    pub(crate) fn new(
        root: Root,
        what: &'static str,
        owner: Option<(Uid, Gid)>,
        cancel: &Cancel,
    ) -> Self {
        Self {
            root,
            what,
            owner,
            is_exact: false,
            copier: Copier::new(cancel),
            directories: Vec::new(),
            default_acls: Vec::new(),
            default_acl_bytes: 0,
        }
    }

    /// Removes the ACLs that the top directory has inherited from the host's.
    pub(crate) fn disinherit(&self) -> io::Result<()> {
        let top = self.root.directory(Path::new(""))?;
        acl::remove(&top, ACCESS).and_then(|()| acl::remove(&top, DEFAULT))
    }

    /// Creates a directory, or sets the attributes of an existing one. Returns whether another kind
    /// of file was replaced.
    pub(crate) fn directory(&mut self, entry: &Entry, path: PathBuf) -> Result<bool, Problem> {
        let mut replaced = false;
        if path.as_os_str().is_empty() {
            self.set_attributes_fd(entry, &self.root.directory(&path)?)?;
        } else {
            let (parent, name) = self.root.parent_of(&path)?;
            if !is_directory(&parent, name) {
                replaced = clear(&parent, name)?;
                mkdirat(&parent, name, Mode::from_raw_mode(0o755))?;
            }
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            self.set_attributes_fd(entry, &openat(&parent, name, flags, Mode::empty())?)?;
        }
        if let Some(list) = self.acl(entry, DEFAULT, entry.default_acl.as_deref())? {
            self.default_acl_bytes += list.len();
            if self.default_acl_bytes > MAX_DEFAULT_ACLS {
                return Err(Problem::Refused("too many default ACLs".to_owned(), REMEDY_BUILD));
            }
            acl::remove(self.root.directory(&path)?, DEFAULT)?;
            self.default_acls.push((path.clone(), list));
        }
        self.directories.push((path, time_of(entry, self.is_exact)));
        Ok(replaced)
    }

    /// Creates a file of any kind except a directory. Nothing may have its name yet. Targets of
    /// hard links are looked up below `base`.
    pub(crate) fn create(
        &mut self,
        entry: &Entry,
        content: &mut impl Read,
        parent: &OwnedFd,
        name: &OsStr,
        base: &Path,
    ) -> Result<(), Problem> {
        match entry.kind {
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.file(entry, content, parent, name)
            }
            EntryType::Symlink => {
                symlinkat(&entry.link, parent, name)?;
                self.set_attributes(entry, parent, name, false)
            }
            EntryType::Link => self.hard_link(entry, parent, name, base),
            EntryType::Char => self.node(entry, parent, name, FileType::CharacterDevice),
            EntryType::Block => self.node(entry, parent, name, FileType::BlockDevice),
            EntryType::Fifo => self.node(entry, parent, name, FileType::Fifo),
            other => {
                let reason = format!("unknown kind of entry {:?}", other.as_byte() as char);
                Err(Problem::Refused(reason, REMEDY_BUILD))
            }
        }
    }

    fn file(
        &mut self,
        entry: &Entry,
        content: &mut impl Read,
        parent: &OwnedFd,
        name: &OsStr,
    ) -> Result<(), Problem> {
        let want = entry.size;
        let flags =
            OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(openat(parent, name, flags, Mode::from_raw_mode(0o600))?);
        let got = self.copier.copy(content, &mut file)?;
        if got != want {
            let reason = format!("truncated: {got} of {want} bytes");
            return Err(Problem::Refused(reason, REMEDY_COPY));
        }
        let file = OwnedFd::from(file);
        self.set_attributes_fd(entry, &file)?;
        Ok(rustix::fs::futimens(&file, &both(time_of(entry, self.is_exact)))?)
    }

    fn hard_link(
        &self,
        entry: &Entry,
        parent: &OwnedFd,
        name: &OsStr,
        base: &Path,
    ) -> Result<(), Problem> {
        let link = &entry.link;
        let what = self.what;
        let refuse = |reason: String| {
            Problem::Refused(format!("hard link to {link:?}, which {reason}"), REMEDY_BUILD)
        };
        let absent = || refuse(format!("is not in this {what}"));
        let target = confined(link).ok_or_else(|| refuse(format!("leaves the {what} (\"..\")")))?;
        let file_name = target.file_name().ok_or_else(|| refuse("is not a file".to_owned()))?;
        let within = base.join(target.parent().unwrap_or(Path::new("")));
        let directory = self.root.directory(&within).map_err(|_| absent())?;
        match linkat(&directory, file_name, parent, name, AtFlags::empty()) {
            Ok(()) => Ok(()),
            Err(Errno::NOENT) => Err(absent()),
            Err(e) => Err(e.into()),
        }
    }

    fn node(
        &self,
        entry: &Entry,
        parent: &OwnedFd,
        name: &OsStr,
        kind: FileType,
    ) -> Result<(), Problem> {
        let (major, minor) = entry.device;
        mknodat(parent, name, kind, Mode::from_raw_mode(0o600), makedev(major, minor))?;
        self.set_attributes(entry, parent, name, true)
    }

    /// Sets the default ACLs and the times of all directories, after the last entry.
    pub(crate) fn finish_directories(&self) -> io::Result<()> {
        for (path, list) in &self.default_acls {
            let Ok(directory) = self.root.directory(path) else { continue };
            ignore_refused(fsetxattr(&directory, DEFAULT, list, XattrFlags::empty()))?;
        }
        for (path, time) in self.directories.iter().rev() {
            // A later entry may have replaced the directory by another kind of file: skip it.
            let Ok(directory) = self.root.directory(path) else { continue };
            rustix::fs::futimens(&directory, &both(*time))?;
        }
        Ok(())
    }

    /// Sets owner, mode (unless a link) and times by name, for files that should not be opened.
    fn set_attributes(
        &self,
        entry: &Entry,
        parent: &OwnedFd,
        name: &OsStr,
        has_mode: bool,
    ) -> Result<(), Problem> {
        let (uid, gid) = self.owner_of(entry)?;
        chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        let (mode, attributes) = self.mode_and_attributes(entry)?;
        if has_mode {
            // By name, this would follow a link that a container has put in the file's place.
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let made = openat(parent, name, flags, Mode::empty())?;
            with_path_to(&made, |path| chmodat(CWD, path, mode, AtFlags::empty()))??;
        }
        for (key, value) in &attributes {
            let set = |above: &Path| lsetxattr(above.join(name), key, value, XattrFlags::empty());
            ignore_refused(with_path_to(parent, set)?)?;
        }
        set_time(parent, name, time_of(entry, self.is_exact))
    }

    /// Sets owner, mode and extended attributes by descriptor. The owner comes first, because
    /// setting it clears set-uid bits and file capabilities.
    fn set_attributes_fd(&self, entry: &Entry, fd: &OwnedFd) -> Result<(), Problem> {
        let (uid, gid) = self.owner_of(entry)?;
        rustix::fs::fchown(fd, Some(uid), Some(gid))?;
        let (mode, attributes) = self.mode_and_attributes(entry)?;
        fchmod(fd, mode)?;
        for (key, value) in &attributes {
            ignore_refused(fsetxattr(fd, key, value, XattrFlags::empty()))?;
        }
        Ok(())
    }

    /// The mode is safe on a file system that refuses the ACL. Elsewhere the ACL sets the real one.
    fn mode_and_attributes(&self, entry: &Entry) -> Result<(Mode, Attributes), Problem> {
        let (mut mode, mut attributes) = (entry.mode, xattrs(entry, self.is_exact)?.to_vec());
        attributes.retain(|(key, _)| key != ACCESS && key != DEFAULT);
        if let Some(list) = self.acl(entry, ACCESS, entry.access_acl.as_deref())? {
            mode = Acl::from_attribute(&list).map_or(mode, |list| list.narrow(mode));
            attributes.push((ACCESS.into(), list));
        }
        Ok((Mode::from_raw_mode(mode), attributes))
    }

    /// One of the entry's ACLs in the kernel's form. A volume gets all of it, or is refused.
    fn acl(
        &self,
        entry: &Entry,
        key: &str,
        text: Option<&str>,
    ) -> Result<Option<Vec<u8>>, Problem> {
        let refuse = |reason: &str| Err(Problem::Refused(reason.to_owned(), REMEDY_BUILD));
        if self.is_exact && entry.has_foreign_acl {
            return refuse("its ACL is of NFSv4, which a volume cannot keep: pack it without ACLs");
        }
        if let Some((_, list)) = entry.attributes.iter().rfind(|(name, _)| name == key) {
            return Ok(Some(list.clone()));
        }
        let Some(text) = text else { return Ok(None) };
        let Some(mut list) = Acl::from_text(text) else { return refuse("its ACL is not valid") };
        if list.drop_names() && self.is_exact {
            return refuse("its ACL has a name without a number: pack it with `tar --xattrs`");
        }
        Ok(Some(list.attribute()))
    }

    fn owner_of(&self, entry: &Entry) -> Result<(Uid, Gid), Problem> {
        if let Some(owner) = self.owner {
            return Ok(owner);
        }
        let narrow = |id: i64| u32::try_from(id).ok().filter(|id| *id != u32::MAX);
        let (uid, gid) = (entry.uid, entry.gid);
        match (narrow(uid), narrow(gid)) {
            (Some(uid), Some(gid)) => Ok((Uid::from_raw(uid), Gid::from_raw(gid))),
            _ => Err(Problem::Refused(format!("owner {uid}:{gid} is out of range"), REMEDY_BUILD)),
        }
    }
}

/// Accepts that the file system or kernel does not support an extended attribute, or not for this
/// kind of file: links and devices have no `user.*`. Docker does the same.
fn ignore_refused(result: Result<(), Errno>) -> io::Result<()> {
    match result {
        Ok(()) | Err(Errno::NOTSUP | Errno::PERM) => Ok(()),
        Err(e) => Err(e.into()),
    }
}

fn xattrs(entry: &Entry, is_exact: bool) -> Result<&[(OsString, Vec<u8>)], Problem> {
    // These attributes control overlayfs itself: an archive could hide or redirect files below it.
    let is_of_overlay = |key: &OsString| key.as_bytes().starts_with(b"trusted.overlay.");
    if !is_exact && entry.attributes.iter().any(|(key, _)| is_of_overlay(key)) {
        let reason = "an extended attribute trusted.overlay.*".to_owned();
        return Err(Problem::Refused(reason, REMEDY_BUILD));
    }
    Ok(&entry.attributes)
}

fn time_of(entry: &Entry, is_exact: bool) -> Timespec {
    let exact = entry.exact_mtime.as_deref().filter(|_| is_exact).and_then(|text| {
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        let nanos: u32 = format!("{fraction:0<9.9}").parse().ok()?;
        Some(Timespec { tv_sec: seconds.parse().ok()?, tv_nsec: nanos.into() })
    });
    exact.unwrap_or(Timespec { tv_sec: entry.mtime, tv_nsec: 0 })
}

fn set_time(parent: &OwnedFd, name: &OsStr, time: Timespec) -> Result<(), Problem> {
    utimensat(parent, name, &both(time), AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(())
}

fn both(time: Timespec) -> Timestamps {
    Timestamps { last_access: time, last_modification: time }
}
