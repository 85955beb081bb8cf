//! Attaches the BPF programs that keep each flow on one worker (`ebpf/programs/src/workers`).
#![expect(unsafe_code, reason = "the TUN driver is configured by ioctl")]

use aya::programs::{ReusePortSocketFilter, SocketFilter};
use rustix::fd::{AsFd, AsRawFd as _};
use std::{ffi::c_ulong, io};

/// linux/if_tun.h: `_IOR('T', 224, int)`.
const TUNSETSTEERINGEBPF: c_ulong = 0x8004_54e0;

/// Attaches both programs. One selects the queue of the device, the other the socket at the port.
/// `queue` may be any queue of the device, and `socket` any socket at the port. The programs stay
/// attached as long as device and port exist.
pub(crate) fn steer(queue: impl AsFd, socket: impl AsFd) -> io::Result<()> {
    let mut programs = aya::Ebpf::load(shoal_objects::WORKERS).map_err(io::Error::other)?;
    let missing = || io::Error::from(io::ErrorKind::NotFound);
    let selector = programs.program_mut("worker_queue").ok_or_else(missing)?;
    let selector: &mut SocketFilter = selector.try_into().map_err(io::Error::other)?;
    shoal_common::without_signals(|| selector.load()).map_err(io::Error::other)?;
    let program = selector.fd().map_err(io::Error::other)?.as_fd().as_raw_fd();
    // SAFETY: the descriptor is open, and TUNSETSTEERINGEBPF reads one int.
    let set = unsafe {
        libc::ioctl(queue.as_fd().as_raw_fd(), TUNSETSTEERINGEBPF as _, &raw const program)
    };
    if set < 0 {
        return Err(io::Error::last_os_error());
    }
    let selector = programs.program_mut("worker_socket").ok_or_else(missing)?;
    let selector: &mut ReusePortSocketFilter = selector.try_into().map_err(io::Error::other)?;
    shoal_common::without_signals(|| selector.load()).map_err(io::Error::other)?;
    selector.attach(socket).map_err(io::Error::other)
}
