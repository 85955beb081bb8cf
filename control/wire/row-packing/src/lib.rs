//! Compresses a session's rows by replacing what the node has already received with a number. The
//! leader packs, and the agent unpacks. It must not do I/O, or cache secrets, configs or
//! credentials.
//!
//! A node gets a peer again on each network that they share, and a task again with each change. A
//! general compressor would need a window of a megabyte for each session to find those. Here the node
//! keeps pieces of rows in numbered slots, and the leader only a hash for each slot.
//!
//! Packed rows are instructions, each a varint with its kind in the two lowest bits. They yield the
//! very bytes that were packed. Only the packer knows what rows are, so it may change without the nodes.
//!
//! This is a crate of its own so that debug builds optimise it. Otherwise it delays their heartbeats.
use prost::encoding::{WireType, decode_key, decode_varint, encode_varint};
use std::{
    hash::{BuildHasher as _, Hasher as _, RandomState},
    ops::Range,
};

/// So many bytes follow. 0: an id follows, with three of its digits in two bytes.
const LITERAL: usize = 0;
/// The piece in this slot.
const RECALL: usize = 1;
/// Puts the last bytes into this slot. Their number follows.
const KEEP: usize = 2;
/// So many earlier bytes once more. The distance to their start follows.
const REPEAT: usize = 3;

const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
const ID_LENGTH: usize = 25;

/// The number of any slot fits into an instruction of two bytes.
const SLOTS: usize = 4_096;
/// Slots of a group. A piece's hash selects the group, where it replaces the oldest one.
const WAYS: usize = 16;
/// The groups for peers, some 1,500 of them. Tasks come and go, and must not push those out.
const OF_NODES: Range<usize> = 0..192;
const OF_OTHERS: Range<usize> = OF_NODES.end..SLOTS / WAYS;
/// Longer pieces are not kept, bytes.
const MAX_PIECE: usize = 512;
/// Longer rows of JSON are sent as they are, since they would push all else out.
const MAX_JSON: usize = 64 << 10;
/// Most bytes that one message may yield: twice the longest row. More end the session.
const MAX_UNPACKED: usize = 8 << 20;

/// The leader's side of a session. The node must unpack all that it yields, in the same order.
#[derive(Debug)]
pub struct RowPacker {
    /// It has a secret key, since nodes choose parts of their rows.
    hasher: RandomState,
    /// The hash of each slot's piece; 0: none.
    groups: Vec<[u64; WAYS]>,
    oldest: Vec<u8>,
    packed: Vec<u8>,
}

impl Default for RowPacker {
    fn default() -> RowPacker {
        let (groups, oldest) = (vec![[0; WAYS]; SLOTS / WAYS], vec![0; SLOTS / WAYS]);
        RowPacker { hasher: RandomState::new(), groups, oldest, packed: Vec::new() }
    }
}

impl RowPacker {
    /// Packs one encoded row or several, and appends them to `packed`.
    pub fn pack(&mut self, rows: &[u8], packed: &mut Vec<u8>) {
        self.packed = std::mem::take(packed);
        let mut done = 0;
        while let Some(next) = field(rows, done, 1) {
            let row = &rows[done..next.end];
            if self.row(row).is_none() {
                self.literal(row);
            }
            done += row.len();
        }
        self.literal(&rows[done..]);
        *packed = std::mem::take(&mut self.packed);
    }

    /// The tags are those of `rows/wire.rs` in the model. `None`: nothing was written.
    fn row(&mut self, row: &[u8]) -> Option<()> {
        let at = field(row, 0, 1)?.start;
        let kind = u32::from(*row.get(at)? >> 3);
        let content = field(row, at, kind)?.start;
        match kind {
            1 => self.json(row, content),
            2 => self.peer(row, content),
            4 => self.member(row, content),
            _ => None,
        }
    }

    fn peer(&mut self, row: &[u8], content: usize) -> Option<()> {
        let node = field(row, content, 2)?;
        self.piece(&row[..node.start]);
        self.recall_or(OF_NODES, &row[node.start..], |packer| {
            packer.node(&row[node.start..node.end]);
            packer.literal(&row[node.end..]);
        });
        Some(())
    }

    fn member(&mut self, row: &[u8], content: usize) -> Option<()> {
        let id = field(row, content, 2)?;
        let name = field(row, id.end, 3)?;
        let node = field(row, name.end, 5)?;
        let network = field(row, field(row, node.end, 7)?.start, 1)?;
        self.piece(&row[..id.start]);
        // This part stays the same for a task's life, and on all its networks.
        self.recall_or(OF_OTHERS, &row[id.start..node.end], |packer| {
            let (own, mut done) = (&row[id.start..id.end], id.end);
            packer.id(own);
            // The name is `service.slot.id`.
            if let Some(stem) = row[name.start..name.end].strip_suffix(own) {
                let dot = stem.iter().position(|byte| *byte == b'.').map_or(0, |at| at + 1);
                packer.piece(&row[id.end..name.start + dot]);
                packer.literal(&stem[dot..]);
                packer.instruct(REPEAT, own.len());
                packer.number(name.end - id.end);
                done = name.end;
            }
            packer.literal(&row[done..node.start]);
            packer.node(&row[node.start..node.end]);
        });
        self.piece(&row[node.end..network.end]);
        self.literal(&row[network.end..]);
        Some(())
    }

