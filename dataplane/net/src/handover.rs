//! Handover from one `shoal net` process to another, as after an upgrade, without the loss of a
//! packet or a DNS query.
//!
//! ```text
//!  new  HandOver                descriptors?                sessions are ready          works
//!        │   ▲                    │   ▲                       │      ▲                   │
//!        ▼   │                    ▼   │                       ▼      │                   ▼
//!  old       engine's state           descriptors                    pauses              ends
//! ```
//!
//! If the new process fails on the way, the old one continues.
use crate::{
    NetClientError,
    containers::Sockets,
    process::Process,
    protocol::{HandoverReply, MAX_FRAME, Reply, Request},
};
use shoal_overlay::{EngineState, HandoverState};
use shoal_processes::{
    Channel,
    descriptors::{receive, send},
};
use std::{
    collections::HashMap,
    fs::File,
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixListener,
    },
    path::Path,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    time::{Instant, sleep, timeout},
};

/// Timeout for each message of the other process.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the new process waits for sessions with the peers. Peers that answer later are served
/// then.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long the old process handles late packets. Packets are not in transit for longer.
const LINGER: Duration = Duration::from_secs(1);

/// Messages of one byte after the first reply, in this order.
const DESCRIPTORS: u8 = b'd';
const SETTLED: u8 = b's';
const RESTS: u8 = b'r';
const WORKS: u8 = b'w';

/// What a process receives from its predecessor.
pub(crate) struct HandoverResources {
    /// `None` for the kernel's engine.
    pub(crate) engine: Option<HandoverState>,
    /// Lock of the run-time directory.
    pub(crate) lock: File,
    pub(crate) listener: UnixListener,
    /// Name servers' sockets, by task.
    pub(crate) sockets: HashMap<String, Sockets>,
    /// Connection to the other process.
    pub(crate) stream: UnixStream,
}

/// Requests a handover from the process at `socket`. `None` if there is no process.
pub(crate) async fn request(socket: &Path) -> Result<Option<HandoverResources>, NetClientError> {
    let Ok(stream) = UnixStream::connect(socket).await else { return Ok(None) };
    let mut channel = Channel::new(stream, MAX_FRAME);
    let reply = ask(&mut channel, &Request::HandOver).await?;
    let HandoverReply { engine, tasks } = match reply {
        Some(Reply::HandOver(reply)) => *reply,
        Some(Reply::Refused(reason)) => return Err(NetClientError::Refused(reason)),
        _ => return Err(NetClientError::Protocol),
    };
    let mut stream = channel.into_stream();
    stream.write_all(&[DESCRIPTORS]).await?;
    let engine_count = engine.as_ref().map_or(0, EngineState::descriptors);
    let count = 2 + engine_count + 2 * tasks.len();
    let all = timeout(ANSWER_TIMEOUT, receive(&stream, count)).await;
    let mut all = all.map_err(|_| NetClientError::Timeout)??.into_iter();
    let mut next = || all.next().expect("they were counted");
    let (lock, listener) = (File::from(next()), UnixListener::from(next()));
    let descriptors = (0..engine_count).map(|_| next()).collect();
    let sockets = tasks.into_iter().map(|task| (task, Sockets::from([next(), next()]))).collect();
    let engine = engine.map(|account| HandoverState { engine: account, descriptors });
    Ok(Some(HandoverResources { engine, lock, listener, sockets, stream }))
}

/// Returns `None` if the reply is not one that this version knows.
async fn ask(channel: &mut Channel, request: &Request) -> Result<Option<Reply>, NetClientError> {
    channel.send(request).await?;
    let reply = timeout(ANSWER_TIMEOUT, channel.receive::<Reply>()).await;
    Ok(reply.map_err(|_| NetClientError::Timeout)??.ok())
}

/// Takes over as soon as there are sessions with all peers that had one.
pub(crate) async fn take_over(process: &Process, mut stream: UnixStream) -> io::Result<()> {
    let start = Instant::now();
    while !process.engine.is_settled() && start.elapsed() < SETTLE_TIMEOUT {
        sleep(POLL_INTERVAL).await;
    }
    let settled = start.elapsed();
    stream.write_all(&[SETTLED]).await?;
    expect_byte(&mut stream, RESTS).await?;
    process.engine.take_up().map_err(io::Error::other)?;
    // If the old process has given up and continued, this fails and ends this process.
    stream.write_all(&[WORKS]).await?;
    let pause = start.elapsed() - settled;
    process.engine.settle_in();
    tracing::info!(?settled, ?pause, "took over from another process");
    Ok(())
}

/// Hands over to the process at the other end of the stream, and returns when nothing is left to
/// do. After an error the engine may be paused and the other process may be about to start its own,
/// so the caller must close the stream.
pub(crate) async fn hand_over(
    process: &Process,
    own: [BorrowedFd<'_>; 2],
    stream: UnixStream,
) -> io::Result<()> {
    // Locked, so that the table does not change: the other process reads it from the disk.
    let mut state = process.state.lock().await;
    process.save(&mut state);
    let engine_state = process.engine.hand_over().map_err(io::Error::other)?;
    let (engine, descriptors) = engine_state.map(|e| (e.engine, e.descriptors)).unzip();
    let tasks = state.servers.sockets().map(|(key, _)| key).collect();
    let reply = Reply::HandOver(Box::new(HandoverReply { engine, tasks }));
    let mut channel = Channel::new(stream, MAX_FRAME);
    timeout(ANSWER_TIMEOUT, channel.send(&reply)).await??;
    let mut stream = channel.into_stream();
    expect_byte(&mut stream, DESCRIPTORS).await?;
    let sockets = state.servers.sockets().flat_map(|(_, sockets)| sockets.as_fds());
    let engine_fds = descriptors.iter().flatten().map(OwnedFd::as_fd);
    let all: Vec<_> = own.into_iter().chain(engine_fds).chain(sockets).collect();
    timeout(ANSWER_TIMEOUT, send(&stream, &all)).await??;
    // The engine notices the end of the other process only if no copy of these is open here.
    drop(descriptors);
    expect_byte(&mut stream, SETTLED).await?;
    process.engine.rest().map_err(io::Error::other)?;
    stream.write_all(&[RESTS]).await?;
    expect_byte(&mut stream, WORKS).await?;
    process.names.end_answers();
    process.engine.leave_device();
    sleep(LINGER).await;
    Ok(())
}

async fn expect_byte(stream: &mut UnixStream, expected: u8) -> io::Result<()> {
    match timeout(ANSWER_TIMEOUT, stream.read_u8()).await?? {
        received if received == expected => Ok(()),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
