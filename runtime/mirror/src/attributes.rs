//! Owner, mode, times and extended attributes of a file.

use rustix::fs::{AtFlags, CWD, FileType, Stat, Timespec, Timestamps, futimens, utimensat};
use serde::{Deserialize, Serialize};
use std::{
    ffi::{OsStr, OsString},
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{PermissionsExt, fchown, lchown},
    path::Path,
};
use xattr::FileExt;

/// Each host's policy sets this extended attribute itself.
const SELINUX: &str = "security.selinux";

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Attributes {
    /// With the kind of file.
    pub(crate) mode: u32,
    owner: (u32, u32),
    /// Of the last access and the last modification: seconds and nanoseconds.
    times: [(i64, i64); 2],
    extended: Vec<(OsString, Vec<u8>)>,
}

/// A file. Links and devices are not opened, and a link at the end of a path is not followed.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    Open(&'a File),
    Named(&'a Path),
}

impl Subject<'_> {
    fn keys(self) -> io::Result<Vec<OsString>> {
        let keys = match self {
            Subject::Open(file) => file.list_xattr(),
            Subject::Named(path) => xattr::list(path),
        };
        match keys {
            Err(e) if matches!(e.kind(), io::ErrorKind::Unsupported | io::ErrorKind::NotFound) => {
                Ok(Vec::new())
            }
            keys => Ok(keys?.filter(|key| key != SELINUX).collect()),
        }
    }

    fn set(self, key: &OsStr, value: Option<&[u8]>) -> io::Result<()> {
        let set = match (self, value) {
            (Subject::Open(file), Some(value)) => file.set_xattr(key, value),
            (Subject::Open(file), None) => file.remove_xattr(key),
            (Subject::Named(path), Some(value)) => xattr::set(path, key, value),
            (Subject::Named(path), None) => xattr::remove(path, key),
        };
        set.map_err(|e| io::Error::new(e.kind(), format!("extended attribute {key:?}: {e}")))
    }
}

impl Attributes {
    pub(crate) fn read(subject: Subject<'_>, stat: &Stat) -> io::Result<Attributes> {
        let mut extended = Vec::new();
        for key in subject.keys()? {
            let value = match subject {
                Subject::Open(file) => file.get_xattr(&key)?,
                Subject::Named(path) => xattr::get(path, &key)?,
            };
            extended.extend(value.map(|value| (key, value)));
        }
        let times = [
            (stat.st_atime, stat.st_atime_nsec as i64),
            (stat.st_mtime, stat.st_mtime_nsec as i64),
        ];
        Ok(Attributes { mode: stat.st_mode, owner: (stat.st_uid, stat.st_gid), times, extended })
    }

    /// The owner comes first, because its change clears set-uid bits and capabilities.
    pub(crate) fn apply(&self, subject: Subject<'_>) -> io::Result<()> {
        let (uid, gid) = (Some(self.owner.0), Some(self.owner.1));
        let mode = Permissions::from_mode(self.mode & 0o7777);
        let [last_access, last_modification] =
            self.times.map(|(tv_sec, tv_nsec)| Timespec { tv_sec, tv_nsec });
        let times = Timestamps { last_access, last_modification };
        match subject {
            Subject::Open(file) => {
                fchown(file, uid, gid)?;
                file.set_permissions(mode)?;
                futimens(file, &times)?;
            }
            Subject::Named(path) => {
                lchown(path, uid, gid)?;
                if !FileType::from_raw_mode(self.mode).is_symlink() {
                    fs::set_permissions(path, mode)?;
                }
                utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
            }
        }
        // Even a new file may have some: it inherits the access list of its directory.
        subject.keys()?.iter().try_for_each(|key| subject.set(key, None))?;
        self.extended.iter().try_for_each(|(key, value)| subject.set(key, Some(value)))
    }
}
