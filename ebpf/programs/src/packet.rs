//! Parsing. All bytes are read by [`Packet::load`]. It checks bounds, and also reads data outside
//! the linear part of a socket buffer.
use core::mem::MaybeUninit;

use aya_ebpf::{
    bindings::__sk_buff,
    helpers::generated::{bpf_skb_load_bytes, bpf_skb_store_bytes},
    programs::TcContext,
};
use shoal_maps::{Address, DropReason, TCP_ACK, TCP_RST, TCP_SYN};

use crate::Refusal;

/// Length of an Ethernet header without tags (IEEE 802.3).
pub(crate) const ETHERNET: u32 = 14;
/// EtherTypes (IEEE 802), as on the wire.
pub(crate) const ETHERTYPE_V4: [u8; 2] = [0x08, 0x00];
pub(crate) const ETHERTYPE_V6: [u8; 2] = [0x86, 0xdd];

/// IP protocol numbers (RFC 9293, RFC 768, RFC 792, RFC 4443, RFC 8200).
pub(crate) const ICMP: u8 = 1;
pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;
pub(crate) const ICMP_V6: u8 = 58;
/// Extension headers of IPv6 (RFC 8200, 4) that precede the transport header.
const HOP_BY_HOP: u8 = 0;
const ROUTING: u8 = 43;
const FRAGMENT: u8 = 44;
const DESTINATION: u8 = 60;
/// Maximum number of extension headers parsed: RFC 8200, 4.1, recommends at most five before the
/// transport header. After more of them the protocol counts as unknown.
const MAX_EXTENSIONS: u32 = 6;

/// Offsets of sequence and acknowledgement number in TCP's header (RFC 9293, 3.1).
pub(crate) const TCP_SEQUENCE: u32 = 4;
pub(crate) const TCP_ACKNOWLEDGEMENT: u32 = 8;
/// Offset of the checksum in the headers of TCP (RFC 9293, 3.1) and UDP (RFC 768).
pub(crate) const TCP_CHECKSUM: u32 = 16;
pub(crate) const TCP_URGENT: u32 = 18;
pub(crate) const TCP_OPTIONS: u32 = 20;
/// The flag that gives the urgent pointer a meaning.
const TCP_URG: u8 = 0x20;
pub(crate) const UDP_CHECKSUM: u32 = 6;
/// Offset of the checksum in the header of ICMP (RFC 792, RFC 4443).
pub(crate) const ICMP_CHECKSUM: u32 = 2;

/// TCP's header up to its flags (RFC 9293, 3.1).
#[repr(C)]
#[derive(Clone, Copy)]
struct Tcp {
    source_port: [u8; 2],
    destination_port: [u8; 2],
    sequence: [u8; 4],
    _acknowledgement: [u8; 4],
    data_offset: u8,
    flags: u8,
}

/// IPv4 header (RFC 791, 3.1).
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Ipv4 {
    pub(crate) version_length: u8,
    pub(crate) service: u8,
    pub(crate) total_length: [u8; 2],
    pub(crate) id: [u8; 2],
    pub(crate) fragment: [u8; 2],
    pub(crate) ttl: u8,
    pub(crate) protocol: u8,
    pub(crate) checksum: [u8; 2],
    pub(crate) source: [u8; 4],
    pub(crate) destination: [u8; 4],
}

/// IPv6 header (RFC 8200, 3).
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Ipv6 {
    pub(crate) version_class_flow: [u8; 4],
    pub(crate) payload_length: [u8; 2],
    pub(crate) next_header: u8,
    pub(crate) hop_limit: u8,
    pub(crate) source: Address,
    pub(crate) destination: Address,
}

