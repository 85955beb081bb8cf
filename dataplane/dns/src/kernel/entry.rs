//! An answer of the name server in the form that the kernel needs. Pure.
use crate::{
    answer::Found,
    query::{MIN_UDP, Query, TYPE_AND_CLASS},
    response::Response,
};
use hickory_proto::{op::Header, rr::RecordType, serialize::binary::EncodedSize as _};
use shoal_maps::{
    MAX_ANSWER_RECORDS, MAX_ANSWERED_NAME, NameAnswer, NameKey, OPT_LENGTH, lower_case,
};
use std::array;

/// The entry for a query's question. `None`: the name is too long, or the response may be too long
/// for a client, or its records cannot take turns.
pub(super) fn entry(
    table: u64,
    networks: u64,
    query: &Query,
    found: &Found<'_>,
) -> Option<(NameKey, NameAnswer)> {
    let (name, kind_class) = query.question().split_last_chunk::<TYPE_AND_CLASS>()?;
    // Addresses of both families have records of different lengths.
    if name.len() > MAX_ANSWERED_NAME || query.kind() == RecordType::ANY {
        return None;
    }
    let plain = query.without_choices();
    let response = found.write(&plain, Response::new(&plain));
    if response.len() > MIN_UDP {
        return None;
    }
    let (rest, opt) = response.split_last_chunk::<OPT_LENGTH>()?;
    let (header, _) = rest.split_first_chunk::<{ Header::LEN }>()?;
    let records = rest.get(Header::LEN + query.question().len()..).filter(|all| !all.is_empty())?;
    let [_, _, flags, more_flags, _, _, counts @ ..] = *header;
    let [answers, more_answers, .., additional] = counts;
    let addresses = match found {
        Found::Addresses { .. } => u16::from_be_bytes([answers, more_answers]),
        _ => 0,
    };
    let mut answer = NameAnswer {
        flags: [flags, more_flags],
        counts,
        length: records.len() as u16,
        addresses,
        address_length: records.len() as u16 / addresses.max(1),
        opt: *opt,
        pad: 0,
        records: [0; 2 * MAX_ANSWER_RECORDS],
    };
    // Without the OPT record.
    answer.counts[5] = additional - 1;
    answer.records[..records.len()].copy_from_slice(records);
    if addresses > 1 {
        answer.records[records.len()..2 * records.len()].copy_from_slice(records);
    }
    let mut padded = [0; MAX_ANSWERED_NAME];
    padded[..name.len()].copy_from_slice(name);
    let (words, _) = padded.as_chunks::<8>();
    let key = NameKey {
        table,
        networks,
        kind_class: *kind_class,
        length: name.len() as u32,
        name: array::from_fn(|index| lower_case(u64::from_ne_bytes(words[index]))),
    };
    Some((key, answer))
}
