//! Merges decrypted packets into GSO packets for the TUN device, as GRO does: consecutive packets
//! of one flow enter the kernel in one write. So the kernel's IP and TCP layers run once for all of
//! them.
//!
//! Packets of the routing mesh are merged inside their outer headers (Geneve). The kernel gets one
//! outer packet around one GSO packet, whose virtio header describes only the inner packet. The BPF
//! program at the device removes the outer headers before the kernel reads the packet, so this
//! works with every kernel.
//!
//! Peers are authenticated, but not trusted. No packet content may crash the engine, and merging
//! must not change the content of any packet.

use crate::packet::{
    checksum::{TCP, UDP, fold, pseudo_header, set_ip_length, sum},
    geneve,
    omitted::{self, Checksums},
    vnet::{Gso, Kind, TUNNEL_LEN, Vnet},
};
use shoal_maps::GENEVE_PORT;
use std::{io::IoSlice, net::Ipv4Addr, ops::Range};

const TCP_PSH: u8 = 0x08;
const TCP_ACK: u8 = 0x10;
/// `UDP_MAX_SEGMENTS` of the kernel before 6.9.
const MAX_UDP_SEGMENTS: usize = 64;
/// Keeps a write well below `IOV_MAX` (1,024 pieces), which tiny segments could reach.
const MAX_TCP_SEGMENTS: usize = 512;
/// An IP packet's length has 16 bits.
const MAX_PACKET: usize = 65_535;

