//! Datagrams between the daemons of two nodes, through the tunnel.
//!
//! They are sent as ICMP echo replies, the only packets that `from_overlay` passes from another node
//! to the host. A packet socket sends and receives them, so the host's routes, firewall and
//! `rp_filter` do not apply. WireGuard authenticates the source address.
#![expect(unsafe_code, reason = "tokio registers a descriptor only with an unsafe function")]

use crate::peers::echo::{HEADERS, OverlayAddresses, REPLY, echo, from_peer};
use rustix::net::netdevice::name_to_index;
use shoal_links::packet_address;
use socket2::{Domain, Socket, Type};
use std::{
    io::{self, Read as _},
    net::Ipv4Addr,
    os::unix::net::UnixDatagram,
};
use tokio::io::{Interest, unix::AsyncFd};

/// Distinguishes these echoes from the engine's own.
const MAGIC: [u8; 12] = *b"shoal datum:";
/// The tunnel's MTU on a link with IPv6's minimum MTU.
const MAX_PACKET: usize = 1_200;
/// Offsets in an IPv4 header.
const SOURCE: usize = 12;
const DESTINATION: usize = 16;
/// The kernel reports the removal of the device as an error on the socket.
const INTEREST: Interest = Interest::READABLE.add(Interest::ERROR);

/// A message to or from another node. It may be lost or reordered.
#[derive(Debug, PartialEq, Eq)]
pub struct NodeDatagram {
    /// The two nodes.
    pub addresses: OverlayAddresses,
    /// At most [`NodeDatagram::MAX_PAYLOAD`] bytes. The receiver drops longer messages.
    pub payload: Vec<u8>,
}

impl NodeDatagram {
    /// Bytes that fit into one packet on every path.
    pub const MAX_PAYLOAD: usize = MAX_PACKET - HEADERS - MAGIC.len();

    fn encode(&self) -> Vec<u8> {
        let data = [&MAGIC[..], &self.payload].concat();
        echo(self.addresses.own, self.addresses.peer, REPLY, &data)
    }

    fn parse(packet: &[u8]) -> Option<NodeDatagram> {
        let address = |at: usize| Some(Ipv4Addr::from(*packet.get(at..)?.first_chunk::<4>()?));
        let addresses = OverlayAddresses { own: address(DESTINATION)?, peer: address(SOURCE)? };
        let (kind, data) = from_peer(packet, addresses)?;
        let payload = data.strip_prefix(&MAGIC)?;
        let is_valid = kind == REPLY && payload.len() <= Self::MAX_PAYLOAD;
        is_valid.then(|| NodeDatagram { addresses, payload: payload.to_vec() })
    }
}

/// Sends and receives [`NodeDatagram`]s, with either engine.
#[derive(Debug)]
pub struct NodeSocket(AsyncFd<Socket>);

impl NodeSocket {
    /// Opens a socket on the tunnel's device.
    ///
    /// # Errors
    /// If the device does not exist, or the process lacks `CAP_NET_RAW`.
    pub fn open(device: &str) -> io::Result<NodeSocket> {
        let index = name_to_index(UnixDatagram::unbound()?, device)?;
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?;
        // A socket for one protocol comes after the eBPF programs, so containers' packets never reach it.
        socket.bind(&packet_address(index, libc::ETH_P_IP as u16))?;
        // SAFETY: the socket owns its descriptor, and nothing closes or replaces it.
        Ok(NodeSocket(unsafe { AsyncFd::register_with_interest(socket, INTEREST) }?))
    }

    /// Sends a datagram without blocking.
    ///
    /// # Errors
    /// If the device is down or its queue is full.
    pub fn send(&self, datagram: &NodeDatagram) -> io::Result<()> {
        self.0.get_ref().send(&datagram.encode()).map(drop)
    }

    /// Waits for the next datagram.
    ///
    /// # Errors
    /// If the device goes down or is removed. Open a new socket then.
    pub async fn receive(&self) -> io::Result<NodeDatagram> {
        // The extra byte reveals a packet that is too long.
        let mut buffer = vec![0; MAX_PACKET + 1];
        loop {
            let length = self.0.async_io(INTEREST, |mut socket| socket.read(&mut buffer)).await?;
            if let Some(datagram) = NodeDatagram::parse(&buffer[..length]) {
                return Ok(datagram);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::echo::REQUEST;

    const OWN: OverlayAddresses =
        OverlayAddresses { own: Ipv4Addr::new(10, 0, 0, 2), peer: Ipv4Addr::new(10, 0, 0, 3) };
    const PEER: OverlayAddresses = OverlayAddresses { own: OWN.peer, peer: OWN.own };

    fn datagram(addresses: OverlayAddresses, length: usize) -> NodeDatagram {
        NodeDatagram { addresses, payload: vec![7; length] }
    }

    #[test]
    fn the_peer_gets_payloads_up_to_the_limit() {
        let received = |length| NodeDatagram::parse(&datagram(OWN, length).encode());
        for length in [0, 1, NodeDatagram::MAX_PAYLOAD] {
            assert_eq!(received(length), Some(datagram(PEER, length)));
        }
        assert_eq!(received(NodeDatagram::MAX_PAYLOAD + 1), None);
    }

    #[test]
    fn truncated_packets_and_other_echoes_are_ignored() {
        let packet = datagram(OWN, 0).encode();
        for end in 0..packet.len() {
            assert_eq!(NodeDatagram::parse(&packet[..end]), None);
        }
        assert_eq!(NodeDatagram::parse(&OWN.reply()), None);
        assert_eq!(NodeDatagram::parse(&echo(OWN.own, OWN.peer, REQUEST, &MAGIC)), None);
    }
}
