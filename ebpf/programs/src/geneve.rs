//! Geneve (RFC 8926) over IPv4 between nodes, inside the tunnel: a client's packet travels to the
//! task's node, and the reply travels back. Inside Geneve both keep the addresses they have outside
//! the cluster.
use aya_ebpf::{
    bindings::{
        __sk_buff, BPF_ADJ_ROOM_ENCAP_L2_SHIFT, BPF_F_ADJ_ROOM_DECAP_L3_IPV4,
        BPF_F_ADJ_ROOM_DECAP_L3_IPV6, BPF_F_ADJ_ROOM_ENCAP_L3_IPV4, BPF_F_ADJ_ROOM_ENCAP_L4_UDP,
        BPF_F_ADJ_ROOM_FIXED_GSO,
        bpf_adj_room_mode::{BPF_ADJ_ROOM_MAC, BPF_ADJ_ROOM_NET},
    },
    helpers::generated::{bpf_skb_adjust_room, bpf_skb_change_proto},
    programs::TcContext,
};
use shoal_maps::{
    Address, DropReason, GENEVE_PORT, LABELLED_V4, LABELLED_V6, Label, LabelV4, LabelV6,
    NodeConfig, label_key, mix, outer_source_port,
};

use crate::{
    Refusal,
    maps::CONFIG,
    packet::{ETHERNET, ETHERTYPE_V4, ETHERTYPE_V6, Ipv4, Packet, UDP},
};

/// Bytes of the outer headers: IPv4, UDP, Geneve without options.
pub(crate) const OVERHEAD: u32 = size_of::<Outer>() as u32;
/// The port as on the wire.
pub(crate) const PORT: [u8; 2] = GENEVE_PORT.to_be_bytes();

/// IPv4 header of 20 bytes, TTL 64, not to be fragmented (RFC 791).
const VERSION_LENGTH: u8 = 0x45;
pub(crate) const TTL: u8 = 64;
const DONT_FRAGMENT: [u8; 2] = [0x40, 0];
/// Bytes of an IPv4 header without options and of an IPv6 header (RFC 791, 3.1; RFC 8200, 3).
const V4_HEADER: u32 = 20;
const V6_HEADER: u32 = 40;
/// Offset of an IPv6 header's next header.
const V6_NEXT: u32 = 6;
/// The kernel's `-EINVAL`.
const UNKNOWN_FLAG: i64 = -22;

#[repr(C)]
#[derive(Clone, Copy)]
struct Udp {
    source: [u8; 2],
    destination: [u8; 2],
    length: [u8; 2],
    checksum: [u8; 2],
}

/// RFC 8926, 3.4: version and option length, flags, protocol of the payload, VNI.
#[repr(C)]
#[derive(Clone, Copy)]
struct Geneve {
    version_options: u8,
    flags: u8,
    protocol: [u8; 2],
    vni: [u8; 3],
    reserved: u8,
}

#[repr(C)]
#[derive(Clone, Copy)]
struct Outer {
    ip: Ipv4,
    udp: Udp,
    geneve: Geneve,
}

/// MTU of the tunnel for encapsulated packets, bytes.
#[inline(always)]
pub(crate) fn inner_mtu(config: &NodeConfig) -> u32 {
    config.overlay_mtu.saturating_sub(OVERHEAD)
}

/// Encapsulates the packet as [`encapsulate`] does. If the overlay engine does that for
/// GSO packets, these get a [`Label`].
#[inline(always)]
pub(crate) fn to_node(
    packet: &mut Packet<'_>,
    config: &NodeConfig,
    to: &Address,
    vni: u32,
) -> Result<(), Refusal> {
    let header = if packet.v6 { V6_HEADER } else { V4_HEADER };
    // SAFETY: the context is valid for the run of the program.
    let segment = unsafe { (*packet.skb()).gso_size };
    if segment == 0 || config.label_key == 0 || packet.transport != packet.base + header {
        return encapsulate(packet, &config.overlay, to, vni);
    }
    let port = u32::from(u16::from_ne_bytes(entropy(packet)));
    let protocol = if packet.v6 { u32::from(packet.protocol) } else { 0 };
    match add_label(packet.skb(), u32::from_ne_bytes(v4(to)), vni, port, protocol) {
        0 => Ok(()),
        _ => Err(DropReason::Helper.into()),
    }
}

