//! The targets in a connection of HTTP/2 (RFC 9113, 4.1 and 6.2; RFC 7541, 5 and 6).
//!
//! A target that the client adds to the table of header compression is left alone: with masks it would
//! be longer, and the two ends would no longer agree on what the table holds.
use super::{Verdict, huffman};
use crate::cores::targets;

/// Bytes before the first frame, and before the payload of each.
const PREFACE: usize = 24;
const FRAME_HEAD: usize = 9;
/// hyper refuses a longer payload.
const MAX_PAYLOAD: usize = 16 << 10;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const HUFFMAN: u8 = 0x80;
/// The pseudo-headers come first, after at most two changes of the table's size.
const FIRST_FIELDS: usize = 6;
/// Bytes of a number after its prefix. They are enough for any length within a frame.
const MAX_DIGITS: usize = 3;

pub(crate) struct Frames {
    /// Bytes until the next frame.
    owed: usize,
}

impl Frames {
    pub(crate) fn new() -> Frames {
        Frames { owed: PREFACE }
    }

    pub(crate) fn look(&mut self, bytes: &[u8]) -> Verdict {
        let mut at = self.owed;
        while let Some(&[high, middle, low, kind, flags, ..]) = bytes.get(at..at + FRAME_HEAD) {
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            if kind == HEADERS && length <= MAX_PAYLOAD {
                let Some(frame) = bytes.get(at..at + FRAME_HEAD + length) else { break };
                match with_masks(frame, flags) {
                    Some(new) if at == 0 => return Verdict::Replace(frame.len(), new),
                    Some(_) => break,
                    None => {}
                }
            }
            at += FRAME_HEAD + length;
        }
        self.owed = at.saturating_sub(bytes.len());
        if at == 0 { Verdict::Wait } else { Verdict::Pass(at - self.owed) }
    }
}

/// `None`: the frame stays as it is.
fn with_masks(frame: &[u8], flags: u8) -> Option<Vec<u8>> {
    let mut rest = &frame[FRAME_HEAD..];
    let padding = if flags & PADDED == 0 { 0 } else { *rest.split_off_first()? };
    rest.split_off(..if flags & PRIORITY == 0 { 0 } else { 5 })?;
    skip_to_target(&mut rest)?;
    let before = &frame[..frame.len() - rest.len()];
    let (is_coded, text) = string(&mut rest).filter(|_| rest.len() >= usize::from(padding))?;
    let target = if is_coded {
        huffman::decoded(text).flatten().find(|byte| targets::is_unusual(*byte))?;
        targets::masked(&huffman::decoded(text).collect::<Option<Vec<u8>>>()?)
    } else {
        text.iter().find(|byte| targets::is_unusual(**byte))?;
        targets::masked(text)
    };
    let mut new = [before, &plain_length(target.len()), target.as_bytes(), rest].concat();
    let length = new.len() - FRAME_HEAD;
    new[..3].copy_from_slice(&(length as u32).to_be_bytes()[1..]);
    (length <= MAX_PAYLOAD).then_some(new)
}

/// Takes all before the value of `:path`, which is the name 4 or 5.
fn skip_to_target(rest: &mut &[u8]) -> Option<()> {
    for _ in 0..FIRST_FIELDS {
        let (prefix, has_value) = match rest.first()? {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        match (prefix, number(rest, prefix)?) {
            (0x0f, 4 | 5) => return Some(()),
            _ if !has_value => {}
            (_, 0) => return None,
            _ => drop(string(rest)?),
        }
    }
    None
}

/// Takes a number that begins in these bits of the first byte.
fn number(rest: &mut &[u8], prefix: u8) -> Option<usize> {
    let mut sum = usize::from(rest.split_off_first()? & prefix);
    if sum < usize::from(prefix) {
        return Some(sum);
    }
    for place in 0..MAX_DIGITS {
        let digit = *rest.split_off_first()?;
        sum += usize::from(digit & 0x7f) << (7 * place);
        if digit < 0x80 {
            return Some(sum);
        }
    }
    None
}

/// Takes a string. Also returns whether it is in Huffman's code.
fn string<'a>(rest: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
    let is_coded = rest.first()? & HUFFMAN != 0;
    let length = number(rest, !HUFFMAN)?;
    Some((is_coded, rest.split_off(..length)?))
}

/// The start of a string that is not coded.
fn plain_length(length: usize) -> Vec<u8> {
    let Some(mut rest) = length.checked_sub(0x7f) else { return vec![length as u8] };
    let mut bytes = vec![0x7f];
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    bytes
}
