//! Large receive offload. A card that merges segments does not always tell their size, so they cannot be
//! forwarded. The kernel turns it off where it forwards itself, as on a host with Docker.
#![expect(unsafe_code, reason = "neither std nor rustix has ethtool's requests")]

use std::{io, os::fd::AsRawFd as _, os::unix::net::UnixDatagram};

/// `ETHTOOL_GFLAGS`, `ETHTOOL_SFLAGS` and `ETH_FLAG_LRO` (`include/uapi/linux/ethtool.h`).
const GET_FLAGS: u32 = 0x25;
const SET_FLAGS: u32 = 0x26;
const LRO: u32 = 1 << 15;

/// Turns it off on an interface of the calling thread's network namespace. Returns whether it was on.
///
/// # Errors
/// When there is no such interface, or its driver refuses.
pub fn turn_off_lro(ifname: &str) -> io::Result<bool> {
    let flags = request(ifname, GET_FLAGS, 0)?;
    if flags & LRO != 0 {
        request(ifname, SET_FLAGS, flags & !LRO)?;
    }
    Ok(flags & LRO != 0)
}

fn request(ifname: &str, command: u32, flags: u32) -> io::Result<u32> {
    // Any socket gives access to the namespace's interfaces.
    let socket = UnixDatagram::unbound()?;
    let mut value = [command, flags];
    let mut request = libc::ifreq {
        ifr_name: [0; libc::IFNAMSIZ],
        ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_data: value.as_mut_ptr().cast() },
    };
    for (to, from) in request.ifr_name.iter_mut().zip(ifname.bytes()) {
        *to = from as libc::c_char;
    }
    // SAFETY: the call reads and writes the `ifreq` and the `struct ethtool_value` that it points to. Both
    // live until it returns.
    match unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL, &raw mut request) } {
        0 => Ok(value[1]),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_answers_for_an_interface_that_it_has() {
        assert!(!turn_off_lro("lo").unwrap());
        assert_eq!(turn_off_lro("shoal-none").unwrap_err().raw_os_error(), Some(libc::ENODEV));
    }
}
