//! Header and records of a response that a resolver has sent.
use super::{CODE, HEADER, TRUNCATED, code, kind, name::end_of_name};

/// The place of a record in a message.
pub(super) struct Record {
    pub(super) start: usize,
    /// Where its type begins. Class, time to live and length of the data follow.
    pub(super) fixed: usize,
    pub(super) kind: u16,
    pub(super) end: usize,
}

impl Record {
    pub(super) fn read(message: &[u8], start: usize) -> Option<Record> {
        let fixed = end_of_name(message, start)?;
        let kind = u16_at(message, fixed)?;
        let end = fixed + 10 + usize::from(u16_at(message, fixed + 8)?);
        (end <= message.len()).then_some(Record { start, fixed, kind, end })
    }
}

/// Number of questions, and of records in the three sections after them.
pub(super) fn counts(message: &[u8]) -> Option<[u16; 4]> {
    Some([u16_at(message, 4)?, u16_at(message, 6)?, u16_at(message, 8)?, u16_at(message, 10)?])
}

pub(super) fn u16_at(message: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(message.get(at..at + 2)?.try_into().ok()?))
}

fn u32_at(message: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(message.get(at..at + 4)?.try_into().ok()?))
}

/// The response code in the header.
pub(crate) fn code_of(response: &[u8]) -> u16 {
    response.get(3).map_or(code::SERVER_FAILURE, |byte| u16::from(byte & CODE))
}

/// Whether a response lacks records for want of room.
pub(crate) fn is_truncated(response: &[u8]) -> bool {
    response.get(2).is_some_and(|byte| byte & TRUNCATED != 0)
}

/// Whether a response has no records for its question.
pub(crate) fn is_negative(response: &[u8]) -> bool {
    u16_at(response, 6) == Some(0)
}

/// Changes the time to live of each record. Does nothing if the message is malformed.
pub(crate) fn map_ttls(message: &mut [u8], change: impl Fn(u32) -> u32) {
    for record in records(message).unwrap_or_default() {
        let at = record.fixed + 4;
        if record.kind != kind::OPT
            && let Some(ttl) = u32_at(message, at)
        {
            message[at..at + 4].copy_from_slice(&change(ttl).to_be_bytes());
        }
    }
}

/// How long a resolver's response may be cached, seconds. `None`: not at all.
pub(crate) fn lifetime(message: &[u8]) -> Option<u32> {
    let [_, answers, ..] = counts(message)?;
    if message[2] & TRUNCATED != 0 {
        return None;
    }
    let (mut least, mut has_soa) = (u32::MAX, false);
    for record in records(message)?.iter().filter(|record| record.kind != kind::OPT) {
        least = least.min(u32_at(message, record.fixed + 4)?);
        if record.kind == kind::SOA {
            // Its last field is the time for negative answers (RFC 2308, section 5).
            has_soa = true;
            least = least.min(u32_at(message, record.end.checked_sub(4)?)?);
        }
    }
    let known = match code_of(message) {
        code::NO_ERROR => answers > 0 || has_soa,
        code::NO_SUCH_NAME => has_soa,
        _ => false,
    };
    (known && least > 0).then_some(least)
}

fn records(message: &[u8]) -> Option<Vec<Record>> {
    let [questions, records @ ..] = counts(message)?;
    let mut at = HEADER;
    for _ in 0..questions {
        at = end_of_name(message, at)? + 4;
    }
    let mut all = Vec::new();
    for _ in 0..records.into_iter().map(usize::from).sum::<usize>() {
        let record = Record::read(message, at)?;
        at = record.end;
        all.push(record);
    }
    Some(all)
}
