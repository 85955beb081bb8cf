//! One `ssh` process that runs a command as root, and why it ended.
//!
//! sudo and the command share one input. The password is sent only after sudo's prompt, and the
//! command's input only after the command has started, so neither reads the other's bytes.
use crate::{Problem, SshHost, SshStream};
use std::{fs, io, time::Duration};
use tempfile::NamedTempFile;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::Child,
    time::timeout,
};

/// The exit code of `ssh` for its own errors, as opposed to the remote command's.
const SSH_FAILED: i32 = 255;
/// How long `ssh` may take to exit after its streams have closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// `-k` ignores cached credentials, which could expire halfway through an upgrade.
const WITHOUT_PASSWORD: &str = "-k -n";
const WITH_PASSWORD: &str = "-k -S -p shoal%%sudo";
/// sudo prints `%%` as `%`, so a verbose `ssh` that logs the command does not look like a prompt.
const PROMPT: &str = "shoal%sudo";
/// How often standard error is checked for the prompt.
const PROMPT_INTERVAL: Duration = Duration::from_millis(50);
/// The command's first output. Anything before it comes from the login shell's startup files.
const READY: &str = "shoal-setup-ready";
/// How much of that earlier output is kept for an error message, in bytes.
const MAX_GREETING: usize = 1_024;

/// How to become root on a host. It has no `Debug`, which keeps the password out of logs.
pub(super) struct Account {
    pub(super) host: SshHost,
    pub(super) sudo_password: Option<String>,
}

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
    /// Returns once the script runs as root.
    pub(super) async fn start(
        account: &Account,
        script: &str,
    ) -> Result<(Login, SshStream), Problem> {
        let no_file = |error: io::Error| Problem::Failed {
            action: "create a temporary file on this machine",
            output: error.to_string(),
        };
        let no_ssh = |error: io::Error| Problem::NoSsh(error.to_string());
        let errors = NamedTempFile::new().map_err(no_file)?;
        let password = account.sudo_password.as_deref();
        let flags = if password.is_some() { WITH_PASSWORD } else { WITHOUT_PASSWORD };
        let mut command = account.host.root_command(flags, &format!("printf {READY}; {script}"));
        command.stderr(errors.reopen().map_err(no_file)?).kill_on_drop(true);
        let (child, mut stream) = SshStream::spawn(&mut command).map_err(no_ssh)?;
        let login = Login { child, errors };
        let mut greeting = Vec::new();
        match login.authenticate(&mut stream, password, &mut greeting).await {
            Ok(()) => Ok((login, stream)),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                Err(Problem::WrongPassword)
            }
            Err(_) => {
                drop(stream);
                let exit = login.wait().await;
                let greeting = String::from_utf8_lossy(&greeting).replace(char::is_control, " ");
                Err(exit.problem(|message| {
                    if greeting.trim().is_empty() || exit.errors.contains("sudo") {
                        sudo_problem(message)
                    } else {
                        Problem::CommandsRejected(greeting.trim().to_owned())
                    }
                }))
            }
        }
    }

    /// Reads up to `READY`, and answers sudo's prompt. A second prompt is `PermissionDenied`.
    async fn authenticate(
        &self,
        stream: &mut SshStream,
        mut password: Option<&str>,
        greeting: &mut Vec<u8>,
    ) -> io::Result<()> {
        let mut recent = [0_u8; READY.len()];
        while recent.as_slice() != READY.as_bytes() {
            if let Ok(byte) = timeout(PROMPT_INTERVAL, stream.read_u8()).await {
                recent[0] = byte?;
                if greeting.len() < MAX_GREETING {
                    greeting.push(recent[0]);
                }
                recent.rotate_left(1);
                continue;
            }
            let prompts = self.read_errors().matches(PROMPT).count();
            if prompts > 1 {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            if prompts == 1
                && let Some(password) = password.take()
            {
                stream.write_all(format!("{password}\n").as_bytes()).await?;
            }
        }
        Ok(())
    }

    fn read_errors(&self) -> String {
        let errors = fs::read(self.errors.path()).unwrap_or_default();
        String::from_utf8_lossy(&errors).into_owned()
    }

    pub(super) async fn wait(mut self) -> Exit {
        let code = match timeout(EXIT_TIMEOUT, self.child.wait()).await {
            Ok(Ok(status)) => status.code(),
            _ => None,
        };
        Exit { code, errors: self.read_errors().replace(PROMPT, "") }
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

/// Recognises the messages of sudo and sudo-rs.
fn sudo_problem(message: String) -> Problem {
    if message.contains("password is required") || message.contains("authentication is required") {
        Problem::NoPassword
    } else if message.contains("incorrect password") {
        Problem::WrongPassword
    } else {
        Problem::NoRoot(message)
    }
}
