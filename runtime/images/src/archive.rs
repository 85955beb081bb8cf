//! Stages an archive on disk. Every regular file of the outer tar is copied to a temporary
//! directory under a number, so no name from the archive becomes a path.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Cursor, Read};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Mode, OFlags, openat};
use tempfile::TempDir;

use crate::cancel::Cancel;
use crate::confine::Root;
use crate::decompress::decompressed_in;
use crate::error::{ImageError, IoContext, REMEDY_BUILD, REMEDY_COPY, REMEDY_SAVE};
use crate::space::Copier;
use crate::tar_reader::TarReader;

/// Maximum number of entries in an outer archive: 127 layers need a few hundred.
const MAX_ENTRIES: usize = 20_000;
/// Maximum size of each metadata file (manifest, configuration), bytes. Docker's limit for a
/// manifest is 4 MiB.
const MAX_METADATA: u64 = 4 << 20;
/// Maximum number of links followed from one name to its file (old `docker save` links shared
/// layers).
const MAX_LINKS: usize = 8;
/// Bytes of a compressed archive that are read at once.
const COMPRESSED: usize = 256 << 10;
/// Bytes of a plain archive that are read at once for its headers and small files. Longer reads go
/// past the buffer, which saves a copy of most of the content.
const PLAIN: usize = 16 << 10;

/// A source of named files: a staged tar or a directory with an OCI layout.
pub(crate) struct Archive {
    source: Source,
}

enum Source {
    Staged { _dir: TempDir, entries: BTreeMap<PathBuf, Entry> },
    Directory(PathBuf),
}

enum Entry {
    File(PathBuf),
    Link(PathBuf),
}

impl Archive {
    /// Reads a whole tar, plain or compressed, into a temporary directory below `tmp`.
    pub(crate) fn stage(
        reader: impl Read + Send,
        tmp: &Path,
        cancel: &Cancel,
    ) -> Result<Self, ImageError> {
        let dir = TempDir::new_in(tmp).at("create a temporary directory in", tmp)?;
        let mut plain = decompressed_in(tmp, reader, cancel).map_err(unreadable)?;
        let root = Root::open(dir.path()).at("open", dir.path())?;
        let copied = root.within(|root| Self::copy_files(&mut plain, &root, dir.path(), cancel));
        let entries = copied.at("confine a thread to", dir.path())??;
        Ok(Self { source: Source::Staged { _dir: dir, entries } })
    }

    /// `dir` is the path of `root` for other threads.
    fn copy_files(
        plain: &mut dyn Read,
        root: &Root,
        dir: &Path,
        cancel: &Cancel,
    ) -> Result<BTreeMap<PathBuf, Entry>, ImageError> {
        let mut copier = Copier::new(cancel);
        let mut tar = TarReader::new(plain);
        let mut entries = BTreeMap::new();
        let mut number = 0;
        while let Some(entry) = tar.next_entry().map_err(unreadable)? {
            let raw = &entry.path;
            number += 1;
            if number > MAX_ENTRIES {
                let reason = format!("more than {MAX_ENTRIES} entries");
                return Err(ImageError::corrupt("archive", reason, REMEDY_SAVE));
            }
            let name =
                confined(raw).ok_or_else(|| escape(raw, "its path leaves the archive (\"..\")"))?;
            match entry.kind {
                tar::EntryType::Regular | tar::EntryType::Continuous => {
                    let to = dir.join(number.to_string());
                    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                    let file = openat(root.fd(), number.to_string(), flags, Mode::RUSR);
                    let mut file = File::from(file.map_err(io::Error::from).at("create", &to)?);
                    let want = entry.size;
                    let got = copier.copy(&mut tar, &mut file).map_err(unreadable)?;
                    if got != want {
                        let reason = format!("truncated: {got} of {want} bytes");
                        return Err(ImageError::corrupt(show(&name), reason, REMEDY_COPY));
                    }
                    entries.insert(name, Entry::File(to));
                }
                tar::EntryType::Symlink | tar::EntryType::Link => {
                    let base = match entry.kind {
                        tar::EntryType::Symlink => name.parent().unwrap_or(Path::new("")),
                        _ => Path::new(""),
                    };
                    let target = resolved(base, &entry.link)
                        .ok_or_else(|| escape(raw, "it links to a path outside the archive"))?;
                    entries.insert(name, Entry::Link(target));
                }
                _ => {} // Directories and special files are not needed.
            }
        }
        Ok(entries)
    }

    /// A directory that holds an OCI layout.
    pub(crate) fn directory(path: &Path) -> Self {
        Self { source: Source::Directory(path.to_owned()) }
    }

