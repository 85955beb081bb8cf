//! Orders the two sides of a fork inside a container. The parent stays there with this program's
//! code, as [`init`](super::init) or as a [`reaper`](super::reaper). The child executes the
//! container's code only after the parent has closed the host's descriptors.

#![expect(unsafe_code, reason = "descriptors that other code owns can only be closed by number")]

use std::fs;
use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::{IntoRawFd, RawFd};

/// A pipe that the child reads until the parent has closed it. It is created before the fork.
pub(super) struct Handover {
    reader: PipeReader,
    writer: PipeWriter,
}

impl Handover {
    pub(super) fn new() -> io::Result<Handover> {
        io::pipe().map(|(reader, writer)| Handover { reader, writer })
    }

    /// In the child: waits until the parent has called [`release`](Self::release) or has ended.
    pub(super) fn wait(self) {
        let Handover { mut reader, writer } = self;
        drop(writer);
        // Nothing is written, so the result is always the end of the pipe.
        let _ = reader.read_exact(&mut [0]);
    }

    /// In the parent: closes all descriptors from `first` on, and then lets the child continue.
    ///
    /// # Safety
    ///
    /// The process must never again use or drop anything that owns one of these descriptors.
    pub(super) unsafe fn release(self, first: RawFd) {
        let (_, writer) = (self.reader.into_raw_fd(), self.writer.into_raw_fd());
        // SAFETY: the caller has given the descriptors up. The kernel releases the pipe only when
        // the call returns, so the child continues after all are closed.
        if unsafe { libc::syscall(libc::SYS_close_range, first, u32::MAX, 0) } == 0 {
            return;
        }
        // A container's own seccomp profile may be older than `close_range`.
        let others = open_descriptors().into_iter().filter(|&fd| fd >= first && fd != writer);
        for fd in others.chain([writer]) {
            // SAFETY: as above.
            unsafe { libc::close(fd) };
        }
    }
}

fn open_descriptors() -> Vec<RawFd> {
    let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}
