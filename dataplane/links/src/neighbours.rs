//! Asks a link who has an address, and tells it who has one: ARP by RFC 5227, and neighbour discovery
//! by RFC 4861. Everything here blocks.

use crate::{
    Lan,
    announce::{HOP_LIMIT, advertise},
    packet_address,
};
use socket2::{Domain, Protocol, SockAddr, SockFilter, Socket, Type};
use std::{
    io::{self, ErrorKind, Read},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6},
    time::{Duration, Instant},
};

/// Most packets that one [`AddressWatch::drain`] reads. The rest waits for the next call.
const MAX_PACKETS: usize = 1_024;
/// How long a probe waits for a response. A later one is left for [`AddressWatch::drain`].
const PATIENCE: Duration = Duration::from_millis(200);
/// An ARP request for IPv4 on Ethernet, up to its addresses (RFC 826).
const ARP_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
/// A neighbour solicitation up to its target, and the start of its option with the MAC address.
const SOLICITATION: [u8; 8] = [135, 0, 0, 0, 0, 0, 0, 0];
const SOURCE_MAC: [u8; 2] = [1, 1];
/// The group of all addresses that end with the same 24 bits (RFC 4291, 2.7.1).
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

/// A packet from another host about an address, with the sender's MAC address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Heard {
    /// The sender has the address.
    Claim([u8; 6]),
    /// The sender asks who has it.
    Query([u8; 6]),
}

/// A socket that collects what other hosts on a link send about one address.
#[derive(Debug)]
pub struct AddressWatch {
    lan: Lan,
    address: IpAddr,
    socket: Socket,
}

impl AddressWatch {
    /// Continues with the link's current state, on a new socket if it is a different link.
    ///
    /// # Errors
    /// As [`Lan::watch`].
    pub fn follow(self, lan: Lan) -> io::Result<AddressWatch> {
        if lan.index == self.lan.index {
            Ok(AddressWatch { lan, ..self })
        } else {
            lan.watch(self.address)
        }
    }

