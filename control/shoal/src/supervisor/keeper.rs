//! The daemon's side: a thread that keeps a supervisor waiting while the node has a data plane. The
//! thread ends with the process, and that closes the supervisor's pipe.
use super::{Orders, turn::Stamp};
use crate::arguments::DaemonArguments;
use anyhow::{Context, Result};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, pidfd_open},
};
use shoal_common::RepeatedErrors;
use shoal_network::NodePlane;
use shoal_processes::spawn_detached;
use std::{
    env,
    io::Write as _,
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

/// How often the thread checks whether a supervisor is needed, while there is none.
const INTERVAL: Duration = Duration::from_millis(250);
/// How often it checks whether a running supervisor is still needed.
const RUNNING_INTERVAL: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };

struct Keeper {
    exec_root: PathBuf,
    orders: Vec<u8>,
    child: Option<Child>,
    errors: RepeatedErrors,
}

/// Replaces the last daemon's supervisor. The caller has locked the data root.
pub(crate) fn start(arguments: &DaemonArguments) -> Result<()> {
    super::end(&arguments.exec_root)?;
    crate::logging::forget_saved_filter(&arguments.exec_root);
    let orders = serde_json::to_vec(&Orders {
        command_line: env::args_os().chain(arguments.flags_of_file.iter().cloned()).collect(),
        lock: Stamp::of_lock(&arguments.data_root),
    })?;
    let (exec_root, errors) = (arguments.exec_root.clone(), RepeatedErrors::default());
    let mut keeper = Keeper { exec_root, orders, child: None, errors };
    // At once, since this daemon may fail to start.
    keeper.look();
    thread::Builder::new().name("supervisor".to_owned()).spawn(move || {
        loop {
            if !keeper.child.as_ref().is_some_and(outlasts_interval) {
                thread::sleep(INTERVAL);
            }
            keeper.look();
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

impl Keeper {
    fn look(&mut self) {
        if let Err(error) = self.start_or_end()
            && self.errors.is_new("supervisor", &error.to_string())
        {
            tracing::warn!("no supervisor will take over if this daemon exits: {error:#}");
        }
    }

    fn start_or_end(&mut self) -> Result<()> {
        self.child.take_if(|child| !matches!(child.try_wait(), Ok(None)));
        match (&mut self.child, NodePlane::exists_in(&self.exec_root)) {
            (Some(child), false) => Ok(child.kill()?),
            (None, true) => self.spawn(),
            _ => Ok(()),
        }
    }

    fn spawn(&mut self) -> Result<()> {
        let log = self.exec_root.join("supervisor.log");
        let mut command = Command::new("/proc/self/exe");
        command.arg("supervisor").stdin(Stdio::piped());
        let child = self.child.insert(spawn_detached(&mut command, &log)?);
        Ok(child.stdin.as_mut().context("it has no pipe")?.write_all(&self.orders)?)
    }
}
