//! Packets as the programs read and change them.
//!
//! Checksums are updated by the difference of a changed field (RFC 1624), never computed from the
//! whole packet. So a packet with a wrong checksum keeps a wrong one.
use shoal_maps::{Address, DropReason, FlowKey, is_masqueraded_by_address};
use std::net::{IpAddr, SocketAddr};

/// Length of an Ethernet header without tags (IEEE 802.3).
pub(crate) const ETHERNET: usize = 14;
/// EtherTypes (IEEE 802).
pub(crate) const ETHERTYPE_V4: [u8; 2] = [0x08, 0x00];
pub(crate) const ETHERTYPE_V6: [u8; 2] = [0x86, 0xdd];
/// IP protocol numbers (IANA).
pub(crate) const ICMP: u8 = 1;
pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;
pub(crate) const ICMP_V6: u8 = 58;
/// Extension headers of IPv6 before the transport header (RFC 8200, 4), and the maximum number
/// parsed.
const HOP_BY_HOP: u8 = 0;
const ROUTING: u8 = 43;
const FRAGMENT: u8 = 44;
const DESTINATION: u8 = 60;
const MAX_EXTENSIONS: usize = 6;
/// Headers without options: RFC 791, RFC 8200, RFC 9293, RFC 768.
pub(crate) const IPV4_HEADER: usize = 20;
pub(crate) const IPV6_HEADER: usize = 40;
pub(crate) const TCP_HEADER: usize = 20;
pub(crate) const UDP_HEADER: usize = 8;
/// Flags of TCP (RFC 9293, 3.1).
pub(crate) const FIN: u8 = 0x01;
pub(crate) const SYN: u8 = 0x02;
pub(crate) const RST: u8 = 0x04;
pub(crate) const ACK: u8 = 0x10;
const URG: u8 = 0x20;

/// Why a packet is not forwarded, in words.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The packet is not for Shoal. It passes to the host's own stack.
    Pass(String),
    /// Dropped and counted.
    Drop(DropReason, String),
}

/// Refuses a packet with a reason.
pub(crate) fn dropped<T>(reason: DropReason, why: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::Drop(reason, why.into()))
}

/// A segment that opens a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Syn {
    /// SYN.
    Request,
    /// SYN and ACK.
    Answer,
}

/// An end of a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    Source,
    Destination,
}

/// An IP packet: the fields for look-ups, and the offsets in its frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Packet {
    /// The frame.
    pub(crate) bytes: Vec<u8>,
    /// Offset of the IP header.
    pub(crate) base: usize,
    /// Offset of the transport header.
    pub(crate) transport: usize,
    /// Bytes from the IP header on, by that header.
    pub(crate) length: usize,
    pub(crate) source: Address,
    pub(crate) destination: Address,
    /// Network order; zero unless TCP or UDP.
    pub(crate) source_port: [u8; 2],
    pub(crate) destination_port: [u8; 2],
    pub(crate) protocol: u8,
    pub(crate) v6: bool,
    /// TCP's flags; zero for other protocols.
    pub(crate) flags: u8,
    /// Whether the ports are known.
    pub(crate) ports: bool,
    /// Whether this is a fragment, including the first one.
    pub(crate) fragment: bool,
    /// Whether this is a fragment other than the first, which has no transport header.
    pub(crate) later: bool,
    /// Identification of a fragment.
    pub(crate) id: [u8; 4],
    /// Whether a program has changed its address.
    pub(crate) translated: bool,
}

impl Packet {
    /// Parses a frame with an Ethernet header; `vlan`: the kernel has removed a tag.
    ///
    /// # Errors
    /// When it is not IP, or contradicts itself.
    pub fn ethernet(bytes: &[u8], vlan: bool) -> Result<Packet, Refusal> {
        if vlan {
            return dropped(DropReason::NotIp, "it has a VLAN tag");
        }
        Packet::untagged(bytes)
    }

