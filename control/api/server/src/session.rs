//! Sessions: a process's input and output over a client's connection, for `attach` and `exec`.
//!
//! After the head of the response, such a connection carries plain bytes in both directions. A
//! session is part of its handler's task, and ends with its process or with its client. While a
//! client does not read, or a process does not, only this session waits.
use crate::{
    server::{
        ClientConnection,
        heads::{SESSION, SESSION_REASON},
    },
    stream,
};
use axum::{
    body::Bytes,
    extract::Request,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use hyper::{ext::ReasonPhrase, upgrade::OnUpgrade};
use shoal_common::DetachKeys;
use shoal_containers::{AttachInput, ExecInput, Stream};
use std::{future::pending, io, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::mpsc,
    time::timeout,
};

/// Bytes read from a client at once.
const READ: usize = 16 << 10;
/// How long a client may keep its connection after the end of the output.
const LINGER: Duration = Duration::from_secs(30);

/// The connection of a request, which may become the session's.
pub(crate) struct Upgrade {
    pub(crate) connection: OnUpgrade,
    /// Whether the client has asked for an upgrade. Else it expects the status 200, and without
    /// input a normal response will do.
    pub(crate) asked: bool,
}

/// The connection of a request for a session. `None` if only a normal response is possible.
pub(crate) fn upgrade(request: &mut Request) -> Option<Upgrade> {
    let protocol = request.headers().get(header::UPGRADE)?;
    let is_tcp = protocol.as_bytes().eq_ignore_ascii_case(b"tcp");
    let asked = !request.headers().contains_key(SESSION);
    is_tcp.then(|| Upgrade { connection: hyper::upgrade::on(request), asked })
}

impl Upgrade {
    /// The head after which the connection is the session's.
    pub(crate) fn head(&self, content_type: &'static str) -> Response {
        let status = StatusCode::SWITCHING_PROTOCOLS;
        if self.asked {
            let headers = [
                (header::CONTENT_TYPE, content_type),
                (header::CONNECTION, "Upgrade"),
                (header::UPGRADE, "tcp"),
            ];
            return (status, headers).into_response();
        }
        let mut head = (status, [(header::CONTENT_TYPE, stream::RAW)]).into_response();
        head.extensions_mut().insert(ReasonPhrase::from_static(SESSION_REASON));
        head
    }
}

/// Standard input of a process.
pub(crate) enum Input {
    /// Of a container's first process.
    Container(AttachInput),
    /// Of an exec.
    Exec(ExecInput),
}

impl Input {
    async fn write(&self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Input::Container(input) => input.write(bytes).await,
            Input::Exec(input) => input.write(bytes).await,
        }
    }

    async fn close(&self) -> io::Result<()> {
        match self {
            Input::Container(input) => input.close().await,
            Input::Exec(input) => input.close().await,
        }
    }
}

/// What follows when a client has closed its sending half. Most clients do so after their input,
/// and read on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InputEnd {
    /// Nothing: the client sends no input.
    Ignore,
    /// Its input ends, too. An attachment may end with it, if the container's input stays open for
    /// other clients.
    Close,
    /// The session ends: a terminal's input cannot be closed, and a web socket's client has left.
    Leave,
}

/// Why a session has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SessionEnd {
    /// The process has ended, and the client has all of its output.
    Output,
    /// The client has left.
    Client,
    /// The client has sent the detach keys.
    Keys,
}

/// A session that is about to begin.
pub(crate) struct Session {
    /// `None`: what the client sends is discarded.
    pub(crate) input: Option<Input>,
    pub(crate) input_end: InputEnd,
    /// Only with a terminal.
    pub(crate) keys: Option<DetachKeys>,
    pub(crate) output: mpsc::Receiver<(Stream, Bytes)>,
    /// Whether the client receives standard output.
    pub(crate) stdout: bool,
    /// Whether the client receives standard error.
    pub(crate) stderr: bool,
    /// Whether the output is sent in frames ([`stream::frame`]).
    pub(crate) framed: bool,
    /// The client's socket, if it is known.
    pub(crate) client: Option<ClientConnection>,
}

