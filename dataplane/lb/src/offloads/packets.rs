//! Builds and verifies the packets of a round: one TCP segment, a GSO packet of three more, and a marker.
//!
//! The segments describe themselves, so the receiver keeps no state. Their window is the segment size, their
//! acknowledgment number is the round, and their payload follows from the sequence number.
use crate::model::geneve::checksum;
use shoal_maps::plain::{Header, MARKER, RECEIPT, SEGMENTS, VXLAN};
use std::ops::Range;

const IPV4: [u8; 2] = [8, 0];
const TCP: u8 = 6;
/// A protocol for experiments (RFC 3692).
const EXPERIMENT: u8 = 253;
/// Source and destination of the inner packets, which are never routed (RFC 5737).
const ADDRESSES: [u8; 8] = [192, 0, 2, 1, 192, 0, 2, 2];
const PORTS: [u8; 4] = [0xc0, 0, 0, 9];
/// Timestamps (RFC 7323), as in containers' segments. The card has to copy them to each segment.
const OPTIONS: [u8; 12] = [1, 1, 8, 10, 0, 0, 0, 1, 0, 0, 0, 1];
const IP_HEADER: usize = 20;
const TCP_HEADER: usize = 20 + OPTIONS.len();
const TCP_CHECKSUM: usize = 16;
const PSH_ACK: u8 = 0x18;
/// Segments in a round, and their greatest size in bytes. Together they fit into one IP packet.
const COUNT: usize = 4;
const MAX_SEGMENT: usize = 16_000;

/// Size of `struct virtio_net_hdr`, and values of its first two fields (`linux/virtio_net.h`).
const VNET_HEADER: usize = 10;
const NEEDS_CHECKSUM: u8 = 1;
const DATA_VALID: u8 = 2;
const GSO_NONE: u8 = 0;
const GSO_TCPV4: u8 = 1;

/// Bits of [`Receipt::parts`].
pub(super) const SINGLE_PART: u8 = 1;
pub(super) const MARKER_PART: u8 = 1 << COUNT;
pub(super) const ALL_PARTS: u8 = MARKER_PART | (MARKER_PART - 1);

/// The number of one test of a path. It wraps around.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Round(pub(super) u16);

/// The parts of a round that have arrived intact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Receipt {
    pub(super) round: Round,
    /// A bit for each segment, and then one for the marker.
    pub(super) parts: u8,
}

impl Receipt {
    /// The sum of the receipts for a round that arrives intact.
    pub fn complete(round: Round) -> Receipt {
        Receipt { round, parts: ALL_PARTS }
    }

    /// The UDP payload that reports this to the peer with the token.
    pub fn datagram(self, token: u64) -> Vec<u8> {
        self.encode(RECEIPT, token)
    }

    fn encode(self, kind: u8, token: u64) -> Vec<u8> {
        let word = u32::from(self.round.0) << 8 | u32::from(self.parts);
        Header::new(kind, word, token, IPV4).datagram(&ip_header(EXPERIMENT, 0))
    }
}

/// The UDP payload to send after a round's segments.
pub fn marker(token: u64, round: Round) -> Vec<u8> {
    Receipt { round, parts: MARKER_PART }.encode(MARKER, token)
}

/// An intact packet from a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Arrival {
    /// The token of the pair, which identifies the peer.
    pub token: u64,
    /// What the packet means.
    pub message: Message,
}

/// The meaning of an [`Arrival`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Message {
    /// The peer tests its path. Send it this receipt.
    Test(Receipt),
    /// The peer responds to this node's test.
    Response(Receipt),
}

/// A round's two TCP packets, as a packet socket takes them. `index` is the peer's.
pub(super) fn segments(index: u32, token: u64, mtu: u16, round: Round) -> [Vec<u8>; 2] {
    let size = usize::from(mtu).saturating_sub(IP_HEADER + TCP_HEADER).clamp(1, MAX_SEGMENT);
    [0..size, size..COUNT * size].map(|range| {
        let mut packet = vnet_header(if range.len() > size { size } else { 0 });
        let inner = tcp_packet(round, size, range);
        packet.extend(&Header::new(SEGMENTS, index, token, IPV4).datagram(&inner)[VXLAN.len()..]);
        packet
    })
}

/// Reads what a packet socket has received. Returns `None` for a damaged or unknown packet.
pub(super) fn parse(packet: &[u8]) -> Option<Arrival> {
    let (&[flags, gso, ..], frame) = packet.split_first_chunk::<VNET_HEADER>()?;
    let (header, inner) = Header::parse(frame)?;
    let round = Round((header.task() >> 8) as u16);
    // A packet that never crossed a wire has no checksum yet, and merged segments have none any more.
    let is_exempt = flags & NEEDS_CHECKSUM != 0 || flags & DATA_VALID != 0 && gso != GSO_NONE;
    let message = match header.kind() {
        SEGMENTS => Message::Test(verify(inner, is_exempt)?),
        MARKER => Message::Test(Receipt { round, parts: MARKER_PART }),
        RECEIPT => Message::Response(Receipt { round, parts: header.task() as u8 & ALL_PARTS }),
        _ => return None,
    };
    Some(Arrival { token: header.token(), message })
}

