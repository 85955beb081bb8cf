//! Packets that the program answers itself: by a TCP reset, or by an ICMP error.
use super::{
    Packet, Refusal, Verdict,
    geneve::checksum,
    packet::{
        ACK, ETHERNET, FIN, ICMP, ICMP_V6, IPV4_HEADER, IPV6_HEADER, RST, SYN, TCP, TCP_HEADER,
        UDP, dropped,
    },
    run::{Run, label, put_ethernet},
};
use shoal_maps::{DropReason, Endpoint, is_masqueraded_by_address};

/// TTL of packets that a host sends itself.
const TTL: u8 = 64;
/// Every link carries IPv6 packets of this size (RFC 8200, 5).
const V6_MINIMUM: usize = 1_280;
/// Bytes quoted behind the IP header (RFC 792).
const QUOTED: usize = 8;

/// Why a container gets an ICMP error.
#[derive(Clone, Copy)]
pub(crate) enum Error {
    Dropped(DropReason),
    /// The packet's time to live is over.
    Expired,
}

impl Packet {
    /// Whether this is IPv4 without "don't fragment" (RFC 791, 3.1).
    pub(crate) fn may_be_fragmented(&self) -> bool {
        !self.v6 && self.bytes[self.base + 6] & 0x40 == 0
    }
}

impl Run<'_> {
    /// The MTU to report to a packet's sender, if the packet is larger than `limit` and may not be
    /// fragmented.
    pub(crate) fn exceeds(&self, packet: &Packet, limit: usize) -> Option<usize> {
        // The sender would not recognise a quoted packet that was translated.
        if packet.length <= limit || packet.translated {
            return None;
        }
        let limit = if packet.v6 { limit.max(V6_MINIMUM) } else { limit };
        (packet.length > limit && !packet.may_be_fragmented()).then_some(limit)
    }

    /// Answers a TCP segment by a reset (RFC 9293, 3.5.2), and counts it as dropped.
    pub(crate) fn reset(
        &mut self,
        packet: &mut Packet,
        reason: DropReason,
        why: &str,
    ) -> Result<Verdict, Refusal> {
        *packet = Packet::untagged(&packet.bytes)?;
        if reason == DropReason::NoBackend {
            self.hold_syn(packet)?;
        }
        let (flags, transport) = (packet.flags, packet.transport);
        if packet.protocol != TCP || packet.later || flags & RST != 0 {
            return dropped(reason, why);
        }
        let header = transport - packet.base;
        let [sequence, acknowledged] = packet.numbers();
        let options = usize::from(packet.bytes[transport + 12] >> 4) * 4;
        let data = (packet.length - header).wrapping_sub(options) as u32;
        let syn_fin = u32::from(flags & SYN != 0) + u32::from(flags & FIN != 0);
        let (numbers, reset) = match flags & ACK != 0 {
            true => ([acknowledged, 0], RST),
            false => ([0, sequence.wrapping_add(data).wrapping_add(syn_fin)], RST | ACK),
        };
        let mut tcp = [packet.destination_port, packet.source_port].as_flattened().to_vec();
        tcp.extend(numbers.map(u32::to_be_bytes).as_flattened());
        tcp.extend([5 << 4, reset, 0, 0, 0, 0, 0, 0]);
        let sum = checksum(&[pseudo_header(packet, TCP_HEADER, TCP), tcp.clone()].concat());
        tcp[16..18].copy_from_slice(&sum.to_be_bytes());
        packet.bytes.truncate(transport);
        packet.bytes.extend(tcp);
        packet.swap_addresses();
        packet.shorten(header + TCP_HEADER, TTL)?;
        self.memory.count_drop(reason);
        self.step(format!("dropped: {}: {why}: its sender gets a reset", label(reason)));
        Ok(self.return_to_sender(packet))
    }

    /// Answers a packet by an ICMP error with the MTU (RFC 1191, RFC 8201), and counts it as
    /// dropped.
    pub(crate) fn too_big(&mut self, packet: &mut Packet, mtu: usize) -> Result<Verdict, Refusal> {
        self.turn_into_too_big(packet, mtu)?;
        Ok(self.return_to_sender(packet))
    }

    /// The same for a published port's reply as it would leave the node. The error arrives on the
    /// uplink like a router's.
    pub(crate) fn reply_too_big(
        &mut self,
        packet: &mut Packet,
        mtu: usize,
    ) -> Result<Verdict, Refusal> {
        self.tail_called = true;
        self.turn_into_too_big(packet, mtu)?;
        Ok(Verdict::In(self.contents.config.uplink_ifindex))
    }

    fn turn_into_too_big(&mut self, packet: &mut Packet, mtu: usize) -> Result<(), Refusal> {
        *packet = Packet::untagged(&packet.bytes)?;
        let why = format!("it has {} bytes", packet.length);
        let has_flow =
            packet.ports || is_masqueraded_by_address(packet.protocol) || packet.is_icmp();
        if !has_flow || packet.later {
            return dropped(DropReason::TooBig, why);
        }
        let quoted = packet.bytes[packet.base..packet.transport + QUOTED].to_vec();
        let mut icmp = if packet.v6 { vec![2, 0, 0, 0] } else { vec![3, 4, 0, 0] };
        icmp.extend((mtu as u32).to_be_bytes());
        let length = icmp.len() + quoted.len();
        // The quoted IPv4 header contains its own checksum and adds nothing.
        let covered = if packet.v6 { 0 } else { packet.transport - packet.base };
        let pseudo = match packet.v6 {
            true => pseudo_header(packet, length, ICMP_V6),
            false => vec![],
        };
        let sum = checksum(&[&pseudo, &icmp, &quoted[covered..]].concat());
        icmp[2..4].copy_from_slice(&sum.to_be_bytes());
        let ip = error_header(packet, length, true);
        packet.bytes.truncate(ETHERNET);
        packet.bytes.extend([ip, icmp, quoted].concat());
        self.memory.count_drop(DropReason::TooBig);
        let label = label(DropReason::TooBig);
        self.step(format!("dropped: {label}: {why}: its sender gets an ICMP error with MTU {mtu}"));
        Ok(())
    }

    /// Reports to a container that its packet cannot be delivered (RFC 792; RFC 4443, 3.1), and
    /// counts it as dropped.
    pub(crate) fn unreachable(
        &mut self,
        packet: &mut Packet,
        sender: &Endpoint,
        error: Error,
        why: String,
    ) -> Result<Verdict, Refusal> {
        let reason = match error {
            Error::Dropped(reason) => reason,
            Error::Expired => DropReason::Unroutable,
        };
        let header = if packet.v6 { IPV6_HEADER } else { IPV4_HEADER };
        if !packet.v6 && packet.transport != packet.base + header {
            return dropped(reason, why);
        }
        // "Prohibited"; "no route", with codes that Linux reports to UDP sockets, too.
        let kind = match (error, packet.v6) {
            (Error::Expired, false) => [11, 0],
            (Error::Expired, true) => [3, 0],
            (Error::Dropped(DropReason::Internal | DropReason::NotAllowed), false) => [3, 13],
            (Error::Dropped(DropReason::Internal | DropReason::NotAllowed), true) => [1, 1],
            (_, false) => [3, if packet.protocol == UDP { 6 } else { 0 }],
            (_, true) => [1, if packet.protocol == UDP { 6 } else { 0 }],
        };
        let mut quoted = packet.bytes[packet.base..].to_vec();
        quoted.resize(header + QUOTED, 0);
        let mut icmp = [&kind[..], &[0; 6], &quoted].concat();
        let length = icmp.len();
        let pseudo = match packet.v6 {
            true => pseudo_header(packet, length, ICMP_V6),
            false => vec![],
        };
        let sum = checksum(&[&pseudo[..], &icmp].concat());
        icmp[2..4].copy_from_slice(&sum.to_be_bytes());
        let ip = error_header(packet, length, false);
        packet.bytes.truncate(ETHERNET);
        packet.bytes.extend([ip, icmp].concat());
        put_ethernet(packet, sender.mac, sender.host_mac);
        self.memory.count_drop(reason);
        self.step(format!("dropped: {}: {why}: its sender gets an ICMP error", label(reason)));
        Ok(Verdict::Back(sender.ifindex))
    }

    /// Sends the packet back to its sender, out of the interface it came by.
    fn return_to_sender(&self, packet: &mut Packet) -> Verdict {
        if packet.source == packet.destination {
            // A container or process of this node has connected to the node's own address.
            put_ethernet(packet, [0; 6], [0; 6]);
            return Verdict::In(self.ifindex);
        }
        packet.bytes[..12].rotate_left(6);
        Verdict::Back(self.ifindex)
    }
}

