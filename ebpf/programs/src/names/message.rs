//! Headers of a query and its response, and access to the packet.
use core::{arch::asm, mem::MaybeUninit};

use aya_ebpf::{
    bindings::__sk_buff,
    helpers::generated::{bpf_skb_load_bytes, bpf_skb_store_bytes},
};
use shoal_maps::{NameAnswer, OPT_LENGTH};

/// Length of an Ethernet header (IEEE 802.3), which the loopback device has, too.
pub(crate) const ETHERNET: u32 = 14;
/// Offset of the question.
pub(crate) const QUESTION: u32 = ETHERNET + size_of::<Headers>() as u32;

/// Address and port of every container's name server.
pub(crate) const NAME_SERVER: [u8; 4] = [127, 0, 0, 11];
pub(crate) const PORT: u16 = 53;
/// IP protocol number (RFC 768).
pub(crate) const UDP: u8 = 17;
/// Length of an IPv4 header without options (RFC 791).
const IPV4_LENGTH: u32 = 20;
/// Type of an OPT record (RFC 6891, section 6.1.1).
const OPT: u8 = 41;

// Bits of the DNS header's flags (RFC 1035, section 4.1.1; RFC 4035, section 3.1.6).
/// This is a response, or no standard query.
const NO_QUERY: u8 = 0xf8;
const RECURSION_DESIRED: u8 = 0x01;
const CHECKING_DISABLED: u8 = 0x10;

/// Source and destination, in the layout of `struct bpf_sock_tuple`.
#[repr(C, align(4))]
#[derive(Clone, Copy)]
pub(crate) struct Ends {
    pub(crate) source: [u8; 4],
    pub(crate) destination: [u8; 4],
    pub(crate) source_port: [u8; 2],
    pub(crate) destination_port: [u8; 2],
}

/// Headers of IPv4 without options (RFC 791), UDP (RFC 768) and DNS (RFC 1035). Aligned, so that
/// they are read in words.
#[repr(C, align(8))]
#[derive(Clone, Copy)]
pub(crate) struct Headers {
    version_length: u8,
    _service: u8,
    total_length: [u8; 2],
    _packet_id: [u8; 2],
    fragment: [u8; 2],
    _ttl: u8,
    protocol: u8,
    checksum: [u8; 2],
    pub(crate) ends: Ends,
    udp_length: [u8; 2],
    udp_checksum: [u8; 2],
    id: [u8; 2],
    flags: [u8; 2],
    /// Numbers of questions, and of records in the three sections after them.
    counts: [u8; 8],
}

impl Headers {
    /// Whether this is a query to the name server with one question, in a packet of this length.
    /// Only an OPT record may follow.
    #[inline(always)]
    pub(crate) fn is_query(&self, length: u32) -> bool {
        let ip_length = u32::from(u16::from_be_bytes(self.total_length));
        let udp_length = u32::from(u16::from_be_bytes(self.udp_length));
        self.protocol == UDP
            && u16::from_be_bytes(self.ends.destination_port) == PORT
            && u32::from_be_bytes(self.ends.destination) == u32::from_be_bytes(NAME_SERVER)
            && self.version_length == 0x45
            && self.fragment[0] & 0x3f | self.fragment[1] == 0
            && ip_length == udp_length + IPV4_LENGTH
            && ip_length == length.wrapping_sub(ETHERNET)
            && self.flags[0] & NO_QUERY == 0
            && u64::from_be_bytes(self.counts) & !1 == 1 << 48
    }

    /// Whether there is a record after the question.
    #[inline(always)]
    pub(crate) fn has_opt(&self) -> bool {
        self.counts[7] != 0
    }

    /// The query's id, which the client chose.
    #[inline(always)]
    pub(crate) fn id(&self) -> u16 {
        u16::from_be_bytes(self.id)
    }

