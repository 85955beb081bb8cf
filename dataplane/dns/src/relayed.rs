//! Responses of resolvers. Pure.
//!
//! They stay the bytes that they are, apart from their id, their times to live and their length. So
//! clients get DNSSEC records, flags and options unchanged (RFC 5625), and also records that hickory
//! would refuse to read.
use crate::{
    query::{Query, TYPE_AND_CLASS},
    response::Response,
};
use hickory_proto::{
    op::{Header, MessageType, ResponseCode},
    rr::RecordType,
    serialize::binary::{BinDecodable as _, BinDecoder, DecodeError, EncodedSize as _},
};
use std::{net::IpAddr, ops::Range};

/// Most aliases that are followed to the addresses of a name, as by BIND and Unbound.
const MAX_ALIASES: usize = 16;
/// Most labels and pointers in a name that is compared. No name has more labels (RFC 1035, 2.3.4).
const MAX_NAME_STEPS: usize = 128;

/// The place of a record in a message.
struct Place {
    whole: Range<usize>,
    kind: RecordType,
    ttl: u32,
    ttl_at: usize,
    data: Range<usize>,
}

/// The header of a message.
pub(crate) fn header(message: &[u8]) -> Option<Header> {
    Header::from_bytes(message).ok()
}

/// Whether a message is the response to a query that was sent with this id.
pub(crate) fn answers(response: &[u8], query: &Query, id: u16) -> bool {
    let is_response = |header: &Header| header.message_type == MessageType::Response;
    let Some(header) = header(response).filter(is_response).filter(|header| header.id == id) else {
        return false;
    };
    if header.counts.queries == 0 {
        // Some servers report errors without the question.
        return header.response_code != ResponseCode::NoError;
    }
    let ours = query.question();
    let name = ours.len() - TYPE_AND_CLASS;
    response[Header::LEN..].get(..ours.len()).is_some_and(|theirs| {
        theirs[..name].eq_ignore_ascii_case(&ours[..name]) && theirs[name..] == ours[name..]
    })
}

/// Whether a response has records for its query, or will have them over TCP.
pub(crate) fn has_records(response: &[u8]) -> bool {
    header(response).is_some_and(|header| {
        header.response_code == ResponseCode::NoError
            && (header.counts.answers > 0 || header.truncation)
    })
}

/// Turns a response to the same question into one to this query: with its id, and its name in the
/// same letters.
pub(crate) fn adopt(response: &mut [u8], query: &Query) {
    response[..2].copy_from_slice(&query.metadata.id.to_be_bytes());
    if header(response).is_some_and(|header| header.counts.queries != 0)
        && let Some(question) = response[Header::LEN..].get_mut(..query.question().len())
    {
        question.copy_from_slice(query.question());
    }
}

/// Shortens a response to what the client reads. Whole records stay, since some clients use them
/// instead of asking again over TCP.
pub(crate) fn shorten(response: Vec<u8>, query: &Query) -> Vec<u8> {
    let Some(header) = header(&response).filter(|_| response.len() > query.limit()) else {
        return response;
    };
    let count = if header.counts.queries == 1 { header.counts.answers } else { 0 };
    let answers = places(&response).take(count.into()).map_while(Result::ok);
    Response::new(query).truncated(answers.map(|at| &response[at.whole]), header.response_code)
}

/// Changes the time to live of each record. Does nothing if the message is malformed.
pub(crate) fn map_ttls(message: &mut [u8], change: impl Fn(u32) -> u32) {
    for Place { ttl, ttl_at, .. } in with_ttl(message).unwrap_or_default() {
        message[ttl_at..][..4].copy_from_slice(&change(ttl).to_be_bytes());
    }
}

/// How long a response may be cached, seconds. `None`: not at all.
pub(crate) fn lifetime(response: &[u8]) -> Option<u32> {
    let header = header(response).filter(|header| !header.truncation)?;
    let (mut least, mut has_soa) = (u32::MAX, false);
    for place in with_ttl(response)? {
        least = least.min(place.ttl);
        if place.kind == RecordType::SOA {
            // Its last field is the time for negative answers (RFC 2308, section 5).
            has_soa = true;
            least = least.min(u32::from_be_bytes(*response[place.whole].last_chunk()?));
        }
    }
    let known = match header.response_code {
        ResponseCode::NoError => header.counts.answers > 0 || has_soa,
        ResponseCode::NXDomain => has_soa,
        _ => false,
    };
    (known && least > 0).then_some(least)
}

