//! A host: its own network, mount and UTS namespaces, held by one sleeping process.

use crate::{Guardian, Manifest, Outcome, Response, http, patiently};
use anyhow::{Context as _, bail};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::{
    fs::File,
    io::{BufRead as _, BufReader, Write as _},
    os::{fd::AsFd as _, unix::process::CommandExt as _},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
};

/// A simulated machine with its own network, mounts and host name.
#[derive(Debug)]
pub struct Host {
    name: String,
    holder: Child,
}

impl Host {
    /// Starts a host and runs `script` in it. The holder ends by itself unless it receives a line
    /// on its standard input. So it never outlives an error before the guardian knows it.
    pub(crate) fn start(name: &str, guardian: &Guardian, script: &str) -> anyhow::Result<Self> {
        let script = format!(
            "set -e\nhostname {name}\necho here\nread -r go || exit 0\nip link set lo up\n{script}\n\
             echo ready\nexec sleep infinity >/dev/null 2>&1"
        );
        let mut holder = Command::new("unshare")
            .args(["--net", "--mount", "--uts", "--propagation", "private", "--"])
            .args(["/bin/sh", "-c", &script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .context("cannot start unshare of util-linux")?;
        let mut output = BufReader::new(holder.stdout.take().expect("it is piped"));
        let mut expect = |word: &str| -> anyhow::Result<()> {
            let mut line = String::new();
            output.read_line(&mut line)?;
            if line.trim_end() != word {
                bail!("cannot create the namespaces of {name}: run this as root");
            }
            Ok(())
        };
        expect("here")?;
        guardian.add(&Manifest::holder_line(holder.id())?)?;
        holder.stdin.take().expect("it is piped").write_all(b"go\n")?;
        expect("ready")?;
        Ok(Self { name: name.to_owned(), holder })
    }

    /// Returns the host name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the process that holds the host's namespaces.
    pub fn holder(&self) -> u32 {
        self.holder.id()
    }

    /// Powers off the host: ends its first process, and with it the namespaces. No other process of
    /// the host may be left.
    pub(crate) fn switch_off(&mut self, guardian: &Guardian) -> anyhow::Result<()> {
        self.holder.kill()?;
        self.holder.wait()?;
        guardian.add(&Manifest::gone_line(self.holder.id()))
    }

    /// Returns a command that runs a program on this host.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.holder.id().to_string(), "--net", "--mount", "--uts"]);
        command.arg("--").arg(program.as_ref());
        if let [Ok(restic), Ok(path)] = ["SHOAL_RESTIC", "PATH"].map(std::env::var) {
            command.env("PATH", format!("{restic}:{path}"));
        }
        command
    }

    /// Runs a program on this host to its end.
    pub fn run(&self, command: &[&str]) -> anyhow::Result<Outcome> {
        let (program, args) = command.split_first().context("there is no command to run")?;
        Outcome::of(self.command(program).args(args))
    }

    /// Runs a shell script on this host. An error contains the failed command.
    pub(crate) fn script(&self, script: &str) -> anyhow::Result<()> {
        let outcome = self.run(&["/bin/sh", "-ec", script])?;
        outcome.ok().map(drop).with_context(|| format!("on {}", self.name))
    }

    /// Calls a function in a thread in this host's network namespace. Sockets created there stay in
    /// that namespace.
    pub fn in_network<T: Send>(&self, act: impl FnOnce() -> T + Send) -> anyhow::Result<T> {
        in_network_of(self.holder.id(), act)
    }

    /// Sends a `GET` for `http://ADDRESS[:PORT]/PATH` from this host. It gives up after a few
    /// seconds, so use it for requests that you retry or expect to fail.
    pub fn http_get(&self, url: &str) -> anyhow::Result<Response> {
        self.in_network(|| http::get(url))?.with_context(|| format!("from {}", self.name))
    }

    /// Like [`Host::http_get`], for a single request that must succeed even on a busy machine.
    pub fn http_get_patiently(&self, url: &str) -> anyhow::Result<Response> {
        let response = self.in_network(|| http::get_within(url, patiently()))?;
        response.with_context(|| format!("from {}", self.name))
    }
}

/// Calls a function in a thread in the network namespace of a process, such as a container's.
pub fn in_network_of<T: Send>(pid: u32, act: impl FnOnce() -> T + Send) -> anyhow::Result<T> {
    let path = format!("/proc/{pid}/ns/net");
    let namespace = File::open(&path).with_context(|| format!("cannot open {path}"))?;
    thread::scope(|scope| {
        let thread = scope.spawn(move || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                .context("cannot enter a network namespace: run this as root")?;
            anyhow::Ok(act())
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

impl Drop for Host {
    fn drop(&mut self) {
        // The guardian has ended the process, or it is kept. This only reaps it.
        self.holder.try_wait().ok();
    }
}
