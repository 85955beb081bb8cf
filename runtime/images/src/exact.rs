//! Tars of a whole directory that lose nothing, for backups of volumes.
//!
//! They are in the POSIX format, with GNU's records for holes and star's for extended attributes. A tar
//! has no checksum of its content. So the first entry's comment announces one, and a last entry, for the
//! top directory again, has the CRC-32 of all bytes before it.

use std::collections::VecDeque;
use std::fs::{File, Metadata};
use std::io::{self, Cursor, Read, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use crc32fast::Hasher;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crate::cancel::Cancel;
use crate::confine::{Root, descriptor_path};
use crate::decompress::any_decompressed;
use crate::extract::{ExtractError, Extractor};
use crate::pack::{Packer, joined};
use crate::tar_reader::{TarReader, fields::attribute_key};
use crate::unpack::Unpacker;
use crate::walk::walk;

const ANNOUNCEMENT: &str = "shoal volume, with a checksum at its end";
const CHECKSUM: &str = "shoal crc32 ";
const BLOCK: u64 = 512;
/// Most ranges of data in a file's map. Later holes are written as zeros.
const MAX_RANGES: usize = 30_000;

/// Writes a directory as a tar. Sockets are left out.
///
/// # Errors
/// Those of reading, with the file's name, and those of `out`.
pub fn pack_exactly(directory: &Path, out: impl Write) -> io::Result<()> {
    let (top, mut packer) = (File::open(directory)?, Packer::new(Summed::new(out), true));
    let metadata = top.metadata()?;
    packer.comment = Some(ANNOUNCEMENT.to_owned());
    packer.add(&top, &metadata, b"./".to_vec())?;
    walk(&top.try_clone()?.into(), &Cancel::default(), |found| {
        let name = joined(".", found.path, found.metadata.is_dir());
        let added = packer.add(found.file, found.metadata, name);
        added.map(|()| true).map_err(|e| io::Error::new(e.kind(), format!("{:?}: {e}", found.path)))
    })?;
    packer.comment = Some(packer.tar.get_ref().checksum());
    packer.add(&top, &metadata, b"./".to_vec())?;
    packer.tar.into_inner()?.flush()
}

/// Fills an empty directory from such a tar or any other, which may be compressed.
///
/// # Errors
/// If the tar is damaged or incomplete, a path leads out, or the disk is full.
pub fn unpack_exactly(
    directory: &Path,
    tar: impl Read + Send + 'static,
) -> Result<(), ExtractError> {
    let root = Root::open(directory).map_err(ExtractError::Read)?;
    let mut plain = any_decompressed(tar).map_err(ExtractError::Read)?;
    let done = root.within(|root| unpack_plain(root, &mut plain));
    done.map_err(|source| ExtractError::Io { entry: directory.to_owned(), source })?
}

fn unpack_plain(root: Root, tar: &mut dyn Read) -> Result<(), ExtractError> {
    let damaged = |what: &str| Err(ExtractError::Read(io::Error::other(what.to_owned())));
    let mut unpacker = Unpacker::new(root, "archive", None, &Cancel::default());
    unpacker.is_exact = true;
    unpacker.disinherit().map_err(ExtractError::Read)?;
    let mut extractor = Extractor { unpacker, directory: Path::new(""), keep_kinds: false };
    let mut archive = TarReader::new(Summed::new(tar));
    let mut awaits_checksum = false;
    let end = loop {
        let (checksum, offset) = (archive.source().checksum(), archive.source().bytes);
        let Some(entry) = archive.next_entry().map_err(ExtractError::Read)? else { break offset };
        match entry.comment.as_deref().unwrap_or_default() {
            ANNOUNCEMENT => awaits_checksum = true,
            comment if comment == checksum => awaits_checksum = false,
            comment if comment.starts_with(CHECKSUM) => return damaged("its checksum is wrong"),
            _ => {}
        }
        extractor.entry(&entry, &mut archive)?;
    };
    // The reader also stops where a tar is cut off behind an extended header.
    let is_marked = archive.source().zeros >= BLOCK;
    // A compressed tar has its own checksum at its very end.
    io::copy(archive.source(), &mut io::sink()).map_err(ExtractError::Read)?;
    let marks = archive.source().bytes.saturating_sub(end.next_multiple_of(BLOCK));
    if awaits_checksum || !is_marked || marks < BLOCK {
        return damaged("it ends too early");
    }
    extractor.unpacker.finish_directories().map_err(ExtractError::Read)
}

/// The records of a file's extended header: its time, and its extended attributes.
pub(crate) fn records(file: &File, metadata: &Metadata) -> io::Result<Vec<(String, Vec<u8>)>> {
    let time = format!("{}.{:09}", metadata.mtime(), metadata.mtime_nsec());
    let (mut records, path) =
        (vec![("mtime".to_owned(), time.into_bytes())], descriptor_path(file));
    let keys = match xattr::list_deref(&path) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(records),
        keys => keys?,
    };
    for key in keys.filter(|key| key != "security.selinux") {
        let value = xattr::get_deref(&path, &key)?;
        records.extend(value.map(|value| (attribute_key(&key), value)));
    }
    Ok(records)
}