/// The IP header of an ICMP error with `length` bytes behind it. Its source is the destination of
/// the packet that the error is about.
fn error_header(packet: &Packet, length: usize, dont_fragment: bool) -> Vec<u8> {
    let (source, destination) = (packet.destination.0, packet.source.0);
    let mut ip = vec![];
    if packet.v6 {
        ip.extend([0x60, 0, 0, 0]);
        ip.extend((length as u16).to_be_bytes());
        ip.extend([ICMP_V6, TTL]);
        ip.extend([source, destination].as_flattened());
        return ip;
    }
    ip.extend([0x45, 0]);
    ip.extend(((length + IPV4_HEADER) as u16).to_be_bytes());
    ip.extend([0, 0, if dont_fragment { 0x40 } else { 0 }, 0, TTL, ICMP, 0, 0]);
    ip.extend([&source[12..], &destination[12..]].concat());
    let sum = checksum(&ip);
    ip[10..12].copy_from_slice(&sum.to_be_bytes());
    ip
}

/// RFC 9293, 3.1; RFC 8200, 8.1. The order of the addresses does not change the sum.
fn pseudo_header(packet: &Packet, length: usize, protocol: u8) -> Vec<u8> {
    let skip = if packet.v6 { 0 } else { 12 };
    let mut bytes = [&packet.source.0[skip..], &packet.destination.0[skip..]].concat();
    bytes.extend((length as u16).to_be_bytes());
    bytes.extend([0, protocol]);
    bytes
}
