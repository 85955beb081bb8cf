//! The packets that the tunnel's engine reads and changes, and their summaries in events.

use super::Part;
use crate::{
    included::{events, lane},
    input::{number, record, records},
    packet::{
        coalesce::merge,
        ecn, geneve, icmp_error,
        label::{HEADROOM, Labelled},
        mss,
        omitted::{self, Checksums},
        segment::split,
        vnet::{Gso, Kind, TUNNEL_LEN, Tunnel, Vnet},
    },
    peers::{
        echo::OverlayAddresses,
        probe::{self, Probe},
    },
};
use shoal_maps::{LABEL_V4, LABELLED_V4, LabelV4, label_key};
use shoal_packet_tests::{Family, Frame};
use std::{net::Ipv4Addr, time::UNIX_EPOCH};

/// A virtio header and a packet, as they come from the TUN device.
pub(super) const SENT: Part = Part { seeds: sent_seeds, start: || Box::new(sent) };
/// A peer's packets. Those of an odd kind get right lengths and checksums first. The kind's second
/// bit marks the checksums as omitted.
pub(super) const RECEIVED: Part = Part { seeds: received_seeds, start: || Box::new(received) };

const OWN: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const PEER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);
const HERE: OverlayAddresses = OverlayAddresses { own: OWN, peer: PEER };
const THERE: OverlayAddresses = OverlayAddresses { own: PEER, peer: OWN };
const KEY: u64 = 0x7777_7777_7777_7777;
/// So small that short inputs exceed it.
const MTU: usize = 120;
const TCP: u8 = 6;
const UDP: u8 = 17;

/// RFC 1071, a second time. Bytes with a right checksum give 0.
fn checksum(bytes: &[u8]) -> u16 {
    let terms = bytes.iter().zip([256, 1].iter().cycle()).map(|(b, weight)| u64::from(*b) * weight);
    ((0xffff - terms.sum::<u64>() % 0xffff) % 0xffff) as u16
}

fn transport_checksum(ip: &[u8], start: usize, protocol: u8) -> u16 {
    let addresses = if ip[0] >> 4 == 4 { &ip[12..20] } else { &ip[8..40] };
    let length = ((ip.len() - start) as u16).to_be_bytes();
    checksum(&[addresses, &[0, protocol], &length, &ip[start..]].concat())
}

/// Where TCP or UDP begins in a packet without options, and which of them it is.
fn transport(ip: &[u8]) -> Option<(usize, u8)> {
    let (start, protocol) = match ip.first()? {
        0x45 => (20, *ip.get(9)?),
        0x60..0x70 => (40, *ip.get(6)?),
        _ => return None,
    };
    let fits = matches!((protocol, ip.len().checked_sub(start)?), (TCP, 20..) | (UDP, 8..));
    fits.then_some((start, protocol))
}

fn put(bytes: &mut [u8], at: usize, value: u16) {
    bytes[at..at + 2].copy_from_slice(&value.to_be_bytes());
}

fn mend(ip: &mut [u8]) {
    let Some((start, protocol)) = transport(ip) else { return };
    let length = ip.len() as u16;
    if start == 20 {
        put(ip, 2, length);
        put(ip, 10, 0);
        put(ip, 10, checksum(&ip[..20]));
    } else {
        put(ip, 4, length - 40);
    }
    let at = start + if protocol == TCP { 16 } else { 6 };
    put(ip, at, 0);
    if protocol == UDP {
        put(ip, start + 4, length - start as u16);
    }
    match geneve::payload(ip, OWN) {
        Some(_) => mend(&mut ip[geneve::OVERHEAD..]),
        None => put(ip, at, transport_checksum(ip, start, protocol)),
    }
}

