//! Carries datagrams over a byte stream, each behind its length in two big-endian bytes.
//!
//! The engine's user opens the connections, and runs [`Streams::carry`] for each in a task of its
//! own. Cancelling that future closes the connection.

use crate::{
    peers::set::WorkerMessage,
    worker::{channel::MessageSender, paths::PathMessage},
};
use parking_lot::Mutex;
use shoal_paths::{Member, StreamId};
use std::{
    collections::BTreeMap,
    io, mem,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc},
    time::timeout,
};

/// Bytes that wait for one connection. Further datagrams are dropped, as on a full link.
const MAX_QUEUED: usize = 256 << 10;
/// Connections on which no member has responded yet. A further one closes the oldest. Each member
/// can have two more.
const MAX_UNPROVEN: usize = 64;
/// How long a connection stays open until a member responds on it, and after each response.
const FIRST_LEASE: Duration = Duration::from_secs(5);
const LEASE: Duration = Duration::from_secs(45);
/// Bytes of one read.
const READ_SIZE: usize = 32 << 10;
/// Reads of all connections that wait for the worker. The rest of its queue stays free for packets.
const MAX_WAITING_READS: usize = 16;
/// Requests to dial that wait. Further ones are dropped, and repeated by the next round.
const MAX_DIALS: usize = 16;
const LENGTH: usize = 2;

/// A request to connect to a peer.
#[derive(Debug)]
pub struct Dial {
    /// The peer.
    pub member: Member,
    /// Its addresses, preferred first.
    pub addresses: Vec<SocketAddr>,
}

/// The datagrams that wait for one connection.
#[derive(Default)]
pub(crate) struct StreamQueue {
    bytes: Mutex<Vec<u8>>,
    has_bytes: Notify,
    is_proven: AtomicBool,
    renewed: Notify,
    closed: Notify,
}

impl StreamQueue {
    /// Returns false if the datagram is dropped.
    pub(crate) fn push(&self, datagram: &[u8]) -> bool {
        let Ok(length) = u16::try_from(datagram.len()) else { return false };
        let mut bytes = self.bytes.lock();
        if bytes.len() + LENGTH + datagram.len() > MAX_QUEUED {
            return false;
        }
        bytes.extend(length.to_be_bytes());
        bytes.extend_from_slice(datagram);
        self.has_bytes.notify_one();
        true
    }

    pub(crate) fn keep(&self) {
        self.is_proven.store(true, Ordering::Relaxed);
        self.renewed.notify_one();
    }

    pub(crate) fn close(&self) {
        self.closed.notify_one();
    }

    async fn expired(&self) {
        let mut lease = FIRST_LEASE;
        while timeout(lease, self.renewed.notified()).await.is_ok() {
            lease = LEASE;
        }
    }

    async fn write_to(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        loop {
            self.has_bytes.notified().await;
            let bytes = mem::take(&mut *self.bytes.lock());
            writer.write_all(&bytes).await?;
            writer.flush().await?;
        }
    }
}

/// Whole datagrams from one connection, with their lengths.
pub(crate) struct StreamRead {
    pub(crate) stream: StreamId,
    pub(crate) bytes: Vec<u8>,
    _waiting: OwnedSemaphorePermit,
}

/// The position of the datagram whose length is at `start`. None if it is incomplete.
pub(crate) fn datagram_at(bytes: &[u8], start: usize) -> Option<std::ops::Range<usize>> {
    let length = u16::from_be_bytes(*bytes.get(start..)?.first_chunk()?);
    let end = start + LENGTH + usize::from(length);
    (end <= bytes.len()).then_some(start + LENGTH..end)
}

/// An engine's connections to nodes that UDP does not reach.
pub struct Streams {
    worker: MessageSender<WorkerMessage>,
    open: Mutex<BTreeMap<StreamId, Arc<StreamQueue>>>,
    next_id: AtomicU64,
    waiting_reads: Arc<Semaphore>,
    dial_sender: mpsc::Sender<Dial>,
    dials: tokio::sync::Mutex<mpsc::Receiver<Dial>>,
}

/// Removes a connection when its future ends or is cancelled.
struct Registration<'a> {
    streams: &'a Streams,
    id: StreamId,
    queue: Arc<StreamQueue>,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.streams.open.lock().remove(&self.id);
        if self.queue.is_proven.load(Ordering::Relaxed) {
            self.streams.tell(PathMessage::StreamClosed(self.id));
        }
    }
}

impl Streams {
    pub(crate) fn new(worker: MessageSender<WorkerMessage>) -> Streams {
        let (dial_sender, dials) = mpsc::channel(MAX_DIALS);
        Streams {
            worker,
            open: Mutex::default(),
            next_id: AtomicU64::new(0),
            waiting_reads: Arc::new(Semaphore::new(MAX_WAITING_READS)),
            dial_sender,
            dials: dials.into(),
        }
    }