/// An IP packet inside a socket buffer: the fields for look-ups, and the offsets.
pub(crate) struct Packet<'a> {
    ctx: &'a TcContext,
    /// Offset of the IP header.
    pub(crate) base: u32,
    /// Offset of the transport header.
    pub(crate) transport: u32,
    /// Bytes from the IP header on.
    pub(crate) length: u32,
    pub(crate) source: Address,
    pub(crate) destination: Address,
    /// Zero for protocols other than TCP and UDP.
    pub(crate) source_port: [u8; 2],
    /// Zero for protocols other than TCP and UDP.
    pub(crate) destination_port: [u8; 2],
    /// TCP's flags; zero for other protocols.
    pub(crate) flags: u8,
    /// It follows `flags` so that its offset is no multiple of 8. Linux 6.1 tracks the value of such
    /// a field, and its verifier would then need more than twice the work.
    pub(crate) protocol: u8,
    /// TCP's sequence number, in network order.
    pub(crate) sequence: u32,
    /// Whether this is a datagram, or a segment with a payload.
    pub(crate) has_data: bool,
    pub(crate) v6: bool,
    /// Whether this is a fragment, including the first one; see `fragments`.
    pub(crate) fragment: bool,
    /// Whether this is a fragment other than the first, which has no transport header.
    pub(crate) later: bool,
    /// Whether the ports are known.
    pub(crate) ports: bool,
    /// Whether a program has changed an address.
    pub(crate) translated: bool,
    /// Identification of a fragment, in network order.
    pub(crate) id: [u8; 4],
}

