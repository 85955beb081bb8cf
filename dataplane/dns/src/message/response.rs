//! Responses as this server writes them.
use super::{
    AUTHORITATIVE, CHECKING_DISABLED, CLASS_IN, CODE, HEADER, MAX_UDP_QUERY, OPERATION, Query,
    RECURSION_AVAILABLE, RECURSION_DESIRED, RESPONSE, SAME_NAME, TRUNCATED, code, kind,
    records::{Record, counts},
};
use shoal_maps::{DNSSEC_OK, OPT_LENGTH};
use std::net::IpAddr;

/// An explanation of an error, which tools such as dig print (RFC 8914).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Explanation {
    /// Number of the kind of error, from the RFC's registry.
    pub(crate) number: u16,
    /// Text for people.
    pub(crate) text: &'static str,
}

/// A response that is being written. Records must be added in the order of the sections.
pub(crate) struct Response<'a> {
    query: Query<'a>,
    bytes: &'a mut Vec<u8>,
    /// Longest length without the OPT record.
    limit: usize,
    /// Records in the three sections.
    counts: [u16; 3],
    truncated: bool,
    /// Encoded name of the zone that this server is the authority for. It then offers no recursion.
    zone: Option<&'static [u8]>,
}

impl<'a> Response<'a> {
    /// Begins the response to a query, of at most `limit` bytes. Replaces the content of `bytes`.
    pub(crate) fn new(query: Query<'a>, limit: usize, bytes: &'a mut Vec<u8>) -> Response<'a> {
        bytes.clear();
        bytes.extend_from_slice(&query.message[..query.end]);
        let opt = if query.edns.is_some() { OPT_LENGTH } else { 0 };
        let limit = limit.saturating_sub(opt);
        Response { query, bytes, limit, counts: [0; 3], truncated: false, zone: None }
    }

    /// Declares this server the authority for the zone with this encoded name.
    pub(crate) fn in_zone(self, zone: &'static [u8]) -> Response<'a> {
        Response { zone: Some(zone), ..self }
    }

    /// Adds a record for the name of the query. Without room for all of them the client has to ask
    /// again over TCP.
    pub(crate) fn answer(&mut self, kind: u16, ttl: u32, data: &[u8]) {
        self.truncated |= !self.push(0, &SAME_NAME, kind, ttl, data);
    }

    /// Adds an address of the query's name.
    pub(crate) fn address(&mut self, address: IpAddr, ttl: u32) {
        match address {
            IpAddr::V4(v4) => self.answer(kind::A, ttl, &v4.octets()),
            IpAddr::V6(v6) => self.answer(kind::AAAA, ttl, &v6.octets()),
        }
    }

    /// Adds an address of another name. It is left out if there is no room.
    pub(crate) fn additional_address(&mut self, name: &[u8], address: IpAddr, ttl: u32) {
        match address {
            IpAddr::V4(v4) => self.push(2, name, kind::A, ttl, &v4.octets()),
            IpAddr::V6(v6) => self.push(2, name, kind::AAAA, ttl, &v6.octets()),
        };
    }

    /// Adds the record by which clients cache that there is no answer, for `ttl` seconds (RFC 2308,
    /// section 3). Outside a zone the name itself stands for one.
    pub(crate) fn no_data(&mut self, ttl: u32) {
        let zone = self.zone.unwrap_or(&SAME_NAME);
        self.push(1, zone, kind::SOA, ttl, &start_of_authority(zone, ttl));
    }

    fn push(&mut self, section: usize, name: &[u8], kind: u16, ttl: u32, data: &[u8]) -> bool {
        let fits = self.bytes.len() + name.len() + 10 + data.len() <= self.limit;
        let Some(length) = u16::try_from(data.len()).ok().filter(|_| fits) else { return false };
        self.bytes.extend_from_slice(name);
        self.bytes.extend_from_slice(&kind.to_be_bytes());
        self.bytes.extend_from_slice(&CLASS_IN.to_be_bytes());
        self.bytes.extend_from_slice(&ttl.to_be_bytes());
        self.bytes.extend_from_slice(&length.to_be_bytes());
        self.bytes.extend_from_slice(data);
        self.counts[section] += 1;
        true
    }

    /// Completes the response.
    pub(crate) fn finish(self, code: u16) {
        self.finish_with(code, None);
    }

    /// Completes the response, with an explanation for clients with EDNS.
    pub(crate) fn finish_with(mut self, code: u16, explanation: Option<Explanation>) {
        let asked = self.query.message;
        let [low, high] = [(code & 0xf) as u8, (code >> 4) as u8];
        let flag = |set: bool, bit: u8| if set { bit } else { 0 };
        self.bytes[2] = RESPONSE
            | asked[2] & RECURSION_DESIRED
            | flag(self.zone.is_some(), AUTHORITATIVE)
            | flag(self.truncated, TRUNCATED);
        let recursion = self.zone.is_none() && code != code::REFUSED;
        self.bytes[3] = asked[3] & CHECKING_DISABLED | flag(recursion, RECURSION_AVAILABLE) | low;
        if let Some(edns) = self.query.edns {
            self.counts[2] += 1;
            let [size, more] = MAX_UDP_QUERY.to_be_bytes();
            let flags = flag(edns.dnssec, DNSSEC_OK);
            self.bytes.extend([0, 0, kind::OPT as u8, size, more, high, 0, flags, 0]);
            match explanation {
                Some(explanation) => self.bytes.extend(explanation.option()),
                None => self.bytes.extend([0, 0]),
            }
        }
        for (index, count) in [1].into_iter().chain(self.counts).enumerate() {
            let at = 4 + 2 * index;
            self.bytes[at..at + 2].copy_from_slice(&count.to_be_bytes());
        }
    }
}