    /// Waits until the engine wants a connection.
    pub async fn next_dial(&self) -> Dial {
        self.dials.lock().await.recv().await.expect("this object holds a sender")
    }

    /// Opens a connection and carries datagrams until the engine no longer needs it. `dialed` is the
    /// peer if this node connects. The engine authenticates the other end.
    ///
    /// # Errors
    /// When the connection fails or the other end closes it.
    pub async fn carry<S: AsyncRead + AsyncWrite>(
        &self,
        dialed: Option<Member>,
        opening: impl Future<Output = io::Result<S>>,
    ) -> io::Result<()> {
        let registration = self.register();
        let transfer = async {
            let (reader, writer) = tokio::io::split(opening.await?);
            if let Some(member) = dialed {
                self.tell(PathMessage::StreamOpened(member, registration.id));
            }
            tokio::select! {
                result = self.read_from(registration.id, reader) => result,
                result = registration.queue.write_to(writer) => result,
            }
        };
        tokio::select! {
            result = transfer => result,
            () = registration.queue.expired() => Ok(()),
            () = registration.queue.closed.notified() => Ok(()),
        }
    }

    pub(crate) fn dial(&self, dial: Dial) {
        let _ = self.dial_sender.try_send(dial);
    }

    pub(crate) fn queue(&self, stream: StreamId) -> Option<Arc<StreamQueue>> {
        self.open.lock().get(&stream).cloned()
    }

    fn register(&self) -> Registration<'_> {
        let id = StreamId(self.next_id.fetch_add(1, Ordering::Relaxed));
        let queue: Arc<StreamQueue> = Arc::default();
        let mut open = self.open.lock();
        open.insert(id, Arc::clone(&queue));
        let unproven = open.values().rev().filter(|queue| !queue.is_proven.load(Ordering::Relaxed));
        unproven.skip(MAX_UNPROVEN).for_each(|oldest| oldest.close());
        Registration { streams: self, id, queue }
    }

    async fn read_from(
        &self,
        stream: StreamId,
        mut reader: impl AsyncRead + Unpin,
    ) -> io::Result<()> {
        let mut buffer: Vec<u8> = Vec::new();
        loop {
            buffer.reserve_exact(READ_SIZE);
            if reader.read_buf(&mut buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let mut whole = 0;
            while let Some(datagram) = datagram_at(&buffer, whole) {
                if datagram.len() < shoal_wireguard::OVERHEAD {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "not a datagram"));
                }
                whole = datagram.end;
            }
            if whole == 0 {
                continue;
            }
            let waiting = Arc::clone(&self.waiting_reads).acquire_owned().await;
            let rest = buffer.split_off(whole);
            let bytes = mem::replace(&mut buffer, rest);
            let read = StreamRead { stream, bytes, _waiting: waiting.map_err(io::Error::other)? };
            self.tell(PathMessage::StreamRead(read));
        }
    }

    /// A lost message has the effect of lost datagrams, from which the search recovers.
    fn tell(&self, message: PathMessage) {
        let _ = self.worker.try_send(WorkerMessage::Paths(message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::channel::channel;
    use futures_util::FutureExt as _;

    #[test]
    fn a_stalled_connection_holds_a_limited_number_of_bytes() {
        let queue = StreamQueue::default();
        let accepted = (0..1_000).filter(|_| queue.push(&[4; 1_022])).count();
        assert_eq!(accepted, MAX_QUEUED / 1_024);
    }

    #[test]
    fn strangers_displace_each_other_but_no_member() {
        let streams = Streams::new(channel().unwrap().0);
        let member = streams.register();
        member.queue.keep();
        let strangers = Vec::from_iter((0..MAX_UNPROVEN + 3).map(|_| streams.register()));
        let is_closed = |open: &Registration<'_>| open.queue.closed.notified().now_or_never();
        assert_eq!(strangers.iter().filter_map(is_closed).count(), 3);
        assert_eq!(is_closed(&member), None);
    }

    #[tokio::test]
    async fn datagrams_arrive_whole_however_the_bytes_are_split() {
        let (sender, worker) = channel().unwrap();
        let streams = Streams::new(sender);
        let sent = [&[0, 40][..], &[4; 40], &[1, 0], &[5; 256]].concat();
        let (mut writer, reader) = tokio::io::duplex(7);
        let write = async {
            writer.write_all(&sent).await.unwrap();
            drop(writer);
        };
        let ((), ended) = tokio::join!(write, streams.read_from(StreamId(0), reader));
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        for expected in [&sent[..42], &sent[42..]] {
            let Some(WorkerMessage::Paths(PathMessage::StreamRead(read))) = worker.try_receive()
            else {
                panic!("a datagram is missing");
            };
            assert_eq!(read.bytes, expected);
        }
    }
}
