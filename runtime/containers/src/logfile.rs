//! The files of a container's log: the current file and rotated ones. Rotated files have a number
//! as suffix, 1 for the newest, and may be compressed. The shim writes the files while the daemon
//! reads them.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write as _};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use flate2::read::GzDecoder;
use flate2::{Compression, GzBuilder};
use shoal_common::unless_missing;

/// Mode of a log file (Docker's value): container output may contain secrets.
pub(crate) const MODE: u32 = 0o640;
/// Maximum number of bytes that are searched for the end of a line.
const MAX_LINE: usize = 1 << 20;
/// Maximum number of rotated files that are searched.
const MAX_FILES: u32 = 10_000;
/// During a rotation a file may be missing for a moment. The files are then scanned again, up to
/// this number of times.
const MAX_SCANS: u32 = 3;
const PAUSE: Duration = Duration::from_millis(2);
/// Suffixes of a rotated file: plain and compressed.
const ENDINGS: [&str; 2] = ["", ".gz"];

/// Path of a rotated log file; number 0 is the current file.
pub(crate) fn rotated(path: &Path, number: u32, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    if number > 0 {
        name.push(format!(".{number}{ending}"));
    }
    name.into()
}

/// Renames the files of a log, so that a new current file can be created. Keeps `kept` rotated
/// files. Missing files are ignored.
pub(crate) fn rotate(path: &Path, kept: u32) -> io::Result<()> {
    for ending in ENDINGS {
        unless_missing(fs::remove_file(rotated(path, kept, ending)))?;
    }
    for number in (0..kept).rev() {
        for ending in ENDINGS.iter().take(if number == 0 { 1 } else { ENDINGS.len() }) {
            let (from, to) = (rotated(path, number, ending), rotated(path, number + 1, ending));
            unless_missing(fs::rename(from, to))?;
        }
    }
    Ok(())
}

/// Compresses the newest rotated file. Its fingerprint is stored in the gzip header, so that
/// readers can identify the file.
pub(crate) fn compress(path: &Path) -> io::Result<()> {
    let plain = rotated(path, 1, "");
    let temporary = rotated(path, 1, ".gz.tmp");
    let mut from = File::open(&plain)?;
    let fingerprint = fingerprint(&from)?;
    let to = File::options().create(true).write(true).truncate(true).mode(MODE).open(&temporary)?;
    let mut packed = GzBuilder::new().comment(fingerprint).write(to, Compression::default());
    io::copy(&mut from, &mut packed)?;
    packed.finish()?.flush()?;
    fs::rename(&temporary, rotated(path, 1, ".gz"))?;
    fs::remove_file(&plain)
}

/// Identifies a log file after it was renamed or compressed: the end of its first line, which has
/// the time in nanoseconds. (An inode number may soon be reused.) Empty if the file has no complete
/// line.
fn fingerprint(file: &File) -> io::Result<Vec<u8>> {
    /// Length in bytes.
    const LENGTH: usize = 64;
    let mut line = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        let read = file.read_at(&mut chunk, line.len() as u64)?;
        let end = chunk[..read].iter().position(|b| *b == b'\n');
        line.extend(&chunk[..end.unwrap_or(read)]);
        if end.is_some() || line.len() > MAX_LINE {
            // A comment in a gzip header ends at a zero byte.
            line.retain(|b| *b != 0);
            return Ok(line.split_off(line.len().saturating_sub(LENGTH)));
        }
        if read == 0 {
            return Ok(Vec::new());
        }
    }
}

/// A log file that is open for reading.
pub(crate) struct LogFile {
    reader: Reader,
}

enum Reader {
    Plain(BufReader<File>),
    Packed(Box<BufReader<GzDecoder<File>>>),
}

impl LogFile {
    fn open(path: &Path, number: u32) -> io::Result<Option<LogFile>> {
        if let Some(file) = unless_missing(File::open(rotated(path, number, "")))? {
            return Ok(Some(LogFile { reader: Reader::Plain(BufReader::new(file)) }));
        }
        if number == 0 {
            return Ok(None);
        }
        let Some(file) = unless_missing(File::open(rotated(path, number, ".gz")))? else {
            return Ok(None);
        };
        Ok(Some(LogFile { reader: Reader::Packed(Box::new(BufReader::new(GzDecoder::new(file)))) }))
    }

