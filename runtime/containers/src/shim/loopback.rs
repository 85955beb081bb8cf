//! Sets up the loopback interface of a container that has a network namespace of its own and no
//! networks. Otherwise not even `localhost` would answer there.
#![expect(unsafe_code, reason = "neither std nor rustix can change the flags of an interface")]

use std::fs::File;
use std::io;
use std::net::UdpSocket;
use std::os::fd::{AsFd, AsRawFd};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// Sets up `lo` in the network namespace of a process.
///
/// This must not use another thread. Even after a join, a thread shares the root directory for a
/// moment, and the kernel then refuses the change of the mount namespace that follows.
pub(super) fn set_up(pid: i32) -> io::Result<()> {
    let network = Some(LinkNameSpaceType::Network);
    let own = File::open("/proc/thread-self/ns/net")?;
    let other = File::open(format!("/proc/{pid}/ns/net"))?;
    move_into_link_name_space(other.as_fd(), network)?;
    let raised = raise("lo");
    move_into_link_name_space(own.as_fd(), network)?;
    raised
}

fn raise(name: &str) -> io::Result<()> {
    // Any socket gives access to the namespace's interfaces.
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    let mut request = libc::ifreq {
        ifr_name: [0; libc::IFNAMSIZ],
        ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_flags: 0 },
    };
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = from as libc::c_char;
    }
    // SAFETY: both calls read and write one `ifreq`, which lives until they return. The first one
    // sets the flags that the second one reads.
    let result = unsafe {
        let mut result = libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFFLAGS, &raw mut request);
        if result == 0 {
            request.ifr_ifru.ifru_flags |= libc::IFF_UP as libc::c_short;
            result = libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request);
        }
        result
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
