//! The sessions' memory, which the programs share, and links to interfaces.
#![expect(unsafe_code, reason = "aya maps no array into memory, and attaches only by name")]

use rustix::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd};
use shoal_maps::lane::{MAX_SESSIONS, Session};
use std::{io, ptr, sync::atomic::AtomicU64};

/// linux/bpf.h.
const BPF_LINK_CREATE: libc::c_int = 28;
pub(super) const TCX_INGRESS: u32 = 46;
pub(super) const TCX_EGRESS: u32 = 47;

/// A [`Session`], as words that a program may change at any time.
pub(super) type Words = [AtomicU64; size_of::<Session>() / 8];
type All = [Words; MAX_SESSIONS as usize];

/// The map of sessions. Keys are written through it, because `bpf()` would leave copies of them in
/// freed memory of the kernel.
pub(super) struct Memory(*mut All);

// SAFETY: it owns a mapping, which is only used through atomic words.
unsafe impl Send for Memory {}
// SAFETY: the same.
unsafe impl Sync for Memory {}

impl Memory {
    pub(super) fn new(map: BorrowedFd<'_>) -> io::Result<Memory> {
        let (access, fd) = (libc::PROT_READ | libc::PROT_WRITE, map.as_raw_fd());
        // SAFETY: a new mapping overlaps nothing, and the kernel refuses one beyond the map's end.
        let start = unsafe {
            libc::mmap(ptr::null_mut(), size_of::<All>(), access, libc::MAP_SHARED, fd, 0)
        };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Memory(start.cast()))
    }

    pub(super) fn sessions(&self) -> &All {
        // SAFETY: the mapping has this size, is aligned to a page, and lives as long as `self`.
        unsafe { &*self.0 }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        // SAFETY: no reference outlives `self`.
        unsafe { libc::munmap(self.0.cast(), size_of::<All>()) };
    }
}

/// Attaches a program behind all others, until the result is closed. So it ends with the process,
/// and its maps with it. A filter of a qdisc, all that Linux has before 6.6, would keep the keys.
pub(super) fn attach(program: BorrowedFd<'_>, ifindex: u32, hook: u32) -> io::Result<OwnedFd> {
    let request: [u32; 4] = [program.as_raw_fd() as u32, ifindex, hook, 0];
    // SAFETY: the kernel reads as many bytes as the request has.
    let link = unsafe {
        libc::syscall(libc::SYS_bpf, BPF_LINK_CREATE, request.as_ptr(), size_of_val(&request))
    };
    if link < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new.
    Ok(unsafe { OwnedFd::from_raw_fd(link as i32) })
}
