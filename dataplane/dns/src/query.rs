//! A client's query, as hickory has read it. Pure.
use crate::{name, response};
use hickory_proto::{
    op::{self, Edns, Header, HeaderCounts, MessageType, Metadata, OpCode},
    rr::{DNSClass, Name, RecordType, rdata::opt::EdnsCode},
    serialize::binary::{BinDecodable as _, EncodedSize as _},
};
use hickory_server::{net::xfer::Protocol, server::Request};
use shoal_maps::OPT_LENGTH;

/// Longest message over UDP for a client without EDNS, bytes (RFC 1035, section 4.2.1).
pub(crate) const MIN_UDP: usize = 512;
/// Longest query that is read over UDP. Clients with EDNS get this size in responses. Messages
/// of this size are not fragmented on any usual path (dnsflagday.net/2020).
pub(crate) const MAX_UDP_QUERY: u16 = 1_232;
/// Longest response over UDP, bytes: the largest payload over IPv4.
const MAX_UDP: usize = 65_507;
/// Longest message over TCP, bytes (RFC 1035, section 4.2.2).
const MAX_TCP: usize = 65_535;
/// Length of type and class, which follow the name in a question.
pub(crate) const TYPE_AND_CLASS: usize = 4;

/// A standard query with one question.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    pub(crate) metadata: Metadata,
    /// `None` if the client does not use EDNS.
    pub(crate) edns: Option<Edns>,
    /// UDP or TCP.
    pub(crate) protocol: Protocol,
    question: op::Query,
    /// See [`Query::text`].
    text: Option<String>,
    /// The message as it was received, and where its question ends.
    message: Vec<u8>,
    question_end: usize,
}

impl Query {
    /// Takes the query of a request.
    ///
    /// # Errors
    /// The response to a request that is no such query, or has an unknown version of EDNS.
    pub(crate) fn new(request: &Request) -> Result<Query, Vec<u8>> {
        let ([question], OpCode::Query) = (request.queries.queries(), request.metadata.op_code)
        else {
            return Err(response::refusal(&request.metadata));
        };
        let (question, length) = (question.original(), request.queries.as_bytes().len());
        // A name with a pointer has another length. It could only point into the header, which is
        // another one in the response.
        let labels: usize = question.name.iter().map(|label| 1 + label.len()).sum();
        if length != labels + 1 + TYPE_AND_CLASS {
            return Err(response::refusal(&request.metadata));
        }
        let query = Query {
            metadata: request.metadata,
            edns: request.edns.clone(),
            protocol: request.protocol(),
            question: question.clone(),
            text: name::to_text(&question.name),
            message: request.as_slice().to_vec(),
            question_end: Header::LEN + length,
        };
        match request.version() {
            0 => Ok(query),
            _ => Err(response::Response::new(&query).finish(op::ResponseCode::BADVERS)),
        }
    }

    /// The name, in the client's letters.
    pub(crate) fn name(&self) -> &Name {
        &self.question.name
    }

    /// The name as the name table has it, see [`name::to_text`].
    pub(crate) fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }

    /// Type of the wanted records.
    pub(crate) fn kind(&self) -> RecordType {
        self.question.query_type
    }

    /// Whether records of the Internet's class are wanted, which all records of the cluster have.
    pub(crate) fn is_for_internet(&self) -> bool {
        matches!(self.question.query_class, DNSClass::IN | DNSClass::ANY)
    }

    /// The whole message.
    pub(crate) fn message(&self) -> &[u8] {
        &self.message
    }

    /// The question as it was received: name, type and class.
    pub(crate) fn question(&self) -> &[u8] {
        &self.message[Header::LEN..self.question_end]
    }

    /// Longest response that the client reads, bytes.
    pub(crate) fn limit(&self) -> usize {
        let size = self.edns.as_ref().map_or(0, |edns| usize::from(edns.max_payload()));
        match self.protocol {
            Protocol::Udp => size.clamp(MIN_UDP, MAX_UDP),
            _ => MAX_TCP,
        }
    }

    /// Selects which of several addresses is the first in the response: this number modulo theirs.
    /// It is the id, which clients choose at random. So the kernel and this server agree without a
    /// common counter.
    pub(crate) fn turn(&self) -> usize {
        self.metadata.id.into()
    }

    /// Whether nothing follows the question, or only an OPT record without options. Otherwise the
    /// response may depend on what follows, such as a client's cookie.
    pub(crate) fn is_plain(&self) -> bool {
        let opt = if self.edns.is_some() { OPT_LENGTH } else { 0 };
        self.message.len() == self.question_end + opt
    }

    /// The same query without what follows its question, but for EDNS without options. Further records
    /// could carry other names to the resolver.
    pub(crate) fn bare(mut self) -> Query {
        if self.is_plain() {
            return self;
        }
        self.edns.iter_mut().for_each(|edns| *edns.options_mut() = Default::default());
        let additionals = self.edns.is_some().into();
        let counts = HeaderCounts { queries: 1, additionals, ..HeaderCounts::default() };
        let header = response::encoded(&Header { metadata: self.metadata, counts });
        let opt = self.edns.as_ref().map(response::encoded).unwrap_or_default();
        self.message = [&header, self.question(), &opt].concat();
        self
    }

    /// The same query without a client's cookie, if nothing else follows its question. A cookie is
    /// meant for the next server only (RFC 7873), and would keep the response from being shared.
    pub(crate) fn without_cookie(self) -> Query {
        let is_cookie = |edns: &Edns| matches!(edns.options().as_ref(), [(EdnsCode::Cookie, _)]);
        let has_one_record = |Header { counts, .. }: Header| {
            [counts.answers, counts.authorities, counts.additionals] == [0, 0, 1]
        };
        if self.edns.as_ref().is_some_and(is_cookie)
            && Header::from_bytes(&self.message).is_ok_and(has_one_record)
        {
            self.bare()
        } else {
            self
        }
    }

    /// The same question with the id 0, no flags, and EDNS without options. It is asked over TCP,
    /// so that no record is left out of the response.
    pub(crate) fn without_choices(&self) -> Query {
        let metadata = Metadata::new(0, MessageType::Query, OpCode::Query);
        Query { metadata, edns: Some(Edns::new()), protocol: Protocol::Tcp, ..self.clone() }
    }

    /// Everything that a resolver's response depends on, apart from the time. `None` if the query
    /// is not plain.
    pub(crate) fn cache_key(&self) -> Option<Vec<u8>> {
        let (name, type_and_class) = self.question().split_last_chunk::<TYPE_AND_CLASS>()?;
        let flags = [
            self.metadata.recursion_desired,
            self.metadata.authentic_data,
            self.metadata.checking_disabled,
            self.edns.is_some(),
            self.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok),
        ];
        let parts = [&name.to_ascii_lowercase()[..], type_and_class, &flags.map(u8::from)];
        self.is_plain().then(|| parts.concat())
    }
}

#[cfg(test)]
pub(crate) mod tests;
