//! Checks a task once. Dropping the future closes its socket or kills its processes.
use super::CheckedTask;
use crate::task_socket::{TaskSocket, is_for_clients, listening_address};
use anyhow::{Context as _, Result, anyhow};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::{
    Request,
    body::Bytes,
    client::conn::http1,
    header::{CONNECTION, HOST, USER_AGENT},
};
use hyper_util::rt::TokioIo;
use shoal_common::spawn_blocking;
use shoal_containers::{ExecSpec, RuntimeError};
use shoal_links::{Listener, NetNs, listeners};
use shoal_model::checks::{CheckResult, Probe};
use std::{pin::pin, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{sleep, timeout},
};

/// How much of a response or of a command's output is read. A command that prints much more
/// blocks, and times out.
const MAX_OUTPUT_BYTES: usize = 64 << 10;
/// How long the rest of a response is read. Servers log an error if a client closes earlier.
const BODY_TIME: Duration = Duration::from_millis(50);
const PAUSED_RETRY: Duration = Duration::from_millis(50);

impl CheckedTask<'_> {
    pub(super) async fn probe(&self, probe: &Probe) -> CheckResult {
        let failed = |result: CheckResult| {
            move |error: anyhow::Error| {
                tracing::trace!(task = self.id(), "a readiness check has failed: {error:#}");
                result
            }
        };
        match probe {
            Probe::Tcp(port) => {
                let connected = self.connect(*port, is_for_clients).await;
                connected.map_or_else(failed(CheckResult::NoConnection), |_| CheckResult::Passed)
            }
            // A status page may listen on loopback, and still speak for the other ports.
            Probe::Http { port, path } => match self.connect(*port, |_| true).await {
                Ok(stream) => {
                    get(stream, *port, path).await.unwrap_or_else(failed(CheckResult::NotHttp))
                }
                Err(error) => failed(CheckResult::NoConnection)(error),
            },
            Probe::Command(words) => {
                self.execute(words).await.unwrap_or_else(failed(CheckResult::NotStarted))
            }
        }
    }

    /// Connects from within the task's namespace, so no policy or route is involved.
    async fn connect(&self, port: u16, counts: fn(&Listener) -> bool) -> Result<TcpStream> {
        let netns = self.context.plane.netns_of(self.id()).context("the task has no network")?;
        let open = move || {
            let mut found = listeners()?;
            found.retain(counts);
            let address = listening_address(&found, port).context("nothing listens")?;
            anyhow::Ok(TaskSocket::new(address)?)
        };
        let socket = spawn_blocking(move || NetNs::open(&netns)?.run_in(open)?).await??;
        Ok(socket.connect().await?)
    }

    async fn execute(&self, words: &[String]) -> Result<CheckResult> {
        let spec = ExecSpec { cmd: words.to_vec(), ..ExecSpec::default() };
        let mut session = loop {
            match self.context.runtime.exec_probe(self.container, spec.clone()).await {
                // A backup or a standby's sync pauses the container for a moment.
                Err(RuntimeError::Conflict { .. }) => sleep(PAUSED_RETRY).await,
                started => break started?,
            }
        };
        let mut printed = 0;
        while printed <= MAX_OUTPUT_BYTES
            && let Some((_, bytes)) = session.output.recv().await
        {
            printed += bytes.len();
        }
        Ok(match (&mut session.exit).await? {
            0 => CheckResult::Passed,
            code => CheckResult::Exit { code },
        })
    }
}

async fn get(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    port: u16,
    path: &str,
) -> Result<CheckResult> {
    let request = Request::get(escaped(path))
        .header(HOST, format!("localhost:{port}"))
        .header(USER_AGENT, "shoal-check")
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())?;
    // Status pages are often shell scripts, so be lenient about their headers.
    let (mut sender, connection) = http1::Builder::new()
        .title_case_headers(true)
        .ignore_invalid_headers_in_responses(true)
        .handshake(TokioIo::new(stream))
        .await?;
    let mut status = pin!(async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let _ = timeout(BODY_TIME, Limited::new(body, MAX_OUTPUT_BYTES).collect()).await;
        anyhow::Ok(head.status)
    });
    let status = tokio::select! {
        status = &mut status => status?,
        // A server that closes at once may still have sent its response.
        ended = connection => status.await.map_err(|error| anyhow!("{error}: {ended:?}"))?,
    };
    if status.is_success() {
        Ok(CheckResult::Passed)
    } else {
        Ok(CheckResult::Status { code: status.as_u16() })
    }
}

/// The label allows characters that a URL does not.
fn escaped(path: &str) -> String {
    let mut url = String::new();
    for character in path.chars() {
        if "\"<>`".contains(character) {
            url.push_str(&format!("%{:02X}", u32::from(character)));
        } else {
            url.push(character);
        }
    }
    url
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    /// The server sends `response`, and then closes or stalls.
    async fn check(response: &str, closes: bool) -> Option<CheckResult> {
        let (client, mut server) = duplex(1_024);
        let serve = async move {
            let mut request: Vec<u8> = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(server.read_u8().await.unwrap());
            }
            assert!(request.starts_with(b"GET /ready?%3C HTTP/1.1\r\n"));
            server.write_all(response.as_bytes()).await.unwrap();
            (!closes).then_some(server)
        };
        let (result, _server) = tokio::join!(get(client, 80, "/ready?<"), serve);
        result.ok()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_successful_final_status_passes_even_if_the_body_never_ends() {
        let hints = "HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\nHTTP/1.1 204 OK\r\n\r\n";
        for (response, expected) in [
            ("HTTP/1.0 200 OK\r\n\r\n", Some(CheckResult::Passed)),
            ("HTTP/1.0 200 OK\nnot a header\n\n", Some(CheckResult::Passed)),
            (hints, Some(CheckResult::Passed)),
            ("HTTP/1.1 302 Found\r\n\r\n", Some(CheckResult::Status { code: 302 })),
            ("SSH-2.0-x 200\r\n", None),
        ] {
            for closes in [false, true] {
                assert_eq!(check(response, closes).await, expected, "{response}");
            }
        }
    }
}
