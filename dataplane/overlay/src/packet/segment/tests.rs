use super::*;
use crate::packet::{
    checksum::set_ip_length,
    coalesce::merge,
    geneve,
    samples::{SEQUENCE, is_right, packet, transport},
    vnet::{PLAIN_LEN, TUNNEL_LEN},
};
use proptest::prelude::*;
use std::{net::Ipv4Addr, ops::Range};

const PSH_ACK: u8 = 0x18;
/// Destination of the sample packets.
const NODE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

/// A strategy for each byte would take far longer than the tested code.
fn random_bytes(lengths: Range<usize>) -> impl Strategy<Value = Vec<u8>> {
    lengths.prop_perturb(|length, mut random| {
        let mut bytes = vec![0; length];
        random.fill_bytes(&mut bytes);
        bytes
    })
}

fn vnet_for(p: &[u8], kind: Kind, size: usize) -> Vnet {
    let csum_offset = if kind == Kind::Tcp { 16 } else { 6 };
    let gso = Some(Gso { kind, size, tunnel: None });
    Vnet { needs_checksum: true, csum_start: transport(p), csum_offset, gso }
}

fn split_all(vnet: &Vnet, p: &[u8], mtu: usize) -> Result<Vec<Vec<u8>>, Malformed> {
    split_with(vnet, p, mtu, Checksums::Present)
}

fn split_with(
    vnet: &Vnet,
    p: &[u8],
    mtu: usize,
    checksums: Checksums,
) -> Result<Vec<Vec<u8>>, Malformed> {
    let mut out = vec![];
    split(vnet, &mut p.to_vec(), mtu, checksums, |s| out.push(s.to_vec()))?;
    Ok(out)
}

/// Merges packets. Returns the virtio header and the packet of each write.
fn merge_all(packets: &[Vec<u8>]) -> Vec<(Vec<u8>, Vec<u8>)> {
    merge_with(packets, |_| Checksums::Present)
}

fn merge_with(
    packets: &[Vec<u8>],
    checksums: fn(&mut [u8]) -> Checksums,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (mut buf, mut places, mut out) = (vec![], vec![], vec![]);
    for p in packets {
        let start = buf.len();
        buf.extend_from_slice(p);
        places.push((start..buf.len(), checksums(&mut buf[start..])));
    }
    merge(&mut buf, &places, PLAIN_LEN, &[Kind::Tcp, Kind::Udp], Some(NODE), |pieces| {
        let packet = pieces[1..].iter().flat_map(|piece| piece.to_vec()).collect();
        out.push((pieces[0].to_vec(), packet));
    });
    out
}

/// Clears the IPv4 identification: a merged packet has the first one's.
fn without_id(p: &[u8]) -> Vec<u8> {
    let mut p = p.to_vec();
    if p.first().is_some_and(|b| b >> 4 == 4) && p.len() >= 20 {
        p[4..6].fill(0);
        p[10..12].fill(0);
    }
    p
}

fn kinds() -> impl Strategy<Value = Kind> {
    prop_oneof![Just(Kind::Tcp), Just(Kind::Udp)]
}

#[test]
fn the_checksum_of_a_single_packet_is_completed() {
    let right = packet(true, Kind::Tcp, b"hello", PSH_ACK, 0);
    let mut partial = right.clone();
    let pseudo = crate::packet::checksum::fold(pseudo_header(&right, TCP, right.len() - 20));
    partial[36..38].copy_from_slice(&pseudo.to_ne_bytes());
    let vnet = Vnet { needs_checksum: true, csum_start: 20, csum_offset: 16, gso: None };
    assert_eq!(split_all(&vnet, &partial, 1420).unwrap(), [right]);
}

#[test]
fn push_and_fin_stay_with_the_last_segment_and_cwr_with_the_first() {
    let p = packet(false, Kind::Tcp, &[7; 250], 0x99, 0);
    let flags: Vec<u8> = split_all(&vnet_for(&p, Kind::Tcp, 100), &p, 1420)
        .unwrap()
        .iter()
        .map(|s| s[40 + 13])
        .collect();
    assert_eq!(flags, [0x90, 0x10, 0x19]);
}

