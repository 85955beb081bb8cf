//! Later rounds whose connection breaks.
use super::archive;
use crate::{Digests, Pass, Replica, Salvage, Salvaged, Sender, inventory};
use rand::{Rng, SeedableRng, rngs::StdRng};
use std::{fs, os::unix::fs::FileExt, path::PathBuf, slice};
use tempfile::TempDir;

const SIZE: usize = 4 << 20;

/// A standby with one complete round, and an original that has changed completely since.
struct Pair {
    original: PathBuf,
    copy: PathBuf,
    replica: Replica,
    salvage: Salvage,
    home: TempDir,
}

impl Pair {
    fn new(max_salvage: usize) -> Pair {
        let home = tempfile::tempdir().unwrap();
        let original = home.path().join("original");
        let copy = home.path().join("copy");
        fs::create_dir(&original).unwrap();
        fs::create_dir(&copy).unwrap();
        let replica = Replica::new(home.path().to_owned(), vec![copy.clone()]);
        let salvage = Salvage::new(home.path(), Digests::for_size(0), max_salvage as u64).unwrap();
        let mut pair = Pair { original, copy, replica, salvage, home };
        pair.write(1);
        pair.connect(usize::MAX);
        pair.write(2);
        pair
    }

    fn write(&self, seed: u64) {
        let mut content = vec![0; SIZE];
        StdRng::seed_from_u64(seed).fill_bytes(&mut content);
        fs::write(self.original.join("table"), content).unwrap();
    }

    /// Runs a round over a connection that breaks after `limit` bytes. Returns the bytes in both
    /// directions, without the inventory.
    fn connect(&mut self, limit: usize) -> usize {
        let digests = Digests::for_size(0);
        let empty = Salvage::new(self.home.path(), digests.clone(), 0).unwrap();
        let earlier = std::mem::replace(&mut self.salvage, empty);
        self.salvage = earlier.for_sender(digests.clone()).unwrap();
        self.replica.salvage(0, &mut self.salvage).unwrap();
        self.replica.settle().unwrap();
        let held = inventory(&self.copy, &digests, &|| Ok(())).unwrap();
        let list = self.salvage.list();
        let salvaged = Salvaged::new(&list);
        let mut sender = Sender::resume(&self.original, digests.clone(), &held).unwrap();
        let mut intake = self.replica.begin(slice::from_ref(&digests)).unwrap();
        let mut bytes = list.len();
        let passed = sender.pass(Pass::Last, &mut |batch| {
            if bytes >= limit {
                return Err(std::io::ErrorKind::BrokenPipe.into());
            }
            let sent = salvaged.shorten(batch.clone()).unwrap();
            bytes += sent.len();
            let restored = self.salvage.restore(&sent).unwrap();
            assert!(restored == batch);
            intake.push(0, &restored)
        });
        if passed.is_ok() {
            intake.commit(b"note").unwrap();
            self.replica.settle().unwrap();
        }
        bytes
    }

    fn is_exact(&self) -> bool {
        archive(&self.copy) == archive(&self.original)
    }
}

#[test]
fn a_round_that_breaks_three_times_sends_each_block_once_and_keeps_the_last_complete_round() {
    let mut pair = Pair::new(SIZE);
    let last_round = archive(&pair.copy);
    let mut bytes = 0;
    // The second connection ends before it has named all blocks of the first.
    for limit in [SIZE / 2, 5_000, SIZE / 4] {
        bytes += pair.connect(limit);
        assert!(archive(&pair.copy) == last_round);
    }
    bytes += pair.connect(usize::MAX);
    assert!(pair.is_exact());
    assert!(bytes < SIZE + SIZE / 50, "{bytes} bytes for {SIZE}");
}

#[test]
fn blocks_that_have_changed_since_the_break_are_sent() {
    let mut pair = Pair::new(SIZE);
    pair.connect(SIZE / 2);
    pair.write(3);
    assert!(pair.connect(usize::MAX) > SIZE);
    assert!(pair.is_exact());
}

#[test]
fn what_a_crash_has_damaged_in_the_journal_is_sent_again() {
    let mut pair = Pair::new(SIZE);
    pair.connect(SIZE / 2);
    let pass = fs::File::options().write(true).open(pair.home.path().join("journal/0-0")).unwrap();
    pass.write_all_at(&[0; 100], 1_000).unwrap();
    pass.set_len(SIZE as u64 / 3).unwrap();
    assert!(pair.connect(usize::MAX) < SIZE * 4 / 5);
    assert!(pair.is_exact());
}

#[test]
fn a_full_salvage_takes_no_more_blocks() {
    let mut pair = Pair::new(SIZE / 4);
    pair.connect(SIZE / 2);
    pair.connect(usize::MAX);
    assert_eq!(pair.salvage.size(), SIZE as u64 / 4);
    assert!(pair.is_exact());
}

#[test]
fn a_batch_that_names_an_unknown_block_is_refused() {
    let pair = Pair::new(SIZE);
    let digests = Digests::for_size(0);
    let first_block = &fs::read(pair.original.join("table")).unwrap()[..digests.block() as usize];
    let salvaged = Salvaged::new(&digests.of(first_block));
    let passed = Sender::new(&pair.original, digests)
        .pass(Pass::Last, &mut |batch| pair.salvage.restore(&salvaged.shorten(batch)?).map(drop));
    assert_eq!(passed.unwrap_err().kind(), std::io::ErrorKind::InvalidData);
}
