//! Changes to a large file, kept beside it, so that a small change is a small write.
//!
//! The first line has the length and the CRC-32 of the file, so the journal of another content is
//! ignored. Each further line is a change.
use crate::unless_missing;
use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

/// A file of fewer bytes is quickly written whole, and gets no journal.
const MIN_FILE: usize = 64 << 10;

/// The journal of a file. The default one takes no changes.
#[derive(Debug, Default)]
pub struct Journal {
    path: PathBuf,
    /// Until it is written.
    header: Option<String>,
    /// Bytes that it still takes. It grows to the size of the file.
    room: usize,
}

impl Journal {
    /// Begins anew, after `file` was replaced by `content`.
    pub fn begin(file: &Path, content: &[u8]) -> Journal {
        let path = path_of(file);
        // If it stays, the first change is refused.
        let _ = fs::remove_file(&path);
        let room = if content.len() < MIN_FILE { 0 } else { content.len() };
        Journal { path, header: Some(header(content)), room }
    }

    /// The changes since `file` got this content. One that was cut short is left out.
    pub(crate) fn read(file: &Path, content: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let all = unless_missing(fs::read(path_of(file)))?.unwrap_or_default();
        let changes = all.strip_prefix(header(content).as_bytes()).unwrap_or_default();
        let lines = changes.split_inclusive(|byte| *byte == b'\n');
        Ok(lines.filter_map(|line| Some(line.strip_suffix(b"\n")?.to_vec())).collect())
    }

    /// Whether it may take a change.
    pub fn has_room(&self) -> bool {
        self.room > 0
    }

    /// Its own file, if it has one.
    pub fn path(&self) -> Option<&Path> {
        (self.header.is_none() && self.path.parent().is_some()).then_some(&self.path)
    }

    /// Adds a change, which has no line break. If this returns false, the file must be written whole:
    /// the journal is full or cannot be written, and takes no further change.
    #[must_use]
    pub fn append(&mut self, change: &[u8]) -> bool {
        let Some(room) = std::mem::take(&mut self.room).checked_sub(change.len() + 1) else {
            return false;
        };
        let header = self.header.take().unwrap_or_default();
        let file = OpenOptions::new()
            .append(true)
            .create_new(!header.is_empty())
            .mode(0o600)
            .open(&self.path);
        let line = [header.as_bytes(), change, b"\n"].concat();
        file.and_then(|mut file| file.write_all(&line)).map(|()| self.room = room).is_ok()
    }
}

fn path_of(file: &Path) -> PathBuf {
    file.with_extension("journal")
}

fn header(content: &[u8]) -> String {
    format!("{} {:08x}\n", content.len(), crc32fast::hash(content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_changes_to_the_same_content_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let (file, content) = (dir.path().join("table.json"), vec![1; MIN_FILE]);
        assert!(!Journal::begin(&file, b"small").append(b"a"));
        let mut journal = Journal::begin(&file, &content);
        assert!(journal.append(b"one") && journal.append(b"two"));
        assert!(!journal.append(&content) && !journal.append(b"after a gap"));
        assert_eq!(Journal::read(&file, &content).unwrap(), [b"one", b"two"]);
        assert!(Journal::read(&file, &vec![2; MIN_FILE]).unwrap().is_empty());
        let written = fs::read(path_of(&file)).unwrap();
        fs::write(path_of(&file), &written[..written.len() - 1]).unwrap();
        assert_eq!(Journal::read(&file, &content).unwrap(), [b"one"]);
        assert_eq!(Journal::begin(&file, &content).path(), None);
        assert!(Journal::read(&file, &content).unwrap().is_empty());
    }
}