    /// Parses a frame with an Ethernet header, with or without a VLAN tag.
    pub(crate) fn untagged(bytes: &[u8]) -> Result<Packet, Refusal> {
        let ethertype: [u8; 2] = load(bytes, ETHERNET - 2)?;
        if ethertype != ETHERTYPE_V4 && ethertype != ETHERTYPE_V6 {
            let [a, b] = ethertype;
            return dropped(DropReason::NotIp, format!("EtherType {a:02x}{b:02x} is not IP"));
        }
        let packet = Packet::ip(bytes, ETHERNET)?;
        if packet.ethertype() != ethertype {
            return dropped(
                DropReason::Malformed,
                "its EtherType indicates a different IP version",
            );
        }
        Ok(packet)
    }

    /// Parses a frame at the offset of its IP header.
    ///
    /// # Errors
    /// When it is not IP, or contradicts itself.
    pub fn ip(bytes: &[u8], base: usize) -> Result<Packet, Refusal> {
        // The packet must have at least two bytes, as in the programs.
        let [start, _] = load(bytes, base)?;
        let mut packet = match start >> 4 {
            4 => Packet::v4(bytes, base)?,
            6 => Packet::v6(bytes, base)?,
            other => {
                return dropped(DropReason::NotIp, format!("IP version {other} is unknown"));
            }
        };
        if base + packet.length > bytes.len() {
            return dropped(
                DropReason::Malformed,
                "it is shorter than the length in its IP header",
            );
        }
        let header = match packet.protocol {
            _ if packet.later => return Ok(packet),
            TCP => TCP_HEADER,
            UDP => UDP_HEADER,
            _ => return Ok(packet),
        };
        if packet.transport + header > base + packet.length {
            return dropped(
                DropReason::Malformed,
                "the packet is truncated in its transport header",
            );
        }
        packet.source_port = load(bytes, packet.transport)?;
        packet.destination_port = load(bytes, packet.transport + 2)?;
        packet.ports = true;
        if packet.protocol == TCP {
            [packet.flags] = load(bytes, packet.transport + 13)?;
        }
        Ok(packet)
    }

    /// The packet that an ICMP error is about, with the addresses and ports it had where the error
    /// was made. The identifier of a quoted ICMP echo is the source port. `None` when this is no
    /// error, quotes too little, or is not for the quoted packet's sender.
    pub(crate) fn quoted(&self) -> Result<Option<Packet>, Refusal> {
        if self.fragment || !self.is_icmp() {
            return Ok(None);
        }
        let [kind, _] = self.load(self.transport)?;
        // RFC 792; RFC 4443, 2.1.
        let error = if self.v6 { kind <= 127 } else { matches!(kind, 3 | 11 | 12) };
        if !error {
            return Ok(None);
        }
        let base = self.transport + 8;
        let [start, _] = self.load(base)?;
        let mut quoted = match start >> 4 {
            4 => Packet::v4(&self.bytes, base)?,
            6 => Packet::v6(&self.bytes, base)?,
            _ => return Ok(None),
        };
        match quoted.protocol {
            _ if quoted.later => return Ok(None),
            TCP | UDP => {
                let ports: [u8; 4] = self.load(quoted.transport)?;
                let [a, b, c, d] = ports;
                (quoted.source_port, quoted.destination_port) = ([a, b], [c, d]);
            }
            ICMP | ICMP_V6 => quoted.source_port = self.load(quoted.transport + 4)?,
            other if is_masqueraded_by_address(other) => {}
            _ => return Ok(None),
        }
        let ours = quoted.v6 == self.v6 && quoted.source == self.destination;
        Ok(ours.then_some(quoted))
    }

