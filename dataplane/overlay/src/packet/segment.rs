//! Segments GSO packets from the TUN device and computes checksums, as a network card does for
//! TCP and UDP segmentation offload. Also inside one UDP tunnel (Geneve).

use crate::packet::{
    checksum::{TCP, UDP, finish, pseudo_header, set_ip_length, set_ip_length_alone, sum},
    geneve::OVERHEAD,
    omitted::{self, Checksums},
    vnet::{Gso, Kind, Tunnel, Vnet},
};

const TCP_FIN_PSH: u8 = 0x09;
const TCP_CWR: u8 = 0x80;

/// The packet and its virtio header contradict each other.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// Maximum length of all headers of a GSO packet. IPv4 with options, UDP, Geneve with options, IPv4
/// and TCP with options need 440 bytes.
const MAX_HEADERS: usize = 448;

/// Segments `packet`, and calls `emit` with each segment. No payload is copied. The headers of a
/// segment overwrite the end of the previous segment, which has been emitted already. So the
/// content of `packet` is invalid afterwards.
///
/// TCP segments longer than `mtu` are split further, because a redirect by BPF into the device does
/// not check the MTU. UDP datagrams cannot be split. If they are too long, the outer packet is
/// fragmented.
///
/// `checksums`: whether the receiver needs them in the TCP segments of a GSO packet.
pub(crate) fn split(
    vnet: &Vnet,
    packet: &mut [u8],
    mtu: usize,
    checksums: Checksums,
    mut emit: impl FnMut(&[u8]),
) -> Result<(), Malformed> {
    let Some(gso) = &vnet.gso else {
        if vnet.needs_checksum {
            complete_checksum(vnet, packet)?;
        }
        emit(packet);
        return Ok(());
    };
    let segmenter = Segmenter::new(vnet, gso, packet, checksums).ok_or(Malformed)?;
    let size = match gso.kind {
        Kind::Tcp => gso.size.min(mtu.saturating_sub(segmenter.headers).max(1)),
        Kind::Udp => gso.size,
    };
    for (index, from) in (0..segmenter.payload).step_by(size).enumerate() {
        let to = segmenter.payload.min(from + size);
        emit(segmenter.segment(index as u16, from, to, packet));
    }
    Ok(())
}

/// The checksum field already holds the sum of the pseudo header.
fn complete_checksum(vnet: &Vnet, packet: &mut [u8]) -> Result<(), Malformed> {
    let at = vnet.csum_start + vnet.csum_offset;
    if at + 2 > packet.len() {
        return Err(Malformed);
    }
    let checksum = finish(sum(&packet[vnet.csum_start..]));
    packet[at..at + 2].copy_from_slice(&checksum);
    Ok(())
}

/// Makes the segments of one GSO packet.
struct Segmenter {
    head: [u8; MAX_HEADERS],
    kind: Kind,
    tunnel: Option<Tunnel>,
    /// Start of the (inner) IP header.
    network: usize,
    transport: usize,
    /// Length of all headers. The payload starts there.
    headers: usize,
    payload: usize,
    omits_checksums: bool,
}

impl Segmenter {
    /// None if the headers contradict the packet or each other.
    fn new(vnet: &Vnet, gso: &Gso, packet: &[u8], checksums: Checksums) -> Option<Segmenter> {
        let network = match gso.tunnel {
            None => 0,
            Some(tunnel) => {
                let outer = ip_header_min(packet, 0)?;
                let fits = tunnel.outer_transport >= outer
                    && tunnel.outer_transport + 8 <= tunnel.inner_network;
                fits.then_some(tunnel.inner_network)?
            }
        };
        let transport = vnet.csum_start;
        if transport < network + ip_header_min(packet, network)? {
            return None;
        }
        let (length, csum_offset) = match gso.kind {
            Kind::Tcp => (usize::from(*packet.get(transport + 12)? >> 4) * 4, 16),
            Kind::Udp => (8, 6),
        };
        let headers = transport + length;
        let fits = vnet.csum_offset == csum_offset
            && length > csum_offset + 1
            && headers < packet.len().min(MAX_HEADERS + 1)
            && packet.len() < (1 << 16) + OVERHEAD
            && gso.size > 0;
        if !fits {
            return None;
        }
        let mut head = [0; MAX_HEADERS];
        head[..headers].copy_from_slice(&packet[..headers]);
        let (Gso { kind, tunnel, .. }, payload) = (*gso, packet.len() - headers);
        let omits_checksums = (checksums, kind) == (Checksums::Omitted, Kind::Tcp)
            && omitted::headers(packet) == Some((network, transport));
        Some(Segmenter {
            head,
            kind,
            tunnel,
            network,
            transport,
            headers,
            payload,
            omits_checksums,
        })
    }

