//! The system calls that have no safe wrapper.
#![expect(unsafe_code, reason = "fork and unshare")]
use rustix::{
    process::Pid,
    thread::{UnshareFlags, unshare_unsafe},
};
use std::io;

/// Gives this thread a network namespace of its own.
pub(super) fn leave_network() -> io::Result<()> {
    // SAFETY: only a table of open files that is unshared could break anything.
    Ok(unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?)
}

/// Returns the child, or `None` in the child.
pub(super) fn fork() -> io::Result<Option<Pid>> {
    if std::fs::read_dir("/proc/self/task")?.count() != 1 {
        return Err(io::Error::other("the process has threads"));
    }
    // SAFETY: there is no other thread, which might hold a lock that the child needs.
    match unsafe { libc::fork() } {
        ..0 => Err(io::Error::last_os_error()),
        child => Ok(Pid::from_raw(child)),
    }
}
