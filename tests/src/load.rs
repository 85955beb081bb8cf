//! Continuous requests by a separate program on a host or in a container.

use crate::{Host, RunningTask, program};
use anyhow::{Context as _, bail};
use shoal_common::effort::short_or_long;
use std::{
    path::Path,
    process::{Child, Command, Stdio},
};

/// Load that runs until it is stopped or dropped.
#[derive(Debug)]
pub struct Load {
    child: Child,
}

/// Results of the requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requests {
    /// Requests answered with status 200.
    pub answered: u64,
    /// All other requests.
    pub lost: u64,
    /// Errors of the first lost requests.
    pub reasons: Vec<String>,
}

impl Load {
    /// Starts the load on a host.
    pub fn from_host(
        host: &Host,
        at_once: usize,
        least: u64,
        urls: &[String],
    ) -> anyhow::Result<Load> {
        Load::start(paced(host.command(program::ours("shoal-load")?)), at_once, least, urls)
    }

    /// Starts the load on a host, for a [`Site`](crate::Site) with this name and root certificate.
    pub fn over_tls(
        host: &Host,
        (name, root): (&str, &Path),
        at_once: usize,
        least: u64,
        urls: &[String],
    ) -> anyhow::Result<Load> {
        let mut command = paced(host.command(program::ours("shoal-load")?));
        command.args(["--site", name, "--root"]).arg(root);
        Load::start(command, at_once, least, urls)
    }

    /// Starts the load in the network namespace and control group of a container. The program does
    /// not have to be in the container's image. It never pauses, so `at_once` requests are open.
    pub fn from_task(
        task: &RunningTask,
        at_once: usize,
        least: u64,
        urls: &[String],
    ) -> anyhow::Result<Load> {
        let command = task.command(program::ours("shoal-load")?)?;
        Load::start(command, at_once, least, urls)
    }

    /// Like [`Load::from_task`], with the pauses of a load on a host.
    pub fn paced_from_task(
        task: &RunningTask,
        at_once: usize,
        least: u64,
        urls: &[String],
    ) -> anyhow::Result<Load> {
        Load::start(paced(task.command(program::ours("shoal-load")?)?), at_once, least, urls)
    }

    fn start(
        mut command: Command,
        at_once: usize,
        least: u64,
        urls: &[String],
    ) -> anyhow::Result<Load> {
        command.args(["--at-once", &at_once.to_string(), "--least", &least.to_string()]);
        command.args(urls).stdin(Stdio::piped()).stdout(Stdio::piped());
        Ok(Load { child: command.spawn().context("cannot start shoal-load")? })
    }

    /// Waits for the current requests to end.
    pub fn stop(mut self) -> anyhow::Result<Requests> {
        drop(self.child.stdin.take());
        let mut output = String::new();
        let stdout = self.child.stdout.take().context("its output was taken")?;
        std::io::Read::read_to_string(&mut { stdout }, &mut output)?;
        let status = self.child.wait()?;
        let mut lines = output.lines();
        let counts = lines.next().and_then(|line| line.split_once(' '));
        let counts = counts.and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
        match counts {
            Some((answered, lost)) if status.success() => {
                Ok(Requests { answered, lost, reasons: lines.map(str::to_owned).collect() })
            }
            _ => bail!("the load did not run ({status}): {output}"),
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // The program ends after its input is closed. If the load was not stopped, this does not
        // wait for it.
        drop(self.child.stdin.take());
        if !matches!(self.child.try_wait(), Ok(Some(_))) {
            self.child.kill().ok();
            self.child.wait().ok();
        }
    }
}

/// Without pauses a load takes all CPUs, which only a long run can afford.
fn paced(mut command: Command) -> Command {
    command.args(["--pause", short_or_long("15", "0")]);
    command
}
