//! The round trip of a TCP connection. The kernel's measurement has no time in it that either process
//! has waited for a CPU.
#![expect(unsafe_code, reason = "neither rustix nor socket2 reads TCP_INFO")]

use std::{io, mem, os::fd::AsRawFd as _, time::Duration};
use tokio::net::TcpStream;

pub(super) fn round_trip(tcp: &TcpStream) -> io::Result<Duration> {
    // SAFETY: it consists of integers.
    let mut info: libc::tcp_info = unsafe { mem::zeroed() };
    let mut length = libc::socklen_t::try_from(size_of_val(&info)).map_err(io::Error::other)?;
    let (fd, into) = (tcp.as_raw_fd(), (&raw mut info).cast());
    // SAFETY: the kernel writes at most `length` bytes.
    match unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, into, &raw mut length) }
    {
        0 => Ok(Duration::from_micros(info.tcpi_rtt.into())),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_that_is_too_busy_to_accept_is_still_near() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let tcp = TcpStream::connect(server.local_addr().unwrap()).await.unwrap();
        let busy = Duration::from_millis(500);
        tokio::time::sleep(busy).await;
        let _accepted = server.accept().unwrap();
        let measured = round_trip(&tcp).unwrap();
        assert!(!measured.is_zero() && measured < busy, "{measured:?}");
    }
}
