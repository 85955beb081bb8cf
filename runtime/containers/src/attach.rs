//! Attaches clients to a container's first process, from the daemon's side.
//!
//! Each attached client has a connection to the container's shim and a task that receives output.
//! The task ends with the container or when the client leaves. A client that attaches before the
//! start is kept in the container. The shim reads no output until these clients have connected, so
//! that they receive everything.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use rustix::net::{Shutdown, shutdown};
use shoal_common::{boxed, spawn};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Mutex, mpsc, watch};

use crate::error::RuntimeError;
use crate::info::Stream;
use crate::lifecycle::Lifecycle;
use crate::monitor::{check_shim, read_reply, send, write_frame};
use crate::runtime::{Container, Runtime, blocking};
use crate::wire::{AttachRequest, CHUNK, HEADER, Kind, MAX_CLIENTS, Request, parse_header};

/// Chunks of output that are queued for a slow reader. When the queue is full, the container
/// blocks.
const QUEUE: usize = 16;

/// The streams to which a client attaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttachOptions {
    /// Standard input. Has no effect if the container's input is not open.
    pub stdin: bool,
    /// Standard output; for a terminal, all output.
    pub stdout: bool,
    /// Standard error.
    pub stderr: bool,
}

/// A client's attachment to a container's first process. Dropping it detaches the client. The
/// event `detach` is the caller's, since only a client that asks to be detached has one.
#[derive(Debug)]
pub struct Attachment {
    /// Standard input. It can be cloned and used separately from the output.
    pub input: AttachInput,
    /// Output in order. The channel closes when the container has ended and all output was
    /// received, or when the start has failed. As in Docker, it also closes when the client closes
    /// its input, unless that also closes the container's input. Dropping the receiver detaches the
    /// client, even if it attached to no output.
    pub output: mpsc::Receiver<(Stream, Bytes)>,
}

/// The input side of an attachment. Before the container is started, all methods wait for the
/// start.
#[derive(Debug, Clone)]
pub struct AttachInput {
    connection: watch::Receiver<Option<Connection>>,
}

type Connection = Arc<Mutex<OwnedWriteHalf>>;

impl AttachInput {
    /// Sends bytes to the container's standard input. Waits while the container does not read.
    #[boxed]
    pub async fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let connection = self.connected().await?;
        let mut stream = connection.lock().await;
        for chunk in bytes.chunks(CHUNK) {
            write_frame(&mut *stream, Kind::Stdin, chunk).await?;
        }
        Ok(())
    }

    /// Ends the client's input. Dropping all clones has the same effect. This closes the
    /// container's standard input if the container has no terminal and its specification has
    /// `stdin_once`.
    #[boxed]
    pub async fn close(&self) -> io::Result<()> {
        let connection = self.connected().await?;
        write_frame(&mut *connection.lock().await, Kind::Stdin, &[]).await
    }

    async fn connected(&self) -> io::Result<Connection> {
        let mut connection = self.connection.clone();
        let connected = connection.wait_for(Option::is_some).await;
        let connected = connected.ok().and_then(|connection| connection.clone());
        connected.ok_or_else(|| {
            io::Error::new(io::ErrorKind::BrokenPipe, "the container was not started")
        })
    }
}

/// The daemon's side of an attachment that is not connected to a shim yet.
pub(crate) struct Client {
    options: AttachOptions,
    connection: watch::Sender<Option<Connection>>,
    output: mpsc::Sender<(Stream, Bytes)>,
}

impl Runtime {
    /// Attaches a client to a container's first process. If the container does not run, the client
    /// is attached as soon as it is started, and receives all output from the first byte on. Such
    /// an attachment is lost if the daemon ends before the start.
    ///
    /// While a client reads slowly, the container blocks when it writes output, as in Docker.
    #[boxed]
    pub async fn attach(
        &self,
        reference: &str,
        options: AttachOptions,
    ) -> Result<Attachment, RuntimeError> {
        let container = self.shared.find(reference)?;
        container.check_awake("attach")?;
        let (connection, input) = watch::channel(None);
        let (output, receiver) = mpsc::channel(QUEUE);
        let client = Client { options, connection, output };
        let attachment = Attachment { input: AttachInput { connection: input }, output: receiver };
        if !container.running() {
            // If the container is being started, this waits until it runs.
            let _busy = container.busy.lock().await;
            if !container.running() {
                container.check_kept()?;
                keep(&container, client)?;
                self.shared.events.publish(&container, "attach", &[]);
                return Ok(attachment);
            }
        }
        client.connect(Arc::clone(&container), false).await?;
        self.shared.events.publish(&container, "attach", &[]);
        Ok(attachment)
    }

    /// Whether a client has attached to a container, and waits for its start.
    pub fn has_waiting_client(&self, reference: &str) -> Result<bool, RuntimeError> {
        let container = self.shared.find(reference)?;
        let clients = container.clients.lock();
        Ok(clients.iter().any(|client| !client.output.is_closed()))
    }
}