/// The addresses of the name in the question, at the end of its chain of aliases: `most` of them at most.
/// Records of other names do not count.
pub(crate) fn addresses(response: &[u8], most: usize) -> Vec<IpAddr> {
    let count = header(response).filter(|header| header.counts.queries == 1);
    let count = count.map_or(0, |header| header.counts.answers.into());
    let (mut name, mut aliases) = (labels(response, Header::LEN), 0);
    let mut addresses = Vec::new();
    // Resolvers give the chain in its order, and the C libraries rely on that.
    for place in places(response).take(count).map_while(Result::ok) {
        let data = &response[place.data.clone()];
        let address = match place.kind {
            RecordType::A => <[u8; 4]>::try_from(data).ok().map(IpAddr::from),
            RecordType::AAAA => <[u8; 16]>::try_from(data).ok().map(IpAddr::from),
            RecordType::CNAME if aliases < MAX_ALIASES => None,
            _ => continue,
        };
        if name.is_none() || labels(response, place.whole.start) != name {
            continue;
        }
        if place.kind == RecordType::CNAME {
            (name, aliases) = (labels(response, place.data.start), aliases + 1);
        }
        addresses.extend(address.filter(|address| !address.is_unspecified()));
        if addresses.len() == most {
            break;
        }
    }
    addresses
}

/// The name at a place of a message, in lower case and without pointers. `None` if it is malformed.
fn labels(message: &[u8], mut at: usize) -> Option<Vec<u8>> {
    let mut name = Vec::new();
    for _ in 0..MAX_NAME_STEPS {
        match usize::from(*message.get(at)?) {
            0 => return Some(name),
            length @ 1..64 => {
                name.extend(message.get(at..=at + length)?.iter().map(u8::to_ascii_lowercase));
                at += 1 + length;
            }
            high @ 0xc0.. => at = (high & 0x3f) << 8 | usize::from(*message.get(at + 1)?),
            _ => return None,
        }
    }
    None
}

/// All records but the OPT record. `None` if the message is malformed.
fn with_ttl(message: &[u8]) -> Option<Vec<Place>> {
    let is_opt = |place: &Place| place.kind == RecordType::OPT;
    places(message).filter(|place| !place.as_ref().is_ok_and(is_opt)).map(Result::ok).collect()
}

/// The records of a message. Nothing after the first error is of use.
fn places(message: &[u8]) -> impl Iterator<Item = Result<Place, DecodeError>> {
    let mut decoder = BinDecoder::new(message);
    let (count, error) = match skip_questions(&mut decoder) {
        Ok(count) => (count, None),
        Err(error) => (0, Some(Err(error))),
    };
    error.into_iter().chain((0..count).map(move |_| read_place(&mut decoder)))
}

/// Returns the number of records that follow.
fn skip_questions(decoder: &mut BinDecoder<'_>) -> Result<usize, DecodeError> {
    let counts = Header::read(decoder)?.counts;
    for _ in 0..counts.queries {
        skip_name(decoder)?;
        decoder.read_slice(TYPE_AND_CLASS)?;
    }
    Ok([counts.answers, counts.authorities, counts.additionals].map(usize::from).iter().sum())
}

fn read_place(decoder: &mut BinDecoder<'_>) -> Result<Place, DecodeError> {
    let start = decoder.index();
    skip_name(decoder)?;
    let kind = RecordType::read(decoder)?;
    let _class = decoder.read_u16()?;
    let (ttl_at, ttl) = (decoder.index(), decoder.read_u32()?.unverified());
    let length = decoder.read_u16()?.unverified();
    let data = decoder.index()..decoder.index() + usize::from(length);
    decoder.read_slice(length.into())?;
    Ok(Place { whole: start..decoder.index(), kind, ttl, ttl_at, data })
}

/// Follows no pointer, unlike hickory's reader of names. A container chooses its resolvers, and
/// chains of pointers in one of their responses could take millions of steps.
fn skip_name(decoder: &mut BinDecoder<'_>) -> Result<(), DecodeError> {
    loop {
        match decoder.pop()?.unverified() {
            0 => return Ok(()),
            length @ 1..64 => _ = decoder.read_slice(length.into())?,
            0xc0.. => return decoder.pop().map(drop),
            other => return Err(DecodeError::UnrecognizedLabelCode(other)),
        }
    }
}

#[cfg(test)]
mod tests;
