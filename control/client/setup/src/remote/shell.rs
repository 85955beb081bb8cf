//! A root shell on a host, in which the functions of `host.sh` are called one after another.
use super::login::{Account, Login};
use crate::{Problem, SshStream};
use std::io;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

const FUNCTIONS: &str = include_str!("host.sh");
/// Starts the line that follows a call's output and carries its exit code.
const END: &str = "shoal-setup-exit=";
/// A call with more output fails.
const MAX_OUTPUT_BYTES: u64 = 16 << 20;

pub(super) struct Shell {
    login: Login,
    stream: BufReader<SshStream>,
}

pub(super) struct Reply {
    pub(super) is_success: bool,
    pub(super) output: String,
}

impl Shell {
    pub(super) async fn open(account: &Account) -> Result<Shell, Problem> {
        let (login, stream) = Login::start(account, "exec sh").await?;
        let mut shell = Shell { login, stream: BufReader::new(stream) };
        if shell.exchange(FUNCTIONS).await.is_err() {
            return Err(shell.close().await);
        }
        Ok(shell)
    }

    pub(super) async fn call(&mut self, words: &[&str]) -> io::Result<Reply> {
        // The parentheses make a truncated command a syntax error.
        self.exchange(&format!("({}) </dev/null 2>&1", shell_words::join(words))).await
    }

    /// Explains why the shell has failed.
    pub(super) async fn close(self) -> Problem {
        drop(self.stream);
        self.login.wait().await.problem(Problem::ConnectionLost)
    }

    async fn exchange(&mut self, script: &str) -> io::Result<Reply> {
        let request = format!("{script}\nprintf '\\n{END}%s\\n' $?\n");
        self.stream.get_mut().write_all(request.as_bytes()).await?;
        let mut response = (&mut self.stream).take(MAX_OUTPUT_BYTES);
        let mut output = String::new();
        loop {
            let mut line = Vec::new();
            if response.read_until(b'\n', &mut line).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let line = String::from_utf8_lossy(&line);
            if let Some(code) = line.strip_prefix(END) {
                return Ok(Reply {
                    is_success: code.trim() == "0",
                    output: output.trim().to_owned(),
                });
            }
            output.push_str(&line);
        }
    }
}
