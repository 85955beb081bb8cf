//! Checks the list of files that a client sends. Pure.
//!
//! Each accepted path is new, and lies in a directory that was listed before. So no file is written through
//! a link or outside the context. A symbolic link may point anywhere, as it is only stored.

use crate::{Error, messages::Stat};
use shoal_common::clean_path;
use std::{cmp::Ordering, ops::Index};

/// Maximum memory of a list, bytes. It is enough for about 700,000 files with paths of 100 bytes.
const MAX_LISTING: usize = 128 << 20;
/// Linux's limits for a path without its final zero, and for a name.
const MAX_PATH: usize = 4095;
const MAX_NAME: usize = 255;
/// Linux's limit for the links that are followed in one path.
const MAX_LINKS: usize = 40;
/// The attribute that `setcap` writes. Docker's classic client sends no other either.
pub(super) const CAPABILITIES: &str = "security.capability";
const MAX_CAPABILITIES: usize = 64;

// The bits of Go's `fs.FileMode`.
pub(super) const DIRECTORY: u32 = 1 << 31;
pub(super) const SYMLINK: u32 = 1 << 27;
const PIPE: u32 = 1 << 25;
/// Also has those of devices, sockets and irregular files.
const TYPES: u32 = DIRECTORY | SYMLINK | PIPE | 1 << 26 | 1 << 24 | 1 << 21 | 1 << 19;
/// Set-uid, set-gid and sticky, each with its bit on Linux.
const SPECIAL: [(u32, u32); 3] = [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];

/// A file of any kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Relative to the context, and without `.` and `..`.
    pub path: Vec<u8>,
    /// What it is.
    pub kind: Kind,
    /// The time of its last change, in nanoseconds since 1970.
    pub modified: i64,
    pub(super) mode: u32,
    pub(super) capabilities: Option<Box<[u8]>>,
}

/// The kind of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A directory.
    Directory,
    /// A regular file with this many bytes.
    File(u64),
    /// A symbolic link with this target.
    Symlink(Vec<u8>),
    /// Another name of the regular file at this position.
    HardLink(usize),
    /// A named pipe.
    Pipe,
}

impl Entry {
    /// Bytes of content that it has in an archive.
    pub fn size(&self) -> u64 {
        match self.kind {
            Kind::File(size) => size,
            _ => 0,
        }
    }
}

/// The accepted files. A file's position is its id in the transfer.
#[derive(Default)]
pub(super) struct Listing {
    entries: Vec<Entry>,
    bytes: usize,
}

impl Listing {
    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub(super) fn add(&mut self, stat: Stat) -> Result<(), Error> {
        let refuse = |why| Error::file(&stat.path, why);
        self.check_path(&stat.path).map_err(refuse)?;
        let kind = self.kind(&stat).map_err(refuse)?;
        let attribute = stat.attributes.iter().find(|found| found.name == CAPABILITIES.as_bytes());
        let capabilities = attribute.map(|found| Box::<[u8]>::from(&found.value[..]));
        let attribute_size = capabilities.as_ref().map_or(0, |value| value.len());
        if attribute_size > MAX_CAPABILITIES {
            return Err(refuse("has invalid capabilities"));
        }
        self.bytes += size_of::<Entry>() + stat.path.len() + stat.link.len() + attribute_size;
        if self.bytes > MAX_LISTING {
            return Err(refuse("is one file too many: leave files out with .dockerignore"));
        }
        let special = SPECIAL.iter().filter(|(go, _)| stat.mode & go != 0).map(|(_, bit)| bit);
        let mode = stat.mode & 0o777 | special.sum::<u32>();
        self.entries.push(Entry {
            path: stat.path,
            kind,
            modified: stat.modified,
            mode,
            capabilities,
        });
        Ok(())
    }

