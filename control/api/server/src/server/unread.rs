//! Whether the other side of a unix socket has read what was sent to it.
#![expect(unsafe_code, reason = "the length of a socket's queue is read by ioctl")]
use std::{
    io,
    os::fd::{AsFd, AsRawFd},
};
use tokio::net::UnixStream;

/// Returns whether nothing waits to be read, also if the other side has closed the connection.
pub(super) fn is_all_read(socket: &UnixStream) -> io::Result<bool> {
    let mut unread: libc::c_int = 0;
    let descriptor = socket.as_fd().as_raw_fd();
    // SAFETY: the descriptor is open, and the kernel writes one `int`.
    let result = unsafe { libc::ioctl(descriptor, libc::TIOCOUTQ, &raw mut unread) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(unread == 0) }
}
