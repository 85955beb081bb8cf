//! Turns a short TCP segment, also one in Geneve, into a data message to its peer.
use aya_ebpf::{bindings::TC_ACT_SHOT, programs::TcContext};
use shoal_maps::{
    GENEVE_PORT, TCP_FIN, TCP_RST, TCP_SYN,
    lane::{Count, Fixed, LaneAddress, MAX_PACKET, REJECT_AFTER_MESSAGES},
};

use crate::{
    DATA, HEADER, LANE_CONFIG, LANE_SENDERS, LANE_WANTED, TAG, TCP, UDP, UDP_HEADER, fold,
    ip_header,
    kernel::{self, Shared, Skb, opaque},
    sum, swap,
    work::Taken,
};

/// A peer is worth a lane if it gets this many suitable packets within 2²⁸ ns, a quarter second.
const DEMAND: (u64, u32) = (8, 28);
/// A lane takes this many packets within 2²⁰ ns, a millisecond. It is one flow, so one CPU of the
/// peer decrypts it. The engine spreads the rest over its workers.
const RATE: (u64, u32) = (256, 20);
/// A segment gains little from the lane if it has more bytes than this, which the engine encrypts
/// faster, or if its connection's round trip has more microseconds than this.
const LONG: u32 = 640;
const SLOW: u32 = 1_500;
/// Such segments of different flows within so many nanoseconds are cheaper in the engine's batches.
const BATCH: u64 = 500_000;
/// Linux's default.
const TTL: u32 = 64;
/// Words of the IPv4, UDP and Geneve headers with which the routing mesh and exits wrap a packet.
const GENEVE: usize = 9;
/// The first word of such a Geneve header: no options, no flags, and the EtherType.
const GENEVE_V4: usize = 0x0800;
const GENEVE_V6: usize = 0x86dd;

/// `None`: the packet is unchanged, and the engine gets it.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Option<i32> {
    let skb = Skb::of(ctx);
    let length = skb.fields().len;
    if length > MAX_PACKET || skb.fields().gso_size != 0 {
        return None;
    }
    let mut work = Taken::new()?;
    skb.load_text(0, &mut work, length)?;
    if skb.is_v6()? {
        let w = work.words();
        is_tcp_in_v6(w, length).then_some(())?;
        let (to, ecn) = ([6, w[6], w[7], w[8], w[9]], w[0] >> 12 & 3);
        return segment::<0, 10>(ctx, &mut work, to, ecn);
    }
    let w = work.words();
    let (to, ecn) = ([4, w[4], 0, 0, 0], w[0] >> 8 & 3);
    match protocol_in_v4(w, length)? {
        TCP => segment::<0, 5>(ctx, &mut work, to, ecn),
        UDP if skb.socket_cookie() == LANE_CONFIG.get(0)?.prober => {
            Some(probe(ctx, &mut work, to).unwrap_or(TC_ACT_SHOT))
        }
        UDP => in_geneve(ctx, &mut work, to, ecn),
        _ => None,
    }
}

/// `None` unless the words are a whole packet of this length, without options.
#[inline(always)]
fn protocol_in_v4(w: &[u32], length: u32) -> Option<u8> {
    let is_whole = swap(w[0] >> 16) == length && swap(w[1] >> 16) & 0x3fff == 0;
    (w[0] as u8 == 0x45 && is_whole).then_some((w[2] >> 8) as u8)
}

#[inline(always)]
fn is_tcp_in_v6(w: &[u32], length: u32) -> bool {
    w[0] & 0xf0 == 0x60 && (w[1] >> 16) as u8 == TCP && swap(w[1]) + 40 == length
}