    /// Turns the headers into those of the response, in a packet of this length.
    #[inline(always)]
    pub(crate) fn answer(&mut self, length: u32, answer: &NameAnswer, has_opt: bool) {
        let Ends { source, destination, source_port, destination_port } = self.ends;
        self.ends = Ends {
            source: destination,
            destination: source,
            source_port: destination_port,
            destination_port: source_port,
        };
        let before = u16::from_be_bytes(self.total_length);
        let total = (length - ETHERNET) as u16;
        self.total_length = total.to_be_bytes();
        // RFC 1624, section 3. Swapping the addresses does not change the sum.
        let sum = u32::from(!u16::from_be_bytes(self.checksum));
        let sum = sum + u32::from(!before) + u32::from(total);
        let sum = (sum & 0xffff) + (sum >> 16);
        let sum = (sum & 0xffff) + (sum >> 16);
        self.checksum = (!(sum as u16)).to_be_bytes();
        self.udp_length = (total - IPV4_LENGTH as u16).to_be_bytes();
        // None, as RFC 768 allows. The packet does not leave the machine.
        self.udp_checksum = [0; 2];
        self.flags = [
            answer.flags[0] | self.flags[0] & RECURSION_DESIRED,
            answer.flags[1] | self.flags[1] & CHECKING_DISABLED,
        ];
        let [a, b, c, d, e, f] = answer.counts;
        self.counts = [0, 1, a, b, c, d, e, f + u8::from(has_opt)];
    }
}

/// Whether this is an OPT record of version 0 without options (RFC 6891, section 6.1.2).
#[inline(always)]
pub(crate) fn is_plain_opt(record: &[u8; OPT_LENGTH]) -> bool {
    let [name, high, low, _, _, _, version, _, _, length, length_low] = *record;
    name | high | version | length | length_low == 0 && low == OPT
}

/// Limits a number to the range from 1 to `max`. The verifier of Linux 6.1 derives no lower bound
/// from a comparison with zero, but it does from this addition. The addition is in assembly, so
/// that the compiler keeps it.
#[inline(always)]
pub(crate) fn clamp_from_one(number: u32, max: u32) -> u64 {
    let mut number = u64::from(number.wrapping_sub(1).min(max - 1));
    // SAFETY: the instruction changes this register only.
    unsafe { asm!("{number} += 1", number = inout(reg) number, options(nomem, nostack)) };
    number
}

/// Reads at an offset from the start of the packet.
#[inline(always)]
pub(crate) fn load<T: Copy>(skb: *mut __sk_buff, offset: u32) -> Option<T> {
    let mut value = MaybeUninit::<T>::uninit();
    load_up_to(skb, offset, value.as_mut_ptr().cast(), size_of::<T>() as u64)?;
    // SAFETY: all bytes were read. The types here are bytes only.
    Some(unsafe { value.assume_init() })
}

/// Reads `length` bytes to `to`, which has room for them.
#[inline(always)]
pub(crate) fn load_up_to(skb: *mut __sk_buff, offset: u32, to: *mut u8, length: u64) -> Option<()> {
    // SAFETY: the helper checks the bounds of the packet, and the verifier those of `to`.
    let refused = unsafe { bpf_skb_load_bytes(skb.cast(), offset, to.cast(), length as u32) };
    (refused == 0).then_some(())
}

/// Writes at an offset from the start of the packet.
#[inline(always)]
pub(crate) fn store<T: Copy>(skb: *mut __sk_buff, offset: u32, value: &T) -> Option<()> {
    store_up_to(skb, offset, (&raw const *value).cast(), size_of::<T>() as u64)
}

/// Writes `length` bytes from `from`, which has as many.
#[inline(always)]
pub(crate) fn store_up_to(
    skb: *mut __sk_buff,
    offset: u32,
    from: *const u8,
    length: u64,
) -> Option<()> {
    // SAFETY: the helper checks the bounds of the packet, and the verifier those of `from`.
    let refused = unsafe { bpf_skb_store_bytes(skb, offset, from.cast(), length as u32, 0) };
    (refused == 0).then_some(())
}
