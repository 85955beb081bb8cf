//! Requests the contents of files, and puts the client's interleaved pieces in order. Pure.

use super::listing::Listing;
use crate::Error;
use std::{collections::VecDeque, mem};

/// Maximum files that are requested and not yet passed on. It is the length of the client's own queue.
const MAX_OPEN: usize = 128;
/// Maximum bytes of those files, apart from the first. Their pieces wait in memory until their turn.
pub(super) const MAX_AHEAD: u64 = 8 << 20;

/// Call `poll_piece` until it has nothing. Then send what `poll_request` returns, and pass the client's
/// next packet to `handle_data`.
pub(super) struct Download {
    /// Not requested yet.
    waiting: VecDeque<File>,
    open: VecDeque<File>,
}

/// The next part of the first file that is not complete.
pub(super) enum Piece {
    Data(Vec<u8>),
    /// The file has had exactly its listed size.
    End,
}

struct File {
    id: usize,
    size: u64,
    received: u64,
    has_ended: bool,
    buffer: Vec<u8>,
}

impl Download {
    /// Files without content are skipped, and have no pieces.
    pub(super) fn new(listing: &Listing, ids: impl Iterator<Item = usize>) -> Download {
        let file = |id| File {
            id,
            size: listing[id].size(),
            received: 0,
            has_ended: false,
            buffer: Vec::new(),
        };
        Download {
            waiting: ids.map(file).filter(|file| file.size > 0).collect(),
            open: VecDeque::new(),
        }
    }

    /// The id of a file to request now.
    pub(super) fn poll_request(&mut self) -> Option<usize> {
        let next = self.waiting.front()?;
        if self.open.len() >= MAX_OPEN {
            return None;
        }
        let ahead: u64 = self.open.iter().skip(1).map(|file| file.size).sum();
        if !self.open.is_empty() && ahead + next.size > MAX_AHEAD {
            return None;
        }
        let id = next.id;
        self.open.extend(self.waiting.pop_front());
        Some(id)
    }

    pub(super) fn handle_data(
        &mut self,
        listing: &Listing,
        id: usize,
        data: &[u8],
    ) -> Result<(), Error> {
        let Some(file) = self.open.iter_mut().find(|file| file.id == id && !file.has_ended) else {
            return Err(Error::Client(format!("it sent file {id}, which was not requested")));
        };
        file.received += data.len() as u64;
        file.has_ended = data.is_empty();
        // A client that cannot open a file sends it as an empty one.
        if file.received > file.size || file.has_ended && file.received < file.size {
            let why = "changed during the transfer, or cannot be read: try again, or list it in .dockerignore";
            return Err(Error::file(&listing[id].path, why));
        }
        file.buffer.extend_from_slice(data);
        Ok(())
    }

    pub(super) fn poll_piece(&mut self) -> Option<Piece> {
        let first = self.open.front_mut()?;
        if !first.buffer.is_empty() {
            return Some(Piece::Data(mem::take(&mut first.buffer)));
        }
        if !first.has_ended {
            return None;
        }
        self.open.pop_front();
        Some(Piece::End)
    }

    #[cfg(test)]
    pub(super) fn buffered(&self) -> u64 {
        self.open.iter().map(|file| file.buffer.len() as u64).sum()
    }
}
