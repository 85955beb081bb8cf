//! Short writes that wait until the thread's other tasks have had their turn. One task then makes them
//! all in a row. That keeps the code of the proxy and that of the kernel in the processor's caches, and
//! wakes a receiver once for many messages. A thread with one request waits for nothing.
use crate::upstream::Io;
use std::{
    cell::{RefCell, RefMut},
    io, mem,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker, ready},
};
use tokio::task::{spawn_local, unconstrained};

/// Bytes of a write that may wait. A stream has at most one such write.
pub(crate) const SHORT: usize = 4096;

thread_local! {
    /// With the task to wake if a write is left to it.
    static POSTED: RefCell<Vec<(Stream, Waker)>> = const { RefCell::new(Vec::new()) };
}

#[derive(Clone)]
pub(crate) struct Stream(Rc<RefCell<State>>);

struct State {
    io: Box<dyn Io>,
    unsent: Vec<u8>,
    is_posted: bool,
}

impl Stream {
    pub(crate) fn new(io: Box<dyn Io>) -> Stream {
        Stream(Rc::new(RefCell::new(State { io, unsent: Vec::new(), is_posted: false })))
    }

    /// Before a write, [`Stream::poll_sent`] has to be ready.
    pub(crate) fn io(&self) -> RefMut<'_, dyn Io> {
        RefMut::map(self.0.borrow_mut(), |state| &mut *state.io)
    }

    /// Has the bytes written and flushed in this round of tasks, even if the stream is dropped. If that
    /// fails or has to wait, the task is woken, and has to go on with [`Stream::poll_sent`].
    pub(crate) fn post(&self, bytes: Vec<u8>, context: &Context<'_>) {
        let mut state = self.0.borrow_mut();
        debug_assert!(state.unsent.is_empty() && bytes.len() <= SHORT);
        (state.unsent, state.is_posted) = (bytes, true);
        POSTED.with_borrow_mut(|posted| {
            if posted.is_empty() {
                spawn_local(unconstrained(async { POSTED.with_borrow_mut(write_all) }));
            }
            posted.push((self.clone(), context.waker().clone()));
        });
    }

    /// Whether a write waits for its turn.
    pub(crate) fn is_posted(&self) -> bool {
        self.0.borrow().is_posted
    }

    /// Writes at once what is left of the posted bytes.
    pub(crate) fn poll_sent(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let State { io, unsent, is_posted } = &mut *self.0.borrow_mut();
        *is_posted = false;
        while !unsent.is_empty() {
            match ready!(Pin::new(&mut **io).poll_write(context, unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count if count == unsent.len() => drop(mem::take(unsent)),
                count => drop(unsent.drain(..count)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// The same, and flushes.
    pub(crate) fn poll_flushed(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_sent(context))?;
        Pin::new(&mut *self.io()).poll_flush(context)
    }

    /// `None`: it is still shared.
    pub(crate) fn into_io(self) -> Option<Box<dyn Io>> {
        Some(Rc::into_inner(self.0)?.into_inner().io)
    }
}

fn write_all(posted: &mut Vec<(Stream, Waker)>) {
    for (stream, owner) in posted.drain(..).filter(|(stream, _)| stream.is_posted()) {
        if !matches!(stream.poll_flushed(&mut Context::from_waker(&owner)), Poll::Ready(Ok(()))) {
            owner.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_test_support::PATIENCE;
    use std::future::poll_fn;
    use tokio::{
        io::{AsyncReadExt, duplex},
        task::LocalSet,
    };

    /// Posts `abcdef` to a receiver with room for so many bytes, and goes on only if it is woken.
    async fn received(room: usize, stays: bool) -> String {
        let (ours, mut theirs) = duplex(room);
        let (stream, mut bytes) = (Stream::new(Box::new(ours)), Some(b"abcdef".to_vec()));
        let write = poll_fn(move |context| {
            let Some(bytes) = bytes.take() else { return stream.poll_sent(context) };
            stream.post(bytes, context);
            if stays { Poll::Pending } else { Poll::Ready(Ok(())) }
        });
        let (tasks, mut text) = (LocalSet::new(), String::new());
        tasks.spawn_local(write);
        let read = tasks.run_until(theirs.read_to_string(&mut text));
        tokio::time::timeout(PATIENCE, read).await.unwrap().unwrap();
        text
    }

    #[tokio::test]
    async fn posted_bytes_are_written_though_their_stream_is_dropped() {
        assert_eq!(received(6, false).await, "abcdef");
    }

    #[tokio::test]
    async fn the_owner_is_woken_for_what_does_not_fit() {
        assert_eq!(received(2, true).await, "abcdef");
    }
}
