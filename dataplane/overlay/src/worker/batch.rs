//! Outgoing datagrams, built in place in one buffer and grouped for `UDP_SEGMENT`.

use crate::{
    address::OuterHeader,
    detours::{Carrier, Detour, Detours, is_placeholder},
};
use shoal_paths::FRAME_HEADER;

/// Datagrams one send may hold: `UDP_MAX_SEGMENTS` before Linux 6.9.
const MAX_SEGMENTS: usize = 64;
/// Payload bytes of one UDP send over IPv4.
const MAX_SEND: usize = 65_507;
/// Bytes of a usual batch, so that the buffer need not grow. Tests make thousands of small batches.
const CAPACITY: usize = if cfg!(test) { 0 } else { 192 * 1024 };

/// Datagrams with one outer header, one after the other in the buffer. All are `size` long, but the
/// last may be shorter. One `UDP_SEGMENT` send transmits them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) to: OuterHeader,
    pub(crate) start: usize,
    pub(crate) len: usize,
    pub(crate) size: usize,
    pub(crate) count: usize,
}

impl Group {
    fn accepts(&self, to: OuterHeader, len: usize) -> bool {
        let full_so_far = self.len == self.size * self.count;
        let fits = len <= self.size && self.len + len <= MAX_SEND && self.count < MAX_SEGMENTS;
        self.to == to && full_so_far && fits && len > 0
    }
}

/// Outgoing datagrams. The buffer grows on demand and is reused. Send the batch about every
/// [`FULL`](Batch::FULL) bytes.
pub(crate) struct Batch {
    buf: Vec<u8>,
    used: usize,
    groups: Vec<Group>,
    detours: Detours,
    /// Whether the datagrams measure the path MTU.
    is_unfragmented: bool,
    /// Datagrams whose detour was gone or full.
    dropped: u64,
}

impl Batch {
    /// Bytes after which the batch should be sent before more is added.
    pub(crate) const FULL: usize = 128 * 1024;

    #[cfg(test)]
    pub(crate) fn new() -> Batch {
        Batch::with_detours(Detours::default())
    }

    pub(crate) fn with_detours(detours: Detours) -> Batch {
        Batch {
            buf: vec![0; CAPACITY],
            used: 0,
            groups: vec![],
            detours,
            is_unfragmented: false,
            dropped: 0,
        }
    }

    /// Makes it a batch whose datagrams relays must not fragment.
    pub(crate) fn unfragmented(self) -> Batch {
        Batch { is_unfragmented: true, ..self }
    }

    /// Returns at least `len` bytes of room for the next datagram.
    pub(crate) fn room(&mut self, len: usize) -> &mut [u8] {
        if self.buf.len() < self.used + len {
            self.buf.resize(self.used + len, 0);
        }
        &mut self.buf[self.used..]
    }

    /// Adds the first `len` bytes of the [room](Batch::room) as a datagram for `to`.
    pub(crate) fn commit(&mut self, len: usize, to: impl Into<OuterHeader>) {
        let to = to.into();
        if is_placeholder(to.peer) {
            self.commit_on(len, self.detours.get(to.peer));
        } else {
            self.add(len, to);
        }
    }

    /// As [`Batch::commit`], for a datagram that takes a detour.
    pub(crate) fn commit_on(&mut self, mut len: usize, detour: Option<Detour>) {
        let Some(Detour { carrier, header }) = detour else {
            self.dropped += 1;
            return;
        };
        if let Some(mut header) = header {
            header.is_unfragmented = self.is_unfragmented;
            let room = self.room(FRAME_HEADER + len);
            room.copy_within(..len, FRAME_HEADER);
            room[..FRAME_HEADER].copy_from_slice(&header.encode());
            len += FRAME_HEADER;
        }
        match carrier {
            Carrier::Udp(to) => self.add(len, to),
            Carrier::Stream(queue) => {
                let is_queued = queue.push(&self.room(len)[..len]);
                self.dropped += u64::from(!is_queued);
            }
        }
    }

    pub(crate) fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    fn add(&mut self, len: usize, to: OuterHeader) {
        match self.groups.last_mut() {
            Some(group) if group.accepts(to, len) => {
                group.len += len;
                group.count += 1;
            }
            _ => self.groups.push(Group { to, start: self.used, len, size: len, count: 1 }),
        }
        self.used += len;
    }

    pub(crate) fn is_full(&self) -> bool {
        self.used >= Batch::FULL
    }

    pub(crate) fn groups(&self) -> &[Group] {
        &self.groups
    }

    pub(crate) fn bytes(&self, group: &Group) -> &[u8] {
        &self.buf[group.start..group.start + group.len]
    }

    pub(crate) fn clear(&mut self) {
        self.used = 0;
        self.groups.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;

    fn put(batch: &mut Batch, len: usize, to: SocketAddr) {
        batch.room(len).fill(1);
        batch.commit(len, to);
    }

    #[test]
    fn equal_datagrams_and_one_shorter_make_one_group() {
        let (mut batch, a) = (Batch::new(), "192.0.2.1:1".parse().unwrap());
        for len in [100, 100, 40, 40, 100] {
            put(&mut batch, len, a);
        }
        let shape: Vec<_> = batch.groups().iter().map(|g| (g.size, g.len, g.count)).collect();
        assert_eq!(shape, [(100, 240, 3), (40, 40, 1), (100, 100, 1)]);
    }

    #[test]
    fn datagrams_for_another_receiver_start_a_group() {
        let mut batch = Batch::new();
        put(&mut batch, 100, "192.0.2.1:1".parse().unwrap());
        put(&mut batch, 100, "192.0.2.1:2".parse().unwrap());
        assert_eq!(batch.groups().len(), 2);
    }

    #[test]
    fn a_group_stays_within_what_one_send_takes() {
        let (mut batch, a) = (Batch::new(), "[2001:db8::1]:1".parse().unwrap());
        for _ in 0..200 {
            put(&mut batch, 1452, a);
        }
        for _ in 0..200 {
            put(&mut batch, 50, a);
        }
        assert!(batch.groups().iter().all(|g| g.len <= MAX_SEND && g.count <= MAX_SEGMENTS));
        assert_eq!(batch.groups().iter().map(|g| g.count).sum::<usize>(), 400);
    }
}
