//! What a host has at a path, in a form that can be compared between hosts.
use crate::{
    Budget, scan,
    scan::open_file,
    tree::{Owner, is_placeholder},
};
use serde::{Deserialize, Serialize};
use std::{
    fs,
    io::{self, Read as _},
    os::unix::fs::MetadataExt as _,
    path::Path,
};

/// Larger directories are not compared, and so count as different.
const COMPARED: Budget = Budget { bytes: 4 << 20, entries: 1_000 };
/// A file counts as text if it has no zero byte this near its start, as in git.
const TEXT_SAMPLE: u64 = 8_000;

/// What is at a path.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PathKind {
    /// Nothing.
    #[default]
    Missing,
    /// A directory without files, apart from placeholders such as `.gitkeep`.
    Empty,
    /// A directory with files, or one that cannot be read.
    Directory,
    /// A text file.
    Text,
    /// Another file.
    Binary,
    /// A socket, pipe or device.
    Special,
}

/// Equal for two processes only if they see the very same file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FileIdentity {
    /// The id of the kernel's boot.
    pub boot: String,
    /// The file system.
    pub device: u64,
    /// The file within it.
    pub inode: u64,
}

/// A host's description of one path.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PathReport {
    /// What is there.
    pub kind: PathKind,
    /// `None` if nothing is there.
    pub identity: Option<FileIdentity>,
    /// Covers names and contents. `None` if there is too much to read.
    pub digest: Option<String>,
    /// Whether the path is on a network file system.
    pub is_shared: bool,
    /// The number of its files, up to a limit, without placeholders and READMEs.
    pub files: Option<u64>,
}

impl PathKind {
    /// Looks at a path, following links.
    pub fn of(path: &Path) -> PathKind {
        match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => PathKind::Missing,
            Err(_) => PathKind::Directory,
            Ok(found) if found.is_dir() && is_empty(path).unwrap_or(false) => PathKind::Empty,
            Ok(found) if found.is_dir() => PathKind::Directory,
            // Files in /proc have no size, and reading some of them takes their content away.
            Ok(found) if found.is_file() && found.len() == 0 => PathKind::Text,
            Ok(found) if found.is_file() && is_text(path).unwrap_or(false) => PathKind::Text,
            Ok(found) if found.is_file() => PathKind::Binary,
            Ok(_) => PathKind::Special,
        }
    }

    /// Whether a container would miss something if it got an empty directory instead.
    pub fn has_content(self) -> bool {
        !matches!(self, PathKind::Missing | PathKind::Empty)
    }
}

impl FileIdentity {
    /// `None` if the path does not exist, or this is not Linux.
    pub fn of(path: &Path) -> Option<FileIdentity> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let metadata = fs::metadata(path).ok()?;
        Some(FileIdentity { boot, device: metadata.dev(), inode: metadata.ino() })
    }
}

impl PathReport {
    /// Describes a path without its digest.
    pub fn of(path: &Path) -> PathReport {
        PathReport { kind: PathKind::of(path), identity: FileIdentity::of(path), ..Self::default() }
    }

    /// Counts [`PathReport::files`]. `None` if they cannot be read.
    pub fn files_in(path: &Path) -> Option<u64> {
        if !path.is_dir() {
            return path.try_exists().ok().map(u64::from);
        }
        let mut open = vec![path.to_owned()];
        let mut files = 0;
        let mut seen = 0;
        while let Some(directory) = open.pop() {
            for entry in fs::read_dir(directory).ok()? {
                let entry = entry.ok()?;
                seen += 1;
                if seen == COMPARED.entries {
                    return Some(seen);
                }
                let is_readme = entry.file_name().as_encoded_bytes().starts_with(b"README");
                if entry.file_type().ok()?.is_dir() {
                    open.push(entry.path());
                } else if !is_readme && !is_placeholder(&entry.path()) {
                    files += 1;
                }
            }
        }
        Some(files)
    }

    /// The digest of a small file or directory.
    pub fn digest_of(path: &Path) -> Option<String> {
        let mut budget = COMPARED;
        let mut tree = scan(&fs::canonicalize(path).ok()?, &mut budget).ok()?;
        for entry in tree.0.values_mut() {
            entry.mode = 0;
            entry.owner = Owner::default();
        }
        Some(tree.digest())
    }

    /// Whether two hosts are known to have the same content.
    pub fn is_same_as(&self, other: &PathReport) -> bool {
        self.identity.is_some() && self.identity == other.identity
            || self.digest.is_some() && self.digest == other.digest
            || self.is_shared && other.is_shared
    }
}

fn is_empty(directory: &Path) -> io::Result<bool> {
    let mut open = vec![directory.to_owned()];
    let mut seen = 0;
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            seen += 1;
            if entry.file_type()?.is_dir() && seen < COMPARED.entries {
                open.push(entry.path());
            } else if !is_placeholder(&entry.path()) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

fn is_text(path: &Path) -> io::Result<bool> {
    let mut start = Vec::new();
    open_file(&fs::canonicalize(path)?)?.take(TEXT_SAMPLE).read_to_end(&mut start)?;
    Ok(!start.contains(&0))
}