impl Explanation {
    /// The option of an OPT record, after the length of all options.
    fn option(self) -> Vec<u8> {
        /// Number of this option.
        const EXTENDED_ERROR: u16 = 15;
        let length = 2 + self.text.len() as u16;
        let numbers = [length + 4, EXTENDED_ERROR, length, self.number];
        let numbers = numbers.into_iter().flat_map(u16::to_be_bytes);
        numbers.chain(self.text.bytes()).collect()
    }
}

impl Query<'_> {
    /// Shortens a resolver's response to this length. Whole records stay, since some clients use
    /// them instead of asking again over TCP.
    pub(crate) fn shorten(&self, response: Vec<u8>, limit: usize) -> Vec<u8> {
        if response.len() <= limit {
            return response;
        }
        let mut bytes = Vec::with_capacity(limit);
        let mut short = Response::new(*self, limit, &mut bytes);
        let answers = counts(&response).map_or(0, |[_, answers, ..]| answers);
        for _ in 0..answers {
            // Names are pointers to earlier places only, and these stay the same.
            let record = Record::read(&response, short.bytes.len());
            let Some(record) = record.filter(|record| record.end <= short.limit) else { break };
            short.bytes.extend_from_slice(&response[record.start..record.end]);
            short.counts[0] += 1;
        }
        short.truncated = true;
        short.finish(u16::from(response[3] & CODE));
        bytes
    }
}

/// The data of an SOA record. Only the last field matters: how long clients may cache that
/// something does not exist, in seconds. The others are those of RFC 6303, section 3.
pub(crate) fn start_of_authority(server: &[u8], ttl: u32) -> Vec<u8> {
    let mut data = server.to_vec();
    data.extend_from_slice(b"\x06nobody\x07invalid\x00");
    data.extend([1, 3_600, 1_200, 604_800, ttl].into_iter().flat_map(u32::to_be_bytes));
    data
}

/// Answers a message that is not a query with this code and nothing else.
pub(crate) fn refuse(message: &[u8], code: u16, response: &mut Vec<u8>) {
    response.clear();
    response.extend_from_slice(&message[..HEADER]);
    response[2] = RESPONSE | message[2] & (OPERATION | RECURSION_DESIRED);
    response[3] = RECURSION_AVAILABLE | (code & 0xf) as u8;
    response[4..].fill(0);
}
