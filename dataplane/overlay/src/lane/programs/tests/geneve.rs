//! Segments of the routing mesh and of exits, which have no socket on this host.

use super::*;
use shoal_maps::GENEVE_PORT;

/// Offsets in an outer packet.
const DESTINATION_PORT: usize = 22;
const UDP_CHECKSUM: usize = 26;
const OPTION_LENGTH: usize = 28;

pub(super) fn is_one(packet: &[u8]) -> bool {
    is_protocol(packet, libc::IPPROTO_UDP)
        && packet[DESTINATION_PORT..].starts_with(&GENEVE_PORT.to_be_bytes())
}

fn wrapped(inner: &[u8]) -> Vec<u8> {
    let ethertype: [u8; 2] = if inner[0] >> 4 == 4 { [0x08, 0x00] } else { [0x86, 0xdd] };
    let payload = [&[0, 0][..], &ethertype, &[0, 0, 7, 0], inner].concat();
    let mut outer = packet(true, Kind::Udp, &payload, 0, 0);
    outer[DESTINATION_PORT..][..2].copy_from_slice(&GENEVE_PORT.to_be_bytes());
    outer[UDP_CHECKSUM..][..2].fill(0);
    outer
}

#[test]
fn a_handshake_and_the_first_segment_take_the_lane_and_nothing_that_could_overtake() {
    on_both_uplinks(|node| {
        let _session = node.session(Direction::Sending);
        for v4 in [true, false] {
            let at = |offset, data, flags| wrapped(&packet(v4, Kind::Tcp, data, flags, offset));
            let first = at(1, b"one", TCP_ACK);
            assert!(!node.takes_lane(&first), "its SYN is unknown");
            for packet in [at(0, b"", TCP_SYN), at(1, b"", TCP_ACK), first.clone()] {
                send(&packet);
                let Way::Lane(_, content) = node.way() else { panic!("the engine got it") };
                assert_eq!(content, padded(&packet));
            }
            assert!(!node.takes_lane(&first), "it is a retransmission");

            assert!(node.takes_lane(&at(0, b"", TCP_SYN)));
            assert!(!node.takes_lane(&at(4, b"two", TCP_ACK)));
            assert!(!node.takes_lane(&at(4, b"", TCP_FIN)));
            assert!(node.takes_lane(&at(1, b"", TCP_FIN)));
        }
    });
}

#[test]
fn other_geneve_is_left_to_the_engine() {
    on_both_uplinks(|node| {
        let _session = node.session(Direction::Sending);
        let syn = segment(true, 0, TCP_SYN);
        assert!(node.takes_lane(&wrapped(&syn)));
        for changed in [UDP_CHECKSUM, OPTION_LENGTH] {
            let mut packet = wrapped(&syn);
            packet[changed] = 1;
            assert!(!node.takes_lane(&packet), "{changed}");
        }
        assert!(!node.takes_lane(&wrapped(&syn[..syn.len() - 1])));
        assert!(!node.takes_lane(&wrapped(&packet(true, Kind::Udp, &[0; 40], 0, 0))));
    });
}
