//! Asks a link who has an address, and tells it who has one: ARP by RFC 5227, and neighbour discovery
//! by RFC 4861. Everything here blocks.
#![expect(unsafe_code, reason = "no safe function makes the address of a packet socket")]

use crate::{
    Lan,
    announce::{HOP_LIMIT, advertise},
};
use socket2::{Domain, Protocol, SockAddr, SockAddrStorage, Socket, Type};
use std::{
    io::{self, ErrorKind, Read},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6},
    time::{Duration, Instant},
};

/// How long a neighbour may take to answer.
const PATIENCE: Duration = Duration::from_millis(200);
/// An ARP request for IPv4 on Ethernet, up to its addresses (RFC 826).
const ARP_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
/// A neighbour solicitation up to its target, and the start of its option with the MAC address.
const SOLICITATION: [u8; 8] = [135, 0, 0, 0, 0, 0, 0, 0];
const SOURCE_MAC: [u8; 2] = [1, 1];
/// The group of all addresses that end with the same 24 bits (RFC 4291, 2.7.1).
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

impl Lan {
    /// The interface of another host that answers for the address.
    ///
    /// # Errors
    /// When the question cannot be sent.
    pub fn probe(&self, address: IpAddr) -> io::Result<Option<[u8; 6]>> {
        let mut socket = match address {
            IpAddr::V4(address) => self.ask_by_arp(Ipv4Addr::UNSPECIFIED, address)?,
            IpAddr::V6(address) => self.solicit(address)?,
        };
        let (began, mut buffer) = (Instant::now(), [0; 256]);
        // A timeout of less than a microsecond would mean none.
        while let Some(left) = PATIENCE.checked_sub(began.elapsed()).filter(|it| it.as_millis() > 0)
        {
            socket.set_read_timeout(Some(left))?;
            let length = match socket.read(&mut buffer) {
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => 0,
                read => read?,
            };
            if let Some(mac) =
                claimant(&buffer[..length], address).filter(|it| !self.own.contains(it))
            {
                return Ok(Some(mac));
            }
        }
        Ok(None)
    }

    /// Tells the neighbours that the address is at this interface.
    ///
    /// # Errors
    /// When that cannot be sent.
    pub fn announce(&self, address: IpAddr) -> io::Result<()> {
        match address {
            IpAddr::V4(address) => self.ask_by_arp(address, address).map(drop),
            IpAddr::V6(address) => advertise(self.index, address, self.mac),
        }
    }

    fn ask_by_arp(&self, sender: Ipv4Addr, target: Ipv4Addr) -> io::Result<Socket> {
        let (socket, everyone) =
            (Socket::new(Domain::PACKET, Type::DGRAM, None)?, self.broadcast());
        socket.bind(&everyone)?;
        let request = [&ARP_REQUEST[..], &self.mac, &sender.octets(), &[0; 6], &target.octets()];
        socket.send_to(&request.concat(), &everyone).map(|_| socket)
    }

    fn solicit(&self, target: Ipv6Addr) -> io::Result<Socket> {
        let socket = Socket::new(Domain::IPV6, Type::from(libc::SOCK_RAW), Some(Protocol::ICMPV6))?;
        socket.set_multicast_hops_v6(HOP_LIMIT)?;
        socket.set_multicast_loop_v6(false)?;
        let group = SOLICITED_NODES | Ipv6Addr::from_bits(target.to_bits() & 0xff_ffff);
        let message = [&SOLICITATION[..], &target.octets(), &SOURCE_MAC, &self.mac].concat();
        socket.bind_device_by_index_v6(self.index.try_into().ok())?;
        socket.send_to(&message, &SocketAddrV6::new(group, 0, 0, self.index).into()).map(|_| socket)
    }

    fn broadcast(&self) -> SockAddr {
        let mut storage = SockAddrStorage::zeroed();
        // SAFETY: `sockaddr_ll` is one of this platform's socket addresses, and valid when zeroed.
        let link = unsafe { storage.view_as::<libc::sockaddr_ll>() };
        link.sll_family = libc::AF_PACKET as u16;
        link.sll_protocol = (libc::ETH_P_ARP as u16).to_be();
        (link.sll_ifindex, link.sll_halen, link.sll_addr) = (self.index as i32, 6, [0xff; 8]);
        // SAFETY: Family and length are those of what the storage holds.
        unsafe { SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as libc::socklen_t) }
    }
}

/// The interface for which an ARP packet or a neighbour advertisement claims the address.
fn claimant(packet: &[u8], address: IpAddr) -> Option<[u8; 6]> {
    let mac = match address {
        IpAddr::V4(address) => (packet.get(14..18)? == address.octets()).then(|| &packet[8..14])?,
        IpAddr::V6(address) => {
            let is_meant = packet.get(8..24)? == address.octets() && packet[0] == 136;
            packet[24..]
                .chunks(8)
                .find_map(|option| option.strip_prefix(&[2, 1]))
                .filter(|_| is_meant)?
        }
    };
    mac.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_packet_about_the_address_names_an_interface() {
        let (four, six) = (Ipv4Addr::new(192, 0, 2, 9), Ipv6Addr::from_bits(9));
        let arp = [&ARP_REQUEST[..], &[7; 6], &four.octets()].concat();
        let advertisement = [&[136; 8][..], &six.octets(), &[2, 1], &[7; 6]].concat();
        for (mut packet, address) in [(arp, IpAddr::from(four)), (advertisement, six.into())] {
            assert_eq!(claimant(&packet, address), Some([7; 6]));
            assert!((0..packet.len()).all(|end| claimant(&packet[..end], address).is_none()));
            packet[17] ^= 1;
            assert_eq!(claimant(&packet, address), None);
        }
    }
}
