//! Splits a difference into messages of bounded size. Pure.
use shoal_cores::{CHUNK_SIZE, EncodedDifference};
use shoal_rpc::Assignment;
use std::collections::VecDeque;

/// Maximum size of the rows in one message, bytes. A session keeps a buffer as large as the largest
/// message that it has sent. A larger row is sent alone. The control API refuses services whose
/// rows a node could not receive.
const MAX_BYTES: usize = CHUNK_SIZE;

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

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::RowKey;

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
