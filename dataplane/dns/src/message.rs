//! DNS messages as bytes (RFC 1035), with EDNS (RFC 6891). Pure.
//!
//! [`Query`] reads a query, and [`Response`] writes the answer of this server. Responses of
//! resolvers stay as they are, apart from their id, their times to live and their length. So
//! clients get DNSSEC records, flags and options unchanged (RFC 5625).

mod name;
mod query;
mod records;
mod response;
#[cfg(test)]
mod tests;

pub(crate) use name::{encode, reverse};
pub(crate) use query::{NotAQuery, Query};
pub(crate) use records::{code_of, is_negative, is_truncated, lifetime, map_ttls};
pub(crate) use response::{Explanation, Response, refuse, start_of_authority};

/// Length of a header, bytes.
pub(crate) const HEADER: usize = 12;
/// Longest message over UDP for a client without EDNS, bytes (RFC 1035, section 4.2.1).
pub(crate) const MIN_UDP: usize = 512;
/// Longest name, bytes, with the length of each label (RFC 1035, section 2.3.4).
pub(crate) const MAX_NAME: usize = 255;
/// Longest query that is read over UDP. Clients with EDNS get this size in responses. Messages
/// of this size are not fragmented on any usual path (dnsflagday.net/2020).
pub(crate) const MAX_UDP_QUERY: u16 = 1_232;
/// The name of the query, as a pointer to it (RFC 1035, section 4.1.4).
const SAME_NAME: [u8; 2] = [0xc0, HEADER as u8];
/// The Internet, the class of all records here.
pub(crate) const CLASS_IN: u16 = 1;
/// Any class.
pub(crate) const CLASS_ANY: u16 = 255;

/// Record types that this server knows.
pub(crate) mod kind {
    pub(crate) const A: u16 = 1;
    pub(crate) const NS: u16 = 2;
    pub(crate) const SOA: u16 = 6;
    pub(crate) const PTR: u16 = 12;
    pub(crate) const AAAA: u16 = 28;
    pub(crate) const SRV: u16 = 33;
    pub(crate) const OPT: u16 = 41;
    pub(crate) const ANY: u16 = 255;
}

/// Response codes.
pub(crate) mod code {
    pub(crate) const NO_ERROR: u16 = 0;
    pub(crate) const FORMAT_ERROR: u16 = 1;
    pub(crate) const SERVER_FAILURE: u16 = 2;
    pub(crate) const NO_SUCH_NAME: u16 = 3;
    pub(crate) const NOT_IMPLEMENTED: u16 = 4;
    pub(crate) const REFUSED: u16 = 5;
    /// Unknown version of EDNS (RFC 6891, section 9). Longer than the header's four bits.
    pub(crate) const BAD_VERSION: u16 = 16;
}

// Bits of a header's third byte.
const RESPONSE: u8 = 0x80;
const OPERATION: u8 = 0x78;
const AUTHORITATIVE: u8 = 0x04;
const TRUNCATED: u8 = 0x02;
const RECURSION_DESIRED: u8 = 0x01;
// Bits of a header's fourth byte.
const RECURSION_AVAILABLE: u8 = 0x80;
const AUTHENTIC_DATA: u8 = 0x20;
const CHECKING_DISABLED: u8 = 0x10;
const CODE: u8 = 0x0f;
