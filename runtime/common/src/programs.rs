//! Other programs that the daemon runs for an operator, and the files with their variables.

use rustix::process::{Pid, Signal, kill_process_group};
use std::{
    io,
    process::{ExitStatus, Stdio},
    time::Duration,
};
use tokio::{
    io::AsyncReadExt,
    process::{Child, ChildStdin, ChildStdout, Command},
    sync::oneshot,
    task::JoinHandle,
    time::{sleep, timeout},
};

/// Bytes from the end of its standard error that are kept.
const KEPT: usize = 4 << 10;
/// Time between SIGINT and SIGKILL, in which it can remove its locks.
const GRACE: Duration = Duration::from_secs(5);
/// Time for the rest of its errors, whose pipe a process that it has left behind may keep open.
const LAST_OUTPUT: Duration = Duration::from_millis(200);

/// A program. Dropping this ends it, with all that it has started.
pub struct Running {
    /// Its standard input, if that is piped.
    pub stdin: Option<ChildStdin>,
    /// Its standard output, if that is piped.
    pub stdout: Option<ChildStdout>,
    ended: JoinHandle<io::Result<(ExitStatus, String)>>,
    wanted: oneshot::Sender<()>,
}

impl Running {
    /// Starts a command in a process group of its own.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(command: &mut Command) -> io::Result<Running> {
        let mut child =
            command.process_group(0).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
        let ((wanted, dropped), stdin, stdout) =
            (oneshot::channel(), child.stdin.take(), child.stdout.take());
        Ok(Running { stdin, stdout, ended: crate::spawn(watch(child, dropped)), wanted })
    }

    /// Closes its input, and returns how it has ended, with the end of its standard error.
    ///
    /// # Errors
    /// If it cannot be waited for.
    pub async fn wait(mut self) -> io::Result<(ExitStatus, String)> {
        self.stdin = None;
        (&mut self.ended).await?
    }

    /// Ends it, and returns the same as [`Running::wait`].
    ///
    /// # Errors
    /// If it cannot be waited for.
    pub async fn interrupt(self) -> io::Result<(ExitStatus, String)> {
        drop(self.wanted);
        self.ended.await?
    }
}

async fn watch(
    mut child: Child,
    dropped: oneshot::Receiver<()>,
) -> io::Result<(ExitStatus, String)> {
    let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let (mut pipe, mut errors) =
        (child.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?, Vec::new());
    let mut drain = async || {
        while pipe.read_buf(&mut errors).await.is_ok_and(|length| length > 0) {
            errors.drain(..errors.len().saturating_sub(KEPT));
        }
    };
    let end = async {
        // Nothing is ever sent.
        let _ = dropped.await;
        for signal in [Signal::INT, Signal::KILL] {
            group.map(|group| kill_process_group(group, signal));
            sleep(GRACE).await;
        }
    };
    let status = tokio::select! {
        status = child.wait() => status,
        _ = async { tokio::join!(drain(), end) } => child.wait().await,
    };
    timeout(LAST_OUTPUT, drain()).await.ok();
    Ok((status?, String::from_utf8_lossy(&errors).trim().to_owned()))
}

/// Reads lines `NAME=VALUE`, as files for a shell or for Compose have them.
///
/// # Errors
/// The number of a line of another form. Its text may be a secret.
pub fn variables(lines: &str) -> Result<Vec<(&str, &str)>, usize> {
    let lines = lines.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
    let lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let read = lines.map(|(line, number): (&str, usize)| {
        let pair = line.strip_prefix("export ").unwrap_or(line).split_once('=');
        let pair = pair.map(|(name, value)| (name.trim(), unquoted(uncommented(value.trim()))));
        pair.filter(|(name, _)| !name.is_empty()).ok_or(number)
    });
    read.collect()
}

/// A comment begins at a `#` after a blank, outside quotes.
fn uncommented(value: &str) -> &str {
    let heads = value.match_indices('#').map(|(at, _)| &value[..at]);
    let mut heads = heads.filter(|head| head.ends_with([' ', '\t'])).map(str::trim_end);
    heads.find(|head| !head.starts_with(['"', '\'']) || unquoted(head) != *head).unwrap_or(value)
}

/// A text without the pair of quotes around it.
pub fn unquoted(text: &str) -> &str {
    let within = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    within('"').or_else(|| within('\'')).unwrap_or(text)
}
