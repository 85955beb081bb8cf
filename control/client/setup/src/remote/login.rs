//! One `ssh` process that runs a command as root, and why it ended.
use crate::{Problem, SshHost, SshStream};
use std::{fs, io, time::Duration};
use tempfile::NamedTempFile;
use tokio::{process::Child, time::timeout};

/// The exit code of `ssh` for its own errors, as opposed to the remote command's.
const SSH_FAILED: i32 = 255;
/// How long `ssh` may take to exit after its streams have closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Dropping it kills the process.
pub(super) struct Login {
    child: Child,
    /// Standard error. A pipe would stay open as long as a ControlPersist master does.
    errors: NamedTempFile,
}

pub(super) struct Exit {
    pub(super) code: Option<i32>,
    errors: String,
}

impl Login {
    pub(super) fn start(host: &SshHost, script: &str) -> Result<(Login, SshStream), Problem> {
        let no_file = |error: io::Error| Problem::Failed {
            action: "create a temporary file on this machine",
            output: error.to_string(),
        };
        let no_ssh = |error: io::Error| Problem::NoSsh(error.to_string());
        let errors = NamedTempFile::new().map_err(no_file)?;
        let mut command = host.root_command(script);
        command.stderr(errors.reopen().map_err(no_file)?).kill_on_drop(true);
        let (child, stream) = SshStream::spawn(&mut command).map_err(no_ssh)?;
        Ok((Login { child, errors }, stream))
    }

    pub(super) async fn wait(mut self) -> Exit {
        let code = match timeout(EXIT_TIMEOUT, self.child.wait()).await {
            Ok(Ok(status)) => status.code(),
            _ => None,
        };
        let errors = fs::read(self.errors.path()).unwrap_or_default();
        Exit { code, errors: String::from_utf8_lossy(&errors).into_owned() }
    }
}

impl Exit {
    /// Explains a failure. If it was the remote command that failed, `other` gets its message.
    pub(super) fn problem(&self, other: impl FnOnce(String) -> Problem) -> Problem {
        let says = |words: &str| self.errors.contains(words);
        let last = self.errors.trim().lines().next_back().unwrap_or("no message").to_owned();
        if self.code.is_some_and(|code| code != SSH_FAILED) {
            other(last)
        } else if says("HOST IDENTIFICATION HAS CHANGED") {
            Problem::HostKeyChanged
        } else if says("Host key verification failed") {
            Problem::HostKeyUnknown
        } else if says("Permission denied (") || says("authentication failures") {
            Problem::LoginRejected(last)
        } else if ["connect to host", "resolve hostname", "exchange"].into_iter().any(says) {
            Problem::Unreachable(last)
        } else {
            Problem::ConnectionLost(last)
        }
    }
}
