//! Batches in a file, for a receiver that gets them later.

use crate::receiver::free_space;
use rustix::{
    fs::{Mode, OFlags, open},
    io::Errno,
};
use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek, Write},
    path::Path,
};

/// Each batch follows its length, in four bytes.
pub struct Spool(pub(crate) File);

impl Spool {
    /// A spool without a name on this directory's disk. No crash leaves it behind.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn temporary(directory: &Path) -> io::Result<Spool> {
        unnamed(directory).map(Spool)
    }

    /// Adds a batch.
    ///
    /// # Errors
    /// If that would take the last of the disk from the node's other work.
    pub fn push(&mut self, batch: &[u8]) -> io::Result<()> {
        let length = u32::try_from(batch.len()).map_err(io::Error::other)?;
        if free_space(&self.0)? < length.into() {
            return Err(Errno::NOSPC.into());
        }
        self.0.write_all(&length.to_le_bytes())?;
        self.0.write_all(batch)
    }

    /// Gives `send` all batches in their order.
    ///
    /// # Errors
    /// Those of reading, and those of `send`.
    pub fn replay(mut self, send: &mut dyn FnMut(Vec<u8>) -> io::Result<()>) -> io::Result<()> {
        self.0.rewind()?;
        let size = self.0.metadata()?.len();
        let mut file = BufReader::new(self.0);
        while !file.fill_buf()?.is_empty() {
            let mut length = [0; 4];
            file.read_exact(&mut length)?;
            let length = u64::from(u32::from_le_bytes(length));
            // A crash may have left any length in a file that was not synced.
            if length > size {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let mut batch = vec![0; length as usize];
            file.read_exact(&mut batch)?;
            send(batch)?;
        }
        Ok(())
    }
}

pub(crate) fn unnamed(directory: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(open(directory, flags, Mode::RUSR | Mode::WUSR)?.into())
}
