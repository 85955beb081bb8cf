//! Answers of a container's name server, which the kernel repeats for the same query.
//!
//! The name server stores them. The key contains the number of its name table, so the answers from
//! an earlier table are never found.

/// Longest name that the kernel answers for, bytes as in a message (RFC 1035, section 3.1).
pub const MAX_ANSWERED_NAME: usize = 96;
/// Maximum number of bytes of an answer's records. A response without EDNS has no room for more
/// (RFC 1035, section 2.3.4).
pub const MAX_ANSWER_RECORDS: usize = 512;
/// Entries of `NAME_ANSWERS`, each allocated when it is added. The name server removes the oldest.
pub const MAX_NAME_ANSWERS: u32 = 4_096;
/// Length of an OPT record without options, bytes (RFC 6891, section 6.1.2).
pub const OPT_LENGTH: usize = 11;
/// Byte of an OPT record with the flag [`DNSSEC_OK`].
pub const OPT_FLAGS: usize = 7;
/// The client wants DNSSEC records (RFC 3225).
pub const DNSSEC_OK: u8 = 0x80;

/// Key of map `NAME_ANSWERS`: a question, and the networks of the container that asks it.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NameKey {
    /// Number of the name table, as in map `NAME_TABLE`.
    pub table: u64,
    /// Id of the container's networks, in their order.
    pub networks: u64,
    /// Type and class, as in the message.
    pub kind_class: [u8; 4],
    /// Length of the name, bytes.
    pub length: u32,
    /// The name as in the message, in lower case, followed by zeros. Each word has eight bytes of
    /// the name, in their order in memory.
    pub name: [u64; MAX_ANSWERED_NAME / 8],
}

/// Value of map `NAME_ANSWERS` (hash): the response after its question.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NameAnswer {
    /// Flags of the header, without those that are copied from the query.
    pub flags: [u8; 2],
    /// Numbers of records in the three sections after the question, without the OPT record, as in
    /// the message.
    pub counts: [u8; 6],
    /// Bytes of all these records, 1 to [`MAX_ANSWER_RECORDS`].
    pub length: u16,
    /// Number of address records that are rotated; 0 or 1: their order is fixed.
    pub addresses: u16,
    /// Bytes of the record of each address.
    pub address_length: u16,
    /// The OPT record for a client with EDNS.
    pub opt: [u8; OPT_LENGTH],
    /// Zero.
    pub pad: u8,
    /// The records. If they are rotated, they are here twice in succession, so that each rotation
    /// is one contiguous range.
    pub records: [u8; 2 * MAX_ANSWER_RECORDS],
}

/// Turns ASCII letters to lower case, in eight bytes at once.
#[inline(always)]
pub const fn lower_case(word: u64) -> u64 {
    const EACH: u64 = u64::from_ne_bytes([1; 8]);
    const HIGHEST: u64 = EACH * 0x80;
    // The highest bit of each byte is set if the other seven are at least `A`, or beyond `Z`.
    let low = word & !HIGHEST;
    let from_a = low + EACH * (0x80 - b'A' as u64);
    let beyond_z = low + EACH * (0x7f - b'Z' as u64);
    let capitals = (from_a ^ beyond_z) & !word & HIGHEST;
    word | (capitals >> 2)
}

#[cfg(test)]
mod tests;
