//! Writes files of a container as a tar, in the form that Docker's clients expect.

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use rustix::fs::{Mode, OFlags, getxattr, major, minor, openat, readlinkat};
use rustix::io::Errno;
use tar::{Builder, EntryType, Header};

use crate::acl::{ACCESS, Acl};
use crate::cancel::Cancel;
use crate::confine::descriptor_path;
use crate::exact;
use crate::walk::walk;

/// Maximum number of files with several names that are written as links. Each name of a further one
/// becomes a file of its own.
const MAX_LINKS: usize = 1_000_000;
/// Length of the fields for names in a header. A longer name is in an extended header.
const NAME: usize = 100;
/// The extended attribute with a program's capabilities. It is the only one that Docker writes.
const CAPABILITY: &str = "security.capability";
/// Maximum length of that attribute. Version 3 has 24 bytes.
const MAX_CAPABILITY: usize = 64;

/// Writes a file, or a directory with its content. `name` is the name in the tar, and the beginning
/// of all names in a directory. If it is empty, the directory itself is left out. `enter` gets paths
/// below `source`, and decides whether the content of a directory is included.
pub(crate) fn pack(
    source: &File,
    name: &str,
    out: impl Write,
    cancel: &Cancel,
    enter: impl Fn(&Path) -> bool,
) -> io::Result<()> {
    let mut packer = Packer::new(out, false);
    let metadata = source.metadata()?;
    let is_directory = metadata.is_dir();
    if !is_directory || !name.is_empty() {
        packer.add(source, &metadata, joined(name, Path::new(""), is_directory))?;
    }
    if is_directory && enter(Path::new("")) {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = openat(source, ".", flags, Mode::empty())?;
        walk(&directory, cancel, |found| {
            let name = joined(name, found.path, found.metadata.is_dir());
            packer.add(found.file, found.metadata, name)?;
            Ok(enter(found.path))
        })?;
    }
    packer.tar.into_inner()?.flush()
}

/// The name of an entry. Names of directories end with a slash.
pub(crate) fn joined(first: &str, path: &Path, is_directory: bool) -> Vec<u8> {
    let mut name = first.as_bytes().to_vec();
    let path = path.as_os_str().as_bytes();
    if !path.is_empty() && !name.is_empty() && !name.ends_with(b"/") {
        name.push(b'/');
    }
    name.extend_from_slice(path);
    if is_directory && !name.ends_with(b"/") {
        name.push(b'/');
    }
    name
}

pub(crate) struct Packer<W: Write> {
    pub(crate) tar: Builder<W>,
    /// Whether it also writes holes, nanoseconds and all extended attributes.
    is_exact: bool,
    /// A remark for the next entry, which other programs pass over.
    pub(crate) comment: Option<String>,
    /// Names of the files that have several, by device and inode.
    links: HashMap<(u64, u64), Vec<u8>>,
}

impl<W: Write> Packer<W> {
    pub(crate) fn new(out: W, is_exact: bool) -> Self {
        Packer { tar: Builder::new(out), is_exact, comment: None, links: HashMap::new() }
    }

    pub(crate) fn add(
        &mut self,
        file: &File,
        metadata: &Metadata,
        name: Vec<u8>,
    ) -> io::Result<()> {
        let mut header = Header::new_ustar();
        let mode = metadata.mode() & 0o7777;
        header.set_mode(if self.is_exact { mode } else { without_acl(file, mode) });
        header.set_uid(metadata.uid().into());
        header.set_gid(metadata.gid().into());
        header.set_mtime(u64::try_from(metadata.mtime()).unwrap_or(0));
        header.set_size(0);
        let exact = if self.is_exact { exact::records(file, metadata)? } else { Vec::new() };
        let mut extended =
            Vec::from_iter(exact.iter().map(|(key, value)| (key.as_str(), value.clone())));
        extended.extend(self.comment.take().map(|text| ("comment", text.into_bytes())));
        let kind = metadata.file_type();
        let mut target = Vec::new();
        let first = (!kind.is_dir() && metadata.nlink() > 1).then(|| {
            let file = (metadata.dev(), metadata.ino());
            let known = self.links.get(&file).cloned();
            if known.is_none() && self.links.len() < MAX_LINKS {
                self.links.insert(file, name.clone());
            }
            known
        });
        let mut content = None;
        if let Some(first) = first.flatten() {
            header.set_entry_type(EntryType::Link);
            target = first;
        } else if kind.is_dir() {
            header.set_entry_type(EntryType::Directory);
        } else if kind.is_file() {
            header.set_entry_type(EntryType::Regular);
            let opened = File::open(descriptor_path(file))?;
            let (data, size): (Box<dyn Read>, u64) = match self.is_exact {
                true => exact::without_holes(opened, metadata.len(), &name, &mut extended)?,
                false => (Box::new(opened), metadata.len()),
            };
            header.set_size(size);
            // The file may grow or shrink meanwhile. The tar has as many bytes as its header says.
            content = Some(data.chain(io::repeat(0)).take(size));
            if let Some(value) = capability(file)?.filter(|_| !self.is_exact) {
                extended.push(("SCHILY.xattr.security.capability", value));
            }
        } else if kind.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            target = readlinkat(file, "", Vec::new())?.into_bytes();
        } else if kind.is_fifo() {
            header.set_entry_type(EntryType::Fifo);
        } else if kind.is_socket() {
            return Ok(()); // A tar has no sockets.
        } else {
            let block = kind.is_block_device();
            header.set_entry_type(if block { EntryType::Block } else { EntryType::Char });
            header.set_device_major(major(metadata.rdev()))?;
            header.set_device_minor(minor(metadata.rdev()))?;
        }
        // The names are written as they are. The crate's own functions change them.
        let fields = header.as_old_mut();
        for (field, value, key) in
            [(&mut fields.name, name, "path"), (&mut fields.linkname, target, "linkpath")]
        {
            let length = value.len().min(NAME);
            field[..length].copy_from_slice(&value[..length]);
            if value.len() > NAME {
                extended.push((key, value));
            }
        }
        header.set_cksum();
        let extended = extended.iter().map(|(key, value)| (*key, value.as_slice()));
        self.tar.append_pax_extensions(extended)?;
        match content {
            Some(content) => self.tar.append(&header, content),
            None => self.tar.append(&header, io::empty()),
        }
    }
}

/// The mode for a tar that does not have the file's ACL.
fn without_acl(file: &File, mode: u32) -> u32 {
    // Links and many file systems answer with an error, and have none.
    let list = xattr::get_deref(descriptor_path(file), ACCESS).ok().flatten();
    list.and_then(|list| Acl::from_attribute(&list)).map_or(mode, |list| list.narrow(mode))
}

/// The capabilities of a program, as the kernel stores them.
pub(crate) fn capability(file: &File) -> io::Result<Option<Vec<u8>>> {
    let mut value = [0_u8; MAX_CAPABILITY];
    match getxattr(descriptor_path(file), CAPABILITY, &mut value) {
        Ok(length) => Ok(Some(value[..length].to_vec())),
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        Err(e) => Err(e.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_begin_with_the_requested_one_and_those_of_directories_end_with_a_slash() {
        let name = |first, path, is_directory| {
            String::from_utf8(joined(first, Path::new(path), is_directory)).unwrap()
        };
        assert_eq!(name("etc", "", true), "etc/");
        assert_eq!(name("etc", "hosts", false), "etc/hosts");
        assert_eq!(name("/", "", true), "/");
        assert_eq!(name("/", "etc", true), "/etc/");
        assert_eq!(name(".", "a/b", false), "./a/b");
        assert_eq!(name("", "etc", true), "etc/");
    }
}