/// Sends a UDP datagram, if it is Geneve around a TCP segment that may take the lane.
#[inline(always)]
fn in_geneve(ctx: &TcContext, work: &mut Taken, to: LaneAddress, ecn: u32) -> Option<i32> {
    let length = ctx.len().checked_sub(4 * GENEVE as u32)?;
    let (outer, inner) = work.words().split_at(GENEVE);
    // `opaque` keeps the compiler from swapping the constants instead: see `build.rs`.
    let port = opaque(swap(outer[5] >> 16) as usize);
    // The program could not finish a UDP checksum. Shoal's own Geneve has none.
    (port == usize::from(GENEVE_PORT) && outer[6] >> 16 == 0).then_some(())?;
    match opaque(outer[7].swap_bytes() as usize) {
        GENEVE_V4 if protocol_in_v4(inner, length) == Some(TCP) => {
            segment::<GENEVE, { GENEVE + 5 }>(ctx, work, to, ecn)
        }
        GENEVE_V6 if is_tcp_in_v6(inner, length) => {
            segment::<GENEVE, { GENEVE + 10 }>(ctx, work, to, ecn)
        }
        _ => None,
    }
}

/// Sends a TCP segment if it may take the lane. Its IP header begins at word `BASE`, and ends at `IP`.
#[inline(always)]
fn segment<const BASE: usize, const IP: usize>(
    ctx: &TcContext,
    work: &mut Taken,
    to: LaneAddress,
    ecn: u32,
) -> Option<i32> {
    let (skb, length) = (Skb::of(ctx), ctx.len());
    let (sequence, word) = (work.words()[IP + 1].swap_bytes(), work.words()[IP + 3]);
    let (headers, flags) = (4 * (IP as u32 + (word >> 4 & 15).max(5)), (word >> 8) as u8);
    let is_syn = flags & TCP_SYN != 0;
    // Earlier data of the flow may still be in the engine. Only a bare acknowledgement may overtake it.
    let is_bare = length.checked_sub(headers)? == 0 && flags & (TCP_FIN | TCP_RST) == 0;
    let mut gains_little = length > LONG;
    let ports = work.words()[IP];
    if is_syn && BASE != 0 {
        kernel::expect_first(ports, sequence.wrapping_add(1));
    }
    if !is_syn && !is_bare {
        let is_first = BASE != 0 && kernel::take_first(ports, sequence);
        if let Some((unacknowledged, round_trip)) = skb.connection() {
            (unacknowledged == sequence).then_some(())?;
            gains_little |= round_trip > SLOW;
        } else {
            // A segment from outside has no socket here. Only the first one is known to follow no data.
            is_first.then_some(())?;
        }
    }
    let (peer, now) = (kernel::peer_of(to)?, kernel::now());
    if gains_little {
        let ports = u64::from(ports);
        let [then, last_ports] = kernel::replace_last(peer, [now, ports])?;
        (last_ports == ports || now.wrapping_sub(then) > BATCH).then_some(())?;
    }
    if kernel::count_demand(peer, now >> DEMAND.1, DEMAND.0)? == DEMAND.0 - 1 {
        // If the buffer is full, the next period reports the peer again.
        let _ = LANE_WANTED.output::<u32>(peer, 0);
    }
    let (session, padded) = (session_to(peer, now)?, (length + 15) & !15);
    let lease = session.read();
    let is_allowed = now < lease.leased_until
        && u64::from(padded) <= lease.longest
        && (!is_syn || lease.takes_syns != 0);
    (is_allowed && session.is_within_rate(now >> RATE.1, RATE.0)).then_some(())?;
    finish_checksum::<BASE, IP>(work, length);
    send(ctx, work, session, Content { padded, ecn, transport: 4 * IP as u32 })
}

/// Sends a message without a packet: a keepalive, to WireGuard.
#[inline(always)]
fn probe(ctx: &TcContext, work: &mut Taken, to: LaneAddress) -> Option<i32> {
    let content = Content { padded: 0, ecn: 0, transport: ip_header(false) };
    send(ctx, work, session_to(kernel::peer_of(to)?, kernel::now())?, content)
}

#[inline(always)]
fn session_to(peer: u32, now: u64) -> Option<Shared> {
    let session = Shared::find(&LANE_SENDERS, peer)?;
    (session.fixed().peer == peer && !session.has_expired(now)).then_some(session)
}

