//! One end of a tunnel: a session between a TUN device and a UDP socket.
use crate::tun::Tun;
use boringtun::noise::{Packet, Tunn, TunnResult};
use ipnetwork::Ipv4Network;
use parking_lot::Mutex;
use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{net::UdpSocket, time::interval};

/// Room for the longest packet with WireGuard's header and tag, bytes.
pub(crate) const BUFFER: usize = (64 << 10) + 256;
/// How often boringtun wants its timers looked at.
const TICK: Duration = Duration::from_millis(250);

pub(crate) struct Tunnel {
    pub(crate) session: Mutex<Tunn>,
    /// Where the peer's last authentic message came from.
    pub(crate) peer: Mutex<Option<SocketAddr>>,
    pub(crate) socket: Arc<UdpSocket>,
    pub(crate) device: Tun,
    /// The peer's packets must be from one of `remote` to `local`.
    pub(crate) remote: Vec<Ipv4Network>,
    pub(crate) local: Ipv4Network,
}

impl Tunnel {
    /// Sends the device's packets and keeps the session. Returns if the device is deleted.
    pub(crate) async fn run(&self) -> io::Error {
        let (mut packet, mut out, mut ticks) = (vec![0; 64 << 10], vec![0; BUFFER], interval(TICK));
        loop {
            let result = tokio::select! {
                _ = ticks.tick() => self.session.lock().update_timers(&mut out),
                read = self.device.read(&mut packet) => match read {
                    // The kernel also sends IPv6's solicitations.
                    Ok(length) if packet[0] >> 4 == 4 => self.session.lock().encapsulate(&packet[..length], &mut out),
                    Ok(_) => continue,
                    Err(error) => return error,
                },
            };
            let peer = *self.peer.lock();
            if let (TunnResult::WriteToNetwork(datagram), Some(peer)) = (result, peer) {
                // A route may be missing for a while.
                let _ = self.socket.send_to(datagram, peer).await;
            }
        }
    }

    /// Takes a datagram. `out` has [`BUFFER`] bytes.
    pub(crate) fn receive(&self, datagram: &[u8], from: SocketAddr, out: &mut [u8]) {
        // Anyone can make a cookie or provoke one, so neither says where the peer is.
        let is_proof = |message: &[u8]| {
            Tunn::parse_incoming_packet(message)
                .is_ok_and(|it| !matches!(it, Packet::PacketCookieReply(_)))
        };
        let mut session = self.session.lock();
        if datagram.is_empty() {
            return;
        }
        match session.decapsulate(Some(from.ip()), datagram, out) {
            TunnResult::WriteToNetwork(answer) => {
                let _ = self.socket.try_send_to(answer, from);
                if !is_proof(answer) {
                    return;
                }
                while let TunnResult::WriteToNetwork(queued) = session.decapsulate(None, &[], out) {
                    let _ = self.socket.try_send_to(queued, from);
                }
            }
            TunnResult::WriteToTunnelV4(packet, source) => {
                let is_for_here = matches!(Tunn::dst_address(packet), Some(IpAddr::V4(to)) if self.local.contains(to));
                if is_for_here && self.remote.iter().any(|subnet| subnet.contains(source)) {
                    self.device.write(packet);
                }
            }
            TunnResult::Done if is_proof(datagram) => {}
            _ => return,
        }
        *self.peer.lock() = Some(from);
    }
}
