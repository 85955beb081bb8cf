//! The blocks of interrupted rounds, which a new sender need not send again.
//!
//! An incomplete round is never applied. The next round is a whole one, but it names a salvaged block
//! by its digest only. The receiver puts the bytes back before the batch reaches the journal, so the
//! journal is the same as if everything had been sent.

use crate::{
    Digests,
    receiver::free_space,
    spool::unnamed,
    step::{Step, damaged, take_step},
};
use rustix::io::Errno;
use std::{
    collections::{HashMap, HashSet},
    fs::File,
    io,
    mem::take,
    os::unix::fs::FileExt,
    path::Path,
};

type Digest = [u8; 16];

/// Most blocks of a salvage, for some 100 MB of memory. A directory with 16 GB or more is cut into at
/// most this many. Further blocks are sent again.
const MAX_BLOCKS: usize = 2 << 20;
/// Longest batch with its blocks put back, bytes. A sender's batches have less than 2 MB.
const MAX_BATCH: usize = 16 << 20;

/// The receiver's side. The blocks are in a file without a name, which no crash leaves behind.
pub struct Salvage {
    file: File,
    size: u64,
    max_size: u64,
    digests: Digests,
    blocks: HashMap<Digest, Place>,
}

#[derive(Clone, Copy)]
struct Place {
    offset: u64,
    length: u32,
}

impl Salvage {
    /// An empty salvage on this directory's disk, for a sender with these digests. It takes no more
    /// blocks once it has `max_size` bytes.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn new(directory: &Path, digests: Digests, max_size: u64) -> io::Result<Salvage> {
        Ok(Salvage {
            file: unnamed(directory)?,
            size: 0,
            max_size,
            digests,
            blocks: HashMap::new(),
        })
    }

    /// The same blocks for another sender, which has other digests. Reads all of them.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn for_sender(mut self, digests: Digests) -> io::Result<Salvage> {
        let mut places = Vec::from_iter(take(&mut self.blocks).into_values());
        places.sort_by_key(|place| place.offset);
        for place in places {
            self.blocks.insert(digests.of(&self.read(place)?), place);
        }
        Ok(Salvage { digests, ..self })
    }

    /// Bytes of its blocks.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The digests of its blocks, for [`Salvaged::new`].
    pub fn list(&self) -> Vec<u8> {
        self.blocks.keys().flatten().copied().collect()
    }

    /// Keeps the blocks of a batch. Their digests are computed anew, so no sender names a damaged one.
    pub(crate) fn add(&mut self, mut batch: &[u8]) -> io::Result<()> {
        if free_space(&self.file)? < batch.len() as u64 {
            return Err(Errno::NOSPC.into());
        }
        while let Some(encoded) = take_step(&mut batch)? {
            let Step::Write { length, .. } = encoded.step else { continue };
            if self.size >= self.max_size || self.blocks.len() >= MAX_BLOCKS {
                break;
            }
            let digest = self.digests.of(encoded.data);
            if !self.blocks.contains_key(&digest) {
                self.file.write_all_at(encoded.data, self.size)?;
                self.blocks.insert(digest, Place { offset: self.size, length });
                self.size += u64::from(length);
            }
        }
        Ok(())
    }

    /// Undoes [`Salvaged::shorten`].
    ///
    /// # Errors
    /// If the batch is damaged or names an unknown block, or the disk has damaged that block.
    pub fn restore(&self, mut batch: &[u8]) -> io::Result<Vec<u8>> {
        let mut restored = Vec::with_capacity(batch.len());
        while let Some(encoded) = take_step(&mut batch)? {
            let Step::Reuse { offset, length, digest } = encoded.step else {
                restored.extend_from_slice(encoded.whole);
                continue;
            };
            let block = self.read(*self.blocks.get(&digest).ok_or_else(damaged)?)?;
            // The journal is checked only after its commit, when a bad block would cost the copy.
            let is_intact = block.len() == length as usize && self.digests.of(&block) == digest;
            if !is_intact || restored.len() > MAX_BATCH {
                return Err(damaged());
            }
            push(&Step::Write { offset, length, digest }, &mut restored)?;
            restored.extend_from_slice(&block);
        }
        Ok(restored)
    }

    fn read(&self, place: Place) -> io::Result<Vec<u8>> {
        let mut block = vec![0; place.length as usize];
        self.file.read_exact_at(&mut block, place.offset)?;
        Ok(block)
    }
}

/// The sender's side: which blocks the receiver has salvaged.
#[derive(Default)]
pub struct Salvaged(HashSet<Digest>);

impl Salvaged {
    /// From the receiver's [`Salvage::list`].
    pub fn new(list: &[u8]) -> Salvaged {
        Salvaged(list.as_chunks().0.iter().take(MAX_BLOCKS).copied().collect())
    }

    /// The batch without the bytes of salvaged blocks.
    ///
    /// # Errors
    /// If the batch is damaged.
    pub fn shorten(&self, batch: Vec<u8>) -> io::Result<Vec<u8>> {
        if self.0.is_empty() {
            return Ok(batch);
        }
        let mut shortened = Vec::new();
        let mut rest = batch.as_slice();
        while let Some(encoded) = take_step(&mut rest)? {
            match encoded.step {
                Step::Write { offset, length, digest } if self.0.contains(&digest) => {
                    push(&Step::Reuse { offset, length, digest }, &mut shortened)?;
                }
                _ => shortened.extend_from_slice(encoded.whole),
            }
        }
        Ok(shortened)
    }
}

fn push(step: &Step<'_>, batch: &mut Vec<u8>) -> io::Result<()> {
    postcard::to_extend(step, batch).map_err(io::Error::other)
}
