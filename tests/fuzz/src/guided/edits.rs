//! Changes of a text by whole words and lines. Most of libFuzzer's changes of bytes only break its syntax.

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};

/// What parsers tend to disagree about, with `|` between them.
const AWKWARD: &str = "\r|\n|\r\n|\t| |\0|\x0b|\u{a0}|\u{85}|\u{2028}|é|İ|\u{f723}|.|..|/|/../|\\|%|%2e|%2f|%5c|\
    %3b|%25|;|,|:|=|#|?|\"|'|$|*|+|-|~|[]|{}|null|0|00|-1|255|65536|2147483648|4294967295|\
    9223372036854775807|18446744073709551615|ffffffffffffffff|1e99";

fn words(text: &[u8]) -> Vec<&[u8]> {
    text.chunk_by(|a, b| a.is_ascii_alphanumeric() && b.is_ascii_alphanumeric()).collect()
}

fn lines(text: &[u8]) -> Vec<&[u8]> {
    text.split_inclusive(|byte| *byte == b'\n').collect()
}

/// `None` leaves the change to libFuzzer: always if the input is no text, else a third of the time.
pub(super) fn edited(input: &[u8], seeds: &[Vec<u8>], chance: u32) -> Option<Vec<u8>> {
    let random = &mut SmallRng::seed_from_u64(chance.into());
    let (part, text) = input.split_first()?;
    let printable = text.iter().filter(|byte| byte.is_ascii_graphic()).count();
    if printable * 2 <= text.len() || random.random_ratio(1, 3) {
        return None;
    }
    let seeds = Vec::from_iter(seeds.iter().filter_map(|seed| seed.strip_prefix(&[*part])));
    let split = if random.random_ratio(1, 4) { lines } else { words };
    let mut pieces = split(text);
    let others = match random.random_range(0..5) {
        0 => pieces.clone(),
        1 => split(seeds.choose(random)?),
        2 => vec![&[][..]],
        _ => AWKWARD.split('|').map(str::as_bytes).collect(),
    };
    let at = random.random_range(0..=pieces.len());
    let end = pieces.len().min(at + random.random_range(0..2));
    pieces.splice(at..end, [*others.choose(random)?]);
    Some([vec![*part], pieces.concat()].concat())
}
