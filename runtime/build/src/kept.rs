//! The files of earlier contexts, which a client need not send again. All of it blocks.
//!
//! The client sends an empty file in the place of each one that the node has. The archive also has a list
//! of the files that are to be filled or kept, as docs/design/runtime.md describes it. A kept file is named
//! by its SHA-256 and checked when it is used, so it needs no sync.
//!
//! BuildKit's clients tell no digests. For them the name begins with a stamp, which is a hash of the file's
//! path, size and time, and the daemon writes the list itself.

use crate::{
    error::{BuildError, IoContext},
    places::{Places, entries, private_directory, remove},
};
use sha2::{Digest, Sha256};
use shoal_images::{Cancel, ImageError, Rootfs};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{self, File, OpenOptions},
    io::{self, BufRead, BufReader, Read, Write},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    str::FromStr,
    time::SystemTime,
};

/// Maximum length of an entry of the list: a stamp, a digest, and the longest path that Linux takes.
const MAX_ENTRY: u64 = 2 * DIGEST as u64 + 1 + 4096;
/// Length of a digest and of a stamp.
const DIGEST: usize = 64;
/// A smaller file is cheaper to fetch than to keep, bytes.
const MIN_STAMPED: u64 = 1 << 10;
/// Bytes that are copied at once.
const BUFFER: usize = 256 << 10;

/// A client's name for one of its directories, 64 hex digits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContextKey(String);

impl ContextKey {
    /// The key for any text that tells a directory from others.
    pub fn of(text: &str) -> ContextKey {
        ContextKey(hex::encode(Sha256::digest(text)))
    }

    fn list_name(&self) -> String {
        format!(".{}", self.0)
    }
}

impl FromStr for ContextKey {
    type Err = BuildError;

    fn from_str(text: &str) -> Result<Self, BuildError> {
        let wrong = || BuildError::Invalid("the key of a context must be 64 hex digits".to_owned());
        digest(text.as_bytes()).map(|key| ContextKey(key.to_owned())).ok_or_else(wrong)
    }
}

/// The list for a context whose files are known only by their sizes and times.
pub struct KeptList {
    /// The name that the list must have in the context's archive.
    pub name: String,
    /// The list so far.
    pub content: Vec<u8>,
    /// The names of the kept files, by their stamps.
    kept: BTreeMap<String, String>,
}

impl KeptList {
    /// Treats all files as changed.
    pub fn forget_kept(&mut self) {
        self.kept.clear();
    }

    /// Adds a regular file. Returns whether the node has its content, which the archive must then leave out.
    pub fn add(&mut self, path: &[u8], size: u64, modified: i64) -> bool {
        if size < MIN_STAMPED {
            return false;
        }
        let hash = Sha256::new_with_prefix(format!("{size} {modified} ")).chain_update(path);
        let stamp = hex::encode(hash.finalize());
        let kept = self.kept.get(&stamp);
        let word = kept.cloned().unwrap_or_else(|| format!("-{stamp}"));
        self.content.extend([word.as_bytes(), b" ", path, b"\0"].concat());
        kept.is_some()
    }

    /// Notes files that did not have the sizes with which they were added. Each is cut to its new size, and
    /// is not kept: a file that the client could not read has the same stamp once it can.
    pub fn correct<'a>(&mut self, files: impl Iterator<Item = Correction<'a>>) {
        let mut content = Vec::new();
        for Correction { path, size } in files {
            content.extend([format!("={size} ").as_bytes(), path, b"\0"].concat());
        }
        // They come first, so that no file is kept before its correction is known.
        content.append(&mut self.content);
        self.content = content;
    }
}

/// The real size of a file in an archive, where zeros may follow its content.
pub struct Correction<'a> {
    /// Relative to the context.
    pub path: &'a [u8],
    /// Bytes.
    pub size: u64,
}

