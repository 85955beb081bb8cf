//! Huffman's code as HTTP/2 has it (RFC 7541, appendix B). The crate h2 keeps its decoder to itself.
use std::sync::LazyLock;

/// Bits of each byte's code. The codes follow from these: they count up by length, and then by byte.
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];

/// The bytes whose codes have one length, the shortest first.
static ROWS: LazyLock<Vec<(u8, Vec<u8>)>> = LazyLock::new(|| {
    let with = |length| (0..=u8::MAX).filter(move |byte| LENGTHS[usize::from(*byte)] == length);
    (5..=30).map(|length| (length, with(length).collect())).collect()
});

/// The bytes of a string. The last item is `None` if it is malformed.
pub(super) fn decoded(mut coded: &[u8]) -> impl Iterator<Item = Option<u8>> {
    // So many of the highest bits have been read and not used.
    let (mut bits, mut count, rows) = (0_u64, 0_u8, &*ROWS);
    std::iter::from_fn(move || {
        while count <= 56
            && let Some(byte) = coded.split_off_first()
        {
            bits |= u64::from(*byte) << (56 - count);
            count += 8;
        }
        let mut first = 0;
        for (length, bytes) in rows {
            if *length > count {
                break;
            }
            if let Some(byte) = bytes.get((bits >> (64 - length)) as usize - first) {
                (bits, count) = (bits << length, count - length);
                return Some(Some(*byte));
            }
            first = (first + bytes.len()) * 2;
        }
        let is_padding = count < 8 && bits.leading_ones() == u32::from(count);
        (bits, count, coded) = (0, 0, &[]);
        (!is_padding).then_some(None)
    })
}