    /// Makes the segment with the payload bytes `from..to`. Overwrites payload before `from`.
    fn segment<'a>(&self, index: u16, from: usize, to: usize, packet: &'a mut [u8]) -> &'a [u8] {
        let segment = &mut packet[from..self.headers + to];
        segment[..self.headers].copy_from_slice(&self.head[..self.headers]);
        self.fix_inner(index, from, to, &mut segment[self.network..]);
        if let Some(tunnel) = self.tunnel {
            fix_outer(index, tunnel.outer_transport, segment);
        }
        if self.omits_checksums {
            segment[0] |= omitted::MARK;
        }
        segment
    }

    fn fix_inner(&self, index: u16, from: usize, to: usize, ip: &mut [u8]) {
        let (len, transport) = (ip.len(), self.transport - self.network);
        fix_id(index, ip);
        let l4 = &mut ip[transport..];
        let (protocol, csum_at) = match self.kind {
            Kind::Tcp => {
                let last = to == self.payload;
                fix_tcp(l4, from as u32, index == 0, last);
                (TCP, 16)
            }
            Kind::Udp => {
                l4[4..6].copy_from_slice(&((len - transport) as u16).to_be_bytes());
                (UDP, 6)
            }
        };
        if self.omits_checksums {
            return set_ip_length_alone(ip, len);
        }
        l4[csum_at..csum_at + 2].fill(0);
        let checksum = finish(sum(l4) + pseudo_header(ip, protocol, len - transport));
        ip[transport + csum_at..transport + csum_at + 2].copy_from_slice(&checksum);
        set_ip_length(ip, transport, len);
    }
}

/// Minimum length of the IP header at `at`; none if there is no IP header.
fn ip_header_min(packet: &[u8], at: usize) -> Option<usize> {
    let len = match packet.get(at)? >> 4 {
        4 => 20,
        6 => 40,
        _ => return None,
    };
    (packet.len() >= at + len).then_some(len)
}

/// Sets IPv4's identification, which increases as if each segment had been sent by itself.
fn fix_id(index: u16, ip: &mut [u8]) {
    if ip[0] >> 4 == 4 {
        let id = u16::from_be_bytes([ip[4], ip[5]]).wrapping_add(index);
        ip[4..6].copy_from_slice(&id.to_be_bytes());
    }
}

fn fix_tcp(tcp: &mut [u8], offset: u32, first: bool, last: bool) {
    let sequence = u32::from_be_bytes([tcp[4], tcp[5], tcp[6], tcp[7]]).wrapping_add(offset);
    tcp[4..8].copy_from_slice(&sequence.to_be_bytes());
    if !last {
        tcp[13] &= !TCP_FIN_PSH;
    }
    if !first {
        tcp[13] &= !TCP_CWR; // RFC 3168, section 6.1.2: once
    }
}

/// Sets the tunnel's own headers. The outer UDP checksum may be absent (zero) over IPv4, as Geneve
/// recommends, and not over IPv6 (RFC 8200, section 8.1).
fn fix_outer(index: u16, transport: usize, packet: &mut [u8]) {
    fix_id(index, packet);
    set_ip_length(packet, transport, packet.len());
    let length = packet.len() - transport;
    let wanted = packet[0] >> 4 == 6 || packet[transport + 6..transport + 8] != [0, 0];
    let udp = &mut packet[transport..];
    udp[4..6].copy_from_slice(&(length as u16).to_be_bytes());
    udp[6..8].fill(0);
    if wanted {
        let checksum = finish(sum(udp) + pseudo_header(packet, UDP, length));
        packet[transport + 6..transport + 8].copy_from_slice(&checksum);
    }
}

#[cfg(test)]
mod tests;
