//! Copies files without filling the disk. Blocks of zeros become holes, and some space stays free
//! for the containers, logs and cluster state on the same file system.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;

use rustix::fs::fstatvfs;
use rustix::io::Errno;

use crate::cancel::Cancel;

/// Bytes written between two checks of the free space.
const CHECK_EVERY: u64 = 16 << 20;
/// Maximum number of bytes kept free.
/// The reserve keeps an image from filling the disk.
const MAX_RESERVE: u64 = 256 << 20;
/// Smaller file systems keep one n-th of their size free.
const RESERVE_PART: u64 = 50;
/// Bytes copied at once. Zeros are detected in pieces of [`PIECE`].
const BUFFER: usize = 256 << 10;
/// The usual block size of a file system.
const PIECE: usize = 4 << 10;
static ZEROS: [u8; PIECE] = [0; PIECE];

/// Copies bytes into new files of one file system.
pub(crate) struct Copier {
    cancel: Cancel,
    buffer: Vec<u8>,
    /// Bytes written since the last check.
    since: u64,
}

impl Copier {
    pub(crate) fn new(cancel: &Cancel) -> Self {
        Self { cancel: cancel.clone(), buffer: vec![0; BUFFER], since: CHECK_EVERY }
    }

    /// Copies all of `from` to the start of a new file and returns the number of bytes.
    pub(crate) fn copy(&mut self, mut from: impl Read, file: &mut File) -> io::Result<u64> {
        let (mut length, mut ends_in_hole) = (0, false);
        loop {
            let n = fill(&mut from, &mut self.buffer)?;
            self.cancel.check()?;
            if n == 0 {
                break;
            }
            let mut rest = &self.buffer[..n];
            while let Some((run, is_hole)) = first_run(rest) {
                rest = &rest[run.len()..];
                ends_in_hole = is_hole;
                if is_hole {
                    file.seek(SeekFrom::Current(run.len() as i64))?;
                } else {
                    file.write_all(run)?;
                    self.since += run.len() as u64;
                }
            }
            length += n as u64;
            if self.since >= CHECK_EVERY {
                self.since = 0;
                check_free(file)?;
            }
        }
        if ends_in_hole {
            file.set_len(length)?;
        }
        Ok(length)
    }
}

/// The pieces at the start that are all zeros, or all not, and whether they are zeros. `None` if
/// there are no bytes.
fn first_run(bytes: &[u8]) -> Option<(&[u8], bool)> {
    let mut pieces = bytes.chunks(PIECE).map(|piece| *piece == ZEROS);
    let is_hole = pieces.next()?;
    let others = pieces.take_while(|next| *next == is_hole).count();
    let length = bytes.len().min((1 + others) * PIECE);
    Some((&bytes[..length], is_hole))
}

/// Reads until the buffer is full or the source has ended.
pub(crate) fn fill(from: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut n = 0;
    while n < buffer.len() {
        match from.read(&mut buffer[n..]) {
            Ok(0) => break,
            Ok(more) => n += more,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(n)
}

fn check_free(file: &File) -> io::Result<()> {
    let fs = fstatvfs(file.as_fd())?;
    let reserve = (fs.f_blocks * fs.f_frsize / RESERVE_PART).min(MAX_RESERVE);
    match fs.f_bavail * fs.f_frsize < reserve {
        true => Err(Errno::NOSPC.into()),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn zeros_take_no_space_and_every_byte_is_where_it_was() {
        let mut content = vec![0; 5 << 20];
        content[0] = 1;
        content[PIECE * 7 + 3] = 2;
        for length in [content.len(), content.len() - 1, 1, 0] {
            let mut file = tempfile::tempfile().unwrap();
            let want = &content[..length];
            let copied = Copier::new(&Cancel::default()).copy(want, &mut file).unwrap();
            assert_eq!(copied, length as u64);
            file.rewind().unwrap();
            let mut got = Vec::new();
            file.read_to_end(&mut got).unwrap();
            assert!(got == want, "{length} bytes");
            assert!(file.metadata().unwrap().blocks() * 512 < 1 << 20, "written out");
        }
    }

    #[test]
    fn cancelled_work_ends() {
        let cancel = Cancel::default();
        cancel.cancel();
        let mut file = tempfile::tempfile().unwrap();
        let copied = Copier::new(&cancel).copy(io::repeat(0), &mut file);
        assert_eq!(copied.unwrap_err().to_string(), "the client closed the connection");
    }
}