#[test]
fn tcp_segments_longer_than_the_mtu_are_split() {
    let p = packet(true, Kind::Tcp, &[7; 6000], PSH_ACK, 0);
    let segments = split_all(&vnet_for(&p, Kind::Tcp, 1448), &p, 1420).unwrap();
    assert_eq!(segments.iter().map(Vec::len).max(), Some(1420));
    assert!(segments.iter().all(|s| is_right(s)));
}

/// Adds outer IP and UDP headers and 8 bytes of Geneve to a GSO packet.
fn in_geneve(outer_v4: bool, inner: &[u8]) -> Vec<u8> {
    let mut content = vec![0, 0, 0x08, 0, 0, 0, 1, 0];
    content.extend_from_slice(inner);
    let mut p = packet(outer_v4, Kind::Udp, &content, 0, 0);
    let l4 = transport(&p);
    p[l4 + 2..l4 + 4].copy_from_slice(&6081u16.to_be_bytes());
    p[l4 + 6..l4 + 8].fill(0); // as eBPF leaves it
    p
}

#[test]
fn segments_of_a_tunnel_have_correct_outer_and_inner_headers() {
    for (outer_v4, inner_v4) in [(true, true), (true, false), (false, true), (false, false)] {
        let payload: Vec<u8> = (0..3000).map(|i| i as u8).collect();
        let inner = packet(inner_v4, Kind::Tcp, &payload, PSH_ACK, 0);
        let p = in_geneve(outer_v4, &inner);
        let outer_transport = transport(&p);
        let inner_network = outer_transport + 16;
        let tunnel = Some(Tunnel { outer_transport, inner_network });
        let vnet = Vnet {
            needs_checksum: true,
            csum_start: inner_network + transport(&inner),
            csum_offset: 16,
            gso: Some(Gso { kind: Kind::Tcp, size: 1000, tunnel }),
        };
        let segments = split_all(&vnet, &p, 1420).unwrap();
        assert_eq!(segments.len(), 3);
        let mut got = vec![];
        for (i, s) in segments.iter().enumerate() {
            assert!(is_right(&s[inner_network..]), "inner {i} of {outer_v4} {inner_v4}");
            let checksum = &s[outer_transport + 6..outer_transport + 8];
            match outer_v4 {
                true => {
                    assert_eq!(checksum, [0, 0]);
                    let mut with_checksum = s.clone();
                    crate::packet::samples::fix(&mut with_checksum);
                    with_checksum[26..28].fill(0);
                    assert_eq!(*s, with_checksum, "outer lengths and IP checksum");
                }
                false => assert!(is_right(s), "outer {i}"),
            }
            let l4 = inner_network + transport(&inner);
            let sequence = u32::from_be_bytes(s[l4 + 4..l4 + 8].try_into().unwrap());
            assert_eq!(sequence, SEQUENCE.wrapping_add(got.len() as u32));
            got.extend_from_slice(&s[l4 + 32..]);
        }
        assert_eq!(got, payload);
    }
}

#[test]
fn geneve_is_merged_only_without_checksums_and_options_and_for_one_task() {
    let inner = |offset| packet(true, Kind::Tcp, &[1; 100], 0x10, offset);
    let [first, second] = [0, 100].map(|offset| in_geneve(true, &inner(offset)));
    assert_eq!(merge_all(&[first.clone(), second.clone()]).len(), 1);
    let checked = [&first, &second].map(|p| {
        let mut p = p.clone();
        crate::packet::samples::fix(&mut p);
        p
    });
    assert_eq!(merge_all(&checked).len(), 2, "with checksums");
    for (at, what) in [(28, "options"), (34, "task"), (20, "flow"), (8, "time to live")] {
        let mut other = second.clone();
        other[at] += 1;
        set_ip_length(&mut other, 20, second.len());
        assert_eq!(merge_all(&[first.clone(), other]).len(), 2, "another {what}");
    }
    let between_containers = [first, second].map(|mut p| {
        p[19] = 9;
        let total = p.len();
        set_ip_length(&mut p, 20, total);
        p
    });
    assert_eq!(merge_all(&between_containers).len(), 2, "not for this node");
}