/// What the tar has of a file, and its length. For a file with holes that is a map and the data
/// between them, in GNU's format 1.0.
pub(crate) fn without_holes(
    file: File,
    size: u64,
    name: &[u8],
    extended: &mut Vec<(&str, Vec<u8>)>,
) -> io::Result<(Box<dyn Read>, u64)> {
    let find = |what| match seek(&file, what) {
        Err(Errno::NXIO) => Ok(size),
        found => found.map(|offset| offset.min(size)),
    };
    let (mut ranges, mut end) = (VecDeque::new(), 0);
    while end < size {
        let start = find(SeekFrom::Data(end))?;
        end = if ranges.len() < MAX_RANGES { find(SeekFrom::Hole(start))? } else { size };
        ranges.push_back(start..end);
    }
    let (stored, mut map): (u64, _) = (ranges.iter().map(|r| r.end - r.start).sum(), Vec::new());
    if stored < size {
        extended.extend([
            ("GNU.sparse.major", b"1".to_vec()),
            ("GNU.sparse.minor", b"0".to_vec()),
            ("GNU.sparse.name", name.to_vec()),
            ("GNU.sparse.realsize", size.to_string().into_bytes()),
        ]);
        writeln!(map, "{}", ranges.len())?;
        ranges.iter().try_for_each(|r| writeln!(map, "{}\n{}", r.start, r.end - r.start))?;
        map.resize(map.len().next_multiple_of(BLOCK as usize), 0);
    }
    let length = map.len() as u64 + stored;
    Ok((Box::new(Cursor::new(map).chain(Ranges { file, ranges })), length))
}

/// Parts of a file, one after the other.
struct Ranges {
    file: File,
    ranges: VecDeque<Range<u64>>,
}

impl Read for Ranges {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.ranges.pop_front_if(|range| range.is_empty()).is_some() {}
        let Some(range) = self.ranges.front_mut() else { return Ok(0) };
        let length = (range.end - range.start).min(buffer.len() as u64);
        self.file.read_exact_at(&mut buffer[..length as usize], range.start)?;
        range.start += length;
        Ok(length as usize)
    }
}

/// Sums up the bytes that pass.
struct Summed<T> {
    inner: T,
    crc: Hasher,
    bytes: u64,
    /// How many of the last bytes were zero.
    zeros: u64,
}

impl<T> Summed<T> {
    fn new(inner: T) -> Self {
        Summed { inner, crc: Hasher::new(), bytes: 0, zeros: 0 }
    }

    fn add(&mut self, bytes: &[u8]) -> usize {
        self.crc.update(bytes);
        // Databases' files have long runs of zeros, which are faster to compare in blocks.
        let blocks = bytes.rchunks_exact(BLOCK as usize).take_while(|b| *b == [0; BLOCK as usize]);
        let rest = &bytes[..bytes.len() - blocks.count() * BLOCK as usize];
        let zeros = bytes.len() - rest.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
        self.zeros = zeros as u64 + if zeros == bytes.len() { self.zeros } else { 0 };
        self.bytes += bytes.len() as u64;
        bytes.len()
    }

