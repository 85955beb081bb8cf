//! `--init`: a first process that starts the container's program, forwards signals to it, and reaps
//! orphaned processes.
//!
//! It is not a program in the image: the process that libcontainer created continues as init, with
//! this program's code in memory. It has the container's user, capabilities and seccomp filter, and
//! no open descriptors of the host.

#![expect(unsafe_code, reason = "neither std nor rustix has fork and sigwaitinfo")]

use std::ffi::CStr;
use std::io;
use std::mem::zeroed;
use std::ptr;

use libc::c_int;
use procfs::{FromRead as _, process::Stat};
use rustix::process::{WaitOptions, wait};

use super::handover::Handover;
use super::session::exit_code;

/// The name in `ps`, the same as Docker's, since scripts look for it.
const NAME: &CStr = c"docker-init";
/// Signals that a process raises by its own faults. They are not forwarded.
const OWN_FAULTS: [c_int; 7] = [
    libc::SIGFPE,
    libc::SIGILL,
    libc::SIGSEGV,
    libc::SIGBUS,
    libc::SIGABRT,
    libc::SIGTRAP,
    libc::SIGSYS,
];

/// Gives this process its name in `ps`, followed by `args`. It is called before the container's
/// seccomp filter is loaded, which may refuse the calls.
pub(super) fn prepare(args: &[String]) -> io::Result<Handover> {
    rename(NAME, &[&["--".to_owned()], args].concat());
    Handover::new()
}

/// Runs `program` in a child process and waits until that has ended. Its exit code becomes this
/// process's exit code. `program` executes the container's program, and returns an exit code if
/// that fails.
pub(super) fn supervise(handover: Handover, program: impl FnOnce() -> i32) -> ! {
    // SAFETY: signal sets are plain data, which the calls below fill.
    let (mut watched, mut before): (libc::sigset_t, libc::sigset_t) = unsafe { zeroed() };
    // SAFETY: both pointers refer to local sets. Blocked signals stay pending until `sigwaitinfo`
    // reads them. Without blocking, the kernel would discard them, since a first process has no
    // handlers.
    unsafe {
        libc::sigfillset(&mut watched);
        for signal in OWN_FAULTS {
            libc::sigdelset(&mut watched, signal);
        }
        libc::sigprocmask(libc::SIG_SETMASK, &watched, &mut before);
    }
    // SAFETY: this process has one thread, so the child may call any function.
    let child = unsafe { libc::fork() };
    match child {
        0 => {
            handover.wait();
            // SAFETY: plain calls. The program's process group becomes the terminal's foreground
            // group. Without a terminal, the call has no effect. SIGTTOU is still blocked.
            unsafe {
                libc::setpgid(0, 0);
                libc::tcsetpgrp(0, libc::getpgrp());
                libc::sigprocmask(libc::SIG_SETMASK, &before, ptr::null_mut());
            }
            let code = program();
            // SAFETY: ends the process, which has nothing to clean up.
            unsafe { libc::_exit(code) }
        }
        -1 => {
            eprintln!("init: fork: {}", io::Error::last_os_error());
            // SAFETY: as above.
            unsafe { libc::_exit(125) }
        }
        _ => {}
    }
    // SAFETY: this process no longer uses descriptors above 2; they belong to the shim.
    unsafe { handover.release(3) };
    loop {
        // SAFETY: the set is initialised, and a null pointer requests only the signal number.
        let signal = unsafe { libc::sigwaitinfo(&watched, ptr::null_mut()) };
        match signal {
            libc::SIGCHLD => {
                if let Some(code) = reap(child) {
                    // SAFETY: ends this process, and with it the container.
                    unsafe { libc::_exit(code) }
                }
            }
            // Interrupted.
            -1 => {}
            // SAFETY: a plain call. The child is not reaped yet, so its id is not reused.
            signal => drop(unsafe { libc::kill(child, signal) }),
        }
    }
}

/// Reaps all children that have ended. Returns the exit code of `child` if it is one of them.
fn reap(child: c_int) -> Option<i32> {
    let mut code = None;
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        if pid.as_raw_nonzero().get() == child {
            code = Some(exit_code(Some(status)).0);
        }
    }
    code
}

/// Replaces the shim's name and arguments in `ps`, since they contain paths of the host.
pub(super) fn rename(name: &CStr, args: &[String]) {
    // The kernel cuts a long name, and refuses none.
    let _ = rustix::thread::set_name(name);
    let Some((start, end)) = arguments() else { return };
    let mut text = name.to_bytes_with_nul().to_vec();
    text.extend(args.iter().flat_map(|arg| arg.bytes().chain([0])));
    // The last byte stays zero. Otherwise the kernel assumes a longer text.
    text.resize(end - start, 0);
    text.pop();
    // SAFETY: according to the kernel, this process's arguments are at `start` to `end`, in
    // writable memory. No other code reads them any more: the container's arguments come from its
    // specification.
    unsafe { ptr::copy_nonoverlapping(text.as_ptr(), start as *mut u8, text.len()) };
}

/// Address range of this process's arguments.
fn arguments() -> Option<(usize, usize)> {
    let stat = Stat::from_file("/proc/self/stat").ok()?;
    let start = usize::try_from(stat.arg_start?).ok()?;
    let end = usize::try_from(stat.arg_end?).ok()?;
    (start > 0 && start < end).then_some((start, end))
}
