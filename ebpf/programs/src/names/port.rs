//! Translates between port 53, which clients use, and the port of the name server's sockets.
//!
//! A socket at 127.0.0.11:53 would keep the container's own programs from listening on port 53 of
//! all addresses. The translation has no state.
use aya_ebpf::{
    bindings::{__sk_buff, BPF_F_MARK_MANGLED_0},
    helpers::generated::bpf_l4_csum_replace,
};

use crate::{
    message::{ETHERNET, Ends, NAME_SERVER, PORT, UDP, load, store},
    networks,
};

/// Port of the name server's sockets (`NAME_SERVER_SOCKET` in `shoal-dns`).
pub(crate) const SOCKET_PORT: u16 = 51;
/// IP protocol number (RFC 9293).
const TCP: u8 = 6;
/// Offsets of the checksums in their headers.
const UDP_CHECKSUM: u32 = 6;
const TCP_CHECKSUM: u32 = 16;
/// Size of a port, bytes.
const PORT_SIZE: u32 = 2;

/// An IPv4 header without its options (RFC 791).
#[repr(C, align(4))]
#[derive(Clone, Copy)]
pub(crate) struct Ipv4 {
    version_length: u8,
    _service_length_id: [u8; 5],
    fragment: [u8; 2],
    _ttl: u8,
    protocol: u8,
    _checksum: [u8; 2],
    source: [u8; 4],
    destination: [u8; 4],
}

impl Ipv4 {
    /// Whether the packet is from or to the name server's address.
    #[inline(always)]
    pub(crate) fn involves_name_server(&self) -> bool {
        (is_name_server(self.destination) || is_name_server(self.source))
            && self.version_length >> 4 == 4
    }

    /// Offset of the transport header. `None` if the packet has no ports.
    #[inline(always)]
    fn transport(&self) -> Option<u32> {
        let is_first_fragment = self.fragment[0] & 0x1f | self.fragment[1] == 0;
        let has_ports = is_first_fragment && (self.protocol == UDP || self.protocol == TCP);
        has_ports.then_some(ETHERNET + u32::from(self.version_length & 0x0f) * 4)
    }
}

/// Translates the port of a packet to or from the name server. `None`: the packet is unchanged.
#[inline(always)]
pub(crate) fn translate(skb: *mut __sk_buff, ip: &Ipv4) -> Option<()> {
    let transport = ip.transport()?;
    let [source_port, destination_port]: [[u8; 2]; 2] = load(skb, transport)?;
    if is_name_server(ip.source) && u16::from_be_bytes(source_port) == SOCKET_PORT {
        return replace(skb, ip, transport, SOCKET_PORT, PORT);
    }
    if !is_name_server(ip.destination) || u16::from_be_bytes(destination_port) != PORT {
        return None;
    }
    let ends =
        Ends { source: ip.source, destination: ip.destination, source_port, destination_port };
    networks(skb, ends)?;
    replace(skb, ip, transport + PORT_SIZE, PORT, SOCKET_PORT)
}

#[inline(always)]
fn is_name_server(address: [u8; 4]) -> bool {
    u32::from_ne_bytes(address) == u32::from_ne_bytes(NAME_SERVER)
}

/// Replaces the port at an offset, and corrects the checksum.
#[inline(always)]
fn replace(skb: *mut __sk_buff, ip: &Ipv4, offset: u32, old: u16, new: u16) -> Option<()> {
    let is_udp = ip.protocol == UDP;
    let checksum = ip.transport()? + if is_udp { UDP_CHECKSUM } else { TCP_CHECKSUM };
    // A datagram without a checksum stays without one.
    let flags = PORT_SIZE | if is_udp { BPF_F_MARK_MANGLED_0 } else { 0 };
    // SAFETY: the helper checks the bounds of the packet.
    let failed = unsafe {
        bpf_l4_csum_replace(skb, checksum, old.to_be().into(), new.to_be().into(), flags.into())
    };
    if failed != 0 {
        return None;
    }
    store(skb, offset, &new.to_be_bytes())
}
