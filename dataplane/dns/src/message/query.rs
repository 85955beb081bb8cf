//! Queries, and whether a resolver's response is to one.
use super::{
    AUTHENTIC_DATA, CHECKING_DISABLED, CODE, HEADER, MAX_NAME, OPERATION, RECURSION_DESIRED,
    RESPONSE, code, kind,
    name::end_of_plain_name,
    records::{Record, counts, u16_at},
};
use shoal_maps::{DNSSEC_OK, OPT_LENGTH};

/// A query with one question.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Query<'m> {
    pub(super) message: &'m [u8],
    /// Where the question ends.
    pub(super) end: usize,
    /// Type of the wanted records.
    pub(crate) kind: u16,
    /// Class of the wanted records.
    pub(crate) class: u16,
    /// `None` if the client does not use EDNS.
    pub(crate) edns: Option<Edns>,
}

/// What a client requests by EDNS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Edns {
    /// Longest message that it reads over UDP, bytes.
    pub(crate) size: u16,
    /// Version of EDNS; 0 is the only one.
    pub(crate) version: u8,
    /// Whether it wants DNSSEC records.
    pub(super) dnssec: bool,
    /// Whether there are options. The response may depend on them.
    pub(crate) has_options: bool,
}

/// A message that is not a query with one question.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NotAQuery {
    /// It must not be answered: it is a response, or has no whole header.
    Ignored,
    /// It is answered with this response code, see [`super::refuse`].
    Refused(u16),
}

impl<'m> Query<'m> {
    pub(crate) fn parse(message: &'m [u8]) -> Result<Query<'m>, NotAQuery> {
        if message.len() < HEADER || message[2] & RESPONSE != 0 {
            return Err(NotAQuery::Ignored);
        }
        if message[2] & OPERATION != 0 {
            return Err(NotAQuery::Refused(code::NOT_IMPLEMENTED));
        }
        Query::parse_question(message).ok_or(NotAQuery::Refused(code::FORMAT_ERROR))
    }

    fn parse_question(message: &'m [u8]) -> Option<Query<'m>> {
        let [questions, records @ ..] = counts(message)?;
        if questions != 1 {
            return None;
        }
        let name = end_of_plain_name(message, HEADER)?;
        let (kind, class) = (u16_at(message, name)?, u16_at(message, name + 2)?);
        let end = name + 4;
        let (mut at, mut edns) = (end, None);
        for _ in 0..records.into_iter().map(usize::from).sum::<usize>() {
            let record = Record::read(message, at)?;
            at = record.end;
            if record.kind == kind::OPT {
                // There is one at most, and its name is the root (RFC 6891, section 6.1.1).
                if edns.is_some() || record.fixed != record.start + 1 {
                    return None;
                }
                edns = Some(Edns {
                    size: u16_at(message, record.fixed + 2)?,
                    version: *message.get(record.fixed + 5)?,
                    dnssec: message.get(record.fixed + 6)? & DNSSEC_OK != 0,
                    has_options: record.end > record.fixed + 10,
                });
            }
        }
        Some(Query { message, end, kind, class, edns })
    }

    /// The whole message.
    pub(crate) fn message(&self) -> &'m [u8] {
        self.message
    }

    /// The question: name, type and class.
    pub(crate) fn question(&self) -> &'m [u8] {
        &self.message[HEADER..self.end]
    }

    /// Selects which of several addresses is the first in the response: this number modulo theirs.
    /// It is the id, which clients choose at random. So the kernel and this server agree without a
    /// common counter.
    pub(crate) fn turn(&self) -> usize {
        u16::from_be_bytes([self.message[0], self.message[1]]).into()
    }

    /// The same question in a message with the id 0, no flags, and EDNS without options.
    pub(crate) fn plain(&self) -> Vec<u8> {
        let mut message = vec![0; HEADER];
        (message[5], message[11]) = (1, 1);
        message.extend_from_slice(self.question());
        message.extend([0, 0, kind::OPT as u8]);
        message.resize(message.len() + OPT_LENGTH - 3, 0);
        message
    }

    /// The name in lower case, without the final dot: empty for the root. `None` if a label
    /// contains a dot or is no text. This server has no such names.
    pub(crate) fn name<'b>(&self, buffer: &'b mut [u8; MAX_NAME]) -> Option<&'b str> {
        let (mut from, mut to) = (HEADER, 0);
        while self.message[from] != 0 {
            let length = usize::from(self.message[from]);
            let label = &self.message[from + 1..=from + length];
            if label.contains(&b'.') {
                return None;
            }
            if to > 0 {
                buffer[to] = b'.';
                to += 1;
            }
            buffer[to..to + length].copy_from_slice(label);
            to += length;
            from += 1 + length;
        }
        buffer[..to].make_ascii_lowercase();
        std::str::from_utf8(&buffer[..to]).ok()
    }

    /// Everything that a resolver's response depends on, apart from the time. `None` if the query
    /// has options, such as a client's cookie.
    pub(crate) fn cache_key(&self) -> Option<Vec<u8>> {
        if self.edns.is_some_and(|edns| edns.has_options) {
            return None;
        }
        let mut key = self.message[HEADER..self.end].to_vec();
        let name = key.len() - 4;
        key[..name].make_ascii_lowercase();
        let flags = self.message[3] & (AUTHENTIC_DATA | CHECKING_DISABLED);
        let edns = self.edns.map_or(0, |edns| 1 + u8::from(edns.dnssec));
        key.extend([self.message[2] & RECURSION_DESIRED, flags, edns]);
        Some(key)
    }

    /// Whether a message is a resolver's response to this query, which was sent with this id.
    pub(crate) fn is_answered_by(&self, id: [u8; 2], response: &[u8]) -> bool {
        if response.len() < HEADER || response[..2] != id || response[2] & RESPONSE == 0 {
            return false;
        }
        if u16_at(response, 4) == Some(0) {
            // Some servers report errors without the question.
            return response[3] & CODE != 0;
        }
        let (name, rest) = self.message[HEADER..self.end].split_at(self.end - HEADER - 4);
        let same_name = response
            .get(HEADER..self.end - 4)
            .is_some_and(|theirs| theirs.eq_ignore_ascii_case(name));
        same_name && response.get(self.end - 4..self.end) == Some(rest)
    }

    /// Turns a resolver's response to this question into one to this query: with its id, and its
    /// name in the same letters.
    pub(crate) fn adopt(&self, response: &mut [u8]) {
        response[..2].copy_from_slice(&self.message[..2]);
        if u16_at(response, 4) != Some(0)
            && let Some(question) = response.get_mut(HEADER..self.end)
        {
            question.copy_from_slice(&self.message[HEADER..self.end]);
        }
    }
}