impl<'a> Packet<'a> {
    /// A packet not yet parsed. It is filled in place, because moving it would need more of the
    /// program's stack of 512 bytes.
    #[inline(always)]
    pub(crate) fn unread(ctx: &'a TcContext) -> Packet<'a> {
        Packet {
            ctx,
            base: 0,
            transport: 0,
            length: 0,
            source: Address::NONE,
            destination: Address::NONE,
            source_port: [0; 2],
            destination_port: [0; 2],
            protocol: 0,
            flags: 0,
            sequence: 0,
            has_data: false,
            v6: false,
            fragment: false,
            later: false,
            ports: false,
            translated: false,
            id: [0; 4],
        }
    }

    /// Parses the packet of a device with Ethernet headers.
    #[inline(always)]
    pub(crate) fn read_ethernet(&mut self) -> Result<(), Refusal> {
        // SAFETY: the context is valid for the run of the program.
        if unsafe { (*self.skb()).vlan_present } != 0 {
            return Err(DropReason::NotIp.into());
        }
        self.read_untagged()
    }

    /// Parses the packet of a device with Ethernet headers, with or without a VLAN tag. The kernel
    /// keeps the tag outside the packet.
    #[inline(always)]
    pub(crate) fn read_untagged(&mut self) -> Result<(), Refusal> {
        let ethertype: [u8; 2] = self.load(ETHERNET - 2)?;
        if ethertype != ETHERTYPE_V4 && ethertype != ETHERTYPE_V6 {
            return Err(DropReason::NotIp.into());
        }
        self.read_ip(ETHERNET)?;
        // The kernel uses the EtherType, the tables the IP version: they must agree.
        if self.ethertype() == ethertype { Ok(()) } else { Err(DropReason::Malformed.into()) }
    }

    /// Parses the packet of a device whose link header has so many bytes: none, or Ethernet's.
    #[inline(always)]
    pub(crate) fn read_after(&mut self, link_header: u32) -> Result<(), Refusal> {
        if link_header == 0 { self.read_ip(0) } else { self.read_untagged() }
    }

    /// Parses the packet at the offset of an IP header of either version.
    #[inline(always)]
    pub(crate) fn read_ip(&mut self, base: u32) -> Result<(), Refusal> {
        self.base = base;
        // These values may be left from an outer packet, which was read before.
        (self.ports, self.flags) = (false, 0);
        self.has_data = false;
        let start: [u8; 2] = self.load(base)?;
        match start[0] >> 4 {
            4 => self.read_v4()?,
            6 => self.read_v6()?,
            _ => return Err(DropReason::NotIp.into()),
        }
        if self.base + self.length > self.ctx.len() {
            return Err(DropReason::Malformed.into());
        }
        if self.later { Ok(()) } else { self.read_ports() }
    }

    /// Parses a packet that an ICMP error quotes, which may be cut off anywhere behind the ports.
    /// Returns false if there is too little of it.
    #[inline(always)]
    pub(crate) fn read_quoted(&mut self, base: u32) -> Result<bool, Refusal> {
        self.base = base;
        let start: [u8; 2] = self.load(base)?;
        match start[0] >> 4 {
            4 => self.read_v4()?,
            6 => self.read_v6()?,
            _ => return Ok(false),
        }
        match self.protocol {
            _ if self.later => return Ok(false),
            TCP | UDP => [self.source_port, self.destination_port] = self.load(self.transport)?,
            // The identifier of an echo request identifies the sender's flow, as a source port
            // does.
            ICMP | ICMP_V6 => self.source_port = self.load(self.transport + 4)?,
            _ => return Ok(crate::by_address::applies(self)),
        }
        Ok(true)
    }

    /// Reads the ports, and TCP's flags, from the transport's header.
    #[inline(always)]
    fn read_ports(&mut self) -> Result<(), Refusal> {
        let end = self.base + self.length;
        if self.protocol == TCP {
            if self.transport + 20 > end {
                return Err(DropReason::Malformed.into());
            }
            let tcp: Tcp = self.load(self.transport)?;
            (self.source_port, self.destination_port) = (tcp.source_port, tcp.destination_port);
            self.flags = tcp.flags;
            self.sequence = u32::from_ne_bytes(tcp.sequence);
            // The sign of the difference. A comparison would double the verifier's work.
            let headers = self.transport + u32::from(tcp.data_offset >> 4) * 4;
            self.has_data = headers.wrapping_sub(end) >> 31 != 0;
            self.ports = true;
        } else if self.protocol == UDP {
            if self.transport + 8 > end {
                return Err(DropReason::Malformed.into());
            }
            [self.source_port, self.destination_port] = self.load(self.transport)?;
            self.has_data = true;
            self.ports = true;
        }
        Ok(())
    }

    #[inline(always)]
    fn read_v4(&mut self) -> Result<(), Refusal> {
        let ip: Ipv4 = self.load(self.base)?;
        let header = u32::from(ip.version_length & 0x0f) * 4;
        self.length = u32::from(u16::from_be_bytes(ip.total_length));
        if header < 20 || self.length < header {
            return Err(DropReason::Malformed.into());
        }
        self.transport = self.base + header;
        self.source = Address::v4(ip.source);
        self.destination = Address::v4(ip.destination);
        self.protocol = ip.protocol;
        // More fragments follow, or this is not the first.
        let fragment = u16::from_be_bytes(ip.fragment);
        self.fragment = fragment & 0x3fff != 0;
        self.later = fragment & 0x1fff != 0;
        self.id = [ip.id[0], ip.id[1], 0, 0];
        Ok(())
    }

    #[inline(always)]
    fn read_v6(&mut self) -> Result<(), Refusal> {
        let ip: Ipv6 = self.load(self.base)?;
        self.transport = self.base + 40;
        self.length = 40 + u32::from(u16::from_be_bytes(ip.payload_length));
        self.source = ip.source;
        self.destination = ip.destination;
        if Address::is_mapped(self.source.halves()) || Address::is_mapped(self.destination.halves())
        {
            return Err(DropReason::Malformed.into());
        }
        self.protocol = ip.next_header;
        self.v6 = true;
        if is_extension(ip.next_header) { self.skip_extensions() } else { Ok(()) }
    }

    /// Skips to the transport header.
    #[inline(always)]
    fn skip_extensions(&mut self) -> Result<(), Refusal> {
        let found = find_transport(self.skb(), self.transport, self.protocol.into());
        let [a, b, c, d, protocol, flags, low, high] = found.to_le_bytes();
        if flags & MALFORMED != 0 {
            return Err(DropReason::Malformed.into());
        }
        self.id = [a, b, c, d];
        self.protocol = protocol;
        self.fragment = flags & IS_FRAGMENT != 0;
        self.later = flags & IS_LATER != 0;
        self.transport = u32::from(u16::from_le_bytes([low, high]));
        Ok(())
    }

    /// Whether this is TCP or UDP, and its ports are known.
    #[inline(always)]
    pub(crate) fn has_ports(&self) -> bool {
        self.ports
    }

    /// Whether this is a client's first segment: SYN without ACK.
    #[inline(always)]
    pub(crate) fn opens(&self) -> bool {
        self.flags & (TCP_SYN | TCP_ACK) == TCP_SYN
    }

    /// Whether this accepts a connection, and its urgent pointer is unused.
    #[inline(always)]
    pub(crate) fn accepts(&self) -> bool {
        self.flags & (TCP_SYN | TCP_ACK | TCP_URG) == TCP_SYN | TCP_ACK
    }

    /// Whether this is TCP opening a connection: SYN, with or without ACK.
    #[inline(always)]
    pub(crate) fn syn(&self) -> Result<Option<Syn>, Refusal> {
        Ok(match (self.flags & TCP_SYN != 0, self.flags & TCP_ACK != 0) {
            (false, _) => None,
            (true, false) => Some(Syn::Request),
            (true, true) => Some(Syn::Answer),
        })
    }

    /// Whether the packet accepts or refuses a SYN, and the number it acknowledges. Only a reset
    /// that answers a SYN has sequence number zero and an acknowledgement: RFC 9293, 3.5.2, group
    /// 1.
    #[inline(always)]
    pub(crate) fn verdict(&self) -> Result<Option<(Verdict, u32)>, Refusal> {
        let flags = self.flags & (TCP_RST | TCP_ACK | TCP_SYN);
        if flags != TCP_SYN | TCP_ACK && flags != TCP_RST | TCP_ACK {
            return Ok(None);
        }
        let [sequence, acknowledgement]: [[u8; 4]; 2] = self.load(self.transport + TCP_SEQUENCE)?;
        let verdict = match flags & TCP_SYN {
            0 if sequence == [0; 4] => Verdict::Refused,
            0 => return Ok(None),
            _ => Verdict::Accepted,
        };
        Ok(Some((verdict, u32::from_be_bytes(acknowledgement))))
    }

    /// Offset of the transport checksum, where it covers the addresses too.
    #[inline(always)]
    pub(crate) fn checksum(&self) -> Option<u32> {
        match self.protocol {
            _ if self.later => None,
            TCP => Some(self.transport + TCP_CHECKSUM),
            UDP => Some(self.transport + UDP_CHECKSUM),
            // The checksum of ICMP for IPv4 covers no pseudo header.
            ICMP_V6 => Some(self.transport + ICMP_CHECKSUM),
            _ => None,
        }
    }

    #[inline(always)]
    pub(crate) fn ethertype(&self) -> [u8; 2] {
        if self.v6 { ETHERTYPE_V6 } else { ETHERTYPE_V4 }
    }

    #[inline(always)]
    pub(crate) fn context(&self) -> &'a TcContext {
        self.ctx
    }

