//! Turns a data message of a lane into a packet from the tunnel.
use aya_ebpf::{bindings::TC_ACT_SHOT, programs::TcContext};
use shoal_maps::lane::{
    Count, INDEX_BIT, LaneAddress, MAX_PACKET, REJECT_AFTER_MESSAGES, receiver_key,
};

use crate::{
    DATA, ETHERNET, HEADER, LANE_CONFIG, LANE_RECEIVERS, TAG, UDP, UDP_HEADER, fold, ip_header,
    kernel::{self, Shared, Skb},
    swap,
    work::Taken,
};

/// The ECN bits that a router sets (RFC 3168).
const MARKED: u32 = 3;

/// The IP header of a UDP datagram.
struct Outer {
    source: LaneAddress,
    destination: LaneAddress,
    total: u32,
    ecn: u32,
}

/// Where a message's parts are in the packet.
struct Message {
    link_header: u32,
    text: u32,
    counter: u64,
    is_marked: bool,
}

/// `None`: the packet is unchanged, and the host gets it.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Option<i32> {
    let skb = Skb::of(ctx);
    let is_v6 = skb.is_v6()?;
    let outer = outer(skb, is_v6)?;
    let link_header = ctx.len().wrapping_sub(outer.total);
    (link_header == 0 || link_header == ETHERNET).then_some(())?;
    let udp = link_header + ip_header(is_v6);
    let [ports, _, DATA, index, low, high] = ctx.load::<[u32; 6]>(udp as usize).ok()? else {
        return None;
    };
    let session = Shared::find(&LANE_RECEIVERS, receiver_key(index))?;
    let fixed = session.fixed();
    let mut difference = (ports ^ fixed.ports) | (skb.fields().ifindex ^ fixed.ifindex);
    for i in 0..5 {
        difference |= outer.source[i] ^ fixed.source[i];
        difference |= outer.destination[i] ^ fixed.destination[i];
    }
    (difference == 0).then_some(())?;
    if index & INDEX_BIT == 0 {
        session.count(Count::Witnesses, 1);
        return None;
    }
    let now = kernel::now();
    (now < session.read().leased_until && !session.has_expired(now)).then_some(())?;
    let message = Message {
        link_header,
        text: udp + UDP_HEADER + HEADER,
        counter: u64::from(high) << 32 | u64::from(low),
        is_marked: outer.ecn == MARKED,
    };
    Some(open(ctx, session, &message).unwrap_or_else(|reason| {
        session.count(reason, 1);
        TC_ACT_SHOT
    }))
}

#[inline(always)]
fn outer(skb: Skb, is_v6: bool) -> Option<Outer> {
    if is_v6 {
        let [first, second, a, b, c, d, e, f, g, h] = skb.load_ip()?;
        let (source, destination) = ([6, a, b, c, d], [6, e, f, g, h]);
        let (total, ecn) = (swap(second) + 40, first >> 12 & 3);
        return ((second >> 16) as u8 == UDP).then_some(Outer { source, destination, total, ecn });
    }
    let [first, second, third, from, to] = skb.load_ip()?;
    let (source, destination) = ([4, from, 0, 0, 0], [4, to, 0, 0, 0]);
    let is_plain = first as u8 == 0x45 && swap(second >> 16) & 0x3fff == 0;
    let (total, ecn) = (swap(first >> 16), first >> 8 & 3);
    (is_plain && (third >> 8) as u8 == UDP).then_some(Outer { source, destination, total, ecn })
}

/// The error says how the dropped message is counted.
#[inline(always)]
fn open(ctx: &TcContext, session: Shared, message: &Message) -> Result<i32, Count> {
    let skb = Skb::of(ctx);
    let padded = ctx.len().wrapping_sub(message.text + TAG);
    if padded > MAX_PACKET || padded % 16 != 0 {
        return Err(Count::Malformed);
    }
    let mut work = Taken::new().ok_or(Count::Failed)?;
    if padded != 0 {
        skb.load_text(message.text, &mut work, padded).ok_or(Count::Malformed)?;
    }
    work.state().tag = ctx.load((message.text + padded) as usize).or(Err(Count::Malformed))?;
    work.state().key = session.fixed().key;
    let peer = session.fixed().peer;
    if !session.still_exists() || !work.open(message.counter, padded) {
        return Err(Count::NotAuthentic);
    }
    // The window of a removed session is empty, so the session is checked again.
    let is_new = message.counter < REJECT_AFTER_MESSAGES && session.accept(message.counter);
    if !is_new || !session.still_exists() {
        return Err(Count::Replayed);
    }
    session.count(Count::Bytes, HEADER + padded + TAG);
    if padded == 0 {
        return Err(Count::Probes);
    }
    session.count(Count::Packets, 1);

    let w = work.words();
    let (is_v6, length, source) = match w[0] >> 4 & 15 {
        4 => (false, swap(w[0] >> 16), [4, w[3], 0, 0, 0]),
        6 => (true, swap(w[1]) + 40, [6, w[2], w[3], w[4], w[5]]),
        _ => return Err(Count::Malformed),
    };
    if length < ip_header(is_v6) || length > padded {
        return Err(Count::Malformed);
    }
    if kernel::peer_of(source) != Some(peer) {
        return Err(Count::SourceNotAllowed);
    }
    if message.is_marked {
        mark(w, is_v6);
    }
    let device = LANE_CONFIG.get(0).ok_or(Count::Failed)?.device;
    skb.set_version(is_v6).ok_or(Count::Failed)?;
    skb.resize(message.link_header + length).ok_or(Count::Failed)?;
    skb.store_text(message.link_header, &mut work, length).ok_or(Count::Failed)?;
    Ok(skb.receive_on(device as u32))
}

/// Copies a router's congestion mark to a packet whose sender uses ECN (RFC 6040).
#[inline(always)]
fn mark(w: &mut [u32], is_v6: bool) {
    let shift = if is_v6 { 12 } else { 8 };
    let before = w[0] >> shift & 3;
    if before != 0 {
        w[0] |= MARKED << shift;
        if !is_v6 {
            let sum = (!w[2] >> 16) + ((MARKED - before) << 8);
            w[2] = w[2] & 0xffff | !fold(sum.into()) << 16;
        }
    }
}