    fn check_path(&self, path: &[u8]) -> Result<(), &'static str> {
        if path.len() > MAX_PATH || names(path).any(|name| name.len() > MAX_NAME) {
            return Err("is too long");
        }
        if path.contains(&0) || names(path).any(|name| matches!(name, b"" | b"." | b"..")) {
            return Err("is not a plain path inside the context");
        }
        if self.entries.last().is_some_and(|last| order(&last.path, path).is_ge()) {
            return Err("is listed twice or out of order");
        }
        let Some(slash) = path.iter().rposition(|byte| *byte == b'/') else { return Ok(()) };
        match self.find(&path[..slash]) {
            Some(parent) if self[parent].kind == Kind::Directory => Ok(()),
            _ => Err("is not in a directory of the context"),
        }
    }

    fn kind(&self, stat: &Stat) -> Result<Kind, &'static str> {
        let link = &stat.link;
        match stat.mode & TYPES {
            DIRECTORY => Ok(Kind::Directory),
            PIPE => Ok(Kind::Pipe),
            SYMLINK if link.is_empty() || link.len() > MAX_PATH || link.contains(&0) => {
                Err("is a link with an invalid target")
            }
            SYMLINK => Ok(Kind::Symlink(link.clone())),
            0 if link.is_empty() => {
                u64::try_from(stat.size).map(Kind::File).map_err(|_| "has a negative size")
            }
            0 => match self.find(link) {
                Some(target) if matches!(self[target].kind, Kind::File(_)) => {
                    Ok(Kind::HardLink(target))
                }
                _ => Err("is a hard link to something other than a file of the context"),
            },
            _ => Err("is a device or another special file: list it in .dockerignore"),
        }
    }

    fn find(&self, path: &[u8]) -> Option<usize> {
        self.entries.binary_search_by(|entry| order(&entry.path, path)).ok()
    }

    /// The position of the regular file to which a path leads, if the context were the root.
    pub(super) fn resolve(&self, path: &str) -> Option<usize> {
        let mut path = path.to_owned();
        for _ in 0..MAX_LINKS {
            let clean = clean_path(&format!("/{path}")).split_off(1);
            let mut ends = clean.match_indices('/').map(|(end, _)| end).chain([clean.len()]);
            // The first part of the path that is not a directory.
            let (end, id) = ends.find_map(|end| {
                let id = self.find(&clean.as_bytes()[..end])?;
                (self[id].kind != Kind::Directory).then_some((end, id))
            })?;
            let (found, rest) = clean.split_at(end);
            match &self[id].kind {
                Kind::File(_) if rest.is_empty() => return Some(id),
                Kind::HardLink(target) if rest.is_empty() => return Some(*target),
                Kind::Symlink(target) => {
                    let target = str::from_utf8(target).ok()?;
                    let start = if target.starts_with('/') { "" } else { found };
                    path = format!("{start}/../{target}{rest}");
                }
                _ => return None,
            }
        }
        None
    }
}

impl Index<usize> for Listing {
    type Output = Entry;

    fn index(&self, id: usize) -> &Entry {
        &self.entries[id]
    }
}

fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

/// The order of a walk that visits each directory's names in sorted order.
fn order(first: &[u8], second: &[u8]) -> Ordering {
    names(first).cmp(names(second))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `NAME/` is a directory, `NAME>TARGET` a symbolic link, and `NAME=TARGET` a hard link.
    fn list(words: &str) -> Result<Listing, Error> {
        let mut listing = Listing::default();
        for word in words.split(' ') {
            let (path, link) = word.split_once(['>', '=']).unwrap_or((word, ""));
            let mode = match word {
                _ if word.contains('>') => SYMLINK,
                _ if word.ends_with('/') => DIRECTORY,
                _ => 0,
            };
            let path = path.trim_end_matches('/').into();
            listing.add(Stat { path, link: link.into(), mode, ..Stat::default() })?;
        }
        Ok(listing)
    }

    #[test]
    fn no_path_and_no_link_leads_outside() {
        list("a/ a/b a.txt c=a/b python>/usr/bin/python3").unwrap();
        for words in [
            "/etc/passwd",
            "../up",
            "a/ a/../../up",
            "a/b",
            "a a/b",
            "a>/etc a/passwd",
            "a>/etc/passwd a",
            "a=../up",
            "a=/etc/passwd",
            "a>/etc/passwd b=a",
            "a>/etc b=a/passwd",
            "b a",
        ] {
            assert!(matches!(list(words), Err(Error::File { .. })), "{words}");
        }
    }

    #[test]
    fn links_are_resolved_within_the_context() {
        let listing =
            list("ci/ ci/file ci/near>file dir>ci loop>loop out>../etc/passwd top>/dir/near");
        let listing = listing.unwrap();
        for path in ["ci/file", "./ci/near", "dir/file", "top"] {
            assert_eq!(listing.resolve(path), Some(1), "{path}");
        }
        for path in ["ci", "loop", "out", "ci/file/more", "missing"] {
            assert_eq!(listing.resolve(path), None, "{path}");
        }
    }

    #[test]
    fn an_endless_list_is_refused() {
        let mut listing = Listing::default();
        let link = |number: usize| Stat {
            path: format!("{number:09}").into(),
            link: vec![b'x'; MAX_PATH],
            mode: SYMLINK,
            ..Stat::default()
        };
        let added = (0..=MAX_LISTING / MAX_PATH).try_for_each(|number| listing.add(link(number)));
        assert!(added.unwrap_err().to_string().contains("one file too many"));
    }
}