    /// Path on disk of the file with this name, if the archive contains it.
    pub(crate) fn locate(&self, name: &str) -> Result<Option<PathBuf>, ImageError> {
        let Some(mut path) = confined(Path::new(name)) else {
            return Err(escape(Path::new(name), "its path leaves the archive (\"..\")"));
        };
        match &self.source {
            Source::Directory(root) => {
                let at = root.join(&path);
                // A symlink in the directory could point to any file of the host, so only regular
                // files count.
                let plain = fs::symlink_metadata(&at).is_ok_and(|m| m.is_file());
                Ok(plain.then_some(at))
            }
            Source::Staged { entries, .. } => {
                for _ in 0..MAX_LINKS {
                    match entries.get(&path) {
                        Some(Entry::File(at)) => return Ok(Some(at.clone())),
                        Some(Entry::Link(to)) => path = to.clone(),
                        None => return Ok(None),
                    }
                }
                Ok(None)
            }
        }
    }

    /// Like [`Archive::locate`], but a missing file is an error.
    pub(crate) fn require(&self, name: &str, what: &str) -> Result<PathBuf, ImageError> {
        self.locate(name)?.ok_or_else(|| {
            let reason = format!("{name} is missing from the archive");
            ImageError::corrupt(what, reason, REMEDY_COPY)
        })
    }

    /// The bytes of a metadata file.
    pub(crate) fn metadata(&self, name: &str, what: &str) -> Result<Vec<u8>, ImageError> {
        let path = self.require(name, what)?;
        let file = File::open(&path).at("open", &path)?;
        let mut bytes = Vec::new();
        file.take(MAX_METADATA + 1).read_to_end(&mut bytes).at("read", &path)?;
        if bytes.len() as u64 > MAX_METADATA {
            let reason = format!("{name} is larger than {MAX_METADATA} bytes");
            return Err(ImageError::corrupt(what, reason, REMEDY_BUILD));
        }
        Ok(bytes)
    }

    /// Whether the archive holds nothing at all.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(&self.source, Source::Staged { entries, .. } if entries.is_empty())
    }
}

/// Decompresses gzip or zstd, recognised by magic bytes. Archives have no media type, and media
/// types can be wrong.
pub(crate) fn decompressed<'a>(
    mut reader: impl Read + Send + 'a,
) -> io::Result<Box<dyn Read + Send + 'a>> {
    let mut magic = Vec::with_capacity(4);
    reader.by_ref().take(4).read_to_end(&mut magic)?;
    let kind = magic.clone();
    let buffered = |bytes| BufReader::with_capacity(bytes, Cursor::new(magic).chain(reader));
    Ok(match kind.as_slice() {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(buffered(COMPRESSED))),
        [0x28, 0xb5, 0x2f, 0xfd] => Box::new(zstd::Decoder::with_buffer(buffered(COMPRESSED))?),
        _ => Box::new(buffered(PLAIN)),
    })
}

/// The path without `.`, `..` and leading `/`; `None` if it leaves its directory at any point. As in
/// Docker, `..` removes the name before it, even if that is a link.
pub(crate) fn confined(path: &Path) -> Option<PathBuf> {
    let mut out = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => out.push(name),
            Component::CurDir | Component::RootDir => {}
            Component::ParentDir => {
                if !out.pop() {
                    return None;
                }
            }
            Component::Prefix(_) => return None,
        }
    }
    Some(out)
}

/// Resolves `link` relative to the directory `base`. `None` if the target is outside the archive.
fn resolved(base: &Path, link: &Path) -> Option<PathBuf> {
    let mut out = base.to_owned();
    for part in link.components() {
        match part {
            Component::Normal(name) => out.push(name),
            Component::CurDir => {}
            Component::ParentDir => {
                if !out.pop() {
                    return None;
                }
            }
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(out)
}

pub(crate) fn show(path: &Path) -> String {
    path.display().to_string()
}

fn escape(path: &Path, reason: &str) -> ImageError {
    ImageError::corrupt(format!("entry {path:?}"), reason, REMEDY_BUILD)
}

/// The tar crate reports some truncated archives only by its words, which are read here alone.
fn unreadable(e: io::Error) -> ImageError {
    if e.kind() == io::ErrorKind::StorageFull {
        return ImageError::DiskFull { what: "the image archive".to_owned() };
    }
    if e.kind() == io::ErrorKind::ConnectionAborted {
        return ImageError::Cancelled;
    }
    if e.raw_os_error().is_some() {
        // The cause is a full disk or a broken connection, not the archive.
        ImageError::Io { action: "copy", path: "the image archive".into(), source: e }
    } else if e.kind() == io::ErrorKind::UnexpectedEof || e.to_string().contains("unexpected EOF") {
        ImageError::corrupt("archive", format!("truncated: {e}"), REMEDY_COPY)
    } else {
        ImageError::corrupt("archive", format!("not a readable tar: {e}"), REMEDY_SAVE)
    }
}
