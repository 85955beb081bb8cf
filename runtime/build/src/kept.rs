//! The files of earlier contexts, which a client need not send again. All of it blocks.
//!
//! The client sends an empty file in the place of each one that the node has. The archive also has a list
//! of the files that are to be filled or kept, as docs/design/runtime.md describes it. A kept file is named
//! by its SHA-256 and checked when it is used, so it needs no sync.

use crate::{
    error::{BuildError, IoContext},
    places::{Places, entries, private_directory, remove},
};
use sha2::{Digest, Sha256};
use shoal_images::{Cancel, ImageError, Rootfs};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, File, OpenOptions},
    io::{self, BufRead, BufReader, Read, Write},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    str::FromStr,
    time::SystemTime,
};

/// Maximum length of an entry of the list: a digest, and the longest path that Linux takes.
const MAX_ENTRY: u64 = 64 + 1 + 4096;
/// Bytes that are copied at once.
const BUFFER: usize = 256 << 10;

/// A client's name for one of its directories, 64 hex digits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContextKey(String);

impl FromStr for ContextKey {
    type Err = BuildError;

    fn from_str(text: &str) -> Result<Self, BuildError> {
        let wrong = || BuildError::Invalid("the key of a context must be 64 hex digits".to_owned());
        digest(text.as_bytes()).map(|key| ContextKey(key.to_owned())).ok_or_else(wrong)
    }
}

/// The kept files of one context.
pub(crate) struct Kept<'a> {
    places: &'a Places,
    key: &'a ContextKey,
    directory: PathBuf,
}

impl<'a> Kept<'a> {
    pub(crate) fn new(places: &'a Places, key: &'a ContextKey) -> Self {
        Kept { places, key, directory: places.contexts().join(&key.0) }
    }

    pub(crate) fn digests(&self) -> Vec<String> {
        let name = |path: PathBuf| Some(digest(path.file_name()?.as_bytes())?.to_owned());
        entries(&self.directory).filter_map(name).collect()
    }

    /// Fills the files that the client has left out of the context in `files`. Afterwards exactly this
    /// context's files are kept, as far as they fit in `room` bytes. One call may run at a time.
    pub(crate) fn complete(
        &self,
        files: &Path,
        mut room: u64,
        cancel: &Cancel,
    ) -> Result<(), BuildError> {
        let (root, name) = (Rootfs::open(files).at("open", files)?, format!(".{}", self.key.0));
        let list = open(&root, Path::new(&name), false)?;
        fs::remove_file(files.join(&name)).at("delete", files)?;
        private_directory(&self.directory)?;
        let (mut list, mut kept) = (BufReader::new(list), BTreeSet::new());
        let mut copier = Copier { buffer: vec![0; BUFFER], places: self.places, cancel };
        let mut entry = Vec::new();
        while list.by_ref().take(MAX_ENTRY).read_until(0, &mut entry).at("read", files)? > 0 {
            let (known, path) = parse(&entry).ok_or_else(|| {
                BuildError::Invalid(format!("invalid build context: {name} is not a list of files"))
            })?;
            let file = open(&root, path, known.is_some())?;
            if let Some(digest) = known {
                self.fill(&file, digest, &mut copier)?;
            }
            if let Some(left) = room.checked_sub(file.metadata().at("read", path)?.len()) {
                room = left;
                let digest =
                    known.map_or_else(|| self.keep(&file, &mut copier), |it| Ok(it.into()));
                kept.insert(self.directory.join(digest?));
            }
            entry.clear();
        }
        entries(&self.directory).filter(|it| !kept.contains(it)).try_for_each(|it| remove(&it))?;
        // The cache takes this for the time of the last use.
        let touched = File::open(&self.directory).and_then(|it| it.set_modified(SystemTime::now()));
        touched.at("write to", &self.directory)
    }

    fn fill(&self, file: &File, digest: &str, copier: &mut Copier<'_>) -> Result<(), BuildError> {
        let path = self.directory.join(digest);
        let sent = file.metadata().at("read", &path)?;
        let kept = File::open(&path).map_err(|_| BuildError::NotKept)?;
        if copier.copy(&kept, file, &path)? != digest {
            remove(&self.directory)?;
            return Err(BuildError::NotKept);
        }
        // Writing has changed the time, and may have cleared the set-uid bit.
        file.set_permissions(sent.permissions()).at("copy", &path)?;
        sent.modified().and_then(|time| file.set_modified(time)).at("copy", &path)
    }

    /// Returns the file's digest.
    fn keep(&self, file: &File, copier: &mut Copier<'_>) -> Result<String, BuildError> {
        let path = self.directory.join("new");
        let digest = copier.copy(file, &File::create(&path).at("create", &path)?, &path)?;
        fs::rename(&path, self.directory.join(&digest)).at("rename", &path)?;
        Ok(digest)
    }
}

struct Copier<'a> {
    buffer: Vec<u8>,
    places: &'a Places,
    cancel: &'a Cancel,
}

impl Copier<'_> {
    /// Returns the digest of what it has copied. `path` is for messages.
    fn copy(&mut self, mut from: &File, mut to: &File, path: &Path) -> Result<String, BuildError> {
        let mut hash = Sha256::new();
        loop {
            let length = from.read(&mut self.buffer).at("read", path)?;
            if length == 0 {
                return Ok(hex::encode(hash.finalize()));
            }
            if self.cancel.is_cancelled() {
                return Err(ImageError::Cancelled.into());
            }
            if matches!(self.places.space(), (free, reserve) if free < reserve) {
                return Err(BuildError::DiskFull);
            }
            hash.update(&self.buffer[..length]);
            to.write_all(&self.buffer[..length]).at("copy", path)?;
        }
    }
}

/// A regular file of the context. Links are followed as if the context were the root.
fn open(root: &Rootfs, path: &Path, to_fill: bool) -> Result<File, BuildError> {
    let file = root.open_regular(path, OpenOptions::new().read(!to_fill).write(to_fill));
    let checked = file.and_then(|file| match to_fill && file.metadata()?.len() > 0 {
        true => Err(io::Error::other("it is not empty")),
        false => Ok(file),
    });
    checked.map_err(|error| {
        BuildError::Invalid(format!("invalid build context: {}: {error}", path.display()))
    })
}

/// An entry of the list: the digest of a file that is left out, and its path.
fn parse(entry: &[u8]) -> Option<(Option<&str>, &Path)> {
    let mut parts = entry.strip_suffix(b"\0")?.splitn(2, |byte| *byte == b' ');
    let known = match parts.next()? {
        b"-" => None,
        word => Some(digest(word)?),
    };
    Some((known, Path::new(OsStr::from_bytes(parts.next()?))))
}

/// The text, if it is a digest and so safe as the name of a file.
fn digest(text: &[u8]) -> Option<&str> {
    let is_hex = text.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    str::from_utf8(text).ok().filter(|text| is_hex && text.len() == 64)
}