    fn fingerprint(&self) -> io::Result<Vec<u8>> {
        match &self.reader {
            Reader::Plain(reader) => fingerprint(reader.get_ref()),
            Reader::Packed(reader) => {
                let comment = reader.get_ref().header().and_then(|header| header.comment());
                Ok(comment.unwrap_or_default().to_vec())
            }
        }
    }

    /// Whether this is the current file, which the shim writes to.
    fn is_current(&self, path: &Path) -> bool {
        let Reader::Plain(reader) = &self.reader else { return false };
        let inode = |m: fs::Metadata| (m.dev(), m.ino());
        // The inode number cannot be reused while the file is open.
        let own = reader.get_ref().metadata().map(inode).ok();
        own.is_some() && own == fs::metadata(path).map(inode).ok()
    }

    /// Opens the oldest file.
    pub(crate) fn oldest(path: &Path) -> io::Result<Option<LogFile>> {
        let mut oldest = None;
        for number in 0..MAX_FILES {
            match LogFile::open(path, number)? {
                Some(file) => oldest = Some(file),
                None if number == 0 => {}
                None => break,
            }
        }
        Ok(oldest)
    }

    /// Opens the file with the start of the last `wanted` lines of a log, positioned at the first
    /// of them.
    pub(crate) fn last_lines(path: &Path, mut wanted: usize) -> io::Result<Option<LogFile>> {
        let mut found: Option<LogFile> = None;
        for number in 0..MAX_FILES {
            let Some(mut file) = LogFile::open(path, number)? else {
                if number == 0 {
                    continue;
                }
                break;
            };
            if let Some(newer) = &found
                && newer.fingerprint()? == file.fingerprint()?
            {
                // The file was renamed during the search.
                continue;
            }
            let (lines, offset) = file.tail(wanted)?;
            file.skip(offset)?;
            found = Some(file);
            wanted -= lines;
            if wanted == 0 {
                break;
            }
        }
        Ok(found)
    }

    /// Opens the file that follows this one; `None` if this is the current file. If this file has
    /// been deleted, opens the oldest file.
    pub(crate) fn next(&self, path: &Path) -> io::Result<Option<LogFile>> {
        if self.is_current(path) {
            return Ok(None);
        }
        let own = self.fingerprint()?;
        let mut newer = None;
        for scan in 0..MAX_SCANS {
            newer = None;
            for number in 0..MAX_FILES {
                match LogFile::open(path, number)? {
                    Some(file) if file.fingerprint()? == own => return Ok(newer),
                    Some(file) => newer = Some(file),
                    // The new current file is about to be created.
                    None if number == 0 => {}
                    None => break,
                }
            }
            if scan + 1 < MAX_SCANS {
                sleep(PAUSE);
            }
        }
        Ok(newer)
    }

    /// Counts how many of the last `wanted` lines are in this file. Also returns the offset of the
    /// first of them.
    fn tail(&mut self, wanted: usize) -> io::Result<(usize, u64)> {
        match &mut self.reader {
            Reader::Plain(reader) => last_lines(reader.get_mut(), wanted),
            Reader::Packed(_) => {
                let mut ends = Vec::new();
                let mut at = 0;
                let mut line = Vec::new();
                loop {
                    line.clear();
                    match self.read_until(b'\n', u64::MAX, &mut line)? {
                        0 => break,
                        n => at += n as u64,
                    }
                    ends.push(at);
                }
                let lines = ends.len().min(wanted);
                let first = ends.len() - lines;
                self.rewind()?;
                Ok((lines, if first == 0 { 0 } else { ends[first - 1] }))
            }
        }
    }

    fn rewind(&mut self) -> io::Result<()> {
        match &mut self.reader {
            Reader::Plain(reader) => reader.seek(SeekFrom::Start(0)).map(drop),
            Reader::Packed(reader) => {
                let mut file = reader.get_ref().get_ref().try_clone()?;
                file.seek(SeekFrom::Start(0))?;
                **reader = BufReader::new(GzDecoder::new(file));
                Ok(())
            }
        }
    }