impl Session {
    /// Copies input and output until one side has left.
    pub(crate) async fn run(
        self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> SessionEnd {
        let Session { input, input_end, mut keys, mut output, stdout, stderr, framed, client } =
            self;
        let send = async {
            while let Some((origin, bytes)) = output.recv().await {
                let is_error = origin == Stream::Stderr;
                if !(if is_error { stderr } else { stdout }) {
                    continue;
                }
                let bytes = if framed { stream::frame(is_error, &bytes) } else { bytes };
                if to.write_all(&bytes).await.is_err() || to.flush().await.is_err() {
                    return SessionEnd::Client;
                }
            }
            SessionEnd::Output
        };
        let receive = async {
            let mut buffer = vec![0; READ];
            while let Ok(n @ 1..) = from.read(&mut buffer).await {
                let Some(input) = &input else { continue };
                let (bytes, detached) = match &mut keys {
                    Some(keys) => keys.filter(&buffer[..n]),
                    None => (buffer[..n].to_vec(), false),
                };
                // Fails if the process has ended or closed its input. Its output may continue.
                if !bytes.is_empty() && input.write(&bytes).await.is_err() {
                    return pending().await;
                }
                if detached {
                    return SessionEnd::Keys;
                }
            }
            match (input_end, &input) {
                (InputEnd::Leave, _) => return SessionEnd::Client,
                (InputEnd::Close, Some(input)) => {
                    // Fails if the process has ended, and then needs no end of its input.
                    let _ = input.close().await;
                }
                _ => {}
            }
            pending().await
        };
        let hung_up = async {
            match client {
                Some(client) => client.hung_up().await,
                None => pending().await,
            }
        };
        tokio::select! {
            end = send => end,
            end = receive => end,
            () = hung_up => SessionEnd::Client,
        }
    }
}

/// Call this after the end of the output is sent. Closing a socket that has unread input resets the
/// connection, and the client then loses the output that is still on its way.
pub(crate) async fn discard_input(from: &mut (impl AsyncRead + Unpin)) {
    // Whether the client closes, fails or stays, nothing more is owed to it.
    let _ = timeout(LINGER, tokio::io::copy(from, &mut tokio::io::sink())).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::duplex;

    /// A session without input, its client's end of the connection, and the process's output.
    fn session(input_end: InputEnd) -> (Session, mpsc::Sender<(Stream, Bytes)>) {
        let (sender, output) = mpsc::channel(1);
        let (input, keys, client) = (None, None, None);
        let (stdout, stderr, framed) = (false, true, true);
        (Session { input, input_end, keys, output, stdout, stderr, framed, client }, sender)
    }

    #[tokio::test]
    async fn output_goes_on_after_the_client_has_closed_its_half() {
        let (session, process) = session(InputEnd::Ignore);
        let (mut client, server) = duplex(64);
        let running = tokio::spawn(async move {
            let (mut from, mut to) = tokio::io::split(server);
            session.run(&mut from, &mut to).await
        });
        client.shutdown().await.unwrap();
        process.send((Stream::Stdout, Bytes::from_static(b"not asked for"))).await.unwrap();
        process.send((Stream::Stderr, Bytes::from_static(b"x"))).await.unwrap();
        drop(process);
        assert_eq!(running.await.unwrap(), SessionEnd::Output);
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"\x02\0\0\0\0\0\0\x01x");
    }

    #[tokio::test]
    async fn a_client_that_leaves_ends_its_session_though_the_process_runs_on() {
        let (session, process) = session(InputEnd::Leave);
        let (client, server) = duplex(64);
        drop(client);
        let (mut from, mut to) = tokio::io::split(server);
        assert_eq!(session.run(&mut from, &mut to).await, SessionEnd::Client);
        assert!(process.is_closed());
    }
}
