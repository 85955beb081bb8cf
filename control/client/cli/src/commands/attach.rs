//! `attach`, and what `run` and `start -a` have in common with it: a container's streams, its
//! signals, its terminal and its exit code.
use super::{detach_keys, format_of};
use crate::{
    args::Attach,
    client::{Client, Upgraded},
    error::{CliError, CliResult},
    session::{Session, SessionEnd},
    signals::SignalProxy,
    terminal::{self, check_input},
    text::{at, escape, number},
};
use http_body_util::BodyExt;
use hyper::{Response, body::Incoming};
use serde_json::Value;
use shoal_common::spawn;
use std::io::{IsTerminal, stdout};

/// The streams of a container: input, output, errors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Streams {
    pub(crate) input: bool,
    pub(crate) output: bool,
    pub(crate) errors: bool,
}

impl Streams {
    pub(crate) fn any(self) -> bool {
        self.input || self.output || self.errors
    }
}

/// A client's connection to the streams of a container, which may not run yet.
pub(crate) struct Attachment {
    stream: Upgraded,
    session: Session,
    /// The path of the container.
    object: String,
}

impl Attachment {
    pub(crate) async fn new(
        client: &Client,
        container: &str,
        tty: bool,
        streams: Streams,
        keys: &Option<String>,
    ) -> CliResult<Attachment> {
        let session = Session { tty, input: streams.input, keys: detach_keys(client, keys)? };
        let object = format!("/containers/{}", escape(container));
        let mut path = format!("{object}/attach?stream=1");
        let flags =
            [("stdin", streams.input), ("stdout", streams.output), ("stderr", streams.errors)];
        for (name, _) in flags.iter().filter(|(_, wanted)| *wanted) {
            path.push_str(&format!("&{name}=1"));
        }
        if let Some(keys) = format_of(client, keys, "detachKeys") {
            path.push_str(&format!("&detachKeys={}", escape(keys)));
        }
        Ok(Attachment { stream: client.hijack_empty(&path).await?, session, object })
    }

    /// Without input, the container's input ends at once.
    pub(crate) fn with_input(mut self, input: bool) -> Attachment {
        self.session.input &= input;
        self
    }

    /// Copies until the container or the user ends it.
    pub(crate) async fn run(self, client: &Client) -> CliResult<SessionEnd> {
        let Attachment { stream, session, object } = self;
        let resizing = (session.tty && stdout().is_terminal())
            .then(|| spawn(terminal::follow_size(client.clone(), object)));
        let end = session.run(stream).await;
        if let Some(resizing) = resizing {
            resizing.abort();
        }
        end
    }
}

/// Begins to wait for a container's next end, or for its removal. It may be started when this
/// returns.
pub(crate) async fn begin_wait(
    client: &Client,
    container: &str,
    removed: bool,
) -> CliResult<Response<Incoming>> {
    let condition = if removed { "removed" } else { "next-exit" };
    let path = format!("/containers/{}/wait?condition={condition}", escape(container));
    client.post_as(&path, None).await
}

/// The exit code that a wait ends with.
pub(crate) async fn exit_code(waiting: Response<Incoming>) -> CliResult<u8> {
    let body = waiting.into_body().collect().await.map_err(CliError::connection_lost)?;
    let ended: Value = serde_json::from_slice(&body.to_bytes()).map_err(CliError::bad_response)?;
    match at(&ended, "/Error/Message") {
        "" => Ok(u8::try_from(number(&ended, "/StatusCode")).unwrap_or(255)),
        message => Err(CliError::Exec { message: message.to_owned(), code: 125 }),
    }
}

pub(crate) async fn run(client: &Client, attach: Attach) -> CliResult<u8> {
    let name = &attach.container;
    let waiting = client.post_as(&format!("/containers/{}/wait", escape(name)), None).await?;
    let container: Value = client.get(&format!("/containers/{}/json", escape(name))).await?;
    check_running(&container)?;
    let flag = |pointer: &str| container.pointer(pointer) == Some(&Value::Bool(true));
    let tty = flag("/Config/Tty");
    check_input(!attach.no_stdin, tty)?;
    let input = !attach.no_stdin && flag("/Config/OpenStdin");
    let streams = Streams { input, output: true, errors: true };
    let proxy = (attach.sig_proxy && !tty).then(|| SignalProxy::start(client, name));
    let attachment = Attachment::new(client, name, tty, streams, &attach.detach_keys).await?;
    if tty && stdout().is_terminal() {
        terminal::redraw(client, &attachment.object).await;
    }
    let end = attachment.run(client).await?;
    drop(proxy);
    match end {
        SessionEnd::Detached => Err(CliError::detached()),
        SessionEnd::Process => exit_code(waiting).await,
    }
}

fn check_running(container: &Value) -> CliResult<()> {
    let is = |state: &str| container["State"][state] == true;
    let (state, remedy) = if !is("Running") {
        ("stopped", "start it first")
    } else if is("Paused") {
        ("paused", "unpause it first")
    } else if is("Restarting") {
        ("restarting", "wait until it is running")
    } else {
        return Ok(());
    };
    Err(CliError::usage(format!("You cannot attach to a {state} container, {remedy}")))
}