/// Merges `packets`, ranges in `buf`, and calls `write` for each result in order. `write` gets the
/// pieces of one packet: a virtio header of `vnet_len` bytes, then the IP packet. `kinds` are the
/// kinds of GSO packets that the kernel accepts. `node` is this node's overlay address, the
/// destination of the routing mesh's packets. A packet that stays alone gets the checksums that its
/// sender omitted.
pub(crate) fn merge(
    buf: &mut [u8],
    packets: &[(Range<usize>, Checksums)],
    vnet_len: usize,
    kinds: &[Kind],
    node: Option<Ipv4Addr>,
    mut write: impl FnMut(&[IoSlice<'_>]),
) {
    let mut rest = packets;
    while let Some(((head, checksums), followers)) = rest.split_first() {
        // The last packet can't be merged with a following one: don't parse it.
        let mut run = (!followers.is_empty())
            .then_some(head)
            .and_then(|head| Layout::of(&buf[head.clone()], *checksums, node))
            .filter(|layout| kinds.contains(&layout.kind))
            .map(|layout| Run::start(layout, &buf[head.clone()]));
        let added = run.as_mut().map_or(0, |run| {
            let followers = followers.iter();
            followers
                .take_while(|(at, checksums)| run.add(&buf[at.clone()], *checksums, node))
                .count()
        });
        let (tail, others) = followers.split_at(added);
        rest = others;
        let Some(run) = run.filter(|_| added > 0) else {
            if *checksums == Checksums::Omitted {
                omitted::complete(&mut buf[head.clone()]);
            }
            write(&[IoSlice::new(&[0; TUNNEL_LEN][..vnet_len]), IoSlice::new(&buf[head.clone()])]);
            continue;
        };
        let headers = run.layout.headers;
        let vnet = run.finish(&mut buf[head.clone()]);
        let mut pieces = Vec::with_capacity(2 + added);
        pieces.extend([IoSlice::new(&vnet[..vnet_len]), IoSlice::new(&buf[head.clone()])]);
        pieces.extend(tail.iter().map(|(at, _)| IoSlice::new(&buf[at.start + headers..at.end])));
        write(&pieces);
    }
}

/// Positions in a packet that may be merged.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Layout {
    /// Start of the (inner) IP header.
    network: usize,
    /// Whether the (inner) IP header is one of IPv4.
    v4: bool,
    kind: Kind,
    /// Start of the TCP or UDP header.
    transport: usize,
    /// Start of the payload.
    headers: usize,
}

impl Layout {
    /// None for packets that must stay unmerged: fragments, IP options, SYN, FIN, RST, pure ACKs,
    /// missing or wrong checksums, and malformed packets.
    fn of(packet: &[u8], checksums: Checksums, node: Option<Ipv4Addr>) -> Option<Layout> {
        let Some(inner) = node.and_then(|node| geneve::payload(packet, node)) else {
            return Layout::plain(packet, checksums);
        };
        let layout = Layout::plain(inner, checksums)?;
        let outer = packet.len() - inner.len();
        Some(Layout {
            network: outer,
            transport: outer + layout.transport,
            headers: outer + layout.headers,
            ..layout
        })
    }

    /// The layout of a packet without Geneve.
    fn plain(packet: &[u8], checksums: Checksums) -> Option<Layout> {
        let be = |at: usize| usize::from(u16::from_be_bytes([packet[at], packet[at + 1]]));
        let (v4, transport, protocol, total) = match packet.first()? >> 4 {
            4 if packet.len() > 20 => (true, 20, packet[9], be(2)),
            6 if packet.len() > 40 => (false, 40, packet[6], 40 + be(4)),
            _ => return None,
        };
        let fragment_or_options = v4 && (packet[0] != 0x45 || be(6) & 0x3fff != 0);
        if total != packet.len() || fragment_or_options {
            return None;
        }
        let (kind, length) = match protocol {
            TCP if packet.len() > transport + 20 => {
                let plain = packet[transport + 13] & !TCP_PSH == TCP_ACK;
                let length = usize::from(packet[transport + 12] >> 4) * 4;
                (plain && length >= 20).then_some((Kind::Tcp, length))?
            }
            UDP if packet.len() > transport + 8 => {
                let whole = be(transport + 4) == packet.len() - transport;
                // GSO packets inside a UDP tunnel need other headers: don't merge Geneve as plain
                // UDP.
                let mergeable = whole
                    && be(transport + 6) != 0
                    && be(transport + 2) != usize::from(GENEVE_PORT);
                mergeable.then_some((Kind::Udp, 8))?
            }
            _ => return None,
        };
        let headers = transport + length;
        // The kernel computes a new checksum for a merged packet, which would hide a wrong one. So
        // the sender's is verified first (some 20 ns for 1,420 bytes).
        let l4 = packet.len() - transport;
        let are_right = || {
            fold(sum(&packet[transport..]) + pseudo_header(packet, protocol, l4)) == 0xffff
                && (!v4 || fold(sum(&packet[..20])) == 0xffff)
        };
        let intact = headers < packet.len() && (checksums == Checksums::Omitted || are_right());
        intact.then_some(Layout { network: 0, v4, kind, transport, headers })
    }
}

/// Packets that are written together.
struct Run {
    layout: Layout,
    /// The first packet's headers, for comparison: at most 60 bytes of TCP after 40 of IPv6, and
    /// the outer headers.
    head: [u8; 100 + geneve::OVERHEAD],
    /// Payload bytes of each packet but the last.
    size: usize,
    count: usize,
    /// Payload bytes of all packets.
    payload: usize,
    next_sequence: u32,
    pushed: bool,
    /// Whether no packet may follow.
    closed: bool,
}

impl Run {
    fn start(layout: Layout, packet: &[u8]) -> Run {
        let payload = packet.len() - layout.headers;
        let mut head = [0; 100 + geneve::OVERHEAD];
        head[..layout.headers].copy_from_slice(&packet[..layout.headers]);
        let pushed = is_pushed(&layout, packet);
        let next_sequence = sequence(&layout, packet).wrapping_add(payload as u32);
        Run {
            layout,
            head,
            size: payload,
            count: 1,
            payload,
            next_sequence,
            pushed,
            closed: pushed,
        }
    }

    /// Adds the packet if it continues the run.
    fn add(&mut self, packet: &[u8], checksums: Checksums, node: Option<Ipv4Addr>) -> bool {
        // The checksum takes the longest, and is verified again when the packet starts a run of its
        // own. So it comes last.
        let continues = !self.closed
            && packet.len() > self.layout.headers
            && self.has_room(packet.len() - self.layout.headers)
            && (checksums == Checksums::Omitted && self.is_sibling(packet)
                || self.continues(packet)
                    && Layout::of(packet, checksums, node) == Some(self.layout));
        if !continues {
            return false;
        }
        let size = packet.len() - self.layout.headers;
        self.count += 1;
        self.payload += size;
        self.next_sequence = self.next_sequence.wrapping_add(size as u32);
        self.pushed = is_pushed(&self.layout, packet);
        self.closed = self.pushed || size < self.size;
        true
    }

    fn has_room(&self, size: usize) -> bool {
        let Layout { kind, headers, .. } = self.layout;
        let bound = if kind == Kind::Tcp { MAX_TCP_SEGMENTS } else { MAX_UDP_SEGMENTS };
        size <= self.size && headers + self.payload + size <= MAX_PACKET && self.count < bound
    }

    /// Whether it is the next TCP segment, and its headers differ from the first one's only in IP id
    /// and sequence number. So do most segments of one GSO packet, which then need not be parsed.
    fn is_sibling(&self, packet: &[u8]) -> bool {
        let Layout { network, v4, kind, transport, headers } = self.layout;
        let same = |range: Range<usize>| packet[range.clone()] == self.head[range];
        (network, kind, packet.len()) == (0, Kind::Tcp, headers + self.size)
            && if v4 { same(0..4) && same(6..20) } else { same(0..40) }
            && same(transport..transport + 4)
            && sequence(&self.layout, packet) == self.next_sequence
            && same(transport + 8..headers)
    }

    /// Whether the headers equal the first packet's, except for lengths, checksums, IP id, sequence
    /// number and PSH. The packet must be longer than the first one's headers.
    fn continues(&self, packet: &[u8]) -> bool {
        let Layout { network, v4, kind, transport, headers } = self.layout;
        let same = |range: Range<usize>| packet[range.clone()] == self.head[range];
        let ip = |range: Range<usize>| same(network + range.start..network + range.end);
        let same_ip = match v4 {
            true => ip(1..2) && ip(6..9) && ip(12..20),
            false => ip(0..4) && ip(7..40),
        };
        let same_outer = network == 0 || geneve::is_same(packet, &self.head);
        let same_flow = match kind {
            Kind::Tcp => {
                sequence(&self.layout, packet) == self.next_sequence
                    && same(transport + 8..transport + 13)
                    && same(transport + 14..transport + 16)
                    && same(transport + 18..headers)
            }
            Kind::Udp => true,
        };
        same_outer && same_ip && same(transport..transport + 4) && same_flow
    }

    /// Turns the first packet's headers into those of the merged packet. Returns the virtio header.
    fn finish(&self, head: &mut [u8]) -> [u8; TUNNEL_LEN] {
        let Layout { network, v4, kind, transport, headers } = self.layout;
        let total = headers + self.payload;
        if network > 0 {
            geneve::set_length(head, total);
        }
        set_ip_length(&mut head[network..], transport - network, total - network);
        let (protocol, csum_offset) = match kind {
            Kind::Tcp => {
                head[transport + 13] |= if self.pushed { TCP_PSH } else { 0 };
                (TCP, 16)
            }
            Kind::Udp => {
                let length = (total - transport) as u16;
                head[transport + 4..transport + 6].copy_from_slice(&length.to_be_bytes());
                (UDP, 6)
            }
        };
        // Only the sum of the pseudo header: the kernel completes the checksum.
        let partial = fold(pseudo_header(&head[network..], protocol, total - transport));
        let at = transport + csum_offset;
        head[at..at + 2].copy_from_slice(&partial.to_ne_bytes());
        let gso = Gso { kind, size: self.size, tunnel: None };
        Vnet { needs_checksum: true, csum_start: transport, csum_offset, gso: Some(gso) }
            .encode(v4, headers)
    }
}

fn sequence(layout: &Layout, packet: &[u8]) -> u32 {
    let at = layout.transport + 4;
    match layout.kind {
        Kind::Tcp => {
            u32::from_be_bytes([packet[at], packet[at + 1], packet[at + 2], packet[at + 3]])
        }
        Kind::Udp => 0,
    }
}

fn is_pushed(layout: &Layout, packet: &[u8]) -> bool {
    layout.kind == Kind::Tcp && packet[layout.transport + 13] & TCP_PSH != 0
}
