//! Attaches clients to the first process of a container.
use super::logs;
use crate::{
    api_version::ApiVersion,
    context::ApiContext,
    error::{Answer, ApiError},
    params::Params,
    server::ClientConnection,
    session::{self, Input, InputEnd, Session, SessionEnd},
    stream,
};
use axum::{
    Extension,
    body::Bytes,
    extract::{Path, Request, State},
};
use futures_util::{
    StreamExt,
    stream::{BoxStream, empty, unfold},
};
use hyper_util::rt::TokioIo;
use shoal_common::{DetachKeys, spawn};
use shoal_containers::{AttachOptions, Attachment, ContainerInfo, Stream};
use std::collections::BTreeMap;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

/// The streams that a client asks for: input, output, error output.
#[derive(Clone, Copy)]
pub(super) struct Streams {
    pub(super) stdin: bool,
    pub(super) stdout: bool,
    pub(super) stderr: bool,
}

/// A client that is attached, or about to be. Its connection is still that of the request.
pub(super) struct Attached {
    ctx: ApiContext,
    /// Id of the container.
    id: String,
    tty: bool,
    /// What the container has logged before.
    logs: BoxStream<'static, Bytes>,
    /// `None` if the client wants the logs only.
    session: Option<Session>,
}

impl Attached {
    /// Attaches to a container, running or not. This must be complete before the response begins:
    /// clients start the container when they have received the head, and want all of its output.
    pub(super) async fn new(
        ctx: ApiContext,
        reference: &str,
        params: &Params,
        Streams { stdin, stdout, stderr }: Streams,
        web_socket: bool,
        client: Option<ClientConnection>,
    ) -> Result<Attached, ApiError> {
        let keys = DetachKeys::parse(params.get("detachKeys")).map_err(ApiError::bad)?;
        let ContainerInfo { id, spec, .. } = ctx.runtime.inspect(reference)?;
        let stdin = stdin && spec.open_stdin;
        let framed = !web_socket && !spec.tty;
        let input_end = match (stdin, web_socket) {
            (true, _) => InputEnd::Close,
            (false, false) => InputEnd::Ignore,
            // A web socket is closed in both directions at once.
            (false, true) => InputEnd::Leave,
        };
        let session = match params.flag("stream") {
            false => None,
            true => {
                let options = AttachOptions { stdin, stdout, stderr };
                let Attachment { input, output } = ctx.runtime.attach(&id, options).await?;
                Some(Session {
                    input: stdin.then_some(Input::Container(input)),
                    input_end,
                    keys: spec.tty.then_some(keys),
                    output,
                    stdout,
                    stderr,
                    framed,
                    client,
                })
            }
        };
        let logs = match params.flag("logs") {
            true => logs::past(&ctx, &id, (stdout, stderr), framed)?.boxed(),
            false => empty().boxed(),
        };
        Ok(Attached { ctx, id, tty: spec.tty, logs, session })
    }

    /// Copies input and output until the container has ended or the client has left.
    pub(super) async fn run(
        mut self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) {
        while let Some(chunk) = self.logs.next().await {
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
        let end = match self.session {
            Some(session) => session.run(from, to).await,
            None => SessionEnd::Output,
        };
        if end == SessionEnd::Keys {
            self.ctx.runtime.publish(&self.id, "detach", BTreeMap::new());
        }
        // Fails if the client has left.
        let _ = to.shutdown().await;
    }

    /// The output as the body of a normal response.
    fn into_body(self) -> Result<BoxStream<'static, Bytes>, ApiError> {
        let Some(session) = self.session else { return Ok(self.logs) };
        let Session { input, output, framed, .. } = session;
        if input.is_some() {
            return Err(ApiError::bad(
                "standard input needs a hijacked connection: send the headers Connection: Upgrade and Upgrade: tcp",
            ));
        }
        let output =
            unfold(output, async |mut output| output.recv().await.map(|piece| (piece, output)));
        let chunk = move |(origin, bytes): (Stream, Bytes)| match framed {
            true => stream::frame(origin == Stream::Stderr, &bytes),
            false => bytes,
        };
        Ok(self.logs.chain(output.map(chunk)).boxed())
    }
}

pub(super) async fn attach(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    client: Option<Extension<ClientConnection>>,
    Path(id): Path<String>,
    params: Params,
    mut request: Request,
) -> Answer {
    let upgrade = session::upgrade(&mut request);
    let [stdin, stdout, stderr] = ["stdin", "stdout", "stderr"].map(|key| params.flag(key));
    let streams = Streams { stdin, stdout, stderr };
    let client = client.map(|Extension(client)| client);
    let attached = Attached::new(ctx, &id, &params, streams, false, client.clone()).await?;
    let content_type = version.stream_type(attached.tty);
    let has_input = attached.session.as_ref().is_some_and(|session| session.input.is_some());
    let Some(upgrade) = upgrade.filter(|upgrade| upgrade.asked || has_input) else {
        return Ok(stream::streaming(content_type, attached.into_body()?));
    };
    let head = upgrade.head(content_type);
    spawn(async move {
        match upgrade.connection.await {
            Ok(connection) => {
                if let Some(client) = client {
                    client.has_read().await;
                }
                let (mut from, mut to) = tokio::io::split(TokioIo::new(connection));
                attached.run(&mut from, &mut to).await;
                session::discard_input(&mut from).await;
            }
            Err(e) => tracing::debug!(error = %e, "a client left before it was attached"),
        }
    });
    Ok(head)
}
