//! The daemon's side: a thread that keeps a supervisor waiting while the node has a data plane. The
//! thread ends with the process, and that closes the supervisor's pipe.
//!
//! A waiting supervisor only sleeps, so it needs no pings. The kernel reports its exit and its stop.
use super::{
    NAME, Orders, SUPERVISOR, own_program,
    turn::{self, Stamp},
};
use crate::arguments::DaemonArguments;
use anyhow::{Context, Result};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::retry_on_intr,
    process::{
        Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid,
    },
};
use shoal_common::{
    RepeatedErrors,
    repairs::{self, Repaired},
};
use shoal_network::NodePlane;
use shoal_processes::{RepairPace, spawn_detached, stays_stopped};
use std::{
    env,
    io::Write as _,
    os::fd::AsFd as _,
    process::{Child, Stdio},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// How often the thread checks whether a supervisor is needed, while there is none.
const INTERVAL: Duration = Duration::from_millis(250);
/// How often it checks whether a running supervisor is still needed.
const RUNNING_INTERVAL: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };

struct Keeper {
    orders: Orders,
    child: Option<Child>,
    /// The thread of [`kill_when_stopped`] for that child.
    stop_watcher: Option<JoinHandle<bool>>,
    pace: RepairPace,
    errors: RepeatedErrors,
}

/// Replaces the last daemon's supervisor. The caller has locked the data root.
pub(crate) fn start(arguments: &DaemonArguments) -> Result<()> {
    super::end(&arguments.exec_root)?;
    if let Err(error) = turn::open_lock(&arguments.exec_root) {
        tracing::debug!(%error, "the next daemon has to search for a supervisor");
    }
    repairs::adopt(&arguments.exec_root);
    crate::logging::forget_saved_filter(&arguments.exec_root);
    let orders = Orders {
        command_line: env::args_os().chain(arguments.flags_of_file.iter().cloned()).collect(),
        lock: Stamp::of_lock(&arguments.data_root),
        data_root: arguments.data_root.clone(),
        exec_root: arguments.exec_root.clone(),
        from_partner: false,
    };
    let mut keeper = Keeper {
        orders,
        child: None,
        stop_watcher: None,
        pace: RepairPace::default(),
        errors: RepeatedErrors::default(),
    };
    // At once, since this daemon may fail to start.
    keeper.look(NodePlane::exists_in(&arguments.exec_root));
    thread::Builder::new().name("supervisor".to_owned()).spawn(move || {
        loop {
            if !keeper.child.as_ref().is_some_and(outlasts_interval) {
                thread::sleep(INTERVAL);
            }
            let exec_root = &keeper.orders.exec_root;
            // Only the end of a supervisor needs proof that a missing table is no cleaner's work.
            let is_needed = if keeper.child.is_some() {
                NodePlane::exists_in(exec_root)
            } else {
                NodePlane::has_table_in(exec_root)
            };
            keeper.look(is_needed);
        }
    })?;
    Ok(())
}

/// Blocks for [`RUNNING_INTERVAL`]. Returns `false` early if the child exits or cannot be watched.
fn outlasts_interval(child: &Child) -> bool {
    let Ok(process) = pidfd_open(Pid::from_child(child), PidfdFlags::empty()) else { return false };
    let mut polled = [PollFd::new(&process, PollFlags::IN)];
    poll(&mut polled, Some(&RUNNING_INTERVAL)) == Ok(0)
}

/// Blocks until the child exits, or stays stopped and is killed (`true`).
fn kill_when_stopped(pid: Pid) -> bool {
    let Ok(process) = pidfd_open(pid, PidfdFlags::empty()) else { return false };
    let options = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
    while let Ok(Some(status)) = retry_on_intr(|| waitid(WaitId::PidFd(process.as_fd()), options))
        && status.stopped()
    {
        if stays_stopped(pid.as_raw_pid().unsigned_abs()) {
            return pidfd_send_signal(&process, Signal::KILL).is_ok();
        }
    }
    false
}

impl Keeper {
    fn look(&mut self, is_needed: bool) {
        if let Err(error) = self.start_or_end(is_needed)
            && self.errors.is_new("supervisor", &error.to_string())
        {
            tracing::warn!("no supervisor will take over if this daemon exits: {error:#}");
        }
    }

    fn start_or_end(&mut self, is_needed: bool) -> Result<()> {
        if !is_needed {
            if let Some(mut child) = self.child.take() {
                tracing::debug!("ending the supervisor, because the node has no data plane");
                self.pace = RepairPace::default();
                child.kill()?;
                child.wait()?;
            }
            return Ok(());
        }
        if self.child.take_if(|child| !matches!(child.try_wait(), Ok(None))).is_some() {
            let watcher = self.stop_watcher.take();
            let was_stopped = watcher.is_some_and(|watcher| matches!(watcher.join(), Ok(true)));
            let cause = if was_stopped { "it was stopped" } else { "it had exited" };
            repairs::record(Repaired::Process, NAME, cause);
        }
        if self.child.is_none() && self.pace.admits(Instant::now()) {
            self.spawn()?;
        }
        Ok(())
    }

    fn spawn(&mut self) -> Result<()> {
        let mut command = own_program(SUPERVISOR);
        command.stdin(Stdio::piped());
        let child = self.child.insert(spawn_detached(&mut command, &self.orders.log())?);
        let pipe = child.stdin.as_mut().context("it has no pipe")?;
        pipe.write_all(&serde_json::to_vec(&self.orders)?)?;
        let pid = Pid::from_child(child);
        let watcher = thread::Builder::new().name("supervisor-stop".to_owned());
        self.stop_watcher = Some(watcher.spawn(move || kill_when_stopped(pid))?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::kill_process;
    use std::{os::unix::process::ExitStatusExt as _, process::Command};

    #[test]
    fn a_child_is_killed_only_if_it_stays_stopped() {
        for signal in [Signal::STOP, Signal::TERM] {
            let mut child = Command::new("sleep").arg("600").spawn().unwrap();
            let pid = Pid::from_child(&child);
            kill_process(pid, signal).unwrap();
            let is_killed = kill_when_stopped(pid);
            assert_eq!(is_killed, signal == Signal::STOP);
            assert_eq!(child.wait().unwrap().signal() == Some(Signal::KILL.as_raw()), is_killed);
        }
    }
}