/// The BPF program at the device removes the outer headers and keeps the virtio header.
#[test]
fn merged_geneve_without_its_outer_headers_is_a_gso_packet() {
    for v4 in [true, false] {
        let payload: Vec<u8> = (0..3000).map(|i| i as u8).collect();
        let inner = packet(v4, Kind::Tcp, &payload, PSH_ACK, 0);
        let vnet = vnet_for(&inner, Kind::Tcp, 1000);
        let packets = split_all(&vnet, &inner, 1420).unwrap();
        let out = merge_all(&packets.iter().map(|p| in_geneve(true, p)).collect::<Vec<_>>());
        let [(header, merged)] = &out[..] else { panic!("{} packets", out.len()) };
        let outer = Vnet::parse(header).unwrap();
        assert_eq!(Vnet { csum_start: outer.csum_start - OVERHEAD, ..outer }, vnet);
        assert_eq!(geneve::payload(merged, NODE).map(<[u8]>::len), Some(inner.len()), "lengths");
        assert_eq!(split_all(&vnet, &merged[OVERHEAD..], 1420).unwrap(), packets);
    }
}

#[test]
fn udp_is_not_merged_for_a_kernel_without_udp_gso() {
    let p = packet(true, Kind::Udp, &[1; 100], 0, 0);
    let (mut buf, places) = ([p.clone(), p.clone()].concat(), [0..p.len(), p.len()..2 * p.len()]);
    let places = places.map(|at| (at, Checksums::Present));
    let mut writes = 0;
    merge(&mut buf, &places, TUNNEL_LEN, &[Kind::Tcp], Some(NODE), |pieces| {
        writes += 1;
        assert_eq!((pieces[0].len(), pieces[0][1]), (TUNNEL_LEN, 0));
    });
    assert_eq!(writes, 2);
}

#[test]
fn packets_with_wrong_checksums_stay_unchanged() {
    let good = packet(true, Kind::Tcp, &[1; 100], 0x10, 0);
    let mut bad = packet(true, Kind::Tcp, &[1; 100], 0x10, 100);
    bad[60] ^= 1;
    let out = merge_all(&[good.clone(), bad.clone()]);
    assert_eq!(out.iter().map(|(_, p)| p.clone()).collect::<Vec<_>>(), [good, bad]);
}

#[test]
fn a_corrupt_packet_among_segments_without_checksums_stays_corrupt() {
    let whole = packet(true, Kind::Tcp, &[1; 500], 0x10, 0);
    let vnet = vnet_for(&whole, Kind::Tcp, 100);
    let mut sent = split_with(&vnet, &whole, 1420, Checksums::Omitted).unwrap();
    let mut bad = packet(true, Kind::Tcp, &[1; 100], 0x10, 200);
    bad[60] ^= 1;
    let forwarded = Vnet { needs_checksum: false, gso: None, ..vnet };
    sent[2] = split_with(&forwarded, &bad, 1420, Checksums::Omitted).unwrap().remove(0);
    let out = merge_with(&sent, omitted::take_mark);
    assert_eq!((out.len(), &out[1]), (3, &(vec![0; PLAIN_LEN], bad)));
}

#[test]
fn segments_without_checksums_are_not_merged_if_their_headers_differ() {
    // The IP id and the checksums may differ.
    for (v4, free) in [(true, &[4, 5, 10, 11, 36, 37][..]), (false, &[56, 57][..])] {
        let whole = packet(v4, Kind::Tcp, &[1; 200], 0x10, 0);
        let vnet = vnet_for(&whole, Kind::Tcp, 100);
        for at in 0..whole.len() - 200 {
            let mut sent = split_with(&vnet, &whole, 1420, Checksums::Omitted).unwrap();
            sent[1][at] ^= 1;
            let is_merged = merge_with(&sent, omitted::take_mark).len() == 1;
            assert_eq!(is_merged, free.contains(&at), "byte {at}, IPv4: {v4}");
        }
    }
}

