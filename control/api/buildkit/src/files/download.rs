//! Requests the contents of files, and puts the client's interleaved pieces in order. Pure.
//!
//! A client sends what it reads, which need not have the size that it listed earlier. It sends a file that
//! it cannot open as an empty one. An archive needs the size first, so a file is held back until it has
//! ended, unless it is large.

use super::listing::Listing;
use crate::Error;
use std::{collections::VecDeque, mem};

/// Maximum files that are requested and not yet passed on. It is the length of the client's own queue.
const MAX_OPEN: usize = 128;
/// Maximum listed bytes of those files, apart from the first. Their pieces wait in memory until their turn.
pub(super) const MAX_AHEAD: u64 = 8 << 20;
/// Bytes of a large file that are held back. It then starts with its listed size.
pub(super) const MAX_HELD: u64 = 4 << 20;
/// Maximum bytes by which the open files exceed their listed sizes. A file that grows further is cut.
pub(super) const MAX_GROWTH: u64 = 4 << 20;

/// Call `poll_piece` until it has nothing. Then send what `poll_request` returns, and pass the client's
/// next packet to `handle_data`.
pub(super) struct Download {
    /// Not requested yet.
    waiting: VecDeque<File>,
    open: VecDeque<File>,
}

/// The next part of the first file that is not complete.
pub(super) enum Piece {
    /// The file's data has at most this many bytes. It has fewer only if a large file has shrunk.
    Start(u64),
    Data(Vec<u8>),
    End(Sizes),
}

/// The sizes of a file during its transfer, bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// In the client's list.
    pub listed: u64,
    /// What the client has sent.
    pub sent: u64,
    /// What is used of that. A file that has grown too much is cut at its listed size.
    pub used: u64,
}

struct File {
    id: usize,
    sizes: Sizes,
    has_started: bool,
    has_ended: bool,
    buffer: Vec<u8>,
}

impl Sizes {
    /// Whether the file has become empty, or the client cannot read it.
    pub fn is_emptied(self) -> bool {
        self.listed > 0 && self.sent == 0
    }

    /// Whether the end of the file is left out.
    pub fn is_cut(self) -> bool {
        self.used < self.sent
    }

    fn growth(self) -> u64 {
        self.used.saturating_sub(self.listed)
    }
}

impl Download {
    /// Files without content are skipped, and have no pieces.
    pub(super) fn new(listing: &Listing, ids: impl Iterator<Item = usize>) -> Download {
        let file = |id| File {
            id,
            sizes: Sizes { listed: listing[id].size(), sent: 0, used: 0 },
            has_started: false,
            has_ended: false,
            buffer: Vec::new(),
        };
        Download {
            waiting: ids.map(file).filter(|file| file.sizes.listed > 0).collect(),
            open: VecDeque::new(),
        }
    }

    /// The id of a file to request now.
    pub(super) fn poll_request(&mut self) -> Option<usize> {
        let next = self.waiting.front()?;
        if self.open.len() >= MAX_OPEN {
            return None;
        }
        let ahead: u64 = self.open.iter().skip(1).map(|file| file.sizes.listed).sum();
        if !self.open.is_empty() && ahead + next.sizes.listed > MAX_AHEAD {
            return None;
        }
        let id = next.id;
        self.open.extend(self.waiting.pop_front());
        Some(id)
    }

    pub(super) fn handle_data(&mut self, id: usize, data: &[u8]) -> Result<(), Error> {
        let growth: u64 = self.open.iter().map(|file| file.sizes.growth()).sum();
        let Some(file) = self.open.iter_mut().find(|file| file.id == id && !file.has_ended) else {
            return Err(Error::Client(format!("it sent file {id}, which was not requested")));
        };
        file.append(data, MAX_GROWTH - (growth - file.sizes.growth()));
        Ok(())
    }

    pub(super) fn poll_piece(&mut self) -> Option<Piece> {
        let first = self.open.front_mut()?;
        let sizes = first.sizes;
        if !first.has_started {
            let size = if first.has_ended {
                sizes.used
            } else if (MAX_HELD..sizes.listed).contains(&sizes.used) {
                sizes.listed
            } else {
                return None;
            };
            first.has_started = true;
            return Some(Piece::Start(size));
        }
        if !first.buffer.is_empty() {
            return Some(Piece::Data(mem::take(&mut first.buffer)));
        }
        if !first.has_ended {
            return None;
        }
        self.open.pop_front();
        Some(Piece::End(sizes))
    }

    #[cfg(test)]
    pub(super) fn buffered(&self) -> u64 {
        self.open.iter().map(|file| file.buffer.len() as u64).sum()
    }
}

impl File {
    /// Empty data ends the file. It may exceed its listed size by `room` bytes until it has started.
    fn append(&mut self, data: &[u8], room: u64) {
        let was_cut = self.sizes.is_cut();
        self.has_ended = data.is_empty();
        self.sizes.sent += data.len() as u64;
        if was_cut {
            return;
        }
        self.buffer.extend_from_slice(data);
        let Sizes { listed, sent, .. } = self.sizes;
        let limit = if self.has_started { listed } else { listed + room };
        self.sizes.used = if sent > limit { listed } else { sent };
        self.buffer.truncate(self.buffer.len() - (sent - self.sizes.used) as usize);
    }
}