    /// Returns to the start of a file that has been truncated, as the shim then continues there.
    /// Returns whether it has.
    pub(crate) fn rewind_truncated(&mut self) -> io::Result<bool> {
        let Reader::Plain(reader) = &mut self.reader else { return Ok(false) };
        let truncated = reader.stream_position()? > reader.get_ref().metadata()?.len();
        if truncated {
            reader.seek(SeekFrom::Start(0))?;
        }
        Ok(truncated)
    }

    fn skip(&mut self, bytes: u64) -> io::Result<()> {
        match &mut self.reader {
            Reader::Plain(reader) => reader.seek(SeekFrom::Start(bytes)).map(drop),
            Reader::Packed(reader) => {
                io::copy(&mut reader.by_ref().take(bytes), &mut io::sink()).map(drop)
            }
        }
    }

    /// Reads up to and including `byte`, at most `max` bytes.
    pub(crate) fn read_until(&mut self, byte: u8, max: u64, to: &mut Vec<u8>) -> io::Result<usize> {
        match &mut self.reader {
            Reader::Plain(reader) => reader.take(max).read_until(byte, to),
            Reader::Packed(reader) => reader.take(max).read_until(byte, to),
        }
    }
}

/// Counts how many of the last `wanted` lines are in a file. Also returns the offset of the first
/// of them.
fn last_lines(file: &mut File, wanted: usize) -> io::Result<(usize, u64)> {
    const BLOCK: u64 = 64 << 10;
    let mut at = file.metadata()?.len();
    if wanted == 0 {
        return Ok((0, at));
    }
    let mut newlines = 0;
    while at > 0 {
        let start = at.saturating_sub(BLOCK);
        let mut block = Vec::new();
        file.seek(SeekFrom::Start(start))?;
        Read::by_ref(file).take(at - start).read_to_end(&mut block)?;
        for (i, _) in block.iter().enumerate().rev().filter(|(_, b)| **b == b'\n') {
            newlines += 1;
            if newlines > wanted {
                return Ok((wanted, start + i as u64 + 1));
            }
        }
        at = start;
    }
    Ok((newlines, 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rest(file: &mut LogFile) -> String {
        let mut text = Vec::new();
        while file.read_until(b'\n', 1 << 20, &mut text).unwrap() > 0 {}
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn a_reader_finds_the_next_file_after_renames_and_compression() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        fs::write(&path, "1\n").unwrap();
        let mut reader = LogFile::oldest(&path).unwrap().unwrap();
        assert_eq!(rest(&mut reader), "1\n");
        assert!(reader.next(&path).unwrap().is_none(), "it is the current one");
        for text in ["2\n", "3\n", "4\n"] {
            rotate(&path, 5).unwrap();
            compress(&path).unwrap();
            fs::write(&path, text).unwrap();
        }
        assert!(rotated(&path, 3, ".gz").exists() && !rotated(&path, 3, "").exists());
        let mut all = String::new();
        while let Some(mut next) = reader.next(&path).unwrap() {
            all += &rest(&mut next);
            reader = next;
        }
        assert_eq!(all, "2\n3\n4\n");
    }

    #[test]
    fn the_last_lines_reach_into_older_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        fs::write(&path, "1\n2\n3\n").unwrap();
        rotate(&path, 2).unwrap();
        compress(&path).unwrap();
        fs::write(&path, "4\n5\n").unwrap();
        for (wanted, first) in
            [(0, ""), (1, "5\n"), (2, "4\n5\n"), (3, "3\n"), (4, "2\n3\n"), (9, "1\n2\n3\n")]
        {
            let mut file = LogFile::last_lines(&path, wanted).unwrap().unwrap();
            assert_eq!(rest(&mut file), first, "{wanted}");
        }
    }

    #[test]
    fn rotation_keeps_a_limited_number_of_files_and_ignores_missing_ones() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        for _ in 0..5 {
            fs::write(&path, "x\n").unwrap();
            rotate(&path, 2).unwrap();
        }
        rotate(&path, 2).unwrap();
        assert!(!path.exists() && !rotated(&path, 1, "").exists());
        assert!(rotated(&path, 2, "").exists() && !rotated(&path, 3, "").exists());
        rotate(&path, 0).unwrap();
    }
}
