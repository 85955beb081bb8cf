//! Connections over SSH: the program `ssh` runs `system dial-stdio` on the daemon's host, which
//! copies between its standard streams and the daemon's socket.
use std::{
    io::{self, ErrorKind},
    pin::Pin,
    process::Stdio,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    process::{Child, ChildStdin, ChildStdout, Command},
};

/// A host from a URL: `ssh://[USER@]HOST[:PORT][/SOCKET]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SshHost {
    user: Option<String>,
    name: String,
    port: Option<u16>,
    /// The daemon's socket there, if it is not the default.
    socket: Option<String>,
}

impl SshHost {
    /// Parses what follows `ssh://`.
    pub fn parse(text: &str) -> Result<SshHost, String> {
        let (authority, path) = match text.find('/') {
            Some(slash) => text.split_at(slash),
            None => (text, ""),
        };
        let (user, host) = match authority.rsplit_once('@') {
            Some((user, _)) if user.contains(':') => {
                return Err("plain-text password is not supported".to_owned());
            }
            Some((user, host)) => (Some(user.to_owned()), host),
            None => (None, authority),
        };
        let (name, port) = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((address, port)) => (address, port.strip_prefix(':')),
            None => host.split_once(':').map_or((host, None), |(name, port)| (name, Some(port))),
        };
        let port = port.map(str::parse::<u16>).transpose();
        let port = port.map_err(|_| format!("invalid port in {host:?}"))?;
        if name.is_empty() {
            return Err("hostname is empty".to_owned());
        }
        if name.contains(|c: char| "?#".contains(c) || c.is_whitespace()) {
            return Err(format!("invalid hostname {name:?}"));
        }
        // It is a word for the shell on that host.
        if !path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
            return Err(format!("invalid socket {path:?}: letters, digits and /._- are allowed"));
        }
        let socket = Some(path.to_owned()).filter(|path| path.len() > 1);
        Ok(SshHost { user, name: name.to_owned(), port, socket })
    }

    /// Arguments of `ssh`. Shoal's client is preferred there, and Docker's serves as well.
    fn arguments(&self) -> Vec<String> {
        // Without a terminal, and so without questions.
        let options = ["-o", "ConnectTimeout=30", "-o", "BatchMode=yes", "-T"];
        let mut out: Vec<String> = options.map(str::to_owned).to_vec();
        out.extend(self.destination());
        let socket = self.socket.as_ref().map(|path| format!(" --host unix://{path}"));
        let socket = socket.unwrap_or_default();
        let dial = |program: &str| format!("exec {program}{socket} system dial-stdio");
        let own = dial("shoal");
        let docker = dial("docker");
        out.push(format!("sh -c 'command -v shoal >/dev/null && {own}; {docker}'"));
        out
    }

    /// The last arguments of `ssh` before the remote command.
    fn destination(&self) -> Vec<String> {
        let mut out = Vec::new();
        if let Some(user) = &self.user {
            out.extend(["-l".to_owned(), user.clone()]);
        }
        if let Some(port) = self.port {
            out.extend(["-p".to_owned(), port.to_string()]);
        }
        out.extend(["--".to_owned(), self.name.clone()]);
        out
    }

    /// The daemon's address on the host. It is explicit, because root may have another context.
    pub(crate) fn socket_url(&self) -> String {
        format!("unix://{}", self.socket.as_deref().unwrap_or("/run/shoal/shoal.sock"))
    }

    /// An `ssh` command that runs a script as root, with sudo if necessary. The login shell may be
    /// csh or fish, so the script must not contain a newline, `!` or a backslash.
    pub(crate) fn root_command(&self, sudo_flags: &str, script: &str) -> Command {
        let elevate = format!(
            r#"[ "$(id -u)" = 0 ] || set -- sudo {sudo_flags} "$@"; export LC_ALL=C; exec "$@""#
        );
        let mut command = Command::new("ssh");
        for option in [
            "ConnectTimeout=60",
            "BatchMode=yes",
            // A host stays idle while others are upgraded, and NAT routers drop silent connections.
            "ServerAliveInterval=45",
            // These settings for interactive logins would make ssh fail.
            "RemoteCommand=none",
            "ClearAllForwardings=yes",
        ] {
            command.args(["-o", option]);
        }
        command.arg("-T").args(self.destination());
        command.arg(shell_words::join(["sh", "-c", elevate.as_str(), "sh", "sh", "-c", script]));
        command
    }

    /// Starts `ssh`. Its errors go to standard error.
    pub fn connect(&self) -> io::Result<SshStream> {
        let mut command = Command::new("ssh");
        // A ctrl-c on the terminal is for the container, and must not end the connection.
        command.args(self.arguments()).process_group(0);
        SshStream::spawn(&mut command).map(|(_, stream)| stream)
    }
}

/// The standard streams of a running `ssh`, which ends after its input.
pub struct SshStream {
    from: ChildStdout,
    /// `None` after the end of the input.
    to: Option<ChildStdin>,
}

impl SshStream {
    pub(crate) fn spawn(command: &mut Command) -> io::Result<(Child, SshStream)> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let from = child.stdout.take().ok_or(ErrorKind::BrokenPipe)?;
        let to = child.stdin.take();
        Ok((child, SshStream { from, to }))
    }
}

impl AsyncRead for SshStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.from).poll_read(cx, buffer)
    }
}

impl AsyncWrite for SshStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.to {
            Some(to) => Pin::new(to).poll_write(cx, bytes),
            None => Poll::Ready(Err(ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.to {
            Some(to) => Pin::new(to).poll_flush(cx),
            None => Poll::Ready(Ok(())),
        }
    }

    /// Closes the pipe. A shutdown of the pipe itself would leave it open.
    fn poll_shutdown(mut self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.to = None;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_user_host_port_and_socket() {
        let host = SshHost::parse("me@h.example:2222/run/x.sock").unwrap();
        let arguments = host.arguments();
        assert_eq!(arguments[5..11], ["-l", "me", "-p", "2222", "--", "h.example"]);
        let command = "sh -c 'command -v shoal >/dev/null && exec shoal --host unix:///run/x.sock \
                       system dial-stdio; exec docker --host unix:///run/x.sock system dial-stdio'";
        assert_eq!(arguments[11], command);
        let plain = SshHost::parse("h/").unwrap();
        assert_eq!((plain.user, plain.port, plain.socket), (None, None, None));
        let six = SshHost::parse("[fd00::1]:22").unwrap();
        assert_eq!((six.name.as_str(), six.port), ("fd00::1", Some(22)));
    }

    #[test]
    fn urls_that_ssh_cannot_use_are_refused() {
        for (text, words) in [
            ("", "hostname is empty"),
            ("me@", "hostname is empty"),
            ("me:secret@h", "password is not supported"),
            ("h:ssh", "invalid port"),
            ("h/a b", "invalid socket"),
            ("h?a=b", "invalid hostname"),
        ] {
            let refusal = SshHost::parse(text).unwrap_err();
            assert!(refusal.contains(words), "{text}: {refusal}");
        }
    }
}
