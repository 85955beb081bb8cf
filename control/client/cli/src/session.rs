//! Sessions: this program's standard streams connected to those of a process in a container.
//!
//! Two parts run until the process ends or the user types the detach keys: this task copies the
//! output, and another one the input. The latter ends with the session.
use crate::{
    client::Upgraded,
    demux::{Demux, Origin},
    error::{CliError, CliResult},
    output::put,
    terminal::{RawMode, standard_input},
};
use shoal_common::{DetachKeys, spawn};
use std::io::{IsTerminal, stdin};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt, WriteHalf, split},
    sync::oneshot,
};

/// Bytes read at once.
const CHUNK: usize = 16 << 10;

/// What is connected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Session {
    /// Whether the process has a terminal. Its output has no frames then.
    pub(crate) tty: bool,
    /// Whether it gets this program's input.
    pub(crate) input: bool,
    /// Looked for in the input of a terminal.
    pub(crate) keys: DetachKeys,
}

/// Why a session has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SessionEnd {
    /// The daemon has closed the connection, since the process has ended.
    Process,
    /// The user has typed the detach keys. The process continues.
    Detached,
}

impl Session {
    /// Copies until the session ends.
    pub(crate) async fn run(self, stream: Upgraded) -> CliResult<SessionEnd> {
        let (mut from, to) = split(stream);
        let tty = self.tty;
        let typed = tty && self.input && stdin().is_terminal();
        let raw = if typed { Some(RawMode::enter()?) } else { None };
        let (detach, detached) = oneshot::channel();
        let sending = spawn(self.send(to, detach));
        let end = tokio::select! {
            copied = copy_output(&mut from, tty) => copied.map(|()| SessionEnd::Process),
            // The sender is dropped at the end of the input, which does not end the session.
            Ok(()) = detached => Ok(SessionEnd::Detached),
        };
        sending.abort();
        drop(raw);
        end
    }

    /// Copies the input to its end. Then the connection is closed in this direction only.
    async fn send(mut self, mut to: WriteHalf<Upgraded>, detach: oneshot::Sender<()>) {
        if self.input {
            let mut input = standard_input();
            while let Some(bytes) = input.recv().await {
                let (bytes, detached) = match self.tty {
                    true => self.keys.filter(&bytes),
                    false => (bytes.to_vec(), false),
                };
                if detached {
                    // Fails if the session has ended meanwhile.
                    let _ = detach.send(());
                    return;
                }
                if to.write_all(&bytes).await.is_err() || to.flush().await.is_err() {
                    return;
                }
            }
        }
        // The daemon may have closed the connection already.
        let _ = to.shutdown().await;
    }
}

async fn copy_output(from: &mut (impl AsyncRead + Unpin), tty: bool) -> CliResult<()> {
    let mut demux = Demux::default();
    let mut buffer = vec![0; CHUNK];
    loop {
        let read = from.read(&mut buffer).await;
        match read.map_err(|e| CliError::io("the connection to the container was lost", e))? {
            0 => return Ok(()),
            n if tty => put(Origin::Out, &buffer[..n])?,
            n => {
                demux.push(&buffer[..n]);
                let broken = |e| CliError::io("cannot read the container's output", e);
                while let Some((origin, payload)) = demux.next().map_err(broken)? {
                    put(origin, &payload)?;
                }
            }
        }
    }
}
