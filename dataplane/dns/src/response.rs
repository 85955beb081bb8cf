//! The responses of this server, put together from hickory's header and records. Pure.
//!
//! hickory's writer of whole messages does not serve here. The kernel repeats responses byte for
//! byte with the records in another order, so each record has to point at the name in the question
//! and nowhere else. And that writer drops the OPT record from a response that it truncates.
use crate::query::{MAX_UDP_QUERY, Query, TYPE_AND_CLASS};
use hickory_proto::{
    op::{Edns, Header, HeaderCounts, Metadata, OpCode, ResponseCode},
    rr::{
        Name, RData, Record,
        rdata::{SOA, opt::EdnsOption},
    },
    serialize::binary::{BinEncodable, BinEncoder, EncodedSize as _},
};
use shoal_maps::OPT_LENGTH;

/// Number of the EDNS option with an [`Explanation`].
const EXTENDED_ERROR: u16 = 15;

/// An explanation of an error, which tools such as dig print (RFC 8914).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Explanation {
    /// Number of the kind of error, from the RFC's registry.
    pub(crate) number: u16,
    /// Text for people.
    pub(crate) text: &'static str,
}

/// A response that is being written. Records must be added in the order of the sections.
pub(crate) struct Response<'q> {
    query: &'q Query,
    header: Header,
    bytes: Vec<u8>,
    /// Longest length, bytes.
    limit: usize,
    /// The zone that this server is the authority for. It then offers no recursion.
    zone: Option<&'q Name>,
}

impl<'q> Response<'q> {
    /// Begins the response to a query. It will be as long as the client reads, at most.
    pub(crate) fn new(query: &'q Query) -> Response<'q> {
        let metadata = Metadata::response_from_request(&query.metadata);
        let counts = HeaderCounts { queries: 1, ..HeaderCounts::default() };
        let bytes = [&[0; Header::LEN], query.question()].concat();
        let header = Header { metadata, counts };
        Response { query, header, bytes, limit: query.limit(), zone: None }
    }

    /// Lowers the limit of its length.
    pub(crate) fn at_most(self, limit: usize) -> Response<'q> {
        Response { limit: self.limit.min(limit), ..self }
    }

    /// Declares this server the authority for a zone.
    pub(crate) fn in_zone(self, zone: &'q Name) -> Response<'q> {
        Response { zone: Some(zone), ..self }
    }

    /// Adds a record for the name of the query. Without room for all of them the client has to ask
    /// again over TCP.
    pub(crate) fn answer(&mut self, ttl: u32, data: RData) {
        let fits = !self.header.truncation && self.push(self.query.name(), ttl, data);
        self.header.counts.answers += u16::from(fits);
        self.header.metadata.truncation |= !fits;
    }

    /// Adds the record by which clients cache that there is no answer, for `ttl` seconds (RFC 2308,
    /// section 3). Outside a zone the name itself stands for one.
    pub(crate) fn no_data(&mut self, ttl: u32) {
        let zone = self.zone.unwrap_or(self.query.name());
        let fits = self.push(zone, ttl, start_of_authority(zone, ttl));
        self.header.counts.authorities += u16::from(fits);
    }

    /// Adds a record of another name. It is left out if there is no room.
    pub(crate) fn additional(&mut self, name: &Name, ttl: u32, data: RData) {
        self.header.counts.additionals += u16::from(self.push(name, ttl, data));
    }

    /// Completes the response with the first answers of a resolver's response, which is too long.
    /// `answers` are their bytes, and have to follow the same question there.
    pub(crate) fn truncated<'r>(
        mut self,
        answers: impl Iterator<Item = &'r [u8]>,
        code: ResponseCode,
    ) -> Vec<u8> {
        for answer in answers {
            if self.bytes.len() + answer.len() > self.room() {
                break;
            }
            // Names are pointers to earlier places only, and these stay the same.
            self.bytes.extend_from_slice(answer);
            self.header.counts.answers += 1;
        }
        self.header.metadata.truncation = true;
        self.finish(code)
    }

    /// Completes the response.
    pub(crate) fn finish(self, code: ResponseCode) -> Vec<u8> {
        self.finish_with(code, None)
    }

    /// Completes the response as a failure, with an explanation for clients with EDNS.
    pub(crate) fn fail(self, explanation: Explanation) -> Vec<u8> {
        self.finish_with(ResponseCode::ServFail, Some(explanation))
    }

