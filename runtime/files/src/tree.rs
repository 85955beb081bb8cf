//! The list of a file or directory.
use digest_io::IoWrapper;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeMap,
    io::{self, Read},
    path::{Path, PathBuf},
};

/// The name of the mounted file or directory within its image or volume. It is not their root,
/// because a root cannot be a file, and because a volume also holds the record of its seed.
pub const ROOT: &str = "content";

/// Files that only make git keep an empty directory.
const PLACEHOLDERS: [&str; 4] = [".gitkeep", ".keep", ".gitignore", ".DS_Store"];

/// Entries by their paths, which begin with [`ROOT`]. A directory comes before its entries.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tree(pub(crate) BTreeMap<String, Entry>);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) content: Content,
    pub(crate) mode: u32,
    pub(crate) owner: Owner,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Content {
    Directory,
    File {
        size: u64,
        digest: String,
    },
    Link(String),
    /// A socket, pipe or device, or a path that lies behind a link. Only tasks create these.
    Other,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

impl Entry {
    pub(crate) fn size(&self) -> u64 {
        if let Content::File { size, .. } = self.content { size } else { 0 }
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.content == Content::Directory
    }
}

impl Tree {
    /// What Docker creates for a missing source.
    pub fn empty_directory() -> Tree {
        let entry = Entry { content: Content::Directory, mode: 0o755, owner: Owner::default() };
        Tree(BTreeMap::from([(ROOT.to_owned(), entry)]))
    }

    /// Covers names, contents, modes and owners, but no times: a fresh checkout has the same digest.
    pub fn digest(&self) -> String {
        let text = serde_json::to_vec(self).expect("it has only text keys");
        hex::encode(Sha256::digest(text))
    }

    /// Adds or replaces a file.
    pub fn insert_file(&mut self, path: &str, bytes: &[u8]) {
        let digest = hex::encode(Sha256::digest(bytes));
        let content = Content::File { size: bytes.len() as u64, digest };
        self.0.insert(path.to_owned(), Entry { content, mode: 0o644, owner: Owner::default() });
    }

    /// The number of files and links.
    pub fn files(&self) -> usize {
        self.0.values().filter(|entry| !entry.is_directory()).count()
    }

    /// The paths of the files that are neither empty nor placeholders.
    pub fn filled_files(&self) -> impl Iterator<Item = &String> {
        let filled = self.0.iter().filter(|(_, entry)| entry.size() > 0);
        filled.map(|(path, _)| path).filter(|path| !is_placeholder(Path::new(path)))
    }

    /// The size of all files.
    pub fn bytes(&self) -> u64 {
        self.0.values().map(Entry::size).sum()
    }

    /// Whether it is a data directory as a fresh checkout has it.
    pub fn is_placeholder(&self) -> bool {
        self.0.iter().all(|(path, entry)| entry.is_directory() || is_placeholder(Path::new(path)))
    }
}

pub(crate) fn is_placeholder(path: &Path) -> bool {
    PLACEHOLDERS.iter().any(|name| path.ends_with(name))
}

/// Where an entry is on the disk, if the tree was read from `source`.
pub(crate) fn on_disk(source: &Path, path: &str) -> PathBuf {
    path.split_once('/').map_or_else(|| source.to_owned(), |(_, below)| source.join(below))
}

pub(crate) fn file_content(mut file: impl Read) -> io::Result<Content> {
    let mut hasher = IoWrapper(Sha256::new());
    let size = io::copy(&mut file, &mut hasher)?;
    Ok(Content::File { size, digest: hex::encode(hasher.0.finalize()) })
}
