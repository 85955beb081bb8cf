//! Ends all that a health probe has started. Runs in the exec helper, which is the parent of the
//! probe's [`reaper`](super::reaper).

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use procfs::{FromRead as _, process::Stat};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use shoal_common::Backoff;

/// Pause before each round of kills: initial and maximum value. A process that is blocked in the
/// kernel, or a paused container, may take any time.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Waits until the reaper closes the pipe `running`. Then kills its descendants until it has ended,
/// which it does when none is left. It is not reaped here.
pub(super) fn end_with_probe(reaper: Pid, running: &OwnedFd) -> io::Result<()> {
    let ended = pidfd_open(reaper, PidfdFlags::empty())?;
    is_readable(running, None)?;
    let mut backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
    while !is_readable(&ended, Some(backoff.advance()))? {
        kill_below(reaper.as_raw_nonzero().get());
    }
    Ok(())
}

fn is_readable(file: &OwnedFd, limit: Option<Duration>) -> io::Result<bool> {
    let limit = limit.map(Timespec::try_from).transpose().map_err(io::Error::other)?;
    loop {
        match poll(&mut [PollFd::new(file, PollFlags::IN)], limit.as_ref()) {
            Err(Errno::INTR) => {}
            ready => return Ok(ready? > 0),
        }
    }
}

/// Kills the descendants that exist now, parents first, so that none replaces a killed child.
fn kill_below(reaper: i32) {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok())
            && let Some(parent) = parent_of(pid)
        {
            children.entry(parent).or_default().push(pid);
        }
    }
    let mut parents = vec![reaper];
    while let Some(parent) = parents.pop() {
        for child in children.remove(&parent).unwrap_or_default() {
            let process =
                Pid::from_raw(child).and_then(|p| pidfd_open(p, PidfdFlags::empty()).ok());
            // The id may belong to another process by now. A child of a killed one is the reaper's.
            if let Some(process) = process
                && parent_of(child).is_some_and(|now| now == parent || now == reaper)
            {
                // Fails only if the process has ended.
                let _ = pidfd_send_signal(process, Signal::KILL);
                parents.push(child);
            }
        }
    }
}

/// `None` if the process has ended.
fn parent_of(pid: i32) -> Option<i32> {
    Some(Stat::from_file(format!("/proc/{pid}/stat")).ok()?.ppid)
}
