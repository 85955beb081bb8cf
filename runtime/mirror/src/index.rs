//! What the receiver has, as the sender remembers it.

use crate::{Pass, Sender, tree::check_depth};
use rustix::fs::Stat;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, io, path::Path};
use twox_hash::XxHash3_128;

/// Bounds of a block's size, as powers of two. The smallest is a page of PostgreSQL.
const BLOCK_BITS: [u32; 2] = [13, 20];
/// Larger directories get larger blocks, so that their digests take some 64 MB.
const BLOCKS: u64 = 2 << 20;

/// How files are cut and compared. Both sides need the same.
#[derive(Clone, Serialize, Deserialize)]
pub struct Digests {
    block_bits: u32,
    /// The random secret of XXH3, so that whoever writes the files cannot prepare a collision.
    secret: [[u8; 32]; 6],
}

impl Digests {
    /// For a directory with this many bytes.
    pub fn for_size(bytes: u64) -> Digests {
        Digests { block_bits: (bytes / BLOCKS).next_power_of_two().ilog2(), secret: rand::random() }
    }

    pub(crate) fn block(&self) -> u64 {
        1 << self.block_bits.clamp(BLOCK_BITS[0], BLOCK_BITS[1])
    }

    pub(crate) fn of(&self, bytes: &[u8]) -> [u8; 16] {
        let digest = XxHash3_128::oneshot_with_secret(self.secret.as_flattened(), bytes);
        digest.expect("the secret is long enough").to_le_bytes()
    }
}

/// Data of a file between two holes or ends of blocks.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Piece {
    pub(crate) offset: u64,
    pub(crate) length: u32,
    pub(crate) digest: [u8; 16],
}

/// Differs after every change of a file. Programs can set the time of modification, but not this one.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Stamp {
    inode: u64,
    size: i64,
    pub(crate) changed: (i64, u32),
}

impl Stamp {
    pub(crate) fn of(stat: &Stat) -> Stamp {
        let changed = (stat.st_ctime, stat.st_ctime_nsec as u32);
        Stamp { inode: stat.st_ino, size: stat.st_size, changed }
    }
}

pub(crate) type Entries = BTreeMap<Vec<u8>, Known>;

/// A file of the receiver.
#[derive(Default)]
pub(crate) struct Known {
    /// The original's, if it is sure that the copy is of that state.
    pub(crate) stamp: Option<Stamp>,
    pub(crate) content: Content,
}

#[derive(Default)]
pub(crate) enum Content {
    Directory(Entries),
    /// In order. Only one name of a file has them, so that no file is patched twice.
    Pieces(Vec<Piece>),
    /// It is made anew whenever it may have changed.
    #[default]
    Other,
}

/// An entry of an inventory. A directory's entries follow it, up to an `End`.
#[derive(Serialize, Deserialize)]
enum Listed {
    Directory(Vec<u8>),
    File(Vec<u8>, Vec<Piece>),
    Other(Vec<u8>),
    End,
}

/// Reads all of an unfinished copy, for [`Sender::resume`]. What a crash has damaged there differs in
/// its digests, and is sent again. `go_on` is called often, and its error ends the reading.
///
/// # Errors
/// If the copy cannot be read.
pub fn inventory(
    copy: &Path,
    digests: &Digests,
    go_on: &dyn Fn() -> io::Result<()>,
) -> io::Result<Vec<u8>> {
    let mut reader = Sender::new(copy, digests.clone());
    reader.pass(Pass::Last, &mut |_| go_on())?;
    let mut bytes = Vec::new();
    if let Content::Directory(entries) = reader.known.content {
        encode(entries, &mut bytes)?;
    }
    Ok(bytes)
}

fn encode(entries: Entries, out: &mut Vec<u8>) -> io::Result<()> {
    for (name, known) in entries {
        let (listed, inner) = match known.content {
            Content::Directory(inner) => (Listed::Directory(name), Some(inner)),
            Content::Pieces(pieces) => (Listed::File(name, pieces), None),
            Content::Other => (Listed::Other(name), None),
        };
        postcard::to_extend(&listed, out).map_err(io::Error::other)?;
        inner.map_or(Ok(()), |inner| encode(inner, out))?;
    }
    postcard::to_extend(&Listed::End, out).map_err(io::Error::other)
}

pub(crate) fn decode(bytes: &mut &[u8], depth: usize) -> io::Result<Content> {
    check_depth(depth)?;
    let mut entries = Entries::new();
    loop {
        let listed;
        (listed, *bytes) = postcard::take_from_bytes(bytes).map_err(io::Error::other)?;
        let (name, content) = match listed {
            Listed::Directory(name) => (name, decode(bytes, depth + 1)?),
            Listed::File(name, pieces) => (name, Content::Pieces(pieces)),
            Listed::Other(name) => (name, Content::Other),
            Listed::End => return Ok(Content::Directory(entries)),
        };
        entries.insert(name, Known { stamp: None, content });
    }
}