/// Pads the packet, and does the network card's work if the sender has left it: then the checksum's
/// field has the sum of the pseudo header. Any other checksum stays as it is, right or wrong.
#[inline(always)]
fn finish_checksum<const BASE: usize, const IP: usize>(work: &mut Taken, length: u32) {
    let total = work.pad_and_sum(length);
    let w = work.words();
    let addresses = sum(&w[IP - if IP - BASE == 5 { 2 } else { 8 }..IP]);
    let pseudo = addresses + u64::from(swap(length - 4 * IP as u32 + u32::from(TCP)));
    if fold(pseudo + u64::from(!w[IP + 4] & 0xffff)) == 0xffff {
        w[IP + 4] = w[IP + 4] & !0xffff | fold(total - sum(&w[..IP])) ^ 0xffff;
    }
}

/// The packet that a message carries.
#[derive(Clone, Copy)]
struct Content {
    /// Its bytes, with the padding.
    padded: u32,
    ecn: u32,
    /// The offset of the header whose checksum the sender may have left to the network card.
    transport: u32,
}

#[inline(always)]
fn send(ctx: &TcContext, work: &mut Taken, session: Shared, content: Content) -> Option<i32> {
    let Content { padded, ecn, .. } = content;
    let (fixed, counter) = (session.fixed(), session.next_counter());
    let (is_v6, ifindex, size) = (fixed.source[0] == 6, fixed.ifindex, HEADER + padded + TAG);
    let ip = outer_header(fixed, is_v6, UDP_HEADER + size, ecn);
    // Without a UDP checksum no receiver merges the datagrams (GRO) before its program reads them.
    let udp = [fixed.ports, swap(UDP_HEADER + size), DATA, fixed.index, counter as u32, 0];
    let next_hop = fixed.next_hop;
    work.state().key = fixed.key;
    (session.still_exists() && counter < REJECT_AFTER_MESSAGES).then_some(())?;
    let skb = Skb::of(ctx);
    // This fails if the kernel has marked the packet as that of a tunnel, which is then still unchanged.
    skb.resize(ip_header(skb.is_v6()?) + UDP_HEADER + size)?;
    work.seal(counter, padded);
    let replaced = replace(ctx, work, is_v6, (&ip, &udp), content);
    let Some(action) = replaced.and_then(|()| skb.send_out_of(ifindex, next_hop)) else {
        session.count(Count::Failed, 1);
        return Some(TC_ACT_SHOT);
    };
    session.count(if padded == 0 { Count::Probes } else { Count::Packets }, 1);
    session.count(Count::Bytes, size);
    Some(action)
}

/// The outer IP header. That of IPv4 is followed by zeros, and forbids fragments, which the peer's
/// program could not read.
#[inline(always)]
fn outer_header(fixed: &Fixed, is_v6: bool, payload: u32, ecn: u32) -> [u32; 10] {
    let ([_, a, b, c, d], [_, e, f, g, h]) = (fixed.source, fixed.destination);
    let udp = u32::from(UDP);
    if is_v6 {
        return [0x60 | ecn << 12, swap(payload) | udp << 16 | TTL << 24, a, b, c, d, e, f, g, h];
    }
    let first = 0x45 | ecn << 8 | swap(20 + payload) << 16;
    let mut header = [first, swap(0x4000) << 16, TTL | udp << 8, a, e, 0, 0, 0, 0, 0];
    header[2] |= !fold(sum(&header)) << 16;
    header
}

/// Overwrites every byte of the packet with the datagram.
#[inline(always)]
fn replace(
    ctx: &TcContext,
    work: &mut Taken,
    is_v6: bool,
    (ip, udp): (&[u32; 10], &[u32; 6]),
    Content { padded, transport, .. }: Content,
) -> Option<()> {
    let skb = Skb::of(ctx);
    skb.cancel_checksum_offload(transport)?;
    skb.set_version(is_v6)?;
    ctx.store(0, ip, 0).ok()?;
    ctx.store(ip_header(is_v6) as usize, udp, 0).ok()?;
    let text = ip_header(is_v6) + UDP_HEADER + HEADER;
    if padded != 0 {
        skb.store_text(text, work, padded)?;
    }
    ctx.store((text + padded) as usize, &work.state().tag, 0).ok()
}
