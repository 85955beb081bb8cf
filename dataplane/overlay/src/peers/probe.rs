//! Packets that measure the path to a peer. Each is an ICMP echo between the nodes' overlay
//! addresses, like those of [`crate::peers::echo`]. Its length is the one to be tested. An engine
//! replies with a short packet that holds its clock, the request's source address and a count of
//! bytes. The kernel of a node with another implementation of WireGuard sends the whole packet back.

use crate::peers::echo::{HEADERS, OverlayAddresses, REPLY, REQUEST, echo, from_peer};
use std::{
    net::{IpAddr, Ipv6Addr},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The start of a probe's payload.
const MAGIC: [u8; 12] = *b"shoal probe:";
/// Bytes of the shortest probe: headers, magic bytes, a number of 4 bytes and a clock of 8.
pub(crate) const MIN_LENGTH: usize = HEADERS + MAGIC.len() + 4 + 8;

/// A probe from a peer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// A request with this number: to be answered.
    Request(u32),
    /// The reply to this node's request of that number.
    Reply(u32, ReplyData),
}

/// What an engine adds to its reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplyData {
    /// The peer's clock, as time since 1970.
    pub(crate) clock: Option<Duration>,
    /// The source address of the request, as the peer saw it.
    pub(crate) seen_address: Option<IpAddr>,
    /// Bytes that the peer has received from this node, with the tunnel's headers.
    pub(crate) received: Option<u64>,
}

/// A request of `length` bytes, at least [`MIN_LENGTH`].
pub(crate) fn request(number: u32, length: usize, addresses: OverlayAddresses) -> Vec<u8> {
    let mut data = [&MAGIC[..], &number.to_be_bytes()].concat();
    data.resize(length.max(MIN_LENGTH) - HEADERS, 0);
    echo(addresses.own, addresses.peer, REQUEST, &data)
}

/// The reply to a request that came from the address `from`.
pub(crate) fn reply(
    number: u32,
    clock: SystemTime,
    from: IpAddr,
    received: u64,
    addresses: OverlayAddresses,
) -> Vec<u8> {
    let clock = clock.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64;
    let from = match from {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    };
    let mut data = [&MAGIC[..], &number.to_be_bytes(), &clock.to_be_bytes()].concat();
    data.extend(from.octets());
    data.extend(received.to_be_bytes());
    echo(addresses.own, addresses.peer, REPLY, &data)
}

/// None if the packet is not a probe from the peer.
pub(crate) fn parse(packet: &[u8], addresses: OverlayAddresses) -> Option<Probe> {
    let (kind, data) = from_peer(packet, addresses)?;
    let (number, rest) = data.strip_prefix(&MAGIC)?.split_first_chunk()?;
    let (clock, rest) = rest.split_first_chunk()?;
    let (number, clock) = (u32::from_be_bytes(*number), u64::from_be_bytes(*clock));
    if kind == REQUEST {
        return Some(Probe::Request(number));
    }
    // A kernel sends back the request's zeros, which may end before the address or the count.
    let seen = rest.first_chunk::<16>().map(|from| Ipv6Addr::from(*from).to_canonical());
    let seen_address = seen.filter(|from| !from.is_unspecified());
    let clock = (clock > 0).then(|| Duration::from_micros(clock));
    let count = rest.get(size_of::<Ipv6Addr>()..).and_then(<[u8]>::first_chunk);
    let received = count.map(|count| u64::from_be_bytes(*count)).filter(|count| *count > 0);
    Some(Probe::Reply(number, ReplyData { clock, seen_address, received }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::net::Ipv4Addr;

    const OWN: OverlayAddresses =
        OverlayAddresses { own: Ipv4Addr::new(10, 0, 0, 2), peer: Ipv4Addr::new(10, 0, 0, 3) };
    const PEER: OverlayAddresses = OverlayAddresses { own: OWN.peer, peer: OWN.own };

    #[test]
    fn requests_have_the_wanted_length_and_replies_hold_clock_and_address() {
        for length in [0, MIN_LENGTH, 1_420, 65_000] {
            let packet = request(7, length, OWN);
            assert_eq!(packet.len(), length.max(MIN_LENGTH));
            assert_eq!(parse(&packet, PEER), Some(Probe::Request(7)));
            assert_eq!(parse(&packet, OWN), None, "its own");
        }
        let clock = Duration::from_secs(1_800_000_000);
        for from in ["192.0.2.1", "2001:db8::1"].map(|text| text.parse().unwrap()) {
            let packet = reply(7, UNIX_EPOCH + clock, from, 9, PEER);
            let data =
                ReplyData { clock: Some(clock), seen_address: Some(from), received: Some(9) };
            assert_eq!(parse(&packet, OWN), Some(Probe::Reply(7, data)));
            let uncounted = ReplyData { received: None, ..data };
            assert_eq!(parse(&packet[..MIN_LENGTH + 16], OWN), Some(Probe::Reply(7, uncounted)));
            let shortest = ReplyData { seen_address: None, ..uncounted };
            assert_eq!(parse(&packet[..MIN_LENGTH], OWN), Some(Probe::Reply(7, shortest)));
        }
    }

    proptest! {
        #[test]
        fn any_other_packet_is_no_probe(packet in prop::collection::vec(any::<u8>(), 0..100)) {
            prop_assert_eq!(parse(&packet, OWN), None);
        }
    }

    #[test]
    fn a_kernels_reply_counts_and_shortened_packets_do_not() {
        let mut sent_back = request(7, 100, OWN);
        sent_back[20] = REPLY;
        sent_back[12..16].copy_from_slice(&OWN.peer.octets());
        sent_back[16..20].copy_from_slice(&OWN.own.octets());
        assert_eq!(parse(&sent_back, OWN), Some(Probe::Reply(7, ReplyData::default())));
        for end in 0..MIN_LENGTH {
            assert_eq!(parse(&sent_back[..end], OWN), None);
        }
        assert_eq!(parse(&PEER.request(), OWN), None);
    }
}
