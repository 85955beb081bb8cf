//! Reads for hyper, and shows the bytes to a preview first. Those that pass at once are not copied.
use crate::cores::preview::Verdict;
use bytes::{Bytes, BytesMut};
use std::{
    io,
    task::{Poll, ready},
};
use tokio::io::ReadBuf;

type Preview = Box<dyn FnMut(&[u8]) -> Verdict>;

pub(super) struct Gate {
    preview: Preview,
    /// Read, and not passed yet. The preview waits for no more than a head or a frame.
    held: BytesMut,
    /// Passed, and not fetched yet.
    passed: Bytes,
    /// If the last that has passed is a replacement: its length, and what was sent.
    replaced: Option<(usize, BytesMut)>,
}

impl Gate {
    pub(super) fn new(preview: impl FnMut(&[u8]) -> Verdict + 'static) -> Box<Gate> {
        let (held, passed, replaced) = Default::default();
        Box::new(Gate { preview: Box::new(preview), held, passed, replaced })
    }

    pub(super) fn poll_read(
        &mut self,
        buffer: &mut ReadBuf<'_>,
        mut read: impl FnMut(&mut ReadBuf<'_>) -> Poll<io::Result<()>>,
    ) -> Poll<io::Result<()>> {
        while self.passed.is_empty() && !self.pass_held() {
            let start = buffer.filled().len();
            ready!(read(buffer))?;
            let new = &buffer.filled()[start..];
            if new.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let count = match self.held.is_empty().then(|| (self.preview)(new)) {
                Some(Verdict::Pass(count)) => count,
                _ => 0,
            };
            self.held.extend_from_slice(&new[count..]);
            buffer.set_filled(start + count);
            if count > 0 {
                self.replaced = None;
                return Poll::Ready(Ok(()));
            }
        }
        let count = self.passed.len().min(buffer.remaining());
        buffer.put_slice(&self.passed.split_to(count));
        Poll::Ready(Ok(()))
    }

    /// Returns whether any have passed.
    fn pass_held(&mut self) -> bool {
        if self.held.is_empty() {
            return false;
        }
        (self.replaced, self.passed) = match (self.preview)(&self.held) {
            Verdict::Pass(count) => (None, self.held.split_to(count).freeze()),
            Verdict::Replace(count, new) => {
                (Some((new.len(), self.held.split_to(count))), new.into())
            }
            Verdict::Wait => return false,
        };
        true
    }

    /// What hyper has not used, and all after it, as the client has sent it. After a switch of protocols
    /// it may only have looked like a head.
    pub(super) fn rest(&self, unused: &[u8]) -> Vec<u8> {
        let mut rest = [unused, &self.passed].concat();
        if let Some((length, sent)) = &self.replaced
            && let Some(start) = rest.len().checked_sub(*length)
        {
            rest.truncate(start);
            rest.extend_from_slice(sent);
        }
        rest.extend_from_slice(&self.held);
        rest
    }
}
