//! Splits a difference into messages of bounded size. Pure.
use shoal_decisions::{CHUNK_SIZE, EncodedDifference};
use shoal_row_packing::RowPacker;
use shoal_rpc::Assignment;
use std::collections::VecDeque;

/// Maximum size of the rows in one message, bytes. A session keeps a buffer as large as the largest
/// message that it has sent. A larger row is sent alone. The control API refuses services whose
/// rows a node could not receive.
const MAX_BYTES: usize = CHUNK_SIZE;

/// Most messages that are packed into one.
const MAX_JOINED: usize = 8;

/// Splits a difference into messages, at least one.
pub(crate) fn messages(delta: &EncodedDifference) -> serde_json::Result<VecDeque<Assignment>> {
    let empty = || Assignment {
        generation: delta.generation,
        whole: delta.base.is_none(),
        base: delta.base.unwrap_or_default(),
        more: true,
        ..Assignment::default()
    };
    let mut messages = VecDeque::from([Assignment { kept: delta.kept.clone(), ..empty() }]);
    let mut size = 0;
    let mut reserve = |messages: &mut VecDeque<Assignment>, bytes: usize| {
        if size > 0 && size + bytes > MAX_BYTES {
            messages.push_back(empty());
            size = 0;
        }
        size += bytes;
    };
    for key in &delta.gone {
        let key = serde_json::to_vec(key)?;
        reserve(&mut messages, key.len());
        messages.back_mut().into_iter().for_each(|message| message.gone.push(key.clone()));
    }
    for row in &delta.rows {
        reserve(&mut messages, row.len());
        messages.back_mut().into_iter().for_each(|message| message.rows.push(row.clone()));
    }
    if let Some(last) = messages.back_mut() {
        last.more = false;
    }
    Ok(messages)
}

/// Takes the next message of a difference and packs its rows. Those of further messages join it while it
/// is less than half full.
pub(crate) fn next_packed(
    unsent: &mut VecDeque<Assignment>,
    packer: &mut RowPacker,
) -> Option<Assignment> {
    let mut message = unsent.pop_front()?;
    let mut rows = std::mem::take(&mut message.rows);
    for joined in 1.. {
        rows.iter().for_each(|row| packer.pack(row, &mut message.packed));
        let has_room = joined < MAX_JOINED && message.packed.len() < MAX_BYTES / 2;
        if !has_room || unsent.front().is_none_or(|next| !next.gone.is_empty()) {
            break;
        }
        let next = unsent.pop_front()?;
        (rows, message.more) = (next.rows, next.more);
    }
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::RowKey;
    use shoal_row_packing::RowUnpacker;

    #[test]
    fn packed_messages_are_fewer_and_have_all_keys_and_rows_in_order() {
        let delta = EncodedDifference {
            gone: (0..2_000).map(|n| RowKey::Task(n.to_string())).collect(),
            rows: [1, MAX_BYTES, 2, MAX_BYTES, 3]
                .map(|length| vec![length as u8; length].into())
                .into(),
            ..EncodedDifference::default()
        };
        let (mut unsent, mut packer) = (messages(&delta).unwrap(), RowPacker::default());
        let (plain, mut unpacker) = (unsent.len(), RowUnpacker::default());
        let sent = Vec::from_iter(std::iter::from_fn(|| next_packed(&mut unsent, &mut packer)));
        assert!(sent.len() < plain && sent.iter().all(|m| m.rows.is_empty()));
        assert_eq!(sent.iter().position(|m| !m.more), Some(sent.len() - 1));
        assert_eq!(sent.iter().flat_map(|m| &m.gone).count(), 2_000);
        let rows = sent.iter().flat_map(|m| unpacker.unpack(&m.packed).unwrap());
        assert!(rows.eq(delta.rows.concat()));
    }

    #[test]
    fn a_large_difference_is_split_into_full_messages_and_keeps_its_order() {
        let row = |n: u8, len: usize| vec![n; len].into();
        let delta = EncodedDifference {
            base: Some(4),
            generation: 5,
            gone: vec![RowKey::Network("n".into())],
            rows: vec![row(1, MAX_BYTES - 100), row(2, 200), row(3, 2 * MAX_BYTES), row(4, 1)],
            ..EncodedDifference::default()
        };
        let messages = messages(&delta).unwrap();
        let rows: Vec<Vec<u8>> =
            messages.iter().map(|m| m.rows.iter().map(|r| r[0]).collect()).collect();
        assert_eq!(rows, [vec![1], vec![2], vec![3], vec![4]]);
        assert_eq!(messages[0].gone.len(), 1);
        assert!(messages.iter().all(|m| !m.whole && m.base == 4 && m.generation == 5));
        let more: Vec<bool> = messages.iter().map(|m| m.more).collect();
        assert_eq!(more, [true, true, true, false]);
    }

    #[test]
    fn an_empty_assignment_is_one_message() {
        let messages =
            messages(&EncodedDifference { generation: 9, ..EncodedDifference::default() }).unwrap();
        assert_eq!(messages.len(), 1);
        assert!(messages[0].whole && !messages[0].more);
    }
}
