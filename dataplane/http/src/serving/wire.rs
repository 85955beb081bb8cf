//! A client's stream, with bytes that were read too early and a record of its writes.
use super::progress::Progress;
use crate::upstream::Io;
use bytes::Bytes;
use std::{
    cell::RefCell,
    future::poll_fn,
    io::{self, IoSlice},
    mem::MaybeUninit,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Up to so many bytes, a copy and send(2) cost less than writev(2), which passes the file layer.
const SMALL: usize = 4096;

thread_local! {
    static JOINED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

pub(super) struct Wire {
    stream: Box<dyn Io>,
    unread: Bytes,
    pub(super) progress: Rc<Progress>,
}

impl Wire {
    pub(super) fn new(stream: Box<dyn Io>, unread: Bytes) -> Wire {
        Wire { stream, unread, progress: Rc::default() }
    }

    /// These bytes are read next.
    pub(super) fn put_back(&mut self, bytes: &[u8]) {
        self.unread = [bytes, &self.unread].concat().into();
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
        if self.unread.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let count = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(count));
        Poll::Ready(Ok(()))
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
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.noted(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let total: usize = slices.iter().map(|slice| slice.len()).sum();
        let stream = Pin::new(&mut self.stream);
        let written = if total > SMALL {
            stream.poll_write_vectored(context, slices)
        } else {
            JOINED.with_borrow_mut(|joined| {
                joined.clear();
                slices.iter().for_each(|slice| joined.extend_from_slice(slice));
                stream.poll_write(context, joined)
            })
        };
        self.noted(written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.progress.has_unsent.get() {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.progress.has_unsent.set(false);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.progress.has_unsent.set(true);
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
