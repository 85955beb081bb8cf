//! The rest of an archive whose beginning the leader already has.
use crc32fast::Hasher;
use std::io::{self, Write};

/// The beginning that has arrived.
#[derive(Clone, Copy, Default)]
pub(super) struct Received {
    pub(super) bytes: u64,
    pub(super) crc: u32,
}

/// Takes a whole archive, and writes what follows the beginning. It writes nothing unless the
/// beginning is the same again, so that no snapshot joins parts of two archives.
pub(super) struct Rest<W> {
    out: W,
    received: Received,
    skipped: u64,
    crc: Hasher,
}

impl<W: Write> Rest<W> {
    pub(super) fn new(out: W, received: Received) -> Rest<W> {
        Rest { out, received, skipped: 0, crc: Hasher::new() }
    }

    /// Fails if the archive has ended within another beginning.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.check_beginning()?;
        self.out.flush()
    }

    fn check_beginning(&self) -> io::Result<()> {
        if self.skipped == self.received.bytes && self.crc.clone().finalize() == self.received.crc {
            return Ok(());
        }
        Err(io::Error::other("the node's temporary copy has changed since the interruption"))
    }
}

impl<W: Write> Write for Rest<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let to_skip = (self.received.bytes - self.skipped).min(bytes.len() as u64);
        if to_skip > 0 {
            self.crc.update(&bytes[..to_skip as usize]);
            self.skipped += to_skip;
            return Ok(to_skip as usize);
        }
        self.check_beginning()?;
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARCHIVE: &[u8] = b"0123456789";

    fn rest_after(beginning: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        let received = Received { bytes: beginning.len() as u64, crc: crc32fast::hash(beginning) };
        let mut rest = Rest::new(out, received);
        ARCHIVE.chunks(3).try_for_each(|chunk| rest.write_all(chunk))?;
        rest.finish()
    }

    #[test]
    fn no_byte_is_sent_twice() {
        for received in 0..=ARCHIVE.len() {
            let mut sent = Vec::new();
            rest_after(&ARCHIVE[..received], &mut sent).unwrap();
            assert_eq!(sent, ARCHIVE[received..]);
        }
    }

    #[test]
    fn nothing_follows_the_beginning_of_another_archive() {
        for beginning in [&b"01x3"[..], b"012345678x", b"0123456789 and more"] {
            let mut sent = Vec::new();
            assert!(rest_after(beginning, &mut sent).is_err());
            assert!(sent.is_empty());
        }
    }
}
