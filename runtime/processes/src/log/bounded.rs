//! Limits the size of a log file. These files are usually in memory, below `/run`.
//!
//! A confined process cannot open or rename files, so it shortens the open file in place.
use rustix::{
    fs::{fstat, ftruncate},
    io::{pread, write},
};
use std::{
    io::{self, Write},
    os::fd::{AsFd as _, BorrowedFd},
};

/// At this size, the older half of the log is dropped.
const MAX_BYTES: u64 = 8 << 20;

pub(super) struct BoundedStderr;

impl Write for BoundedStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut stderr = io::stderr().lock();
        // It fails for a write-only file, which somebody else has opened and has to limit.
        let _ = shorten(stderr.as_fd(), MAX_BYTES);
        stderr.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// `file` must be open for reading and appending. Its size is read each time, because a replaced
/// process and its successor write to the same file.
fn shorten(file: BorrowedFd<'_>, max_bytes: u64) -> io::Result<()> {
    let size = fstat(file)?.st_size.unsigned_abs();
    if size < max_bytes {
        return Ok(());
    }
    let kept = max_bytes / 2;
    let mut tail = vec![0u8; kept as usize];
    let length = pread(file, tail.as_mut_slice(), size - kept)?;
    // The other process may just have shortened the file.
    if length < tail.len() {
        return Ok(());
    }
    let first_line = tail.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    ftruncate(file, 0)?;
    write(file, &tail[first_line..])?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::shorten;
    use std::{fs, io::Write as _, os::fd::AsFd as _};

    #[test]
    fn a_full_log_keeps_its_newest_whole_lines() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let mut file = crate::start::open_log(&path).unwrap();
        for number in 100..200 {
            shorten(file.as_fd(), 36).unwrap();
            assert!(file.metadata().unwrap().len() < 36);
            writeln!(file, "{number}").unwrap();
        }
        let log = fs::read_to_string(path).unwrap();
        assert!(log.ends_with("195\n196\n197\n198\n199\n"), "{log}");
        assert!(log.lines().all(|line| line.len() == 3), "{log}");
    }
}
