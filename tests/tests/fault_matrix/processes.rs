//! Signals, limits and freezes the processes of one node.

use anyhow::{Context as _, ensure};
use rustix::{
    io::Errno,
    process::{Pid, PidfdFlags, Resource, Rlimit, Signal, pidfd_open, pidfd_send_signal, prlimit},
};
use shoal_tests::{Node, patiently, watch};
use std::{fs, os::fd::OwnedFd};

/// The descriptor keeps signals from a later owner of the id.
struct Process {
    pid: Pid,
    descriptor: OwnedFd,
}

impl Process {
    /// Returns `false` if the process has ended.
    fn signal(&self, signal: Signal) -> anyhow::Result<bool> {
        match pidfd_send_signal(&self.descriptor, signal) {
            Err(Errno::SRCH) => Ok(false),
            sent => sent.map(|()| true).context("cannot send a signal"),
        }
    }
}

/// Some of Shoal's processes on one node.
pub(crate) struct Processes(Vec<Process>);

impl Processes {
    /// Finds the processes that run these subcommands of `shoal`. Each subcommand must have one.
    pub(crate) fn of(node: &Node, commands: &[&str]) -> anyhow::Result<Self> {
        let all = node.processes()?;
        let mut found = Vec::new();
        for command in commands {
            let before = found.len();
            for pid in all.iter().filter(|pid| runs(**pid, command)) {
                let pid = Pid::from_raw(pid.cast_signed()).context("a process has the id 0")?;
                let descriptor =
                    pidfd_open(pid, PidfdFlags::empty()).context("a process has ended")?;
                found.push(Process { pid, descriptor });
            }
            ensure!(found.len() > before, "{} has no `shoal {command}`", node.name());
        }
        Ok(Self(found))
    }

    pub(crate) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        for process in &self.0 {
            ensure!(process.signal(signal)?, "process {} has already exited", process.pid);
        }
        Ok(())
    }

    /// Continues those that have not been replaced meanwhile.
    pub(crate) fn resume(&self) -> anyhow::Result<()> {
        self.0.iter().try_for_each(|process| process.signal(Signal::CONT).map(drop))
    }

    /// Lets the processes open no further file while `act` runs.
    pub(crate) fn without_descriptors(&self, act: impl FnOnce()) -> anyhow::Result<()> {
        /// Standard input, output and error.
        const STANDARD: u64 = 3;
        let mut limits = Vec::new();
        for process in &self.0 {
            let maximum = Some(hard_limit_of_files(process.pid)?);
            let low = Rlimit { current: Some(STANDARD), maximum };
            let former = prlimit(Some(process.pid), Resource::Nofile, low);
            limits.push(former.context("cannot lower a limit")?);
        }
        act();
        for (process, limit) in self.0.iter().zip(limits) {
            // This signal does nothing to a running process, and tells whether the id is still its own.
            if process.signal(Signal::CONT)? {
                prlimit(Some(process.pid), Resource::Nofile, limit)
                    .context("cannot raise a limit")?;
            }
        }
        Ok(())
    }
}

fn runs(pid: u32, command: &str) -> bool {
    let line = fs::read_to_string(format!("/proc/{pid}/cmdline"));
    line.is_ok_and(|line| line.split('\0').nth(1) == Some(command))
}

fn hard_limit_of_files(pid: Pid) -> anyhow::Result<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits"))?;
    let row = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let hard = row.and_then(|row| row.split_whitespace().nth(1));
    Ok(hard.context("the limits lack open files")?.parse()?)
}

/// Freezes or thaws all containers of a node, and waits until the kernel has done so.
pub(crate) fn set_containers_frozen(node: &Node, frozen: bool) -> anyhow::Result<()> {
    let group = shoal_lb::cgroup_root().context("no cgroup v2 file system")?.join(node.cgroup());
    let state = u8::from(frozen);
    fs::write(group.join("cgroup.freeze"), state.to_string()).context("cannot use the freezer")?;
    watch("the freezer", patiently(), || {
        let events = fs::read_to_string(group.join("cgroup.events"))?;
        let is_done = events.contains("populated 1") && events.contains(&format!("frozen {state}"));
        ensure!(is_done, "the group's state is {events:?}");
        Ok(())
    })
}
