//! The round trip of a TCP connection. The kernel's measurement has no time in it that either process
//! has waited for a CPU.
#![expect(unsafe_code, reason = "neither rustix nor socket2 reads TCP_INFO")]

use std::{
    io, mem,
    os::fd::{AsFd, AsRawFd as _},
    time::Duration,
};

/// The shortest round trip of a connection so far.
///
/// # Errors
/// If it is no TCP socket.
pub fn round_trip(tcp: &impl AsFd) -> io::Result<Duration> {
    // SAFETY: it consists of integers.
    let mut info: libc::tcp_info = unsafe { mem::zeroed() };
    let mut length = libc::socklen_t::try_from(size_of_val(&info)).map_err(io::Error::other)?;
    let fd = tcp.as_fd().as_raw_fd();
    let into = (&raw mut info).cast();
    // SAFETY: the kernel writes at most `length` bytes.
    match unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, into, &raw mut length) }
    {
        0 => Ok(Samples { shortest_us: info.tcpi_min_rtt, smoothed_us: info.tcpi_rtt }.estimate()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The kernel's summary of a connection's round trips.
struct Samples {
    /// `u32::MAX` before the first sample, and 0 if the kernel does not report it.
    shortest_us: u32,
    /// 0 before the first sample.
    smoothed_us: u32,
}

impl Samples {
    /// Distance delays every packet, so the shortest sample shows it. The smoothed value of a new
    /// connection is mostly its first sample (RFC 6298, 2), and after a partition the SYN can wait
    /// up to a second for ARP.
    fn estimate(&self) -> Duration {
        let micros = match self.shortest_us {
            0 | u32::MAX => self.smoothed_us,
            shortest => shortest,
        };
        Duration::from_micros(micros.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpStream;

    #[test]
    fn one_delayed_packet_does_not_make_a_peer_distant() {
        let samples = Samples { shortest_us: 40, smoothed_us: 550_000 };
        assert_eq!(samples.estimate(), Duration::from_micros(40));
    }

    #[test]
    fn a_peer_is_distant_if_every_packet_is_slow() {
        let samples = Samples { shortest_us: 290_000, smoothed_us: 310_000 };
        assert_eq!(samples.estimate(), Duration::from_millis(290));
    }

    #[test]
    fn the_smoothed_value_replaces_a_missing_minimum() {
        let unreported = Samples { shortest_us: 0, smoothed_us: 310_000 };
        assert_eq!(unreported.estimate(), Duration::from_millis(310));
        let unmeasured = Samples { shortest_us: u32::MAX, smoothed_us: 0 };
        assert_eq!(unmeasured.estimate(), Duration::ZERO);
    }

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
