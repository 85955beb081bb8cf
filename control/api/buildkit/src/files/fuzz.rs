//! Random clients, honest and damaged, against the listing, the download and the archive.

use super::{
    archive::{Archive, ExtraFile, Packed, Resized},
    download::{MAX_AHEAD, MAX_GROWTH, MAX_HELD},
    listing::{DIRECTORY, Listing, SYMLINK},
};
use crate::{Error, messages::Stat};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read,
};
use tar::EntryType;

/// In the order of a walk.
const NAMES: [&[u8]; 6] = [b"a", b"a b", b"a.b", b"b=1", &[b'n'; 200], b"\xff"];
const HOSTILE: [&[u8]; 9] = [b"", b".", b"..", b"../x", b"/etc", b"a/..", b"a//b", b"a/a", b"a\0"];
/// The largest piece that a client sends here.
const PIECE: usize = 1 << 20;

struct Client {
    random: StdRng,
    stats: Vec<Stat>,
    /// How often it makes a mistake.
    faults: f64,
    /// The sizes of files that have changed since they were listed, by id.
    changed: BTreeMap<usize, usize>,
    /// What the last transfer has reported about them.
    resized: Vec<Resized>,
}

impl Client {
    fn new(seed: u64, faults: f64) -> Client {
        let mut client = Client {
            random: StdRng::seed_from_u64(seed),
            stats: Vec::new(),
            faults,
            changed: BTreeMap::new(),
            resized: Vec::new(),
        };
        client.fill(b"", 0);
        client
    }

    fn fill(&mut self, directory: &[u8], depth: u32) {
        for name in NAMES {
            let path = [directory, name].concat();
            let mut stat = Stat { path: path.clone(), mode: 0o644, ..Stat::default() };
            let earlier = self.stats.iter().find(|stat| stat.mode == 0o644 && stat.link.is_empty());
            match (self.random.random_range(0..8), earlier) {
                (0 | 1, _) if depth < 3 => stat.mode |= DIRECTORY,
                (2, _) => {
                    stat.mode |= SYMLINK;
                    stat.link = b"../..//etc/.".to_vec();
                }
                (3, Some(earlier)) => stat.link.clone_from(&earlier.path),
                (4 | 5, _) => {
                    stat.size = *[0, 1, 511, 512, 513, 5_000].choose(&mut self.random).unwrap()
                }
                _ => continue,
            }
            let is_directory = stat.mode & DIRECTORY != 0;
            self.stats.push(stat);
            if is_directory {
                self.fill(&[&path[..], b"/"].concat(), depth + 1);
            }
        }
    }

    fn errs(&mut self) -> bool {
        self.random.random_bool(self.faults)
    }

    fn damage_list(&mut self) {
        for id in 0..self.stats.len() {
            if !self.errs() {
                continue;
            }
            let hostile = HOSTILE.choose(&mut self.random).unwrap().to_vec();
            let other = self.stats.choose(&mut self.random).unwrap().path.clone();
            let stat = &mut self.stats[id];
            match self.random.random_range(0..7) {
                0 => stat.path = hostile,
                1 => stat.path = [&other[..], b"/", &hostile].concat(),
                2 => stat.path = other,
                3 => stat.link = hostile,
                4 => stat.link = other,
                5 => stat.mode ^= 1 << self.random.random_range(19..32),
                _ => {
                    stat.mode = SYMLINK;
                    stat.link = b"/etc".to_vec();
                }
            }
        }
    }

    /// Sends the files in random pieces and order. Each byte of a file is its id.
    fn transfer(&mut self, omitted: BTreeSet<usize>) -> Result<Vec<u8>, Error> {
        let mut listing = Listing::default();
        self.stats.iter().try_for_each(|stat| listing.add(stat.clone()))?;
        let extra = ExtraFile { name: "extra".to_owned(), content: b"list".to_vec() };
        let mut archive = Archive::new(listing, omitted.clone());
        let mut unsent = BTreeMap::new();
        let mut tar = Vec::new();
        loop {
            match archive.poll_bytes() {
                Packed::Bytes(bytes) => tar.extend_from_slice(&bytes),
                Packed::Complete => {
                    self.resized.clone_from(&archive.resized);
                    tar.extend(archive.end(extra));
                    return Ok(tar);
                }
                Packed::Waiting => {
                    while let Some(id) = archive.download.poll_request() {
                        assert!(!omitted.contains(&id));
                        let listed = self.stats[id].size as usize;
                        unsent.insert(id, *self.changed.get(&id).unwrap_or(&listed));
                    }
                    let id = *Vec::from_iter(unsent.keys()).choose(&mut self.random).unwrap();
                    let id = *id;
                    let left = unsent.remove(&id).unwrap();
                    let length = self.random.random_range(left.min(1)..=left.min(PIECE));
                    if left > 0 {
                        unsent.insert(id, left - length);
                    }
                    let named = if self.errs() { usize::MAX } else { id };
                    archive.download.handle_data(named, &vec![id as u8; length])?;
                    let bound = MAX_AHEAD + MAX_HELD + MAX_GROWTH + PIECE as u64;
                    assert!(archive.download.buffered() <= bound);
                }
            }
        }
    }

