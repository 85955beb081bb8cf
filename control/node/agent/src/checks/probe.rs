//! Checks a task once. Dropping the future closes its socket or kills its processes.
use super::CheckedTask;
use crate::task_socket::{TaskSocket, listening_address};
use anyhow::{Context as _, Result};
use shoal_common::spawn_blocking;
use shoal_containers::{ExecSpec, RuntimeError};
use shoal_links::{NetNs, listeners};
use shoal_model::checks::{CheckResult, Probe};
use std::time::Duration;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, sink},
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
                let connected = self.connect(*port).await;
                connected.map_or_else(failed(CheckResult::NoConnection), |_| CheckResult::Passed)
            }
            Probe::Http { port, path } => match self.connect(*port).await {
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
    async fn connect(&self, port: u16) -> Result<TcpStream> {
        let netns = self.context.plane.netns_of(self.id()).context("the task has no network")?;
        let open = move || {
            let address = listening_address(&listeners()?, port).context("nothing listens")?;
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
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    port: u16,
    path: &str,
) -> Result<CheckResult> {
    let headers = "User-Agent: shoal-check\r\nConnection: close";
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost:{port}\r\n{headers}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start).await?;
    let start = str::from_utf8(&start)?.strip_prefix("HTTP/1.");
    let (_, status) = start.and_then(|rest| rest.split_once(' ')).context("no status line")?;
    let _ = timeout(BODY_TIME, copy(&mut stream.take(MAX_OUTPUT_BYTES as u64), &mut sink())).await;
    Ok(match status.parse()? {
        200..300 => CheckResult::Passed,
        code => CheckResult::Status { code },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{join, repeat};

    #[tokio::test(start_paused = true)]
    async fn only_a_successful_status_passes_even_if_the_body_never_ends() {
        for (start, expected) in [
            ("HTTP/1.0 200 OK\r\n\r\n", Some(CheckResult::Passed)),
            ("HTTP/1.1 302 Found\r\n\r\n", Some(CheckResult::Status { code: 302 })),
            ("SSH-2.0-x 200\r\n", None),
        ] {
            let server = join(start.as_bytes().chain(repeat(b'x')), sink());
            assert_eq!(get(server, 80, "/").await.ok(), expected);
        }
    }
}