    /// Completes the response as one for a name that does not exist, with an explanation for clients with
    /// EDNS. After REFUSED, musl would try no further search domain.
    pub(crate) fn deny(mut self, ttl: u32, explanation: Explanation) -> Vec<u8> {
        self.no_data(ttl);
        self.finish_with(ResponseCode::NXDomain, Some(explanation))
    }

    fn finish_with(mut self, code: ResponseCode, explanation: Option<Explanation>) -> Vec<u8> {
        let metadata = &mut self.header.metadata;
        metadata.response_code = code;
        metadata.authoritative = self.zone.is_some();
        metadata.recursion_available = self.zone.is_none() && code != ResponseCode::Refused;
        if let Some(asked) = &self.query.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(MAX_UDP_QUERY).set_rcode_high(code.high());
            edns.set_dnssec_ok(asked.flags().dnssec_ok);
            if let Some(Explanation { number, text }) = explanation {
                let data = [&number.to_be_bytes(), text.as_bytes()].concat();
                edns.options_mut().insert(EdnsOption::Unknown(EXTENDED_ERROR, data));
            }
            self.bytes.extend(encoded(&edns));
            self.header.counts.additionals += 1;
        }
        self.bytes[..Header::LEN].copy_from_slice(&encoded(&self.header));
        self.bytes
    }

    /// Longest length without the OPT record.
    fn room(&self) -> usize {
        self.limit - if self.query.edns.is_some() { OPT_LENGTH } else { 0 }
    }

    /// Writes a record, if there is room for it.
    fn push(&mut self, name: &Name, ttl: u32, data: RData) -> bool {
        let (start, room) = (self.bytes.len(), self.room());
        let question_end = Header::LEN + self.query.question().len();
        // An encoder of its own, which knows only the labels of the question's name. It notes
        // labels only while it is in the first 16 KiB of a message.
        let mut encoder = BinEncoder::new(&mut self.bytes);
        encoder.set_offset(question_end);
        encoder.store_label_pointer(Header::LEN, question_end - TYPE_AND_CLASS - 1);
        encoder.set_offset(start);
        let written = Record::from_rdata(name.clone(), ttl, data).emit(&mut encoder);
        let fits = written.is_ok() && self.bytes.len() <= room;
        if !fits {
            self.bytes.truncate(start);
        }
        fits
    }
}

/// The data of an SOA record. Only the last field matters: how long clients may cache that
/// something does not exist, in seconds. The others are those of RFC 6303, section 3.
pub(crate) fn start_of_authority(server: &Name, ttl: u32) -> RData {
    let nobody = Name::from_ascii("nobody.invalid.").expect("it is a name");
    RData::SOA(SOA::new(server.clone(), nobody, 1, 3_600, 1_200, 604_800, ttl))
}

/// The response to a request that is no standard query with one question: only a header.
pub(crate) fn refusal(request: &Metadata) -> Vec<u8> {
    let mut metadata = Metadata::response_from_request(request);
    metadata.recursion_available = true;
    metadata.response_code = match request.op_code {
        OpCode::Query => ResponseCode::FormErr,
        _ => ResponseCode::NotImp,
    };
    encoded(&Header { metadata, counts: HeaderCounts::default() })
}

pub(crate) fn encoded(part: &impl BinEncodable) -> Vec<u8> {
    part.to_bytes().expect("a header or an OPT record is shorter than a message")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::query::tests::{message, read};
    use hickory_proto::op::Message;
    use hickory_server::net::xfer::Protocol;
    use std::net::Ipv4Addr;

    /// A response over TCP with this number of addresses.
    pub(crate) fn response(query: &[u8], addresses: u32, ttl: u32) -> Vec<u8> {
        let mut query = read(query);
        query.protocol = Protocol::Tcp;
        let mut response = Response::new(&query);
        for number in 0..addresses {
            response.answer(ttl, Ipv4Addr::from_bits(0x0a00_0000 + number).into());
        }
        response.finish(ResponseCode::NoError)
    }

    #[test]
    fn each_address_takes_16_bytes_however_many_there_are() {
        let query = message("Tasks.a-service-with-a-long-name.", None);
        let bytes = response(&query, 4_000, 1);
        assert_eq!(bytes.len(), query.len() + 4_000 * 16);
        let whole = Message::from_vec(&bytes).unwrap();
        assert!(!whole.truncation && whole.answers[3_999].name.eq_case(&whole.queries[0].name));
        let bytes = response(&message("web.", Some(512)), 5_000, 1);
        let cut = Message::from_vec(&bytes).unwrap();
        assert!(cut.truncation && cut.edns.is_some() && cut.answers.len() > 4_000);
    }
}
