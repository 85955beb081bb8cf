//! The files that a container has written, as a layer's tar. Whiteouts and opaque directories of
//! overlayfs get the form of the OCI image specification.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, getxattr, listxattr, major, minor, openat, readlinkat};
use rustix::io::Errno;
use tar::{Builder, EntryType, Header};

use crate::acl::{ACCESS, DEFAULT};
use crate::confine::Root;
use crate::layer::{OPAQUE, WHITEOUT};
use crate::skeleton::is_mtab_link;

/// Maximum size of an extended attribute, and of the list of their names (`XATTR_SIZE_MAX` and
/// `XATTR_LIST_MAX` in limits.h).
const MAX_ATTRIBUTES: usize = 64 << 10;

/// Writes the directory `upper` of an overlay as a tar. Returns the number of entries.
///
/// The container may run and change its files meanwhile: so files are opened below `upper` without
/// following links, and what has vanished is left out.
pub(crate) fn write(upper: &Path, out: impl Write) -> io::Result<u64> {
    let root = Root::open(upper)?;
    let mut layer = Layer {
        tar: Builder::new(out),
        links: BTreeMap::new(),
        buffer: vec![0; MAX_ATTRIBUTES],
        entries: 0,
    };
    let mut directories = vec![PathBuf::new()];
    while let Some(path) = directories.pop() {
        let directory = match root.directory(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            directory => directory?,
        };
        for name in names_in(&directory)? {
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let file = match openat(&directory, &name, flags, Mode::empty()) {
                Err(Errno::NOENT) => continue,
                file => File::from(file?),
            };
            let path = path.join(&name);
            if !is_mtab_link(&path, &file) && layer.add(&file, &path)? {
                directories.push(path);
            }
        }
    }
    layer.tar.into_inner()?.flush()?;
    Ok(layer.entries)
}

struct Layer<W: Write> {
    tar: Builder<W>,
    /// The first path of each file with several, by device and inode.
    links: BTreeMap<(u64, u64), PathBuf>,
    /// For reading extended attributes.
    buffer: Vec<u8>,
    entries: u64,
}

impl<W: Write> Layer<W> {
    /// Adds a file, which is open as a path only. Returns whether it is a directory.
    fn add(&mut self, file: &File, path: &Path) -> io::Result<bool> {
        let metadata = file.metadata()?;
        let kind = metadata.file_type();
        if kind.is_socket() {
            return Ok(false); // A tar has no sockets.
        }
        self.entries += 1;
        if kind.is_char_device() && metadata.rdev() == 0 {
            let (directory, name) = (path.parent(), path.file_name().unwrap_or_default());
            let name = [WHITEOUT, name.as_bytes()].concat();
            self.mark(directory.unwrap_or(Path::new("")), &name)?;
        } else if kind.is_dir() {
            let opaque = self.attributes(file)?;
            let mut header = header(&metadata, EntryType::Directory);
            self.tar.append_data(&mut header, path, io::empty())?;
            if opaque {
                self.mark(path, OPAQUE)?;
            }
        } else if kind.is_symlink() {
            let target = readlinkat(file, "", Vec::new())?;
            let target = Path::new(OsStr::from_bytes(target.as_bytes()));
            let mut header = header(&metadata, EntryType::Symlink);
            self.tar.append_link(&mut header, path, target)?;
        } else if kind.is_file() {
            self.file(file, &metadata, path)?;
        } else {
            self.node(&metadata, path)?;
        }
        Ok(kind.is_dir())
    }

    /// Adds an empty file with a special name.
    fn mark(&mut self, directory: &Path, name: &[u8]) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_size(0);
        self.tar.append_data(&mut header, directory.join(OsStr::from_bytes(name)), io::empty())
    }

    fn file(&mut self, file: &File, metadata: &Metadata, path: &Path) -> io::Result<()> {
        if metadata.nlink() > 1 {
            let inode = (metadata.dev(), metadata.ino());
            if let Some(first) = self.links.get(&inode) {
                let mut header = header(metadata, EntryType::Link);
                return self.tar.append_link(&mut header, path, first);
            }
            self.links.insert(inode, path.to_owned());
        }
        self.attributes(file)?;
        let size = metadata.len();
        // A file that has become shorter is filled with zeros.
        let content = File::open(by_descriptor(file))?.chain(io::repeat(0)).take(size);
        let mut header = header(metadata, EntryType::Regular);
        header.set_size(size);
        self.tar.append_data(&mut header, path, content)
    }

    fn node(&mut self, metadata: &Metadata, path: &Path) -> io::Result<()> {
        let kind = metadata.file_type();
        let entry = match (kind.is_char_device(), kind.is_block_device()) {
            (true, _) => EntryType::Char,
            (_, true) => EntryType::Block,
            _ => EntryType::Fifo,
        };
        let mut header = header(metadata, entry);
        header.set_device_major(major(metadata.rdev()))?;
        header.set_device_minor(minor(metadata.rdev()))?;
        self.tar.append_data(&mut header, path, io::empty())
    }

    /// Adds the extended attributes that belong into an image for the next entry. Returns whether
    /// the file is an opaque directory.
    fn attributes(&mut self, file: &File) -> io::Result<bool> {
        let path = by_descriptor(file);
        let length = match listxattr(&path, &mut self.buffer[..]) {
            Err(Errno::NOTSUP) => return Ok(false),
            length => length?,
        };
        let names: Vec<String> = self.buffer[..length]
            .split(|byte| *byte == 0)
            .filter_map(|name| std::str::from_utf8(name).ok())
            .map(str::to_owned)
            .collect();
        let (mut opaque, mut kept) = (false, Vec::new());
        for name in names {
            let keep = match name.as_str() {
                "trusted.overlay.opaque" => {
                    opaque = true;
                    false
                }
                "trusted.overlay.redirect" | "trusted.overlay.metacopy" => {
                    return Err(io::Error::new(
                        io::ErrorKind::Unsupported,
                        "this kernel stores only a reference to a file of the image; load the overlay \
                         module with redirect_dir=off and metacopy=off, and create the container again",
                    ));
                }
                ACCESS | DEFAULT => true,
                other => other == "security.capability" || other.starts_with("user."),
            };
            if keep {
                kept.push(name);
            }
        }
        let mut records = Vec::new();
        for name in kept {
            let length = match getxattr(&path, &name, &mut self.buffer[..]) {
                Err(Errno::NODATA) => continue,
                length => length?,
            };
            records.push((format!("SCHILY.xattr.{name}"), self.buffer[..length].to_vec()));
        }
        let records = records.iter().map(|(name, value)| (name.as_str(), value.as_slice()));
        self.tar.append_pax_extensions(records)?;
        Ok(opaque)
    }
}

fn header(metadata: &Metadata, kind: EntryType) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(metadata.mode() & 0o7777);
    header.set_uid(metadata.uid().into());
    header.set_gid(metadata.gid().into());
    header.set_mtime(metadata.mtime().try_into().unwrap_or(0));
    header.set_size(0);
    header
}

fn names_in(directory: &OwnedFd) -> io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(by_descriptor(directory))? {
        names.push(entry?.file_name());
    }
    names.sort();
    Ok(names)
}

/// A path to the open file itself, wherever it is by now.
fn by_descriptor(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}