/// Verifies one segment, or several merged ones.
fn verify(packet: &[u8], is_exempt_from_checksum: bool) -> Option<Receipt> {
    let word = |bytes: &[u8], at: usize| u16::from_be_bytes([bytes[at], bytes[at + 1]]);
    let ip = packet.get(..IP_HEADER)?;
    let tcp = packet.get(IP_HEADER..usize::from(word(ip, 2)))?;
    let data = tcp.get(TCP_HEADER..)?;
    let start = usize::from(word(tcp, 6));
    let end = start + data.len();
    let size = usize::from(word(tcp, 14));
    let is_intact = checksum(ip) == 0
        && (is_exempt_from_checksum || checksum(&[&pseudo_header(tcp.len()), tcp].concat()) == 0)
        && tcp.starts_with(&PORTS)
        && word(tcp, 4) == 0
        && tcp[..TCP_HEADER].ends_with(&OPTIONS)
        && data.iter().copied().eq(payload(start..end));
    let covered = (0..COUNT).filter(|n| start <= n * size && (n + 1) * size <= end);
    let parts = covered.fold(0, |parts, n| parts | 1 << n);
    (is_intact && size != 0).then_some(Receipt { round: Round(word(tcp, 10)), parts })
}

/// Leaves the checksum to the card, and the segmentation too unless `gso_size` is 0.
fn vnet_header(gso_size: usize) -> Vec<u8> {
    let transport = size_of::<Header>() + IP_HEADER;
    let mut header = vec![NEEDS_CHECKSUM, if gso_size == 0 { GSO_NONE } else { GSO_TCPV4 }];
    for field in [transport + TCP_HEADER, gso_size, transport, TCP_CHECKSUM] {
        header.extend((field as u16).to_ne_bytes());
    }
    header
}

/// As the kernel's TCP builds it: the checksum field has only the sum of the pseudo-header.
fn tcp_packet(round: Round, size: usize, range: Range<usize>) -> Vec<u8> {
    let length = TCP_HEADER + range.len();
    let mut packet = ip_header(TCP, length);
    packet.extend(PORTS);
    packet.extend((range.start as u32).to_be_bytes());
    packet.extend(u32::from(round.0).to_be_bytes());
    packet.extend([(TCP_HEADER as u8 / 4) << 4, PSH_ACK]);
    packet.extend((size as u16).to_be_bytes());
    packet.extend((!checksum(&pseudo_header(length))).to_be_bytes());
    packet.extend([0, 0]);
    packet.extend(OPTIONS);
    packet.extend(payload(range));
    packet
}

fn ip_header(protocol: u8, payload_length: usize) -> Vec<u8> {
    let [high, low] = ((IP_HEADER + payload_length) as u16).to_be_bytes();
    let mut header = vec![0x45, 0, high, low, 0, 0, 0x40, 0, 64, protocol, 0, 0];
    header.extend(ADDRESSES);
    let sum = checksum(&header);
    header[10..12].copy_from_slice(&sum.to_be_bytes());
    header
}

fn pseudo_header(length: usize) -> Vec<u8> {
    [&ADDRESSES[..], &[0, TCP], &(length as u16).to_be_bytes()].concat()
}

/// The period is a prime, so that misplaced bytes differ.
fn payload(range: Range<usize>) -> impl Iterator<Item = u8> {
    range.map(|offset| (offset % 251) as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRANSPORT: usize = VNET_HEADER + size_of::<Header>() + IP_HEADER;

    #[test]
    fn a_checksum_must_be_filled_in_unless_the_kernel_says_that_it_is_pending() {
        for mtu in [1_370, 1_371, u16::MAX] {
            let [mut single, _] = segments(0, 9, mtu, Round(7));
            let message = Message::Test(Receipt { round: Round(7), parts: SINGLE_PART });
            assert_eq!(parse(&single), Some(Arrival { token: 9, message }));
            for flags in [0, DATA_VALID] {
                single[0] = flags;
                assert_eq!(parse(&single), None);
            }
            let sum = checksum(&single[TRANSPORT..]).to_be_bytes();
            single[TRANSPORT + TCP_CHECKSUM..][..2].copy_from_slice(&sum);
            assert_eq!(parse(&single), Some(Arrival { token: 9, message }));
        }
    }

    #[test]
    fn a_truncated_packet_gets_no_receipt() {
        let [_, gso] = segments(0, 9, 100, Round(7));
        assert!(parse(&gso).is_some());
        assert!((0..gso.len()).all(|length| parse(&gso[..length]).is_none()));
    }
}