    /// Returns what has arrived since the last read, without waiting.
    ///
    /// # Errors
    /// When the socket fails.
    pub fn drain(&mut self) -> io::Result<Vec<Heard>> {
        self.socket.set_nonblocking(true)?;
        let mut heard = Vec::new();
        for _ in 0..MAX_PACKETS {
            match self.receive() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                received => heard.extend(received?),
            }
        }
        self.socket.set_nonblocking(false)?;
        Ok(heard)
    }

    /// Sends a probe, and returns the first other host that claims the address within 200 ms.
    ///
    /// # Errors
    /// When the socket fails.
    pub fn probe(&mut self) -> io::Result<Option<[u8; 6]>> {
        self.ask(Ipv4Addr::UNSPECIFIED)?;
        let began = Instant::now();
        // A timeout of less than a microsecond would mean none.
        while let Some(left) = PATIENCE.checked_sub(began.elapsed()).filter(|it| it.as_millis() > 0)
        {
            self.socket.set_read_timeout(Some(left))?;
            match self.receive() {
                Ok(Some(Heard::Claim(mac))) => return Ok(Some(mac)),
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }

    /// Asks for the address as any client would, and leaves the responses for [`Self::drain`].
    ///
    /// # Errors
    /// When the request cannot be sent.
    pub fn look_up(&self) -> io::Result<()> {
        match self.lan.source {
            IpAddr::V4(source) => self.ask(source),
            IpAddr::V6(_) => self.ask(Ipv4Addr::UNSPECIFIED),
        }
    }

    fn ask(&self, arp_sender: Ipv4Addr) -> io::Result<()> {
        match self.address {
            IpAddr::V4(target) => self.lan.ask_by_arp(&self.socket, arp_sender, target),
            IpAddr::V6(target) => self.lan.solicit(&self.socket, target),
        }
    }

    fn receive(&mut self) -> io::Result<Option<Heard>> {
        let mut buffer = [0; 256];
        let length = match self.socket.read(&mut buffer) {
            // A packet socket reports once that its link was down, and works again when it is up.
            Err(e) if matches!(e.kind(), ErrorKind::Interrupted | ErrorKind::NetworkDown) => 0,
            read => read?,
        };
        let packet = &buffer[..length];
        let claim = claimant(packet, self.address).map(Heard::Claim);
        let heard = claim.or_else(|| inquirer(packet, self.address).map(Heard::Query));
        Ok(heard.filter(|(Heard::Claim(mac) | Heard::Query(mac))| !self.lan.own.contains(mac)))
    }
}

impl Lan {
    /// Starts listening for packets about an address.
    ///
    /// # Errors
    /// When the socket cannot be opened.
    pub fn watch(self, address: IpAddr) -> io::Result<AddressWatch> {
        let socket = if address.is_ipv4() {
            let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
            socket.bind(&self.broadcast())?;
            socket
        } else {
            let socket =
                Socket::new(Domain::IPV6, Type::from(libc::SOCK_RAW), Some(Protocol::ICMPV6))?;
            socket.set_multicast_hops_v6(HOP_LIMIT)?;
            socket.set_multicast_loop_v6(false)?;
            socket.bind_device_by_index_v6(self.index.try_into().ok())?;
            socket
        };
        socket.attach_filter(&filter(address))?;
        Ok(AddressWatch { lan: self, address, socket })
    }

    /// Tells the neighbours that the address is at this interface.
    ///
    /// # Errors
    /// When that cannot be sent.
    pub fn announce(&self, address: IpAddr) -> io::Result<()> {
        match address {
            IpAddr::V4(address) => {
                let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
                self.ask_by_arp(&socket, address, address)
            }
            IpAddr::V6(address) => advertise(self.index, address, self.mac),
        }
    }

    fn ask_by_arp(&self, socket: &Socket, sender: Ipv4Addr, target: Ipv4Addr) -> io::Result<()> {
        let request = [&ARP_REQUEST[..], &self.mac, &sender.octets(), &[0; 6], &target.octets()];
        socket.send_to(&request.concat(), &self.broadcast()).map(drop)
    }

    fn solicit(&self, socket: &Socket, target: Ipv6Addr) -> io::Result<()> {
        let group = SOLICITED_NODES | Ipv6Addr::from_bits(target.to_bits() & 0xff_ffff);
        let message = [&SOLICITATION[..], &target.octets(), &SOURCE_MAC, &self.mac].concat();
        socket.send_to(&message, &SocketAddrV6::new(group, 0, 0, self.index).into()).map(drop)
    }

    fn broadcast(&self) -> SockAddr {
        packet_address(self.index, libc::ETH_P_ARP as u16)
    }
}

/// Drops packets about other addresses, which would fill the socket's buffer on a busy link.
fn filter(address: IpAddr) -> Vec<SockFilter> {
    // `BPF_LD | BPF_W | BPF_ABS`, of which the first two are zero.
    const LOAD: u16 = libc::BPF_ABS as u16;
    const IF_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ) as u16;
    const RETURN: u16 = libc::BPF_RET as u16;
    let accept = |offset, word| {
        [
            SockFilter::new(LOAD, 0, 0, offset),
            SockFilter::new(IF_EQUAL, 0, 1, word),
            SockFilter::new(RETURN, 0, 0, u32::MAX),
        ]
    };
    let rules = match address {
        // ARP's sender and target.
        IpAddr::V4(address) => vec![accept(14, address.to_bits()), accept(24, address.to_bits())],
        // The last four bytes of the target.
        IpAddr::V6(address) => vec![accept(20, address.to_bits() as u32)],
    };
    rules.into_iter().flatten().chain([SockFilter::new(RETURN, 0, 0, 0)]).collect()
}

/// The interface that asks for the address in an ARP request or a neighbour solicitation.
fn inquirer(packet: &[u8], address: IpAddr) -> Option<[u8; 6]> {
    let mac = match address {
        IpAddr::V4(address) => {
            let is_meant =
                packet.get(24..28)? == address.octets() && packet.starts_with(&ARP_REQUEST);
            is_meant.then(|| &packet[8..14])?
        }
        IpAddr::V6(address) => {
            if packet.get(8..24)? != address.octets() || packet[0] != SOLICITATION[0] {
                return None;
            }
            packet[24..].chunks(8).find_map(|option| option.strip_prefix(&SOURCE_MAC))?
        }
    };
    mac.try_into().ok()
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
    fn only_a_whole_request_names_the_interface_that_asks() {
        let four = Ipv4Addr::new(192, 0, 2, 9);
        let six = Ipv6Addr::from_bits(9);
        let arp = [&ARP_REQUEST[..], &[7; 6], &[0; 10], &four.octets()].concat();
        let solicitation = [&SOLICITATION[..], &six.octets(), &SOURCE_MAC, &[7; 6]].concat();
        for (packet, address) in [(arp, IpAddr::from(four)), (solicitation, six.into())] {
            assert_eq!(inquirer(&packet, address), Some([7; 6]));
            assert_eq!(claimant(&packet, address), None);
            assert!((0..packet.len()).all(|end| inquirer(&packet[..end], address).is_none()));
        }
    }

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