    /// Index of the interface that the packet came by.
    #[inline(always)]
    pub(crate) fn ifindex(&self) -> u32 {
        // SAFETY: the context is valid for the run of the program.
        unsafe { (*self.skb()).ifindex }
    }

    #[inline(always)]
    pub(crate) fn skb(&self) -> *mut __sk_buff {
        self.ctx.skb.skb
    }

    /// Reads at an offset from the start of the buffer.
    #[inline(always)]
    pub(crate) fn load<T: Copy>(&self, offset: u32) -> Result<T, Refusal> {
        let mut value = MaybeUninit::<T>::uninit();
        // SAFETY: the helper checks the bounds of the buffer and fills the value or fails.
        unsafe {
            match bpf_skb_load_bytes(
                self.skb().cast(),
                offset,
                value.as_mut_ptr().cast(),
                size_of::<T>() as u32,
            ) {
                0 => Ok(value.assume_init()),
                _ => Err(DropReason::Malformed.into()),
            }
        }
    }

    /// Writes at an offset from the start of the buffer.
    #[inline(always)]
    pub(crate) fn store<T: Copy>(&self, offset: u32, value: T) -> Result<(), Refusal> {
        self.store_from(offset, &value)
    }

    /// As [`Packet::store`], but takes a reference, since a copy of the value would need more
    /// stack.
    #[inline(always)]
    pub(crate) fn store_from<T: Copy>(&self, offset: u32, value: &T) -> Result<(), Refusal> {
        // SAFETY: the helper checks the bounds of the buffer; the value is as long as its type.
        let refused = unsafe {
            bpf_skb_store_bytes(
                self.skb(),
                offset,
                (&raw const *value).cast(),
                size_of::<T>() as u32,
                0,
            )
        };
        if refused == 0 { Ok(()) } else { Err(DropReason::Helper.into()) }
    }
}

