//! The system calls that have no safe wrapper.
#![expect(unsafe_code, reason = "fork, unshare and an option of sockets")]
use rustix::{
    process::Pid,
    thread::{UnshareFlags, unshare_unsafe},
};
use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd},
};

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

/// tcp(7), `TCP_WINDOW_CLAMP`.
pub(crate) fn clamp_window(socket: BorrowedFd<'_>, bytes: u32) -> io::Result<()> {
    let (value, size) = ((&raw const bytes).cast(), size_of::<u32>() as libc::socklen_t);
    // SAFETY: the pointer and the size are those of an integer that outlives the call.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_WINDOW_CLAMP, value, size)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
