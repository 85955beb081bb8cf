//! Traffic that competes with a download for the line.

use shoal_tests::in_network_of;
use std::{
    io::{self, Write as _},
    net::{IpAddr, Ipv4Addr, Shutdown, TcpListener, TcpStream, UdpSocket},
    thread,
    time::{Duration, Instant},
};

const DATAGRAM_BYTES: usize = 1_200;
/// A sender of datagrams catches up with its rate at this interval.
const TICK: Duration = Duration::from_millis(1);

/// The network namespaces of two processes, and an address in the receiver's.
#[derive(Clone, Copy)]
pub(super) struct Ends {
    pub(super) sender: u32,
    pub(super) receiver: u32,
    pub(super) address: IpAddr,
}

impl Ends {
    /// Sends datagrams at a constant rate, however many are lost.
    pub(super) fn send_datagrams(self, megabits: f64, length: Duration) -> anyhow::Result<()> {
        let receiver = in_network_of(self.receiver, || UdpSocket::bind((self.address, 0)))??;
        let destination = receiver.local_addr()?;
        let sender = in_network_of(self.sender, || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))??;
        let datagrams_per_second = megabits * 1e6 / 8.0 / DATAGRAM_BYTES as f64;
        let began = Instant::now();
        let mut sent: f64 = 0.0;
        while began.elapsed() < length {
            thread::sleep(TICK);
            let due = datagrams_per_second * began.elapsed().as_secs_f64();
            while sent < due {
                sender.send_to(&[0; DATAGRAM_BYTES], destination)?;
                sent += 1.0;
            }
        }
        Ok(())
    }

    /// Sends as much as one TCP connection can.
    pub(super) fn upload(self, length: Duration) -> anyhow::Result<()> {
        let listener = in_network_of(self.receiver, || TcpListener::bind((self.address, 0)))??;
        let destination = listener.local_addr()?;
        let sender = in_network_of(self.sender, || TcpStream::connect(destination))??;
        let (receiver, _) = listener.accept()?;
        thread::scope(|scope| {
            // Both threads end when their sockets are shut down.
            scope.spawn(|| io::copy(&mut &receiver, &mut io::sink()));
            scope.spawn(|| while (&sender).write_all(&[0; DATAGRAM_BYTES]).is_ok() {});
            thread::sleep(length);
            let ended = sender.shutdown(Shutdown::Both);
            receiver.shutdown(Shutdown::Both).and(ended)
        })?;
        Ok(())
    }
}