/// Keeps a client until the container is started.
fn keep(container: &Container, client: Client) -> Result<(), RuntimeError> {
    let mut clients = container.clients.lock();
    clients.retain(|client| !client.output.is_closed());
    if clients.len() == MAX_CLIENTS {
        let reason = format!("{MAX_CLIENTS} clients are attached to this container already");
        return Err(RuntimeError::Conflict { reason });
    }
    clients.push(client);
    Ok(())
}

/// Takes the clients that wait for the container's start. The caller holds `busy`.
pub(crate) fn waiting(container: &Container) -> Vec<Client> {
    let mut clients = std::mem::take(&mut *container.clients.lock());
    clients.retain(|client| !client.output.is_closed());
    clients
}

impl Client {
    /// Connects a client that was attached before the start.
    pub(crate) async fn connect_awaited(self, container: Arc<Container>) {
        let id = container.id().to_owned();
        if let Err(error) = self.connect(container, true).await {
            tracing::warn!(container = id, %error, "cannot attach a client to a started container");
        }
    }

    /// Connects to the shim, and starts the task that receives output.
    async fn connect(self, container: Arc<Container>, awaited: bool) -> Result<(), RuntimeError> {
        let AttachOptions { stdin, stdout, stderr } = self.options;
        let request = Request::Attach(AttachRequest { stdin, stdout, stderr, awaited });
        let run = container.life.borrow().ends;
        let mut stream = send(&container, &request).await?;
        accepted(&container, &mut stream).await?;
        let (from, to) = stream.into_split();
        self.connection.send_replace(Some(Arc::new(Mutex::new(to))));
        spawn(receive(container, run, Frames::new(from), self.output));
        Ok(())
    }
}

/// Reads the shim's answer.
async fn accepted(container: &Arc<Container>, stream: &mut UnixStream) -> Result<(), RuntimeError> {
    let Err(error) = read_reply(container, stream).await else { return Ok(()) };
    if !matches!(error, RuntimeError::Shim { .. }) {
        return Err(error);
    }
    let container = Arc::clone(container);
    blocking(move || refusal(&container, error)).await
}

/// Why a shim has not accepted a client. Blocks.
fn refusal(container: &Container, error: RuntimeError) -> Result<(), RuntimeError> {
    check_shim(container)?;
    let life = container.life.borrow();
    match life.ending || !life.running() {
        true => Err(RuntimeError::NotRunning { id: container.id().to_owned() }),
        false => Err(error),
    }
}

/// Passes a client's output on. `run` is the number of runs that ended before this one.
///
/// When the container has ended, the rest of the output is read at once and kept here, so that the
/// shim can end while the client still reads.
async fn receive(
    container: Arc<Container>,
    run: u64,
    mut frames: Frames,
    output: mpsc::Sender<(Stream, Bytes)>,
) {
    let has_ended = |life: &Lifecycle| life.ends != run || !life.running();
    let is_ending = |life: &Lifecycle| life.ending || has_ended(life);
    let mut life = container.life.subscribe();
    let mut read_ahead = is_ending(&life.borrow_and_update());
    let mut pieces = VecDeque::new();
    let (mut open, mut complete) = (true, false);
    while open || !pieces.is_empty() {
        tokio::select! {
            frame = frames.next(), if open && (read_ahead || pieces.is_empty()) => match frame {
                Ok(Some((Kind::Stdout, bytes))) => pieces.push_back((Stream::Stdout, bytes)),
                Ok(Some((Kind::Stderr, bytes))) => pieces.push_back((Stream::Stderr, bytes)),
                frame => {
                    complete = matches!(frame, Ok(Some((Kind::Exit, _))));
                    open = false;
                }
            },
            place = output.reserve(), if !pieces.is_empty() => {
                let Ok(place) = place else { break };
                if let Some(piece) = pieces.pop_front() {
                    place.send(piece);
                }
            }
            () = output.closed() => break,
            changed = life.changed(), if !read_ahead => {
                read_ahead = changed.is_err() || is_ending(&life.borrow_and_update());
            }
        }
    }
    if output.is_closed() {
        // The client has left. The shim must not wait for it.
        let stream: &UnixStream = frames.from.as_ref();
        let _ = shutdown(stream, Shutdown::Both);
    } else if complete {
        // A client that inspects the container after the last output sees that it has ended.
        let _ = life.wait_for(has_ended).await;
    }
}

/// Reads frames from a shim.
struct Frames {
    from: OwnedReadHalf,
    buffer: BytesMut,
}

impl Frames {
    fn new(from: OwnedReadHalf) -> Self {
        Self { from, buffer: BytesMut::new() }
    }

    /// The next frame; `None` at the end of the stream. Cancelling this loses nothing.
    async fn next(&mut self) -> io::Result<Option<(Kind, Bytes)>> {
        loop {
            if let Some(header) = self.buffer.first_chunk::<HEADER>() {
                let (kind, len) = parse_header(*header)?;
                if self.buffer.len() >= HEADER + len {
                    self.buffer.advance(HEADER);
                    return Ok(Some((kind, self.buffer.split_to(len).freeze())));
                }
            }
            self.buffer.reserve(CHUNK);
            if self.from.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
        }
    }
}