/// Whether another header follows this kind of IPv6 header.
#[inline(always)]
pub(crate) fn is_extension(kind: u8) -> bool {
    matches!(kind, HOP_BY_HOP | ROUTING | FRAGMENT | DESTINATION)
}

/// Flags in the result of [`find_transport`].
const IS_FRAGMENT: u8 = 1;
const IS_LATER: u8 = 2;
const MALFORMED: u8 = 4;
/// Another extension header follows.
const CONTINUES: u8 = 8;

/// Skips extension headers from `at` on; `kind` is the type of the first. Returns eight bytes:
/// identification of a fragment (4), protocol, flags, offset of the transport header (2).
#[inline(never)]
fn find_transport(skb: *mut __sk_buff, at: u32, kind: u32) -> u64 {
    let mut found = u64::from(at) << 48 | u64::from(kind) << 32;
    for _ in 0..MAX_EXTENSIONS {
        let (at, mut header) = ((found >> 48) as u32, 0_u64);
        // SAFETY: the helper checks the bounds of the buffer and fills the value or fails.
        if unsafe { bpf_skb_load_bytes(skb.cast(), at, (&raw mut header).cast(), 8) } != 0 {
            return u64::from(MALFORMED) << 40;
        }
        found = shoal_skip_extension(found, header);
        if (found >> 40) as u8 & CONTINUES == 0 {
            break;
        }
    }
    found
}

/// One step of [`find_transport`], over the header with these first eight bytes. A global function,
/// because the verifier checks such a function once. Inline, each path through it would multiply
/// the states of the code after it.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_skip_extension(found: u64, header: u64) -> u64 {
    let [a, b, c, d, kind, flags, low, high] = found.to_le_bytes();
    let (mut id, mut flags, header) = ([a, b, c, d], flags & !CONTINUES, header.to_ne_bytes());
    let mut at = u16::from_le_bytes([low, high]);
    if kind == FRAGMENT {
        // RFC 8200, 4.5: the upper 13 bits are the offset, the lowest is "more fragments". With
        // both zero the packet is complete and does not count as a fragment.
        let offset = u16::from_be_bytes([header[2], header[3]]);
        flags = if offset & 0xfff8 != 0 {
            IS_FRAGMENT | IS_LATER
        } else {
            (offset & 1) as u8 * IS_FRAGMENT
        };
        id = [header[4], header[5], header[6], header[7]];
        at += 8;
    } else {
        at += (u16::from(header[1]) + 1) * 8;
    }
    if is_extension(header[0]) && flags & IS_LATER == 0 {
        flags |= CONTINUES;
    }
    let [low, high] = at.to_le_bytes();
    u64::from_le_bytes([id[0], id[1], id[2], id[3], header[0], flags, low, high])
}

/// A segment that opens a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Syn {
    /// SYN.
    Request,
    /// SYN and ACK.
    Answer,
}

/// The answer to a SYN.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// SYN and ACK.
    Accepted,
    /// A reset.
    Refused,
}
