//! The parent of a health probe inside its container.
//!
//! The kernel gives an orphan to a subreaper only within the orphan's PID namespace, and otherwise to
//! the container's first process, which may never reap it. So the process that libcontainer has
//! created forks, and stays as the subreaper of the probe. Whatever the probe starts remains its
//! descendant, in any process group or session. The exec helper kills these from outside
//! ([`descendants`](super::descendants)), as they may belong to other users.
//!
//! ```text
//! shim ── SIGTERM: the probe is given up ──▶ reaper ── closes the pipe: the probe is over ──▶ helper
//!                                              ▲ reaps, and ends with the probe's exit code     │
//!                                              └─── the probe and all that it has started ◀─ SIGKILL
//! ```

#![expect(unsafe_code, reason = "neither std nor rustix has fork and sigwaitinfo")]

use std::io;
use std::mem::{forget, zeroed};
use std::os::fd::RawFd;
use std::ptr;

use libseccomp::error::SeccompError;
use libseccomp::{ScmpAction, ScmpFilterContext, ScmpSyscall};
use rustix::process::{
    DumpableBehavior, WaitOptions, getpid, set_child_subreaper, set_dumpable_behavior, setsid, wait,
};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

use super::handover::Handover;
use super::init::rename;
use super::session::exit_code;

/// The name in `ps`. It has none of the probe's words, since probes search for processes by them.
const NAME: &std::ffi::CStr = c"shoal-reaper";
/// All that the reaper needs. The container's own filter may lack some of them.
const SYSTEM_CALLS: [&str; 5] = ["wait4", "rt_sigtimedwait", "close", "close_range", "exit_group"];

/// Forks, and returns only in the child, which is to execute the probe. `running` is the write end of
/// a pipe that the reaper closes when the probe has ended or is given up.
pub(super) fn fork(running: RawFd) -> io::Result<()> {
    set_child_subreaper(Some(getpid()))?;
    let handover = Handover::new()?;
    // SAFETY: signal sets are plain data, which the calls below fill.
    let (mut all, mut before): (libc::sigset_t, libc::sigset_t) = unsafe { zeroed() };
    // SAFETY: both pointers refer to local sets. Blocked signals stay pending until `sigwaitinfo`
    // reads them, so none ends the reaper.
    unsafe {
        libc::sigfillset(&mut all);
        libc::sigprocmask(libc::SIG_SETMASK, &all, &mut before);
    }
    // SAFETY: this process has one thread, so the child may call any function.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        0 => {
            handover.wait();
            // SAFETY: the set was filled above.
            unsafe { libc::sigprocmask(libc::SIG_SETMASK, &before, ptr::null_mut()) };
            // As any exec, the probe leads a session: a signal to its group spares the reaper.
            setsid()?;
            Ok(())
        }
        probe => reap(probe, running, handover, &all),
    }
}

fn reap(probe: libc::pid_t, running: RawFd, handover: Handover, signals: &libc::sigset_t) -> ! {
    rename(NAME, &[]);
    // SAFETY: a plain call. Nothing in this process reads its standard input.
    unsafe { libc::dup2(running, 0) };
    confine();
    // SAFETY: this process no longer uses any other descriptor. Closing them tells libcontainer
    // that the process has started.
    unsafe { handover.release(1) };
    let (mut code, mut is_given_up) = (None, false);
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) if pid.as_raw_nonzero().get() == probe => {
                code = Some(exit_code(Some(status)).0);
            }
            Ok(Some(_)) => {}
            Ok(None) => {
                if code.is_some() || is_given_up {
                    // SAFETY: the descriptor is the pipe, or closed already: none is opened here.
                    unsafe { libc::close(0) };
                }
                // SAFETY: the set is initialised, and a null pointer requests only the number.
                let signal = unsafe { libc::sigwaitinfo(signals, ptr::null_mut()) };
                is_given_up |= signal == libc::SIGTERM;
            }
            // SAFETY: no child is left, and this process has nothing to clean up.
            Err(_) => unsafe { libc::_exit(code.unwrap_or(255)) },
        }
    }
}

/// Leaves this process nothing that a container could use, even one that may trace it. Each step
/// is only one more guard, so that a failure does not fail the probe.
fn confine() {
    let none = CapabilitySet::empty();
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    let _ = set_capabilities(
        None,
        CapabilitySets { effective: none, permitted: none, inheritable: none },
    );
    let _ = filter_system_calls();
}

fn filter_system_calls() -> Result<(), SeccompError> {
    let mut filter = ScmpFilterContext::new(ScmpAction::Errno(libc::EPERM))?;
    for name in SYSTEM_CALLS {
        filter.add_rule(ScmpAction::Allow, ScmpSyscall::from_name(name)?)?;
    }
    filter.load()?;
    // Freeing it could need other system calls.
    forget(filter);
    Ok(())
}