    fn v4(bytes: &[u8], base: usize) -> Result<Packet, Refusal> {
        let ip: [u8; IPV4_HEADER] = load(bytes, base)?;
        let header = usize::from(ip[0] & 0x0f) * 4;
        let length = usize::from(u16::from_be_bytes([ip[2], ip[3]]));
        if header < IPV4_HEADER || length < header {
            return dropped(
                DropReason::Malformed,
                "the lengths in its IPv4 header contradict each other",
            );
        }
        Ok(Packet {
            bytes: bytes.to_vec(),
            base,
            transport: base + header,
            length,
            source: Address::v4([ip[12], ip[13], ip[14], ip[15]]),
            destination: Address::v4([ip[16], ip[17], ip[18], ip[19]]),
            source_port: [0; 2],
            destination_port: [0; 2],
            protocol: ip[9],
            v6: false,
            flags: 0,
            ports: false,
            // "More fragments", or an offset (RFC 791, 3.1).
            fragment: u16::from_be_bytes([ip[6], ip[7]]) & 0x3fff != 0,
            later: u16::from_be_bytes([ip[6], ip[7]]) & 0x1fff != 0,
            id: [ip[4], ip[5], 0, 0],
            translated: false,
        })
    }

    fn v6(bytes: &[u8], base: usize) -> Result<Packet, Refusal> {
        let ip: [u8; IPV6_HEADER] = load(bytes, base)?;
        let (source, destination) = (Address(load(&ip, 8)?), Address(load(&ip, 24)?));
        if source.is_v4() || destination.is_v4() {
            return dropped(DropReason::Malformed, "its IPv6 header has an IPv4 address");
        }
        let mut packet = Packet {
            bytes: bytes.to_vec(),
            base,
            transport: base + IPV6_HEADER,
            length: IPV6_HEADER + usize::from(u16::from_be_bytes([ip[4], ip[5]])),
            source,
            destination,
            source_port: [0; 2],
            destination_port: [0; 2],
            protocol: ip[6],
            v6: true,
            flags: 0,
            ports: false,
            fragment: false,
            later: false,
            id: [0; 4],
            translated: false,
        };
        packet.skip_extensions()?;
        Ok(packet)
    }

    fn skip_extensions(&mut self) -> Result<(), Refusal> {
        for _ in 0..MAX_EXTENSIONS {
            let header: [u8; 8] = match self.protocol {
                HOP_BY_HOP | ROUTING | FRAGMENT | DESTINATION => self.load(self.transport)?,
                _ => break,
            };
            if self.protocol == FRAGMENT {
                // RFC 8200, 4.5: the upper 13 bits are the offset, the lowest is "more fragments".
                // With both zero the packet is complete and does not count as a fragment.
                let offset = u16::from_be_bytes([header[2], header[3]]);
                self.fragment = offset & 0xfff9 != 0;
                self.later = offset & 0xfff8 != 0;
                self.id = [header[4], header[5], header[6], header[7]];
                self.transport += 8;
            } else {
                self.transport += (usize::from(header[1]) + 1) * 8;
            }
            self.protocol = header[0];
            if self.later {
                break;
            }
        }
        Ok(())
    }

    pub(crate) fn ethertype(&self) -> [u8; 2] {
        if self.v6 { ETHERTYPE_V6 } else { ETHERTYPE_V4 }
    }

    pub(crate) fn is_icmp(&self) -> bool {
        self.protocol == if self.v6 { ICMP_V6 } else { ICMP }
    }

    /// Source and destination; the ports are 0 unless it is TCP or UDP.
    pub fn ends(&self) -> [SocketAddr; 2] {
        [(self.source, self.source_port), (self.destination, self.destination_port)]
            .map(|(address, port)| (IpAddr::from(address), u16::from_be_bytes(port)).into())
    }

    /// Whether this is a client's first segment.
    pub(crate) fn opens(&self) -> bool {
        self.syn() == Some(Syn::Request)
    }

    /// Whether this is TCP opening a connection.
    pub fn syn(&self) -> Option<Syn> {
        match (self.flags & SYN != 0, self.flags & ACK != 0) {
            (false, _) => None,
            (true, false) => Some(Syn::Request),
            (true, true) => Some(Syn::Answer),
        }
    }