/// The segments have right checksums, and together the packet's payload.
fn sent(input: &[u8]) -> bool {
    let Some((header, packet)) = input.split_at_checked(TUNNEL_LEN) else { return false };
    let Some(vnet) = Vnet::parse(header) else { return false };
    let mut raw = [&[0; HEADROOM], packet].concat();
    let (vnet, packet) = match Labelled::find(packet, KEY) {
        Some(label) => label.encapsulate(vnet, &mut raw, HEADROOM),
        None => (vnet, &mut raw[HEADROOM..]),
    };
    let error = match icmp_error::is_routing_mesh(packet, Some(OWN)) {
        true => {
            icmp_error::too_long_in_mesh(packet, MTU).map(|all| all[geneve::OVERHEAD..].to_vec())
        }
        false => icmp_error::too_long(packet, MTU),
    };
    // Reading it checks its lengths and checksums.
    assert!(error.is_none_or(|error| Frame::from_ip(&error).payload.len() <= packet.len()));

    let (original, mut segments) = (packet.to_vec(), Vec::new());
    if split(&vnet, packet, MTU, Checksums::Present, |segment| segments.push(segment.to_vec()))
        .is_err()
    {
        assert!(segments.is_empty());
        return false;
    }
    let mut expected = segments.iter();
    split(&vnet, &mut original.clone(), MTU, Checksums::Omitted, |segment| {
        let expected = expected.next().unwrap();
        assert!(segment == expected || completed(segment) == *expected);
    })
    .unwrap();
    assert_eq!(expected.next(), None);
    let Some(Gso { kind, size, tunnel }) = vnet.gso else { return segments.len() == 1 };
    let (network, start) = (tunnel.map_or(0, |tunnel| tunnel.inner_network), vnet.csum_start);
    let (protocol, headers) = match kind {
        Kind::Tcp => (TCP, start + usize::from(original[start + 12] >> 4) * 4),
        Kind::Udp => (UDP, start + 8),
    };
    assert!(segments.iter().flat_map(|segment| &segment[headers..]).eq(&original[headers..]));
    for segment in &segments {
        assert!(segment.len() - headers <= size);
        assert_eq!(transport_checksum(&segment[network..], start - network, protocol), 0);
    }
    true
}

/// The packet with the checksums that its sender has omitted.
fn completed(packet: &[u8]) -> Vec<u8> {
    let mut packet = packet.to_vec();
    if omitted::take_mark(&mut packet) == Checksums::Omitted {
        omitted::complete(&mut packet);
    }
    packet
}

/// Segmenting what was merged gives the same packets again.
fn received(input: &[u8]) -> bool {
    let (mut buffer, mut places, mut before) = (Vec::new(), Vec::new(), Vec::new());
    for (kind, packet) in records(input) {
        let mut packet = packet.to_vec();
        if kind & 1 == 1 {
            mend(&mut packet);
        }
        inspect(&packet);
        if let Some(first) = packet.first_mut().filter(|_| kind & 2 == 2) {
            *first |= omitted::MARK;
        }
        before.push(meaning(&completed(&packet)));
        let checksums = omitted::take_mark(&mut packet);
        places.push((buffer.len()..buffer.len() + packet.len(), checksums));
        buffer.extend(&packet);
    }
    let mut after = Vec::new();
    merge(&mut buffer, &places, TUNNEL_LEN, &[Kind::Tcp, Kind::Udp], Some(OWN), |pieces| {
        let mut vnet = Vnet::parse(&pieces[0]).unwrap();
        let mut whole = Vec::from_iter(pieces[1..].iter().flat_map(|piece| piece.to_vec()));
        if let Some(gso) = vnet.gso.as_mut().filter(|_| geneve::payload(&whole, OWN).is_some()) {
            gso.tunnel = Some(Tunnel { outer_transport: 20, inner_network: geneve::OVERHEAD });
        }
        split(&vnet, &mut whole, usize::MAX, Checksums::Present, |segment| {
            after.push(meaning(segment))
        })
        .unwrap();
    });
    assert_eq!(before, after);
    !after.is_empty()
}

/// The packet without IPv4's identification, and with each checksum's error in place of it.
fn meaning(ip: &[u8]) -> Vec<u8> {
    let mut plain = ip.to_vec();
    let Some((start, protocol)) = transport(ip) else { return plain };
    if start == 20 {
        put(&mut plain, 4, 0);
        put(&mut plain, 10, checksum(&ip[..20]));
    }
    let at = start + if protocol == TCP { 16 } else { 6 };
    match geneve::payload(ip, OWN) {
        Some(inner) => plain[geneve::OVERHEAD..].copy_from_slice(&meaning(inner)),
        None => put(&mut plain, at, transport_checksum(ip, start, protocol)),
    }
    plain
}

