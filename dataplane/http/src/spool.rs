//! Files without names, in which long bodies wait until their length is known.
use crate::body::{BodyError, Polled};
use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use rustix::fs::{AtFlags, Mode, OFlags, fstatvfs, openat, unlinkat};
use std::{
    fs::File,
    io::{self, Write},
    os::unix::fs::FileExt,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};
use tokio::task::{JoinHandle, spawn_blocking};

/// Bytes that are read back at once.
const PART: u64 = 256 << 10;

pub(crate) struct Spool {
    directory: File,
    /// Bytes of all its files. They never take more room than they leave free.
    taken: AtomicU64,
}

impl Spool {
    pub(crate) fn new(directory: File) -> Spool {
        Spool { directory, taken: AtomicU64::new(0) }
    }

    /// Adds bytes to a body, or begins one.
    pub(crate) async fn add(&'static self, body: Option<Kept>, bytes: Bytes) -> io::Result<Kept> {
        let write = move || {
            let mut body = body.map_or_else(|| self.begin(), Ok)?;
            let (disk, count) = (fstatvfs(&self.directory)?, bytes.len() as u64);
            body.length += count;
            let taken = self.taken.fetch_add(count, Relaxed) + count;
            if taken > disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(count) {
                return Err(io::Error::other("buffered bodies use half of the free disk space"));
            }
            body.file.write_all(&bytes)?;
            Ok(body)
        };
        spawn_blocking(write).await?
    }

    /// Not all file systems have `O_TMPFILE`.
    fn begin(&'static self) -> io::Result<Kept> {
        let name = format!("{:x}", rand::random::<u128>());
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = Arc::new(openat(&self.directory, &name, flags, Mode::empty())?.into());
        unlinkat(&self.directory, &name, AtFlags::empty())?;
        Ok(Kept { spool: self, file, length: 0, sent: 0, reading: None })
    }
}

/// A body in a file.
pub(crate) struct Kept {
    spool: &'static Spool,
    file: Arc<File>,
    length: u64,
    sent: u64,
    reading: Option<JoinHandle<io::Result<Vec<u8>>>>,
}

impl HttpBody for Kept {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let this = self.get_mut();
        let (start, count) = (this.sent, PART.min(this.length - this.sent));
        if count == 0 {
            return Poll::Ready(None);
        }
        let reading = this.reading.get_or_insert_with(|| {
            let (file, mut part) = (this.file.clone(), vec![0; count as usize]);
            spawn_blocking(move || file.read_exact_at(&mut part, start).map(|()| part))
        });
        let part = ready!(Pin::new(reading).poll(context)).unwrap_or_else(|end| Err(end.into()));
        (this.reading, this.sent) = (None, start + count);
        Poll::Ready(Some(part.map(|part| Frame::data(part.into())).map_err(BodyError::Spool)))
    }

    fn is_end_stream(&self) -> bool {
        self.sent == self.length
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.length - self.sent)
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.spool.taken.fetch_sub(self.length, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_body_has_no_name_is_refused_without_room_and_gives_its_room_back() {
        let directory = tempfile::tempdir().unwrap();
        let spool: &Spool = Box::leak(Box::new(Spool::new(File::open(&directory).unwrap())));
        let body = spool.add(None, "ab".into()).await.unwrap();
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        let others = 1 << 62;
        spool.taken.fetch_add(others, Relaxed);
        assert!(spool.add(Some(body), "c".into()).await.is_err());
        assert_eq!(spool.taken.load(Relaxed), others);
    }
}