    /// Reads the archive with another library, and checks that unpacking it in order would be safe.
    fn check(&self, tar: &[u8], omitted: &BTreeSet<usize>) {
        let mut kinds = BTreeMap::new();
        for (id, entry) in tar::Archive::new(tar).entries().unwrap().enumerate() {
            let mut entry = entry.unwrap();
            let path = entry.path_bytes().into_owned();
            let kind = entry.header().entry_type();
            let mut content = Vec::new();
            entry.read_to_end(&mut content).unwrap();
            let mut parts = path.rsplitn(2, |byte| *byte == b'/');
            assert!(!matches!(parts.next().unwrap(), b"" | b"." | b".."));
            assert!(parts.all(|parent| kinds.get(parent) == Some(&EntryType::Directory)));
            let link = entry.link_name_bytes().unwrap_or_default().into_owned();
            assert!(kind != EntryType::Link || kinds.get(&link) == Some(&EntryType::Regular));
            assert_eq!(kinds.insert(path.clone(), kind), None);
            let Some(stat) = self.stats.get(id) else {
                assert_eq!(content, b"list");
                continue;
            };
            assert_eq!(path, stat.path);
            assert!(kind != EntryType::Symlink || link == stat.link);
            let has_content = kind == EntryType::Regular && !omitted.contains(&id);
            let mut size = if has_content { stat.size as usize } else { 0 };
            if let Some(resized) = self.resized.iter().find(|resized| resized.path == path) {
                size = resized.sizes.used as usize;
                content.truncate(size);
            }
            assert!(content == vec![id as u8; size]);
        }
        assert_eq!(kinds.len(), self.stats.len() + 1);
    }
}

#[test]
fn an_honest_clients_files_arrive_unchanged_in_any_order() {
    for seed in 0..200 {
        let mut client = Client::new(seed, 0.0);
        let omitted =
            BTreeSet::from_iter((0..client.stats.len()).filter(|_| client.random.random_bool(0.2)));
        let tar =
            client.transfer(omitted.clone()).unwrap_or_else(|error| panic!("{seed}: {error}"));
        client.check(&tar, &omitted);
    }
}

#[test]
fn a_damaged_transfer_fails_or_gives_a_safe_and_exact_archive() {
    const SEEDS: u64 = 2_000;
    let mut refused = 0;
    for seed in 0..SEEDS {
        let mut client = Client::new(seed, 0.04);
        client.damage_list();
        match client.transfer(BTreeSet::new()) {
            Ok(tar) => client.check(&tar, &BTreeSet::new()),
            Err(_) => refused += 1,
        }
    }
    assert!((SEEDS / 10..SEEDS * 9 / 10).contains(&refused), "{refused} were refused");
}

#[test]
fn large_files_do_not_pile_up_in_memory() {
    let mut client = Client::new(0, 0.0);
    let file = |(name, mebibytes): (u8, i64)| Stat {
        path: vec![name],
        size: mebibytes << 20,
        ..Stat::default()
    };
    client.stats = (b'a'..).zip([12, 5, 5, 12, 1]).map(file).collect();
    let tar = client.transfer(BTreeSet::new()).unwrap();
    client.check(&tar, &BTreeSet::new());
}

#[test]
fn files_that_change_their_size_arrive_as_they_were_read() {
    for seed in 0..200 {
        let mut client = Client::new(seed, 0.0);
        for (id, stat) in client.stats.iter().enumerate().filter(|(_, stat)| stat.size > 0) {
            let size = *[0, 1, 512, 6_000].choose(&mut client.random).unwrap();
            if size != stat.size as usize {
                client.changed.insert(id, size);
            }
        }
        let tar = client.transfer(BTreeSet::new()).unwrap();
        client.check(&tar, &BTreeSet::new());
        let used = client.resized.iter().map(|resized| resized.sizes.used as usize);
        assert!(used.eq(client.changed.values().copied()), "{seed}");
    }
}

#[test]
fn a_file_is_cut_only_if_it_is_large_or_has_grown_by_much() {
    const MIB: usize = 1 << 20;
    for (listed, sent, used) in [(1, 3, 3), (1, 30, 1), (9, 10, 9), (9, 6, 6), (9, 0, 0)] {
        let mut client = Client::new(0, 0.0);
        let file = |name: &str, size: usize| Stat {
            path: name.into(),
            size: size as i64,
            ..Stat::default()
        };
        client.stats = vec![file("before", 1), file("changing", listed * MIB), file("next", 1)];
        client.changed.insert(1, sent * MIB);
        let tar = client.transfer(BTreeSet::new()).unwrap();
        client.check(&tar, &BTreeSet::new());
        let sizes = client.resized[0].sizes;
        assert_eq!(sizes.used as usize, used * MIB);
        assert_eq!(sizes.is_cut(), used < sent);
        assert_eq!(sizes.is_emptied(), sent == 0);
    }
}