/// Labels a packet that has an Ethernet header and no IP options. `protocol` is that of its payload
/// in IPv6, or 0 for IPv4. Returns 0 on success. Not inlined, so that its callers need no stack
/// for it.
///
/// Lengths and checksum of the IP header stay as they are. The kernel does not read them on the way
/// to the device, and the engine sets them for each segment.
#[inline(never)]
fn add_label(skb: *mut __sk_buff, to: u32, vni: u32, port: u32, protocol: u32) -> i32 {
    let ctx = TcContext::new(skb);
    let packet = Packet::unread(&ctx);
    let Some(config) = CONFIG.get(0) else { return 1 };
    let [_, a, b, c] = vni.to_be_bytes();
    let label = Label {
        from: v4(&config.overlay),
        to: to.to_ne_bytes(),
        port: (port as u16).to_ne_bytes(),
        vni: [a, b, c],
        key: label_key(config.label_key),
    };
    let length = if protocol == 0 { size_of::<LabelV4>() } else { size_of::<LabelV6>() };
    let flags = u64::from(BPF_F_ADJ_ROOM_FIXED_GSO);
    // SAFETY: the helper makes the room or fails.
    if unsafe { bpf_skb_adjust_room(skb, length as i32, BPF_ADJ_ROOM_NET, flags) } != 0 {
        return 1;
    }
    let stored = if protocol == 0 {
        packet
            .store(ETHERNET + V4_HEADER, LabelV4::new(label))
            .and_then(|()| packet.store(ETHERNET, LABELLED_V4))
    } else {
        packet
            .store(ETHERNET + V6_HEADER, LabelV6::new(label, protocol as u8))
            .and_then(|()| packet.store(ETHERNET + V6_NEXT, LABELLED_V6))
    };
    stored.is_err().into()
}

/// Encapsulates the packet, which has an Ethernet header, from node to node.
#[inline(always)]
pub(crate) fn encapsulate(
    packet: &mut Packet<'_>,
    from: &Address,
    to: &Address,
    vni: u32,
) -> Result<(), Refusal> {
    if make_room(packet.skb()) != 0 {
        return Err(DropReason::Helper.into());
    }
    let outer = outer(packet, v4(from), v4(to), vni);
    packet.store(ETHERNET, outer)?;
    packet.store(ETHERNET - 2, ETHERTYPE_V4)
}

/// Inserts room for the outer headers. Returns 0 on success. Not inlined, so that its callers need no
/// stack for it.
#[inline(never)]
fn make_room(skb: *mut __sk_buff) -> i64 {
    // GSO segments keep their size. The size of a datagram is the application's choice, and TCP
    // segments fit already, because the MSS was clamped.
    let as_tunnel = u64::from(
        BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 | BPF_F_ADJ_ROOM_ENCAP_L4_UDP | BPF_F_ADJ_ROOM_FIXED_GSO,
    ) | (size_of::<Geneve>() as u64) << BPF_ADJ_ROOM_ENCAP_L2_SHIFT;
    let v4 = u16::from_ne_bytes(ETHERTYPE_V4);
    // SAFETY: the context is valid for the run of the program. The helpers change the packet or fail.
    unsafe {
        // The kernel has to know of the tunnel only to segment a packet, and the lane cannot send one that
        // it knows of.
        if (*skb).gso_size != 0 {
            return bpf_skb_adjust_room(skb, OVERHEAD as i32, BPF_ADJ_ROOM_MAC, as_tunnel);
        }
        if (*skb).protocol == u32::from(v4) {
            return bpf_skb_adjust_room(skb, OVERHEAD as i32, BPF_ADJ_ROOM_MAC, 0);
        }
        // Changing the family removes the difference of the two headers again.
        let room = OVERHEAD + V6_HEADER - V4_HEADER;
        match bpf_skb_adjust_room(skb, room as i32, BPF_ADJ_ROOM_MAC, 0) {
            0 => bpf_skb_change_proto(skb, v4, 0),
            refused => refused,
        }
    }
}

#[inline(always)]
fn outer(packet: &Packet<'_>, from: [u8; 4], to: [u8; 4], vni: u32) -> Outer {
    // A GSO packet may be longer than the field can hold. The length is set again when the packet
    // is segmented.
    let total = (packet.length + OVERHEAD).min(u32::from(u16::MAX)) as u16;
    let vni = vni.to_be_bytes();
    Outer {
        ip: ip_header(from, to, total, 0),
        udp: Udp {
            source: entropy(packet),
            destination: PORT,
            length: (total - size_of::<Ipv4>() as u16).to_be_bytes(),
            // RFC 8926, 3.3: none over IPv4; the tunnel authenticates every byte.
            checksum: [0; 2],
        },
        geneve: Geneve {
            version_options: 0,
            flags: 0,
            protocol: packet.ethertype(),
            vni: [vni[1], vni[2], vni[3]],
            reserved: 0,
        },
    }
}

/// The IPv4 header of a datagram between nodes.
#[inline(always)]
pub(crate) fn ip_header(from: [u8; 4], to: [u8; 4], total: u16, service: u8) -> Ipv4 {
    let mut ip = Ipv4 {
        version_length: VERSION_LENGTH,
        service,
        total_length: total.to_be_bytes(),
        id: [0; 2],
        fragment: DONT_FRAGMENT,
        ttl: TTL,
        protocol: UDP,
        checksum: [0; 2],
        source: from,
        destination: to,
    };
    ip.checksum = header_checksum(&ip);
    ip
}

