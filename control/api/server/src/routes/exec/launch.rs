//! Starts execs, and connects them with their clients.
use super::{ExecPlan, Execs, Phase};
use crate::{
    context::ApiContext,
    error::Answer,
    server::ClientConnection,
    session::{Input, InputEnd, Session, SessionEnd, discard_input},
    stream,
};
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{once, unfold},
};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use shoal_common::spawn;
use shoal_containers::{ExecSession, RuntimeError, Stream};
use std::{collections::BTreeMap, future::ready, sync::Arc};
use tokio::{io::AsyncWriteExt, sync::oneshot};

/// An exec that is being started.
pub(super) struct Launch {
    pub(super) ctx: ApiContext,
    pub(super) execs: Arc<Execs>,
    /// Id of the exec.
    pub(super) id: String,
    pub(super) plan: ExecPlan,
    /// Whether the client expects the output in frames. Without them it gets standard output only,
    /// as in Docker; a terminal has no other.
    pub(super) framed: bool,
}

impl Launch {
    /// Whether the client receives standard error.
    fn shows_errors(&self) -> bool {
        self.plan.stderr && self.framed
    }

    async fn start(&self) -> Result<ExecSession, RuntimeError> {
        let spec = &self.plan.spec;
        self.publish(&format!("exec_start: {}", spec.cmd.join(" ")), None);
        match self.ctx.runtime.exec(&self.plan.container, spec.clone()).await {
            Ok(session) => {
                self.execs.set(&self.id, Phase::Running(session.input.clone(), session.pid));
                Ok(session)
            }
            Err(e) => {
                let code = match &e {
                    RuntimeError::Exec { code, .. } | RuntimeError::Start { code, .. } => *code,
                    _ => 126,
                };
                self.execs.set(&self.id, Phase::Ended(code));
                Err(e)
            }
        }
    }

    /// Records the exit code when the process has ended.
    async fn end(self, exit: oneshot::Receiver<i32>) {
        let code = exit.await.unwrap_or(255);
        self.execs.set(&self.id, Phase::Ended(code));
        self.publish("exec_die", Some(code));
    }

    fn publish(&self, action: &str, code: Option<i32>) {
        let mut attributes = BTreeMap::from([("execID".to_owned(), self.id.clone())]);
        attributes.extend(code.map(|code| ("exitCode".to_owned(), code.to_string())));
        self.ctx.runtime.publish(&self.plan.container, action, attributes);
    }

    /// Starts the process without a client.
    pub(super) async fn detached(self) -> Result<(), RuntimeError> {
        let ExecSession { exit, .. } = self.start().await?;
        spawn(self.end(exit));
        Ok(())
    }

    /// Starts the process when the connection is upgraded, and copies its input and output. If the
    /// process cannot be started, the error is written to the connection and the exit code is kept,
    /// as in Docker.
    pub(super) async fn serve(self, upgrade: OnUpgrade, client: Option<ClientConnection>) {
        let connection = match upgrade.await {
            Ok(connection) => TokioIo::new(connection),
            Err(e) => {
                tracing::debug!(error = %e, "a client disconnected before its exec was started");
                self.execs.set(&self.id, Phase::Created);
                return;
            }
        };
        let (mut from, mut to) = tokio::io::split(connection);
        let tty = self.plan.spec.tty;
        let started = self.start().await;
        if let Some(client) = &client {
            client.has_read().await;
        }
        let ExecSession { input, output, exit, .. } = match started {
            Ok(session) => session,
            Err(e) => {
                // The client may have disconnected; the exit code is kept in any case.
                let _ = to.write_all(&self.failure(&e)).await;
                let _ = to.shutdown().await;
                return;
            }
        };
        let stdin = self.plan.spec.stdin;
        let input_end = match (stdin, tty) {
            (false, _) => InputEnd::Ignore,
            (true, false) => InputEnd::Close,
            (true, true) => InputEnd::Leave,
        };
        let session = Session {
            input: stdin.then_some(Input::Exec(input)),
            input_end,
            keys: tty.then(|| self.plan.keys.clone().unwrap_or_default()),
            output,
            stdout: self.plan.stdout,
            stderr: self.shows_errors(),
            framed: self.framed,
            client,
        };
        match session.run(&mut from, &mut to).await {
            // Clients ask for the exit code when the stream ends, so it must be set before.
            SessionEnd::Output => {
                self.end(exit).await;
                let _ = to.shutdown().await;
                discard_input(&mut from).await;
            }
            left => {
                let _ = to.shutdown().await;
                drop((from, to));
                if left == SessionEnd::Keys {
                    self.publish("exec_detach", None);
                }
                self.end(exit).await;
            }
        }
    }

    /// What the client gets as output if the process cannot be started.
    fn failure(&self, error: &RuntimeError) -> Bytes {
        let text = format!("{}\r\n", shoal_common::shortened(&error.client_message())).into_bytes();
        if self.framed { stream::frame(false, &text) } else { text.into() }
    }

    /// Starts the process, and sends its output as the body of a normal response. If the process
    /// cannot be started, the body is the error, as on an upgraded connection.
    pub(super) async fn respond_plain(self, content_type: &'static str) -> Answer {
        let ExecSession { output, exit, .. } = match self.start().await {
            Ok(session) => session,
            Err(e) => return Ok(stream::streaming(content_type, once(ready(self.failure(&e))))),
        };
        let (stdout, stderr, framed) = (self.plan.stdout, self.shows_errors(), self.framed);
        let ended = spawn(self.end(exit));
        let output = unfold((output, ended), async |(mut output, ended)| {
            match output.recv().await {
                Some(piece) => Some((piece, (output, ended))),
                None => {
                    // As above: the exit code must be set before the stream ends.
                    let _ = ended.await;
                    None
                }
            }
        });
        let chunks = output.filter_map(move |(origin, bytes)| {
            let is_error = origin == Stream::Stderr;
            let chunk = if framed { stream::frame(is_error, &bytes) } else { bytes };
            ready((if is_error { stderr } else { stdout }).then_some(chunk))
        });
        Ok(stream::streaming(content_type, chunks))
    }
}