    /// Cuts after one comma in eight, chosen by the text before it. So an insertion changes one piece.
    fn json(&mut self, row: &[u8], content: usize) -> Option<()> {
        let text = str::from_utf8(&row[content..]).ok().filter(|text| text.len() <= MAX_JSON)?;
        // A node must not keep secrets and credentials for longer than its tasks need them.
        let is_plain_task = text.starts_with("{\"Task\"") && !text.contains("\"registry_auth\"");
        if !is_plain_task && !text.starts_with("{\"Network\"") {
            return None;
        }
        self.literal(&row[..content]);
        let (mut start, mut end) = (content, content);
        for item in text.split_inclusive(',') {
            end += item.len();
            if item.bytes().fold(0, u8::wrapping_add).is_multiple_of(8) || end == row.len() {
                self.piece(&row[start..end]);
                start = end;
            }
        }
        Some(())
    }

    fn piece(&mut self, piece: &[u8]) {
        self.recall_or(OF_OTHERS, piece, |packer| packer.literal(piece));
    }

    fn node(&mut self, id: &[u8]) {
        self.recall_or(OF_NODES, id, |packer| packer.id(id));
    }

    /// Names the slot of a piece. If the node lacks it, `write` must yield it.
    fn recall_or(&mut self, groups: Range<usize>, piece: &[u8], write: impl FnOnce(&mut Self)) {
        if piece.len() > MAX_PIECE {
            return write(self);
        }
        let mut hasher = self.hasher.build_hasher();
        hasher.write(piece);
        let hash = hasher.finish().max(1);
        let group = groups.start + (((hash >> 48) as usize * groups.len()) >> 16);
        if let Some(way) = self.groups[group].iter().position(|known| *known == hash) {
            return self.instruct(RECALL, group * WAYS + way);
        }
        write(self);
        let way = usize::from(self.oldest[group]) % WAYS;
        self.oldest[group] = self.oldest[group].wrapping_add(1);
        self.groups[group][way] = hash;
        self.instruct(KEEP, group * WAYS + way);
        self.number(piece.len());
    }

    fn id(&mut self, id: &[u8]) {
        let is_digit = |byte: &u8| byte.is_ascii_digit() | byte.is_ascii_lowercase();
        if id.len() != ID_LENGTH || !id.iter().all(is_digit) {
            return self.literal(id);
        }
        self.instruct(LITERAL, 0);
        self.packed.push(id[0]);
        let value = |digit: u8| u16::from(digit - if digit > b'9' { b'a' - 10 } else { b'0' });
        for three in id[1..].as_chunks::<3>().0 {
            let number = (value(three[0]) * 36 + value(three[1])) * 36 + value(three[2]);
            self.packed.extend_from_slice(&number.to_le_bytes());
        }
    }

    fn literal(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.instruct(LITERAL, bytes.len());
            self.packed.extend_from_slice(bytes);
        }
    }

    fn instruct(&mut self, kind: usize, argument: usize) {
        self.number((argument << 2) | kind);
    }

    fn number(&mut self, number: usize) {
        encode_varint(number as u64, &mut self.packed);
    }
}

/// Where the content of the next field with this tag is. Skips only texts, messages and varints.
fn field(row: &[u8], from: usize, wanted: u32) -> Option<Range<usize>> {
    let mut rest = row.get(from..)?;
    loop {
        let (tag, kind) = decode_key(&mut rest).ok()?;
        let length = number(&mut rest)?;
        let start = row.len() - rest.len();
        match kind {
            WireType::Varint => continue,
            WireType::LengthDelimited => rest = rest.get(length..)?,
            _ => return None,
        }
        if tag == wanted {
            return Some(start..start + length);
        }
    }
}

fn number(bytes: &mut &[u8]) -> Option<usize> {
    usize::try_from(decode_varint(bytes).ok()?).ok()
}

/// Packed rows are cut short, yield too much, or name what the session has not sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the rows of an assignment cannot be unpacked")]
pub struct BadPacking;

/// The node's side of a session.
#[derive(Debug)]
pub struct RowUnpacker {
    slots: Vec<Option<Box<[u8]>>>,
}

impl Default for RowUnpacker {
    fn default() -> RowUnpacker {
        RowUnpacker { slots: vec![None; SLOTS] }
    }
}

impl RowUnpacker {
    /// Returns the encoded rows of a message.
    ///
    /// # Errors
    ///
    /// If it is invalid. The session must end then.
    pub fn unpack(&mut self, mut packed: &[u8]) -> Result<Vec<u8>, BadPacking> {
        let mut rows = Vec::with_capacity(packed.len());
        while !packed.is_empty() {
            if self.follow(&mut packed, &mut rows).is_none() || rows.len() > MAX_UNPACKED {
                return Err(BadPacking);
            }
        }
        Ok(rows)
    }

    /// Follows one instruction.
    fn follow(&mut self, packed: &mut &[u8], rows: &mut Vec<u8>) -> Option<()> {
        let instruction = number(packed)?;
        match (instruction & 3, instruction >> 2) {
            (LITERAL, 0) => {
                rows.push(*packed.split_off_first()?);
                for two in packed.split_off(..ID_LENGTH / 3 * 2)?.as_chunks::<2>().0 {
                    let three = usize::from(u16::from_le_bytes([two[0], two[1]]));
                    let first = *DIGITS.get(three / (36 * 36))?;
                    rows.extend_from_slice(&[first, DIGITS[three / 36 % 36], DIGITS[three % 36]]);
                }
            }
            (LITERAL, length) => rows.extend_from_slice(packed.split_off(..length)?),
            (RECALL, slot) => rows.extend_from_slice(self.slots.get(slot)?.as_deref()?),
            (KEEP, slot) => {
                let length = number(packed).filter(|length| *length <= MAX_PIECE)?;
                let start = rows.len().checked_sub(length)?;
                *self.slots.get_mut(slot)? = Some(Box::from(&rows[start..]));
            }
            (_, length) => {
                let distance = number(packed).filter(|distance| *distance >= length)?;
                let start = rows.len().checked_sub(distance)?;
                rows.extend_from_within(start..start + length);
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests;