/// RFC 1071 over a header without options.
#[inline(always)]
pub(crate) fn header_checksum(ip: &Ipv4) -> [u8; 2] {
    let word = |bytes: [u8; 2]| u32::from(u16::from_be_bytes(bytes));
    let sum = word([ip.version_length, ip.service])
        + word(ip.total_length)
        + word(ip.id)
        + word(ip.fragment)
        + word([ip.ttl, ip.protocol])
        + word([ip.source[0], ip.source[1]])
        + word([ip.source[2], ip.source[3]])
        + word([ip.destination[0], ip.destination[1]])
        + word([ip.destination[2], ip.destination[3]]);
    let sum = (sum & 0xffff) + (sum >> 16);
    let sum = (sum & 0xffff) + (sum >> 16);
    (!(sum as u16)).to_be_bytes()
}

/// A source port of the dynamic range that differs between flows (RFC 8926, 3.3). Devices that
/// balance by ports then keep each flow together. The answers get the same port, and so the same
/// worker of the overlay engine.
#[inline(always)]
pub(crate) fn entropy(packet: &Packet<'_>) -> [u8; 2] {
    let port = |port| u64::from(u16::from_be_bytes(port));
    let ports = port(packet.source_port) + port(packet.destination_port);
    outer_source_port(mix(ports) as u16).to_be_bytes()
}

/// Fields of the outer headers that concern the inner packet.
pub(crate) struct Inner {
    /// Key of the task, or zero.
    pub(crate) vni: u32,
    /// Offset of the inner IP header.
    pub(crate) base: u32,
}

/// Whether this is UDP to the port of Geneve.
#[inline(always)]
pub(crate) fn is_geneve(packet: &Packet<'_>) -> bool {
    packet.protocol == UDP && !packet.fragment && packet.destination_port == PORT
}

/// Parses the outer headers of a packet that [`is_geneve`].
#[inline(always)]
pub(crate) fn inner(packet: &Packet<'_>) -> Result<Inner, Refusal> {
    if packet.v6 || packet.transport != packet.base + size_of::<Ipv4>() as u32 {
        return Err(DropReason::BadEncapsulation.into());
    }
    let geneve: Geneve = packet.load(packet.transport + size_of::<Udp>() as u32)?;
    let known = geneve.protocol == ETHERTYPE_V4 || geneve.protocol == ETHERTYPE_V6;
    if geneve.version_options != 0 || !known {
        return Err(DropReason::BadEncapsulation.into());
    }
    let vni = u32::from_be_bytes([0, geneve.vni[0], geneve.vni[1], geneve.vni[2]]);
    Ok(Inner { vni, base: packet.base + OVERHEAD })
}

/// Removes the outer headers; `packet` is the inner one.
#[inline(always)]
pub(crate) fn decapsulate(packet: &mut Packet<'_>) -> Result<(), Refusal> {
    let family =
        if packet.v6 { BPF_F_ADJ_ROOM_DECAP_L3_IPV6 } else { BPF_F_ADJ_ROOM_DECAP_L3_IPV4 };
    let refused = match shrink(packet, OVERHEAD, family) {
        // The helper has these flags since Linux 6.3.
        UNKNOWN_FLAG => decapsulate_without_flags(packet),
        result => result,
    };
    if refused != 0 {
        return Err(DropReason::Helper.into());
    }
    packet.base -= OVERHEAD;
    packet.transport -= OVERHEAD;
    Ok(())
}

/// Removes the outer headers where the helper cannot change the packet's family itself.
#[inline(always)]
fn decapsulate_without_flags(packet: &Packet<'_>) -> i64 {
    if !packet.v6 {
        return shrink(packet, OVERHEAD, 0);
    }
    let v6 = u16::from_ne_bytes(ETHERTYPE_V6);
    // SAFETY: the helper changes the family and makes room for the longer header, or fails.
    match unsafe { bpf_skb_change_proto(packet.skb(), v6, 0) } {
        // The helper has made room for the longer header, which is removed, too.
        0 => shrink(packet, OVERHEAD + V6_HEADER - V4_HEADER, 0),
        refused => refused,
    }
}

/// Removes bytes before the inner IP header.
#[inline(always)]
pub(crate) fn shrink(packet: &Packet<'_>, bytes: u32, family: u32) -> i64 {
    // GSO segments keep their size: larger ones would not fit the uplink.
    let flags = u64::from(BPF_F_ADJ_ROOM_FIXED_GSO | family);
    // SAFETY: the helper removes the bytes or fails.
    unsafe { bpf_skb_adjust_room(packet.skb(), -(bytes as i32), BPF_ADJ_ROOM_MAC, flags) }
}

#[inline(always)]
pub(crate) fn v4(address: &Address) -> [u8; 4] {
    let a = &address.0;
    [a[12], a[13], a[14], a[15]]
}