fn inspect(packet: &[u8]) {
    let probe = probe::parse(packet, HERE);
    assert!(probe.is_none() || packet[12..16] == PEER.octets(), "a probe of another sender");
    if let Some(Probe::Request(asked)) = probe {
        let reply = probe::parse(&probe::reply(asked, UNIX_EPOCH, PEER.into(), 1, HERE), THERE);
        assert!(matches!(reply, Some(Probe::Reply(answered, _)) if answered == asked));
    }
    let is_of_lane = lane::check(packet, HERE);
    assert!(!is_of_lane || packet[12..16] == PEER.octets(), "a message of another sender");
    let ends = events::ends(packet, false);
    assert_eq!(ends, events::ends(&[&[0; 12][..], &[8, 0], packet].concat(), true));

    let mut changed = packet.to_vec();
    mss::clamp(&mut changed, MTU);
    ecn::mark(&mut changed);
    assert_eq!(ends, events::ends(&changed, false));
    let Some((start, TCP)) = transport(packet) else { return };
    assert!(start == 40 || checksum(&changed[..20]) == checksum(&packet[..20]));
    let [before, after] = [packet, &changed].map(|ip| transport_checksum(ip, start, TCP));
    assert_eq!(before, after, "a damaged packet must stay one, and no other become one");
    if start == 40 || number(packet, 6) & 0x1fff == 0 {
        let ports = ends.unwrap().map(|end| usize::from(end.port()));
        assert_eq!(ports, [number(packet, start), number(packet, start + 2)]);
    }
}

fn frames() -> impl Iterator<Item = Frame> {
    [Family::V4, Family::V6].into_iter().flat_map(|family| {
        let (from, to) = ((family.app(2), 4_000), (family.app(3), 80));
        [Frame::tcp(from, to), Frame::udp(from, to), Frame::syn(from, to, 1_460)]
    })
}

fn sent_seeds() -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for frame in frames().map(|frame| Frame { payload: vec![7; 100], ..frame }) {
        let ip = frame.ip();
        let (start, protocol) = transport(&ip).unwrap();
        let (kind, csum_offset) = if protocol == TCP { (Kind::Tcp, 16) } else { (Kind::Udp, 6) };
        let gso = Some(Gso { kind, size: 40, tunnel: None });
        let header = |more| {
            Vnet { needs_checksum: true, csum_start: start + more, csum_offset, gso }
                .encode(true, 0)
        };
        all.push([&header(0), &ip[..]].concat());

        let mut tunnelled = header(geneve::OVERHEAD);
        tunnelled[1] |= 0x20;
        tunnelled[20..].copy_from_slice([20, 36].map(u16::to_ne_bytes).as_flattened());
        all.push(
            [&tunnelled, &Frame::geneve(OWN.into(), PEER.into(), 5, &frame).ip()[..]].concat(),
        );
        if start == 20 {
            // All bytes of the key are alike, so it is in the label wherever its place is.
            let mut label = [label_key(KEY)[0]; size_of::<LabelV4>()];
            label[0] = LABEL_V4;
            all.push(
                [&header(label.len()), &[LABELLED_V4][..], &ip[1..20], &label, &ip[20..]].concat(),
            );
        } else {
            all.push([&[0; TUNNEL_LEN], &ip[..], &[0; 1_200]].concat());
        }
    }
    all
}

fn received_seeds() -> Vec<Vec<u8>> {
    let probes = [probe::request(1, 0, THERE), probe::reply(1, UNIX_EPOCH, OWN.into(), 1, THERE)];
    let mut all = vec![probes.map(|probe| record(0, &probe)).concat()];
    all.push(lane::seeds(THERE).map(|message| record(0, &message)).concat());
    for frame in frames() {
        let run = [0, 4, 8].map(|sent| Frame {
            payload: vec![7; 4],
            numbers: [sent, 1],
            ..frame.clone()
        });
        let wrapped = run.each_ref().map(|inner| Frame::geneve(PEER.into(), OWN.into(), 5, inner));
        for (run, kind) in [(&run, 1), (&run, 3), (&wrapped, 1), (&wrapped, 3)] {
            all.push(run.each_ref().map(|frame| record(kind, &frame.ip())).concat());
        }
    }
    all
}
