//! A pipe between a thread that blocks, as the one that reads or writes an archive does, and a
//! request or a response.
use bytes::{Buf, Bytes};
use std::io::{self, Read, Write};
use tokio::sync::mpsc::{Receiver, Sender};

/// Chunks that may wait for their reader.
pub(crate) const QUEUE: usize = 16;

/// A part of a stream, or why it ended too early.
pub(crate) type Chunk = io::Result<Bytes>;

/// The thread's end, to write to.
pub(crate) struct Writer(pub(crate) Sender<Chunk>);

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The thread's end, to read from.
pub(super) struct Reader {
    chunks: Receiver<Chunk>,
    current: Bytes,
}

impl Reader {
    pub(super) fn new(chunks: Receiver<Chunk>) -> Reader {
        Reader { chunks, current: Bytes::new() }
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.current = chunk?,
                None => return Ok(0),
            }
        }
        let length = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
