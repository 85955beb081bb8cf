use super::*;
use crate::packet::{
    checksum::{TCP, pseudo_header},
    omitted::Checksums,
    samples::{is_right, packet, transport},
    segment::split,
    vnet::Kind,
};
use std::net::Ipv4Addr;

const KEY: u64 = 0x01_0203_0405;
const NODE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);

/// The packet with a label, as the programs and the kernel give it, behind free bytes.
fn labelled(packet: &[u8]) -> Vec<u8> {
    let label = Label {
        from: [10, 0, 0, 8],
        to: NODE.octets(),
        port: [0xc1, 2],
        vni: [1, 2, 3],
        key: label_key(KEY),
    };
    let mut option = [label.from, label.to].concat();
    option.extend([label.port[0], label.port[1], 1, 2, 3]);
    option.extend(label.key);
    let header = transport(packet);
    let mut bytes = vec![0; HEADROOM];
    bytes.extend(&packet[..header]);
    if header == 20 {
        bytes[HEADROOM] = LABELLED_V4;
        bytes.extend([LABEL_V4, 20]);
        bytes.extend(option);
    } else {
        bytes[HEADROOM + 6] = LABELLED_V6;
        bytes.extend([packet[6], 2, LABEL_V6, 18]);
        bytes.extend(option);
        bytes.extend([1, 0]);
    }
    bytes.extend(&packet[header..]);
    bytes
}

fn segments(packet: &[u8], kind: Kind, gso: Option<usize>) -> Vec<Vec<u8>> {
    let mut raw = labelled(packet);
    let found = Labelled::find(&raw[HEADROOM..], KEY).expect("a label");
    let vnet = Vnet {
        needs_checksum: true,
        csum_start: raw.len() - HEADROOM - (packet.len() - transport(packet)),
        csum_offset: if kind == Kind::Tcp { 16 } else { 6 },
        gso: gso.map(|size| Gso { kind, size, tunnel: None }),
    };
    let (vnet, packet) = found.encapsulate(vnet, &mut raw, HEADROOM);
    let mut all = vec![];
    split(&vnet, packet, 1_420, Checksums::Present, |segment| all.push(segment.to_vec())).unwrap();
    all
}

#[test]
fn each_segment_gets_outer_headers_and_loses_the_label() {
    for v4 in [true, false] {
        for kind in [Kind::Tcp, Kind::Udp] {
            let payload: Vec<u8> = (0..3_500).map(|n| n as u8).collect();
            let whole = packet(v4, kind, &payload, 0x10, 0);
            let mut got = vec![];
            for segment in segments(&whole, kind, Some(1_000)) {
                let inner = geneve::payload(&segment, NODE).expect("valid outer headers");
                assert!(is_right(inner), "{v4} {kind:?}");
                assert_eq!(segment[32..35], [1, 2, 3]);
                let headers = whole.len() - payload.len();
                assert_eq!(inner[..2], whole[..2]);
                got.extend_from_slice(&inner[headers..]);
            }
            assert_eq!(got, payload);
        }
    }
}

#[test]
fn a_segment_made_by_the_kernel_is_encapsulated_too() {
    for v4 in [true, false] {
        let right = packet(v4, Kind::Tcp, b"hello", 0x18, 0);
        let mut partial = right.clone();
        let (at, l4) = (transport(&right) + 16, right.len() - transport(&right));
        let pseudo = crate::packet::checksum::fold(pseudo_header(&right, TCP, l4));
        partial[at..at + 2].copy_from_slice(&pseudo.to_ne_bytes());
        let all = segments(&partial, Kind::Tcp, None);
        assert_eq!(all.len(), 1);
        assert_eq!(geneve::payload(&all[0], NODE), Some(&right[..]));
    }
}

#[test]
fn other_packets_and_those_with_another_key_have_no_label() {
    for v4 in [true, false] {
        let plain = packet(v4, Kind::Tcp, b"hello", 0x18, 0);
        let bytes = labelled(&plain);
        assert!(Labelled::find(&plain, KEY).is_none());
        assert!(Labelled::find(&bytes[HEADROOM..], KEY + 1).is_none(), "made by a container");
        assert!(Labelled::find(&bytes[HEADROOM..], 0).is_none());
        let headers = bytes.len() - HEADROOM - (plain.len() - transport(&plain));
        for length in 0..=headers {
            assert!(Labelled::find(&bytes[HEADROOM..HEADROOM + length], KEY).is_none(), "{length}");
        }
    }
}
