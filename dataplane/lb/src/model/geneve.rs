//! The routing mesh between nodes: Geneve (RFC 8926), and clamping of the MSS.
use super::{
    Packet, Refusal,
    balance::mix,
    names::port,
    packet::{
        ETHERNET, ETHERTYPE_V4, ETHERTYPE_V6, IPV4_HEADER, IPV6_HEADER, TCP_HEADER, UDP,
        UDP_HEADER, dropped,
    },
    run::Run,
};
use shoal_maps::{Address, DropReason, GENEVE_PORT, outer_source_port};

/// Geneve's header without options.
const GENEVE_HEADER: usize = 8;
/// Bytes of the outer headers.
pub(crate) const OVERHEAD: usize = IPV4_HEADER + UDP_HEADER + GENEVE_HEADER;
/// No MSS is clamped below this: RFC 9293, 3.7.1.
const SMALLEST: usize = 536;
/// Maximum number of TCP options searched.
const MAX_OPTIONS: usize = 16;

/// Whether this is UDP to the port of Geneve.
pub(crate) fn is_geneve(packet: &Packet) -> bool {
    packet.protocol == UDP && !packet.fragment && port(packet.destination_port) == GENEVE_PORT
}

/// Encapsulates a packet, which has an Ethernet header, from node to node.
pub(crate) fn encapsulate(packet: &mut Packet, from: Address, to: Address, vni: u32) {
    // A GSO packet may be longer than the fields can hold.
    let total = (packet.length + OVERHEAD).min(u16::MAX.into()) as u16;
    let inner = packet.ethertype();
    let mut outer = vec![0x45, 0];
    outer.extend(total.to_be_bytes());
    // No identification, "don't fragment", TTL 64, checksum to come.
    outer.extend([0, 0, 0x40, 0, 64, UDP, 0, 0]);
    outer.extend(&from.0[12..]);
    outer.extend(&to.0[12..]);
    let checksum = checksum(&outer);
    outer[10..12].copy_from_slice(&checksum.to_be_bytes());
    outer.extend(entropy(packet).to_be_bytes());
    outer.extend(GENEVE_PORT.to_be_bytes());
    outer.extend((total - IPV4_HEADER as u16).to_be_bytes());
    // RFC 8926, 3.3: no checksum over IPv4. Version, options, flags: none.
    outer.extend([0, 0, 0, 0]);
    outer.extend(inner);
    outer.extend((vni << 8).to_be_bytes());
    packet.bytes.splice(ETHERNET..ETHERNET, outer);
    packet.store(ETHERNET - 2, &ETHERTYPE_V4);
}

/// Removes the outer headers; `packet` is the inner one.
pub(crate) fn decapsulate(packet: &mut Packet) {
    let outer = packet.base - OVERHEAD..packet.base;
    packet.bytes.drain(outer);
    packet.base -= OVERHEAD;
    packet.transport -= OVERHEAD;
}

/// VNI and inner packet of one that [`is_geneve`].
pub(crate) fn inner(packet: &Packet) -> Result<(u32, Packet), Refusal> {
    Ok((vni(packet)?, Packet::ip(&packet.bytes, packet.base + OVERHEAD)?))
}

/// Checks the outer headers, and returns their VNI.
pub(crate) fn vni(packet: &Packet) -> Result<u32, Refusal> {
    if packet.v6 || packet.transport != packet.base + IPV4_HEADER {
        return dropped(DropReason::BadEncapsulation, "its outer header is not a node's");
    }
    let geneve: [u8; GENEVE_HEADER] = packet.load(packet.transport + UDP_HEADER)?;
    let inner = [geneve[2], geneve[3]];
    if geneve[0] != 0 || (inner != ETHERTYPE_V4 && inner != ETHERTYPE_V6) {
        return dropped(DropReason::BadEncapsulation, "its Geneve header is not a node's");
    }
    Ok(u32::from_be_bytes([0, geneve[4], geneve[5], geneve[6]]))
}

/// A source port of the dynamic range that differs between flows (RFC 8926, 3.3), but not between a
/// flow and its answers.
fn entropy(packet: &Packet) -> u16 {
    let ports = u64::from(port(packet.source_port)) + u64::from(port(packet.destination_port));
    outer_source_port(mix(ports) as u16)
}

/// RFC 1071.
pub(crate) fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks(2).map(|w| u16::from_be_bytes([w[0], *w.get(1).unwrap_or(&0)]));
    let mut sum: u32 = words.map(u32::from).sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

impl Run<'_> {
    /// Lowers the segment size in a SYN or SYN-ACK to what fits the tunnel.
    pub(crate) fn clamp(&mut self, packet: &mut Packet) -> Result<(), Refusal> {
        self.clamp_to(packet, self.inner_mtu(), "the tunnel")
    }

    /// The same for packets of `mtu` bytes. `link` names what has this MTU.
    pub(crate) fn clamp_to(
        &mut self,
        packet: &mut Packet,
        mtu: usize,
        link: &str,
    ) -> Result<(), Refusal> {
        let ip = if packet.v6 { IPV6_HEADER } else { IPV4_HEADER };
        let limit = mtu.saturating_sub(ip + TCP_HEADER).clamp(SMALLEST, u16::MAX.into()) as u16;
        let Some(option) = segment_size(packet) else { return Ok(()) };
        let offered = [packet.bytes[option + 2], packet.bytes[option + 3]];
        if u16::from_be_bytes(offered) <= limit {
            return Ok(());
        }
        let checksum = packet.transport + 16;
        let new = limit.to_be_bytes();
        // An option may start at an odd offset: then its bytes belong to two words.
        match (option - packet.transport) % 2 {
            0 => packet.adjust(checksum, &offered, &new)?,
            _ => {
                packet.adjust(checksum, &[0, offered[0], offered[1], 0], &[0, new[0], new[1], 0])?
            }
        }
        packet.store(option + 2, &new);
        self.step(format!("its segment size is lowered to {limit}, which fits {link}"));
        Ok(())
    }

    /// MTU of the tunnel for encapsulated packets, bytes.
    pub(crate) fn inner_mtu(&self) -> usize {
        (self.contents.config.overlay_mtu as usize).saturating_sub(OVERHEAD)
    }
}

/// Offset of the option "maximum segment size" (RFC 9293, 3.2).
fn segment_size(packet: &Packet) -> Option<usize> {
    let header = usize::from(packet.bytes[packet.transport + 12] >> 4) * 4;
    let end = packet.transport + header;
    let mut at = packet.transport + TCP_HEADER;
    for _ in 0..MAX_OPTIONS {
        if at + 4 > end {
            return None;
        }
        match packet.load::<2>(at).ok()? {
            [0, _] => return None,
            [1, _] => at += 1,
            [2, 4] => return packet.load::<4>(at).ok().map(|_| at),
            [_, 0 | 1] => return None,
            [_, length] => at += usize::from(length),
        }
    }
    None
}
