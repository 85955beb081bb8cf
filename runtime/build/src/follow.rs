//! Passes Buildah's output on to the client until Buildah has ended.

use crate::output::Output;
use rustix::io::ioctl_fionread;
use std::{
    io,
    os::fd::AsFd,
    process::{ExitStatus, Stdio},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    process::Command,
    sync::mpsc,
    time::{Instant, sleep_until},
};

/// Bytes of output that are read at once.
const CHUNK: usize = 16 << 10;
/// Time for more output after Buildah's end. A process that it has left may keep the pipes open.
const LAST_OUTPUT: Duration = Duration::from_secs(1);

/// Runs Buildah to its end, and passes on what it and the steps write.
pub(crate) async fn follow(
    mut command: Command,
    output: &mut Output,
    client: &mpsc::Sender<String>,
) -> io::Result<ExitStatus> {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut stdout = Pipe::new(child.stdout.take())?;
    let mut stderr = Pipe::new(child.stderr.take())?;
    let mut deadline = None;
    while stdout.is_open || stderr.is_open {
        let texts = tokio::select! {
            // Endless output must not hide the end, and the line that begins a step comes before the
            // step's errors.
            biased;
            _ = child.wait(), if deadline.is_none() => {
                deadline = Some(Instant::now() + LAST_OUTPUT);
                continue;
            }
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => break,
            chunk = stdout.next(), if stdout.is_open => output.handle(&chunk?, false),
            chunk = stderr.next(), if stderr.is_open => output.handle(&chunk?, true),
        };
        say(client, texts).await;
    }
    // With a slow client, Buildah's own last lines may still be in the pipes.
    say(client, output.handle(&stdout.buffered().await?, false)).await;
    say(client, output.handle(&stderr.buffered().await?, true)).await;
    child.wait().await
}

pub(crate) async fn say(client: &mpsc::Sender<String>, texts: Vec<String>) {
    for text in texts {
        // The caller notices if the client is gone.
        let _ = client.send(text).await;
    }
}

struct Pipe<R> {
    reader: R,
    is_open: bool,
}

impl<R: AsyncRead + AsFd + Unpin> Pipe<R> {
    fn new(reader: Option<R>) -> io::Result<Pipe<R>> {
        Ok(Pipe { reader: reader.ok_or(io::ErrorKind::BrokenPipe)?, is_open: true })
    }

    /// Waits for output. None is lost if this is cancelled.
    async fn next(&mut self) -> io::Result<Vec<u8>> {
        let mut chunk = Vec::with_capacity(CHUNK);
        self.is_open = self.reader.read_buf(&mut chunk).await? > 0;
        Ok(chunk)
    }

    /// What the pipe holds now.
    async fn buffered(&mut self) -> io::Result<Vec<u8>> {
        let mut rest = vec![0; ioctl_fionread(&self.reader)? as usize];
        self.reader.read_exact(&mut rest).await?;
        Ok(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_leftover_process_that_keeps_writing_does_not_prolong_the_build() {
        const LINES: usize = 600;
        let script =
            format!("for n in $(seq {LINES}); do echo left; sleep 0.1; done & echo last; exit 3");
        let mut command = Command::new("sh");
        command.args(["-c", &script]);
        let (client, mut texts) = mpsc::channel(2 * LINES);
        let status = follow(command, &mut Output::default(), &client).await.unwrap();
        let text = String::from_iter(std::iter::from_fn(|| texts.try_recv().ok()));
        assert_eq!(status.code(), Some(3));
        assert!(text.contains("last") && text.matches("left").count() < LINES, "{text}");
    }
}
