//! A connection of HTTP/2. Its streams run in its own task, and end with it. Only the rest of an
//! unwanted upload gets a short task of its own.
use super::{
    Client, exchange,
    gate::Gate,
    progress::{LOOK, Progress, UNREAD},
    wire::Wire,
};
use crate::{
    caller::{Bound, Permit},
    cores::{headers, preview::Frames, responses::MAX_HEAD},
    meters::Refusal,
    worker::Worker,
};
use futures_util::stream::{FuturesUnordered, StreamExt};
use http::request::Parts;
use hyper::{
    body::{Body as _, Incoming},
    server::conn::http2::Builder,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    io::{self, IoSlice},
    mem,
    pin::{Pin, pin},
    rc::{Rc, Weak},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::spawn_local,
    time::{Instant, sleep, timeout},
};

/// Concurrent streams of an outside client's connection. Each may hold a connection to a task and
/// its buffers. Further streams are rejected.
const MAX_STREAMS: u32 = 128;
/// While a worker has so many streams, a connection gets only so many. Each may have a connection to
/// a task and its buffers.
const CROWDED: (usize, u32) = (8192, 8);
/// Bytes that a client may send ahead, in one stream and in all.
const WINDOWS: (u32, u32) = (512 << 10, 1 << 20);
/// A caller's channel may have many long streams. The caller's own bound holds for all its connections.
const CALLERS_STREAMS: u32 = 1024;
/// Its round trip is short. A stream whose task does not read must delay no other one.
const CALLERS_WINDOWS: (u32, u32) = (64 << 10, CALLERS_STREAMS * (64 << 10));
/// Bytes of one response that wait for the client, besides the frame that was fetched last.
const SEND_BUFFER: usize = 32 << 10;
/// A client may reset so many times its streams before their responses. It regains them in
/// [`RESETS_REGAINED`].
const RESETS: u32 = 4;
const RESETS_REGAINED: Duration = Duration::from_secs(10);
/// Bytes that are gathered for one write.
const BATCH: usize = 32 << 10;
/// For so long the rest of an unwanted upload is read before its stream is reset. RFC 9113, 8.1 allows
/// the reset at once, but curl 7.88 discards a response that it reads together with the reset.
const LINGER: Duration = Duration::from_millis(250);
/// Unwanted uploads that one worker reads. Further ones are reset at once.
const MAX_UNWANTED: usize = 256;

pub(super) async fn serve(client: Rc<Client>, mut wire: Wire) {
    let (worker, tuning) = (client.worker, &client.worker.shared.tuning);
    let is_caller = client.link.is_some();
    let (max_streams, windows) =
        if is_caller { (CALLERS_STREAMS, CALLERS_WINDOWS) } else { (MAX_STREAMS, WINDOWS) };
    let max_resets = RESETS * max_streams;
    let mut frames = Frames::new();
    wire.gate = Some(Gate::new(move |bytes| frames.look(bytes)));
    let writes = wire.progress.clone();
    let batch = Batched(Rc::new(RefCell::new(Batch { wire, bytes: Vec::new(), sent: 0 })));
    let state = Rc::new(State {
        client,
        all: Progress::default(),
        latest: Cell::new(None),
        resets: Cell::new(0),
    });
    let streams = Rc::new(Streams { state: state.clone(), running: RefCell::default() });
    let service = service_fn(|request| {
        let progress = Rc::default();
        let permit = state.client.caller().map(|caller| caller.permit(Bound::Streams));
        let has_room = match &permit {
            Some(permit) => permit.is_some(),
            None => worker.streams.get() < CROWDED.0 || state.all.open.get() < CROWDED.1,
        };
        let response = exchange::begin(&state.client, &progress, request, has_room);
        state.latest.set(Some((progress, permit.flatten())));
        response
    });
    let mut builder = Builder::new(Starter(Rc::downgrade(&streams)));
    builder.max_concurrent_streams(max_streams).max_header_list_size(MAX_HEAD as u32);
    builder.initial_stream_window_size(windows.0).initial_connection_window_size(windows.1);
    builder.auto_date_header(!is_caller);
    builder.max_send_buf_size(SEND_BUFFER).max_pending_accept_reset_streams(max_streams as usize);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(batch.clone()), service));
    let mut pause = LOOK.0;
    let mut timer = pin!(sleep(pause));
    let mut is_closing = false;
    loop {
        let has_ended = poll_fn(|context| {
            // What the streams have to send goes out in this turn, and new ones begin in it.
            streams.poll(context);
            let has_ended = connection.as_mut().poll(context).is_ready();
            streams.poll(context);
            let has_failed = matches!(batch.0.borrow_mut().poll_send(context), Poll::Ready(Err(_)));
            if state.resets.get() > max_resets {
                state.client.refuse(Refusal::Resets);
            } else if !has_ended && !has_failed {
                return timer.as_mut().poll(context).map(|()| false);
            }
            Poll::Ready(true)
        });
        if has_ended.await {
            return;
        }
        let regained = f64::from(max_resets) * pause.div_duration_f64(RESETS_REGAINED);
        state.resets.set(state.resets.get().saturating_sub(regained as u32));
        // Pings move bytes, but do not keep a connection without requests.
        let quiet = state.all.look(pause);
        let idle = if state.all.open.get() == 0 { quiet } else { Duration::ZERO };
        let is_known = is_caller || state.all.has_request.get();
        let allowed = if is_known { tuning.keep_alive } else { tuning.head };
        let silent = writes.look(pause);
        if (writes.has_unsent.get() && silent >= tuning.stall) || idle >= allowed + tuning.stall {
            return state.client.refuse(Refusal::Slow);
        }
        streams.look(pause);
        if !silent.is_zero() {
            batch.0.borrow_mut().bytes.shrink_to_fit();
        }
        if !is_closing && (idle >= allowed || state.client.is_to_leave()) {
            is_closing = true;
            connection.as_mut().graceful_shutdown();
        }
        pause = state.all.pause();
        if is_caller && state.all.open.get() > 0 {
            pause = pause.min(UNREAD);
        }
        timer.as_mut().reset(Instant::now() + pause);
    }
}

