//! A manager's disk. Writes are durable after a flush.
use super::{Entry, Log, Snapshot};
use crate::rng::Rng;
use std::{collections::VecDeque, rc::Rc};

/// Content after a crash.
#[derive(Clone, Default)]
pub(crate) struct Image {
    pub(crate) term: u64,
    pub(crate) voted: Option<usize>,
    pub(crate) log: Log,
    pub(crate) snapshot: Option<Rc<Snapshot>>,
}

/// A write.
pub(crate) enum Op {
    Vote {
        term: u64,
        voted: Option<usize>,
    },
    Append(Vec<Rc<Entry>>),
    /// A snapshot, and the log that remains with it.
    Snapshot {
        snapshot: Rc<Snapshot>,
        compact: u64,
    },
    /// No data: it only follows the earlier writes.
    Barrier,
}

/// Action after a write is durable.
#[derive(Clone, Copy)]
pub(crate) enum Then {
    Nothing,
    /// Send the vote.
    Grant {
        to: usize,
        term: u64,
    },
    /// Request votes.
    Campaign {
        term: u64,
    },
    /// Acknowledge the leader's entries up to this index.
    Acknowledge {
        to: usize,
        term: u64,
        last: u64,
    },
    /// The leader itself has the entries up to this index.
    Own {
        term: u64,
        last: u64,
    },
    /// Shorten the log in memory.
    Compact {
        index: u64,
    },
}

#[derive(Default)]
pub(crate) struct Disk {
    image: Image,
    queue: VecDeque<(Op, Then)>,
    /// Number of writes in the present flush.
    flushing: usize,
    /// Number of faults that slow it down.
    pub(crate) slow: u32,
}

impl Disk {
    pub(crate) fn image(&self) -> &Image {
        &self.image
    }

    /// Adds a write. Returns whether a flush must begin.
    pub(crate) fn write(&mut self, op: Op, then: Then) -> bool {
        self.queue.push_back((op, then));
        self.begin()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    fn begin(&mut self) -> bool {
        let idle = self.flushing == 0 && !self.queue.is_empty();
        if idle {
            // One flush covers all waiting writes.
            self.flushing = self.queue.len();
        }
        idle
    }

    /// Ends the flush. Returns the actions that follow, and whether another flush must begin.
    pub(crate) fn flushed(&mut self) -> (Vec<Then>, bool) {
        let mut thens = Vec::new();
        for _ in 0..std::mem::take(&mut self.flushing) {
            let Some((op, then)) = self.queue.pop_front() else { break };
            self.image.take(op);
            thens.push(then);
        }
        (thens, self.begin())
    }

    /// The host loses power. Some of the unflushed writes may be durable, and the next one may be
    /// torn. Returns the number of torn entries.
    pub(crate) fn crash(&mut self, rng: &mut Rng) -> u64 {
        let whole = rng.index(self.queue.len() + 1);
        let mut torn = 0;
        for (at, (op, _)) in std::mem::take(&mut self.queue).into_iter().enumerate() {
            if at < whole {
                self.image.take(op);
                continue;
            }
            if let Op::Append(mut entries) = op
                && rng.chance(700)
            {
                // The records before the torn one are whole. The torn one fails its checksum and is
                // dropped.
                entries.truncate(rng.index(entries.len()));
                torn = 1;
                self.image.take(Op::Append(entries));
            }
            break;
        }
        self.flushing = 0;
        torn
    }
}

impl Image {
    fn take(&mut self, op: Op) {
        match op {
            Op::Vote { term, voted } => (self.term, self.voted) = (term, voted),
            Op::Append(entries) => self.log.put(&entries),
            Op::Snapshot { snapshot, compact } => {
                if compact > self.log.last() || compact == snapshot.index {
                    self.log.rebase(snapshot.index, snapshot.term);
                } else {
                    self.log.compact(compact);
                }
                self.snapshot = Some(snapshot);
            }
            Op::Barrier => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Payload;

    fn entry(index: u64) -> Rc<Entry> {
        Rc::new(Entry { term: 1, index, payload: Payload::Blank })
    }

    #[test]
    fn what_is_flushed_survives_a_crash_and_what_is_not_may_be_lost() {
        let mut lost = false;
        for seed in 0..50 {
            let mut disk = Disk::default();
            assert!(disk.write(Op::Append(vec![entry(1)]), Then::Nothing));
            assert!(!disk.write(Op::Append(vec![entry(2)]), Then::Nothing));
            assert!(disk.flushed().1);
            disk.crash(&mut Rng::new(seed));
            let last = disk.image().log.last();
            assert!((1..=2).contains(&last), "the first flush had the first entry alone");
            lost |= last == 1;
        }
        assert!(lost);
    }

    #[test]
    fn a_torn_write_leaves_the_whole_records_before_it() {
        let partial = (0..200).any(|seed| {
            let mut disk = Disk::default();
            disk.write(Op::Append((1..=4).map(entry).collect()), Then::Nothing);
            disk.crash(&mut Rng::new(seed));
            (1..4).contains(&disk.image().log.last())
        });
        assert!(partial);
    }
}