/// What an entry of the list asks for.
enum Listed<'a> {
    /// To fill the file from the kept one with this name.
    Fill(&'a str),
    /// To keep the file under this stamp, which may be empty.
    Keep(&'a str),
    /// To cut the file to this size, and to ignore later entries for it.
    Cut(u64),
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

    pub(crate) fn list(&self) -> KeptList {
        let stamped = |path: PathBuf| {
            let name = stamped_name(path.file_name()?.as_bytes())?;
            Some((name[..DIGEST].to_owned(), name.to_owned()))
        };
        let kept = entries(&self.directory).filter_map(stamped).collect();
        KeptList { name: self.key.list_name(), content: Vec::new(), kept }
    }

    /// Fills the files that the client has left out of the context in `files`. Afterwards exactly this
    /// context's files are kept, as far as they fit in `room` bytes. One call may run at a time.
    pub(crate) fn complete(
        &self,
        files: &Path,
        mut room: u64,
        cancel: &Cancel,
    ) -> Result<(), BuildError> {
        let (root, name) = (Rootfs::open(files).at("open", files)?, self.key.list_name());
        let list = open(&root, Path::new(&name), false)?;
        fs::remove_file(files.join(&name)).at("delete", files)?;
        private_directory(&self.directory)?;
        let (mut list, mut kept) = (BufReader::new(list), BTreeSet::new());
        let mut copier = Copier { buffer: vec![0; BUFFER], places: self.places, cancel };
        let mut entry = Vec::new();
        let mut corrected = BTreeSet::new();
        while list.by_ref().take(MAX_ENTRY).read_until(0, &mut entry).at("read", files)? > 0 {
            let (listed, path) = parse(&entry).ok_or_else(|| {
                BuildError::Invalid(format!("invalid build context: {name} is not a list of files"))
            })?;
            if let Listed::Cut(size) = listed {
                cut(&root, path, size)?;
                corrected.insert(path.to_owned());
            }
            if corrected.contains(path) {
                entry.clear();
                continue;
            }
            let file = open(&root, path, matches!(listed, Listed::Fill(_)))?;
            if let Listed::Fill(name) = listed {
                self.fill(&file, name, &mut copier)?;
            }
            if let Some(left) = room.checked_sub(file.metadata().at("read", path)?.len()) {
                room = left;
                let name = match listed {
                    Listed::Fill(name) => name.to_owned(),
                    Listed::Keep(stamp) => self.keep(&file, stamp, &mut copier)?,
                    Listed::Cut(_) => unreachable!("a corrected file is skipped"),
                };
                kept.insert(self.directory.join(name));
            }
            entry.clear();
        }
        entries(&self.directory).filter(|it| !kept.contains(it)).try_for_each(|it| remove(&it))?;
        // The cache takes this for the time of the last use.
        let touched = File::open(&self.directory).and_then(|it| it.set_modified(SystemTime::now()));
        touched.at("write to", &self.directory)
    }

    fn fill(&self, file: &File, name: &str, copier: &mut Copier<'_>) -> Result<(), BuildError> {
        let path = self.directory.join(name);
        let sent = file.metadata().at("read", &path)?;
        let kept = File::open(&path).map_err(|_| BuildError::NotKept)?;
        if !name.ends_with(&copier.copy(&kept, file, &path)?) {
            remove(&self.directory)?;
            return Err(BuildError::NotKept);
        }
        // Writing has changed the time, and may have cleared the set-uid bit.
        file.set_permissions(sent.permissions()).at("copy", &path)?;
        sent.modified().and_then(|time| file.set_modified(time)).at("copy", &path)
    }

    /// Returns the name of the kept file.
    fn keep(
        &self,
        file: &File,
        stamp: &str,
        copier: &mut Copier<'_>,
    ) -> Result<String, BuildError> {
        let path = self.directory.join("new");
        let digest = copier.copy(file, &File::create(&path).at("create", &path)?, &path)?;
        let name = format!("{stamp}{digest}");
        fs::rename(&path, self.directory.join(&name)).at("rename", &path)?;
        Ok(name)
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
    checked.map_err(|error| invalid_file(path, &error))
}

/// Shortens a regular file of the context to at most `size` bytes, and keeps its time.
fn cut(root: &Rootfs, path: &Path, size: u64) -> Result<(), BuildError> {
    let file = root.open_regular(path, OpenOptions::new().write(true));
    let file = file.map_err(|error| invalid_file(path, &error))?;
    let sent = file.metadata().at("read", path)?;
    if sent.len() > size {
        file.set_len(size).at("shorten", path)?;
        sent.modified().and_then(|time| file.set_modified(time)).at("shorten", path)?;
    }
    Ok(())
}

fn invalid_file(path: &Path, error: &io::Error) -> BuildError {
    BuildError::Invalid(format!("invalid build context: {}: {error}", path.display()))
}

/// An entry of the list, with its file's path.
fn parse(entry: &[u8]) -> Option<(Listed<'_>, &Path)> {
    let mut parts = entry.strip_suffix(b"\0")?.splitn(2, |byte| *byte == b' ');
    let listed = match parts.next()? {
        b"-" => Listed::Keep(""),
        [b'-', stamp @ ..] => Listed::Keep(digest(stamp)?),
        [b'=', size @ ..] => Listed::Cut(str::from_utf8(size).ok()?.parse().ok()?),
        name => Listed::Fill(digest(name).or_else(|| stamped_name(name))?),
    };
    Some((listed, Path::new(OsStr::from_bytes(parts.next()?))))
}

/// The text, if it is a stamp followed by a digest.
fn stamped_name(text: &[u8]) -> Option<&str> {
    let (stamp, rest) = text.split_at_checked(DIGEST)?;
    digest(stamp).and(digest(rest)).and(str::from_utf8(text).ok())
}

/// The text, if it is a digest and so safe as the name of a file.
fn digest(text: &[u8]) -> Option<&str> {
    let is_hex = text.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    str::from_utf8(text).ok().filter(|text| is_hex && text.len() == DIGEST)
}