/// hyper cannot send an interim response in HTTP/2, so a client that expects one waits for its own
/// time limit. Warns once per process, so that no client can fill the log.
pub(super) fn warn_of_expectation(head: &Parts) {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    if !headers::expects_continue(&head.headers) {
        return;
    }
    let host = head.uri.host();
    if HAS_WARNED.swap(true, Relaxed) {
        tracing::debug!(?host, "an HTTP/2 client gets no 100 Continue");
        return;
    }
    tracing::warn!(
        ?host,
        "a client sent Expect: 100-continue over HTTP/2, where the proxy cannot send 100 Continue. \
         Its uploads may start late or time out. Make the client use HTTP/1.1, or omit the header"
    );
}

/// Discards the rest of a request's body. h2 resets the stream once this and the response have ended.
pub(super) fn discard(worker: &'static Worker, mut body: Incoming) {
    if worker.unwanted_uploads.get() >= MAX_UNWANTED {
        tracing::debug!("too many uploads are unwanted, so this stream is reset at once");
        return;
    }
    tracing::debug!("discarding the rest of an upload before its stream is reset");
    worker.unwanted_uploads.update(|count| count + 1);
    spawn_local(async move {
        let rest = async {
            while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
            {
            }
        };
        let _ = timeout(LINGER, rest).await;
        worker.unwanted_uploads.update(|count| count - 1);
    });
}

/// Runs the streams of one connection, each until it ends or is stuck.
struct Streams {
    state: Rc<State>,
    running: RefCell<FuturesUnordered<Stream>>,
}

struct State {
    client: Rc<Client>,
    all: Progress,
    /// That of the request that hyper has just passed to the service, and is about to run.
    latest: Cell<Option<(Rc<Progress>, Option<Permit>)>>,
    resets: Cell<u32>,
}

impl Streams {
    fn poll(&self, context: &mut Context<'_>) {
        let mut running = self.running.borrow_mut();
        while running.poll_next_unpin(context) == Poll::Ready(Some(())) {}
    }

    /// Ends those that are stuck.
    fn look(&self, after: Duration) {
        let mut running = self.running.borrow_mut();
        for stream in running.iter_mut() {
            stream.progress.look(after);
            stream.is_stuck = stream.progress.is_stuck(&self.state.client);
        }
        // A new set polls all its streams, so that they see whether they must give way.
        if running.iter().any(|stream| stream.is_stuck)
            || self.state.client.worker.departures.is_urgent()
        {
            *running = mem::take(&mut *running).into_iter().filter(|s| !s.is_stuck).collect();
        }
    }
}

/// hyper gives each stream a copy, which must not keep the streams alive.
#[derive(Clone)]
struct Starter(Weak<Streams>);

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for Starter {
    fn execute(&self, stream: F) {
        let Some(streams) = self.0.upgrade() else { return };
        let (state, future) = (streams.state.clone(), Box::pin(stream));
        let (progress, _permit) = state.latest.take().unwrap_or_default();
        state.client.worker.streams.update(|count| count + 1);
        state.all.begin();
        state.all.has_request.set(true);
        streams.running.borrow().push(Stream { future, progress, state, is_stuck: false, _permit });
    }
}

struct Stream {
    future: Pin<Box<dyn Future<Output = ()>>>,
    progress: Rc<Progress>,
    state: Rc<State>,
    is_stuck: bool,
    _permit: Option<Permit>,
}

impl Future for Stream {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        ready!(self.future.as_mut().poll(context));
        if !self.progress.has_response.get() {
            self.state.resets.update(|count| count + 1);
        }
        Poll::Ready(())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.state.all.end();
        self.state.client.worker.streams.update(|count| count - 1);
    }
}

/// h2 flushes after each frame of data. This gathers all that it writes in one turn, so that many
/// responses share a record of TLS and a system call.
#[derive(Clone)]
struct Batched(Rc<RefCell<Batch>>);

struct Batch {
    wire: Wire,
    bytes: Vec<u8>,
    sent: usize,
}

impl Batch {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.bytes.len() {
            match ready!(Pin::new(&mut self.wire).poll_write(context, &self.bytes[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.sent += count,
            }
        }
        self.bytes.clear();
        self.sent = 0;
        Pin::new(&mut self.wire).poll_flush(context)
    }
}

impl AsyncRead for Batched {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.borrow_mut().wire).poll_read(context, buffer)
    }
}

impl AsyncWrite for Batched {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut batch = self.0.borrow_mut();
        if batch.bytes.len() >= BATCH {
            ready!(batch.poll_send(context))?;
        }
        slices.iter().for_each(|slice| batch.bytes.extend_from_slice(slice));
        Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut batch = self.0.borrow_mut();
        ready!(batch.poll_send(context))?;
        Pin::new(&mut batch.wire).poll_shutdown(context)
    }
}