#[test]
fn a_truncated_packet_continues_no_flow() {
    for kind in [Kind::Tcp, Kind::Udp] {
        let [first, second] = [0, 100].map(|offset| packet(true, kind, &[1; 100], 0x10, offset));
        for length in 0..second.len() {
            let packets = [first.clone(), second[..length].to_vec()];
            let out: Vec<_> = merge_all(&packets).into_iter().map(|(_, p)| p).collect();
            assert_eq!(out, packets);
        }
        assert_eq!(merge_all(&[first, second]).len(), 1);
    }
}

/// Corrects lengths and checksums if the headers are still recognisable.
fn correct(p: &mut [u8], outer: bool) {
    let is_v4 = p[0] == 0x45;
    if outer && is_v4 && p[9] == UDP {
        correct(&mut p[OVERHEAD..], false);
        geneve::set_length(p, p.len());
    } else if !outer
        && (is_v4 || p[0] >> 4 == 6)
        && [TCP, UDP].contains(&p[if is_v4 { 9 } else { 6 }])
        && p.len() >= transport(p) + 20
    {
        crate::packet::samples::fix(p);
    }
}

proptest! {
    #[test]
    fn the_kernel_gets_the_same_bytes_whether_checksums_were_omitted_or_not(
        v4: bool,
        outer_v4: Option<bool>,
        kind in kinds(),
        payload in prop::collection::vec(any::<u8>(), 1..800),
        flags in prop_oneof![Just(PSH_ACK), Just(0x99)],
        lost: u8,
    ) {
        let mut p = packet(v4, kind, &payload, flags, 0);
        let mut vnet = vnet_for(&p, kind, 100);
        if let Some(outer_v4) = outer_v4 {
            p = in_geneve(outer_v4, &p);
            let tunnel = Tunnel { outer_transport: transport(&p), inner_network: transport(&p) + 16 };
            vnet.csum_start += tunnel.inner_network;
            vnet.gso = Some(Gso { kind, size: 100, tunnel: Some(tunnel) });
        }
        let [with, without] = [Checksums::Present, Checksums::Omitted].map(|checksums| {
            let all = split_with(&vnet, &p, 1420, checksums).unwrap().into_iter().enumerate();
            Vec::from_iter(all.filter(|(at, _)| lost >> at & 1 == 0).map(|(_, segment)| segment))
        });
        let may_omit = kind == Kind::Tcp && outer_v4 != Some(false);
        prop_assert!(without.iter().all(|s| (s[0] & omitted::MARK != 0) == may_omit));
        prop_assert_eq!(merge_with(&without, omitted::take_mark), merge_all(&with));
    }

    #[test]
    fn a_mark_on_a_cut_or_changed_packet_never_panics(
        v4: bool,
        outer: bool,
        length in 1usize..130,
        (at, value) in (0usize..100, any::<u8>()),
    ) {
        let inner = packet(v4, Kind::Tcp, &[1; 50], 0x10, 0);
        let mut p = if outer { in_geneve(true, &inner) } else { inner };
        p[at] = value;
        p[0] |= omitted::MARK;
        p.truncate(length);
        let out = merge_with(&[p.clone(), p.clone()], omitted::take_mark);
        prop_assert_eq!(Vec::from_iter(out.iter().map(|(_, p)| p.len())), [p.len(); 2]);
    }

    #[test]
    fn split_then_merge_gives_the_same_stream(
        v4: bool,
        kind in kinds(),
        payload in random_bytes(1..20_000),
        size in 600usize..1_400,
    ) {
        let p = packet(v4, kind, &payload, PSH_ACK, 0);
        let vnet = vnet_for(&p, kind, size);
        let segments = split_all(&vnet, &p, 9_000).unwrap();
        prop_assert!(segments.iter().all(|s| is_right(s)));
        let out = merge_all(&segments);
        prop_assert_eq!(out.len(), 1);
        let headers = p.len() - payload.len();
        let (header, merged) = &out[0];
        prop_assert_eq!(&merged[headers..], &payload[..]);
        if segments.len() > 1 {
            prop_assert_eq!(Vnet::parse(header), Some(vnet));
            // The kernel completes the checksum.
            let mut whole = merged.clone();
            crate::packet::samples::fix(&mut whole);
            prop_assert_eq!(whole, p);
        } else {
            prop_assert_eq!(merged, &p);
        }
    }

    /// A peer may send any packet. The engine must not change it.
    #[test]
    fn merging_and_segmenting_changes_no_packet(
        v4: bool,
        outer: bool,
        kind in kinds(),
        sizes in prop::collection::vec(1usize..300, 1..12),
        changes in prop::collection::vec((0usize..12, 0usize..100, any::<u8>(), any::<bool>()), 0..6),
    ) {
        let mut offset = 0;
        let mut packets = vec![];
        for size in sizes {
            let inner = packet(v4, kind, &vec![size as u8; size], 0x10, offset);
            packets.push(if outer { in_geneve(true, &inner) } else { inner });
            offset += size as u32;
        }
        for (which, at, value, is_corrected) in changes {
            let count = packets.len();
            let p = &mut packets[which % count];
            let at = at % p.len();
            p[at] = value;
            // With correct checksums more of the code is reached.
            if is_corrected {
                correct(p, outer);
            }
        }
        let mut out = vec![];
        for (header, merged) in merge_all(&packets) {
            let mut vnet = Vnet::parse(&header).unwrap();
            if let Some(gso) = vnet.gso.as_mut().filter(|_| geneve::payload(&merged, NODE).is_some()) {
                // The BPF program has removed the outer headers before the kernel segments the
                // packet.
                gso.tunnel = Some(Tunnel { outer_transport: 20, inner_network: OVERHEAD });
            }
            out.extend(split_all(&vnet, &merged, 65_000).unwrap());
        }
        let normal = |p: &Vec<u8>| {
            let inner = geneve::payload(p, NODE).map(without_id);
            let outer = without_id(p);
            inner.map_or(outer.clone(), |inner| [&outer[..OVERHEAD], &inner].concat())
        };
        let normal = |list: &[Vec<u8>]| list.iter().map(normal).collect::<Vec<_>>();
        prop_assert_eq!(normal(&out), normal(&packets));
    }

    #[test]
    fn malformed_packets_stay_unchanged(
        packets in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..120), 0..10),
    ) {
        let out: Vec<_> = merge_all(&packets).into_iter().map(|(_, p)| p).collect();
        prop_assert_eq!(out, packets);
    }

    #[test]
    fn a_header_that_contradicts_its_packet_is_refused_and_never_panics(
        header in prop::collection::vec(any::<u8>(), TUNNEL_LEN),
        small in prop::collection::vec(0u16..100, 6),
        gso_type in prop_oneof![Just(0u8), Just(1), Just(4), Just(5), Just(0x21), Just(0x45)],
        mut p in prop::collection::vec(any::<u8>(), 0..200),
        version in prop_oneof![Just(0x45u8), Just(0x60)],
    ) {
        let mut header = header;
        header[1] = gso_type;
        for (at, value) in [4, 6, 8, 20, 22, 2].into_iter().zip(&small) {
            header[at..at + 2].copy_from_slice(&value.to_ne_bytes());
        }
        if let Some(first) = p.first_mut() {
            *first = version;
        }
        if let Some(vnet) = Vnet::parse(&header) {
            let _ = split_all(&vnet, &p, 1420);
        }
        if let Some(vnet) = Vnet::parse(&header[..PLAIN_LEN]) {
            let _ = split_all(&vnet, &p, 1420);
        }
    }
}
