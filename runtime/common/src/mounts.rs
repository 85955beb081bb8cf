//! The kernel's table of mounts, `mountinfo` in proc(5).
//!
//! The table is not text: a path may contain any bytes, and only spaces, tabs, line breaks and
//! backslashes are escaped. Reading it touches no mounted file system, so it cannot hang.

use rustix::{
    fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx},
    io::Errno,
    mount::{UnmountFlags, unmount},
};
use std::{
    ffi::OsString,
    fs, io,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

/// A thread may have its own mount namespace.
const TABLE: &str = "/proc/thread-self/mountinfo";
/// Passes of [`unmount_below`] before it gives up. Each one uncovers the mounts that others hid.
const MAX_PASSES: usize = 16;

/// One line of the table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountEntry {
    /// The same as `mnt_id` in the `fdinfo` of a file on this mount.
    pub id: u64,
    /// The file system's device number, as `MAJOR:MINOR`.
    pub device: String,
    /// Where it is mounted.
    pub point: PathBuf,
    /// Whether mounts below it propagate to its peers.
    pub is_shared: bool,
    /// The file system's type, such as `ext4` or `fuse.sshfs`.
    pub file_system: String,
    /// The file system's options, separated by commas.
    pub options: String,
}

/// All mounts, in the kernel's order.
#[derive(Clone, Debug, Default)]
pub struct Mounts(Vec<MountEntry>);

impl Mounts {
    /// Reads the mounts that the calling thread sees.
    ///
    /// # Errors
    /// If `/proc` cannot be read.
    pub fn read() -> io::Result<Mounts> {
        Ok(Mounts::parse(fs::read(TABLE)?))
    }

    /// Parses the content of a `mountinfo` file.
    pub fn parse(table: impl AsRef<[u8]>) -> Mounts {
        Mounts(table.as_ref().split(|byte| *byte == b'\n').filter_map(parse_line).collect())
    }

    /// All entries.
    pub fn iter(&self) -> std::slice::Iter<'_, MountEntry> {
        self.0.iter()
    }

    /// The innermost mount above a path, and the last of several. Links are not followed.
    pub fn containing(&self, path: &Path) -> Option<&MountEntry> {
        let above = self.iter().filter(|mount| path.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.as_os_str().len())
    }
}

/// Unmounts everything at or below a directory. After a success, deleting the directory deletes no
/// files of other mounts.
///
/// # Errors
/// If a mount remains, or the table cannot be read.
pub fn unmount_below(directory: &Path) -> io::Result<()> {
    let directory = match directory.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for _ in 0..MAX_PASSES {
        let Mounts(mut below) = Mounts::read()?;
        below.retain(|mount| mount.point.starts_with(&directory));
        let mut has_unmounted = false;
        for MountEntry { point, .. } in below.iter().rev() {
            // Detached, so that a server that is gone does not block the call.
            match unmount(point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
                Ok(()) => has_unmounted = true,
                Err(_) if is_out_of_reach(point) => {}
                Err(error) => {
                    let text = format!("{} is still mounted: {error}", point.display());
                    return Err(io::Error::other(text));
                }
            }
        }
        if !has_unmounted {
            return Ok(());
        }
    }
    Err(io::Error::other("new mounts keep appearing"))
}

/// Whether a listed mount is gone, or hidden by a mount above it.
fn is_out_of_reach(point: &Path) -> bool {
    let cached = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;
    match statx(CWD, point, cached, StatxFlags::empty()) {
        Ok(found) => !found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT),
        Err(error) => matches!(error, Errno::NOENT | Errno::NOTDIR),
    }
}

/// `ID PARENT DEVICE ROOT POINT FLAGS [TAG…] - TYPE SOURCE OPTIONS`
fn parse_line(line: &[u8]) -> Option<MountEntry> {
    let text = |field: &[u8]| String::from_utf8_lossy(&unescape(field)).into_owned();
    let fields = Vec::from_iter(line.split(|byte| *byte == b' '));
    let [id, _, device, _, point, _, rest @ ..] = &fields[..] else { return None };
    let (tags, rest) = rest.split_at(rest.iter().position(|field| *field == b"-")?);
    Some(MountEntry {
        id: text(id).parse().ok()?,
        device: text(device),
        point: OsString::from_vec(unescape(point)).into(),
        is_shared: tags.iter().any(|tag| tag.starts_with(b"shared:")),
        file_system: text(rest.get(1)?),
        options: text(rest.last()?),
    })
}

/// Decodes each backslash that is followed by three octal digits.
fn unescape(mut field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(field.len());
    loop {
        field = match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                bytes.push((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
            [] => return bytes,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_keeps_its_bytes_and_all_escapes_are_decoded() {
        let line =
            b"30 27 0:5 / /\xff\\040-\\011\\012\\134040 rw master:2 shared:7 - tmpfs  rw,a\n";
        let expected = MountEntry {
            id: 30,
            device: "0:5".into(),
            point: OsString::from_vec(b"/\xff -\t\n\\040".to_vec()).into(),
            is_shared: true,
            file_system: "tmpfs".into(),
            options: "rw,a".into(),
        };
        assert_eq!(Mounts::parse(line).0, [expected]);
    }

    #[test]
    fn a_path_is_on_the_last_of_the_innermost_mounts_above_it() {
        let mounts = Mounts::parse(
            "1 0 8:1 / / rw shared:1 - ext4 /dev/vda rw\n\
             2 1 0:5 / /run rw shared:2 - tmpfs tmpfs rw\n\
             3 2 0:6 / /run rw - tmpfs shared:3 rw\n",
        );
        let found = ["/running", "/run/a"].map(|path| mounts.containing(Path::new(path)).unwrap());
        assert_eq!(found.map(|mount| mount.id), [1, 3]);
        assert_eq!(found.map(|mount| mount.is_shared), [true, false]);
    }
}
