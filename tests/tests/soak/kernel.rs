//! System calls that no library of the workspace offers.
#![expect(unsafe_code, reason = "an ioctl, a socket option and bpf(2)")]

use aya::maps::MapInfo;
use std::{
    fs::File,
    io,
    os::fd::{AsFd as _, AsRawFd as _},
};

/// Ends the ext4 file system of this file at once. Neither its journal nor its data are written.
pub(crate) fn shut_down(file: &File) -> io::Result<()> {
    const EXT4_IOC_SHUTDOWN: u32 = 0x8004_587d;
    const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;
    let flags = EXT4_GOING_FLAGS_NOLOGFLUSH;
    // SAFETY: the call reads one u32, which outlives it.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), EXT4_IOC_SHUTDOWN as _, &raw const flags) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Counts the keys of a map, whatever their type.
pub(crate) fn count_keys(map: &MapInfo) -> anyhow::Result<u64> {
    const BPF_MAP_GET_NEXT_KEY: libc::c_long = 4;
    let fd = map.fd()?;
    let mut key = vec![0u8; map.key_size() as usize];
    let address = key.as_mut_ptr() as u64;
    // The map, the key before (none at first), and the place for the next one.
    let mut attributes = [u64::try_from(fd.as_fd().as_raw_fd())?, 0, address];
    let mut count = 0;
    while count < u64::from(map.max_entries()) {
        let size = size_of_val(&attributes);
        // SAFETY: the kernel reads the attributes, and reads and writes `key`, which has a key's size.
        if unsafe { libc::syscall(libc::SYS_bpf, BPF_MAP_GET_NEXT_KEY, attributes.as_ptr(), size) }
            != 0
        {
            let error = io::Error::last_os_error();
            return if error.kind() == io::ErrorKind::NotFound {
                Ok(count)
            } else {
                Err(error.into())
            };
        }
        attributes[1] = address;
        count += 1;
    }
    Ok(count)
}

/// Keeps the frames that leave an interface from a packet socket.
pub(crate) fn ignore_outgoing(socket: &socket2::Socket) -> io::Result<()> {
    const PACKET_IGNORE_OUTGOING: libc::c_int = 23;
    let (fd, on) = (socket.as_raw_fd(), 1_i32);
    // SAFETY: the call reads four bytes, which outlive it.
    let result = unsafe {
        libc::setsockopt(fd, libc::SOL_PACKET, PACKET_IGNORE_OUTGOING, (&raw const on).cast(), 4)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