    /// Whether this accepts a connection, and its urgent pointer is unused.
    pub(crate) fn accepts(&self) -> bool {
        self.flags & (SYN | ACK | URG) == SYN | ACK
    }

    /// Sequence and acknowledgement number of TCP.
    pub(crate) fn numbers(&self) -> [u32; 2] {
        [4, 8].map(|at| u32::from_be_bytes(self.load(self.transport + at).unwrap_or_default()))
    }

    /// Whether the packet accepts or refuses a SYN, and the number it acknowledges. Only a reset
    /// that answers a SYN has sequence number zero and an acknowledgement (RFC 9293, 3.5.2, group
    /// 1).
    pub(crate) fn answers_syn(&self) -> Option<(bool, u32)> {
        let flags = self.flags & (SYN | RST | ACK);
        if flags != SYN | ACK && flags != RST | ACK {
            return None;
        }
        let [sequence, acknowledged] = self.numbers();
        let accepts = flags == SYN | ACK;
        (accepts || sequence == 0).then_some((accepts, acknowledged))
    }

    /// Whether ICMP is an echo request with its whole header.
    pub(crate) fn is_echo_request(&self) -> Result<bool, Refusal> {
        let [kind, code, ..]: [u8; 8] = self.load(self.transport)?;
        Ok([kind, code] == if self.v6 { [128, 0] } else { [8, 0] })
    }

    /// The key of the packet's flow.
    pub(crate) fn key(&self) -> FlowKey {
        FlowKey {
            source: self.source,
            destination: self.destination,
            source_port: self.source_port,
            destination_port: self.destination_port,
            protocol: self.protocol,
            pad: [0; 3],
        }
    }

    /// The key of the flow of its answers.
    pub(crate) fn answering(&self) -> FlowKey {
        FlowKey {
            source: self.destination,
            destination: self.source,
            source_port: self.destination_port,
            destination_port: self.source_port,
            ..self.key()
        }
    }

    pub(crate) fn load<const N: usize>(&self, offset: usize) -> Result<[u8; N], Refusal> {
        load(&self.bytes, offset)
    }

    /// Writes bytes and updates no checksum. If one covers the bytes, the caller updates it.
    pub(crate) fn store(&mut self, offset: usize, new: &[u8]) {
        self.bytes[offset..offset + new.len()].copy_from_slice(new);
    }

    /// Writes a new address.
    ///
    /// # Errors
    /// When it is of the other family.
    pub(crate) fn set_address(&mut self, end: End, new: Address) -> Result<(), Refusal> {
        if new.is_v4() == self.v6 {
            return dropped(DropReason::Helper, "the table gives an address of the other family");
        }
        let (old, at) = match (end, self.v6) {
            (End::Source, false) => (self.source, 12),
            (End::Destination, false) => (self.destination, 16),
            (End::Source, true) => (self.source, 8),
            (End::Destination, true) => (self.destination, 24),
        };
        // The same words are in the transport's pseudo header.
        let skip = if self.v6 { 0 } else { 12 };
        if let Some(checksum) = self.checksum() {
            self.adjust(checksum, &old.0[skip..], &new.0[skip..])?;
        }
        if !self.v6 {
            self.adjust(self.base + 10, &old.0[skip..], &new.0[skip..])?;
        }
        self.translated = true;
        self.store(self.base + at, &new.0[skip..]);
        match end {
            End::Source => self.source = new,
            End::Destination => self.destination = new,
        }
        Ok(())
    }

