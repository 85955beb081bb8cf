//! A client's stream, with bytes that were read too early and a record of its writes.
use super::{gate::Gate, progress::Progress};
use crate::{
    outbox::{SHORT, Stream},
    upstream::Io,
};
use bytes::Bytes;
use std::{
    future::poll_fn,
    io::{self, IoSlice},
    mem::MaybeUninit,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) struct Wire {
    stream: Stream,
    unread: Bytes,
    /// While hyper reads.
    pub(super) gate: Option<Box<Gate>>,
    pub(super) progress: Rc<Progress>,
}

impl Wire {
    pub(super) fn new(stream: Box<dyn Io>, unread: Bytes) -> Wire {
        Wire { stream: Stream::new(stream), unread, gate: None, progress: Rc::default() }
    }

    /// These bytes are read next.
    pub(super) fn put_back(&mut self, bytes: &[u8]) {
        self.unread = [bytes, &self.unread].concat().into();
    }

    /// Unlike a flush, this also waits for a response that was posted.
    pub(super) async fn drain(&self) -> io::Result<()> {
        poll_fn(|context| self.stream.poll_flushed(context)).await
    }

    pub(super) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }
}

/// Waits for at least one byte, without a buffer meanwhile. The end of the stream is an error.
pub(super) fn read_some(
    stream: &mut (impl AsyncRead + Unpin),
) -> impl Future<Output = io::Result<Bytes>> {
    poll_fn(|context| {
        let mut space = [MaybeUninit::uninit(); 4096];
        let mut buffer = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut *stream).poll_read(context, &mut buffer))?;
        Poll::Ready(match buffer.filled() {
            [] => Err(io::ErrorKind::UnexpectedEof.into()),
            bytes => Ok(Bytes::copy_from_slice(bytes)),
        })
    })
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Wire { stream, unread, gate, progress } = &mut *self;
        let mut read = |buffer: &mut ReadBuf<'_>| {
            if unread.is_empty() {
                let before = buffer.filled().len();
                ready!(Pin::new(&mut *stream.io()).poll_read(context, buffer))?;
                if buffer.filled().len() == before {
                    return if progress.handle_fin() { Poll::Ready(Ok(())) } else { Poll::Pending };
                }
            } else {
                let count = unread.len().min(buffer.remaining());
                buffer.put_slice(&unread.split_to(count));
            }
            progress.handle_bytes();
            Poll::Ready(Ok(()))
        };
        match gate {
            Some(gate) => gate.poll_read(buffer, read),
            None => read(buffer),
        }
    }
}

impl Wire {
    fn noted(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.progress.has_unsent.set(true);
        if written.is_ready() {
            self.progress.has_moved.set(true);
        }
        written
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.stream.poll_sent(context))?;
        let written = self.noted(Pin::new(&mut *self.stream.io()).poll_write(context, bytes));
        if let Poll::Ready(Ok(count)) = written {
            self.progress.written.update(|sum| sum.saturating_add(count));
        }
        written
    }

    /// Only hyper's server of HTTP/1 writes so. It flushes whenever it is woken, as a post demands.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.stream.poll_sent(context))?;
        let total: usize = slices.iter().map(|slice| slice.len()).sum();
        if total > SHORT {
            return self
                .noted(Pin::new(&mut *self.stream.io()).poll_write_vectored(context, slices));
        }
        let mut joined = Vec::with_capacity(total);
        slices.iter().for_each(|slice| joined.extend_from_slice(slice));
        self.stream.post(joined, context);
        self.noted(Poll::Ready(Ok(total)))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.progress.has_unsent.get() && !self.stream.is_posted() {
            ready!(self.stream.poll_flushed(context))?;
            self.progress.has_unsent.set(false);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.progress.has_unsent.set(true);
        ready!(self.stream.poll_sent(context))?;
        Pin::new(&mut *self.stream.io()).poll_shutdown(context)
    }
}
