//! The sum of a payload with AVX2, in half the time.
#![expect(unsafe_code, reason = "calls a function that needs instructions of newer CPUs")]

use std::ops::RangeInclusive;

/// Lengths that are summed here. Shorter ones are not worth it, and with longer ones the sum of one
/// half of the words might not fit 32 bits.
const LENGTHS: RangeInclusive<usize> = 128..=(4 << 16);

/// Returns the sum of the 16-bit words of all but the last few bytes, and these. None if the CPU or
/// the length does not allow it.
pub(super) fn sum(bytes: &[u8]) -> Option<(u64, &[u8])> {
    if !LENGTHS.contains(&bytes.len()) || !is_x86_feature_detected!("avx2") {
        return None;
    }
    let (words, rest) = bytes.as_chunks();
    // SAFETY: the CPU has AVX2.
    Some((unsafe { sum_halves(words) }, rest))
}

/// The compiler turns the loop into vector instructions. The sum of the lower halves follows from
/// the other two, which saves one instruction in four.
#[target_feature(enable = "avx2")]
fn sum_halves(words: &[[u8; 4]]) -> u64 {
    let (mut whole, mut upper) = (0_u32, 0_u32);
    for word in words {
        let word = u32::from_ne_bytes(*word);
        whole = whole.wrapping_add(word);
        upper = upper.wrapping_add(word >> 16);
    }
    u64::from(whole.wrapping_sub(upper << 16)) + u64::from(upper)
}