    /// Writes a new port. The packet must have ports; only the first fragment contains them.
    pub(crate) fn set_port(&mut self, end: End, new: [u8; 2]) -> Result<(), Refusal> {
        let (old, at) = match end {
            End::Source => (self.source_port, 0),
            End::Destination => (self.destination_port, 2),
        };
        if old == new {
            return Ok(());
        }
        if !self.later {
            if let Some(checksum) = self.checksum() {
                self.adjust(checksum, &old, &new)?;
            }
            self.store(self.transport + at, &new);
        }
        match end {
            End::Source => self.source_port = new,
            End::Destination => self.destination_port = new,
        }
        Ok(())
    }

    /// Writes a new acknowledgement number. The packet must be TCP.
    pub(crate) fn set_acknowledgement(&mut self, new: u32) -> Result<(), Refusal> {
        let old = self.numbers()[1].to_be_bytes();
        self.adjust(self.transport + 16, &old, &new.to_be_bytes())?;
        self.store(self.transport + 8, &new.to_be_bytes());
        Ok(())
    }

    /// Swaps source and destination, which changes no checksum.
    pub(crate) fn swap_addresses(&mut self) {
        let (at, length) = if self.v6 { (8, 16) } else { (12, 4) };
        let at = self.base + at;
        self.bytes[at..at + 2 * length].rotate_left(length);
    }

    /// Writes the packet's new length, protocol TCP and TTL into its IP header.
    pub(crate) fn shorten(&mut self, length: usize, ttl: u8) -> Result<(), Refusal> {
        if self.v6 {
            self.store(self.base + 4, &((length - IPV6_HEADER) as u16).to_be_bytes());
            self.store(self.base + 7, &[ttl]);
            return Ok(());
        }
        for (at, new) in [(2, (length as u16).to_be_bytes()), (8, [ttl, TCP])] {
            let old: [u8; 2] = self.load(self.base + at)?;
            self.adjust(self.base + 10, &old, &new)?;
            self.store(self.base + at, &new);
        }
        Ok(())
    }

    /// Offset of the transport checksum, where that covers the addresses.
    pub(crate) fn checksum(&self) -> Option<usize> {
        match self.protocol {
            _ if self.later => None,
            TCP => Some(self.transport + 16),
            UDP => Some(self.transport + 6),
            // ICMP's for IPv4 has no pseudo header.
            ICMP_V6 => Some(self.transport + 2),
            _ => None,
        }
    }

    /// Updates the checksum at `at` for a change of words that it covers (RFC 1624, equation 3).
    ///
    /// # Errors
    /// When the packet ends before it.
    pub(crate) fn adjust(&mut self, at: usize, old: &[u8], new: &[u8]) -> Result<(), Refusal> {
        let Ok(checksum) = self.load(at) else {
            return dropped(DropReason::Helper, "the packet is truncated before its checksum");
        };
        let checksum = u16::from_be_bytes(checksum);
        let of_udp = self.protocol == UDP && Some(at) == self.checksum();
        if of_udp && checksum == 0 {
            // RFC 768: there is none, which must stay so.
            return Ok(());
        }
        // One's complement has two zeros. As in the kernel, the sum uses 0xffff, never 0.
        let mut sum = 0xffff + u32::from(!checksum);
        for (old, new) in old.chunks(2).zip(new.chunks(2)) {
            sum += u32::from(!u16::from_be_bytes([old[0], old[1]]));
            sum += u32::from(u16::from_be_bytes([new[0], new[1]]));
        }
        while sum > 0xffff {
            sum = (sum & 0xffff) + (sum >> 16);
        }
        let new = match !(sum as u16) {
            // RFC 768: one that becomes zero is sent as all ones.
            0 if of_udp => 0xffff,
            new => new,
        };
        self.store(at, &new.to_be_bytes());
        Ok(())
    }
}

/// Reads at an offset from the start of the frame.
fn load<const N: usize>(bytes: &[u8], offset: usize) -> Result<[u8; N], Refusal> {
    match bytes.get(offset..offset + N).and_then(|found| found.try_into().ok()) {
        Some(found) => Ok(found),
        None => dropped(DropReason::Malformed, "the packet is truncated in a header"),
    }
}