    /// The comment for an entry that begins at the next block.
    fn checksum(&self) -> String {
        let mut crc = self.crc.clone();
        crc.update(&[0; BLOCK as usize][..(self.bytes.wrapping_neg() % BLOCK) as usize]);
        format!("{CHECKSUM}{:08x}", crc.finalize())
    }
}

impl<T: Read> Read for Summed<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).map(|length| self.add(&buffer[..length]))
    }
}

impl<T: Write> Write for Summed<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes).map(|length| self.add(&bytes[..length]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, process::Command};

    fn shell(directory: &Path, script: &str) -> Vec<u8> {
        let done =
            Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
        assert!(
            done.status.success() && done.stderr.is_empty(),
            "{script}: {:?}",
            str::from_utf8(&done.stderr)
        );
        done.stdout
    }

    fn sample() -> (tempfile::TempDir, Vec<u8>) {
        let (home, mut tar) = (tempfile::tempdir().unwrap(), Vec::new());
        let script = "mkdir -m 700 in; cd in; mkdir d; echo content >d/a; ln d/a b; ln -s no c; mkfifo p
                      truncate -s 5M s; echo x >>s; truncate -s 9M s; chown -h 7:8 . b c; chmod 4750 b";
        shell(home.path(), script);
        xattr::set(home.path().join("in/d"), "trusted.overlay.opaque", b"y\n").unwrap();
        pack_exactly(&home.path().join("in"), &mut tar).unwrap();
        (home, tar)
    }

    #[test]
    fn an_attribute_of_any_name_is_restored() {
        use std::{ffi::OsStr, os::unix::ffi::OsStrExt};
        let ([from, to], mut tar) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), Vec::new());
        let names = [&b"trusted.=a"[..], b"trusted.a=b", b"trusted.\xff"].map(OsStr::from_bytes);
        names.iter().for_each(|name| xattr::set(&from, name, b"c").unwrap());
        pack_exactly(from.path(), &mut tar).unwrap();
        unpack_exactly(to.path(), Cursor::new(tar)).unwrap();
        for name in names {
            assert_eq!(xattr::get(&to, name).unwrap().unwrap(), b"c");
        }
    }

    #[test]
    fn both_gnu_tar_and_this_code_unpack_what_was_packed() {
        let (home, tar) = sample();
        assert!(tar.len() < 100_000, "holes are left out");
        fs::write(home.path().join("tar"), &tar).unwrap();
        shell(
            home.path(),
            "mkdir gnu own; tar -xf tar -C gnu --xattrs --xattrs-include='*' --delay-directory-restore",
        );
        unpack_exactly(&home.path().join("own"), Cursor::new(tar)).unwrap();
        let script = "tar -c --sort=name --xattrs --pax-option=delete=atime,delete=ctime .";
        let [given, gnu, own] =
            ["in", "gnu", "own"].map(|name| shell(&home.path().join(name), script));
        assert!(given == own && given == gnu);
        assert!(fs::metadata(home.path().join("own/s")).unwrap().blocks() < 200);
    }

    #[test]
    fn an_archive_that_is_cut_or_has_a_changed_byte_is_refused() {
        let (home, mut tar) = sample();
        let unpack = |tar: &[u8]| {
            unpack_exactly(tempfile::tempdir().unwrap().path(), Cursor::new(tar.to_vec()))
        };
        for length in (0..=tar.len() - 1024).step_by(256) {
            assert!(unpack(&tar[..length]).is_err(), "{length}");
        }
        let foreign = shell(home.path(), "tar -c in/b");
        assert!(unpack(&foreign).is_ok() && unpack(&foreign[..1024]).is_err());
        let content = tar.windows(7).position(|bytes| bytes == b"content").unwrap();
        tar[content] ^= 1;
        assert!(unpack(&tar).unwrap_err().to_string().ends_with("its checksum is wrong"));
    }
}
