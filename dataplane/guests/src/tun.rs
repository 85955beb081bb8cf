//! A TUN device for plain IP packets. It goes away with this value.
#![expect(unsafe_code, reason = "the TUN driver is configured by ioctl")]

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    os::{fd::AsRawFd as _, unix::fs::OpenOptionsExt as _},
};
use tokio::io::{Interest, unix::AsyncFd};

pub(crate) struct Tun(AsyncFd<File>);

/// `struct ifreq` of linux/if.h, with the member for flags.
#[repr(C, align(8))]
struct Request {
    name: [u8; libc::IFNAMSIZ],
    flags: i16,
    rest: [u8; 22],
}

/// Makes a device in the calling thread's network namespace, and returns its name.
pub(crate) fn create() -> io::Result<(File, String)> {
    let file = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")?;
    let flags = (libc::IFF_TUN | libc::IFF_NO_PI) as i16;
    let mut request = Request { name: *b"shoal-guest%d\0\0\0", flags, rest: [0; 22] };
    // SAFETY: the kernel reads and writes one `ifreq`, whose size and layout the request has.
    if unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok((
        file,
        request.name.iter().take_while(|byte| **byte != 0).map(|byte| char::from(*byte)).collect(),
    ))
}

impl Tun {
    pub(crate) fn new(file: File) -> io::Result<Tun> {
        // SAFETY: the file owns its descriptor, and nothing closes or replaces it.
        Ok(Tun(unsafe { AsyncFd::register_with_interest(file, Interest::READABLE) }?))
    }

    pub(crate) async fn read(&self, packet: &mut [u8]) -> io::Result<usize> {
        self.0.async_io(Interest::READABLE | Interest::ERROR, |mut file| file.read(packet)).await
    }

    /// A packet that the kernel refuses is lost, as on any link.
    pub(crate) fn write(&self, packet: &[u8]) {
        let _ = self.0.get_ref().write(packet);
    }
}
