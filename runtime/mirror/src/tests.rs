pub(crate) mod rounds;
mod salvage;

use crate::{Digests, Pass, Receiver, Sender, disk_usage, inventory, step::Step};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use rustix::fs::{CWD, FallocateFlags, FileType, Mode, fallocate, mknodat};
use std::{
    fs::{self, File, Permissions},
    io::{self, BufRead, BufReader, Write},
    os::unix::fs::{FileExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread::sleep,
    time::Duration,
};
use tempfile::TempDir;

struct Pair {
    home: TempDir,
    original: PathBuf,
    copy: PathBuf,
    sender: Sender,
    receiver: Receiver,
}

impl Pair {
    fn new() -> Pair {
        let home = tempfile::tempdir().unwrap();
        let [original, copy] = ["original", "copy"].map(|name| home.path().join(name));
        [&original, &copy].into_iter().for_each(|path| fs::create_dir(path).unwrap());
        let (sender, receiver) = ends(&original, &copy);
        Pair { home, original, copy, sender, receiver }
    }

    /// Returns the bytes sent. `between` is called after each batch.
    fn pass(
        &mut self,
        pass: Pass,
        mut between: impl FnMut() -> io::Result<()>,
    ) -> io::Result<usize> {
        let mut sent = 0;
        self.sender.pass(pass, &mut |batch| {
            sent += batch.len();
            self.receiver.apply(&batch).and_then(|_| between())
        })?;
        Ok(sent)
    }

    /// Makes the last pass, and has GNU tar compare the two sides. Returns the bytes sent.
    fn finish(&mut self) -> usize {
        let sent = self.pass(Pass::Last, || Ok(())).unwrap();
        assert!(archive(&self.original) == archive(&self.copy), "the copy differs");
        sent
    }
}

fn archive(directory: &Path) -> Vec<u8> {
    let options = "-c --sort=name --xattrs --pax-option=delete=atime,delete=ctime .";
    let tar = Command::new("tar").args(options.split(' ')).current_dir(directory).output();
    Some(tar.unwrap()).filter(|tar| tar.status.success()).unwrap().stdout
}

fn ends(original: &Path, copy: &Path) -> (Sender, Receiver) {
    let digests = Digests::for_size(0);
    let held = inventory(copy, &digests, &|| Ok(())).unwrap();
    (
        Sender::resume(original, digests.clone(), &held).unwrap(),
        Receiver::new(copy, digests).unwrap(),
    )
}

/// Changes something among a few names. Many attempts fail, as the name is of another kind.
fn change(top: &Path, random: &mut StdRng) -> io::Result<()> {
    let [path, other] = [(); 2].map(|()| {
        let depth = random.random_range(1..3);
        (0..depth).fold(top.to_owned(), |path, _| path.join(random.random_range(0..4).to_string()))
    });
    let (offset, length) = (random.random_range(0..300_000), random.random_range(1..300_000));
    let open = || File::options().read(true).write(true).create(true).truncate(false).open(&path);
    match random.random_range(0..14) {
        0 | 1 => fs::create_dir(&path),
        2 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        3 => fs::rename(&path, other),
        4 => fs::hard_link(&path, other),
        5 => symlink("no/where", &path),
        6 => Ok(mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0)?),
        7 => fs::set_permissions(&path, Permissions::from_mode(0o700 | offset as u32 & 0o7777)),
        8 => xattr::remove(&path, "user.a").or_else(|_| xattr::set(&path, "user.a", b"\n\0")),
        9 => open()?.set_len(offset),
        10 => {
            let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            Ok(fallocate(open()?, punch, offset, length)?)
        }
        _ => open()?.write_all_at(&vec![random.random(); length as usize], offset),
    }
}

#[test]
fn whatever_changes_or_breaks_during_earlier_passes_the_last_one_makes_the_copy_exact() {
    let mut all = Vec::from_iter((0..30).map(|seed| (Pair::new(), StdRng::seed_from_u64(seed))));
    for (pair, random) in &mut all {
        (0..60).for_each(|_| drop(change(&pair.original, random)));
    }
    // Only files that have rested are passed over by their stamps.
    sleep(Duration::from_secs(2));
    for (mut pair, mut random) in all {
        let top = pair.original.clone();
        for _ in 0..3 {
            let passed = pair.pass(Pass::Live, || {
                (0..6).for_each(|_| drop(change(&top, &mut random)));
                if random.random_ratio(1, 8) { Err(io::Error::other("cut")) } else { Ok(()) }
            });
            if let Err(error) = passed {
                assert_eq!(error.to_string(), "cut");
                drop(change(&pair.copy, &mut random));
                (pair.sender, pair.receiver) = ends(&pair.original, &pair.copy);
            }
        }
        pair.finish();
    }
}

#[test]
fn only_changed_blocks_are_sent_again_also_after_a_break_and_holes_stay() {
    let mut pair = Pair::new();
    let file = File::create(pair.original.join("table")).unwrap();
    file.write_all_at(&vec![1; 1 << 20], 20 << 20).unwrap();
    assert!(pair.finish() < 1_100_000 && disk_usage(&pair.copy).unwrap() < 1_100_000);
    file.write_all_at(b"row", (20 << 20) + 9_000).unwrap();
    assert!(pair.finish() < 9_000);
    (pair.sender, pair.receiver) = ends(&pair.original, &pair.copy);
    assert!(pair.finish() < 200);
}

#[test]
fn a_write_to_a_mapped_page_that_was_dirty_already_is_not_missed() {
    const WRITER: &str = "import mmap,sys\nf=open(sys.argv[1],'r+b'); m=mmap.mmap(f.fileno(),0)\n\
                          m[0]=1; print(flush=True); input(); m[0]=2";
    let mut pair = Pair::new();
    let file = pair.original.join("mapped");
    fs::write(&file, [0; 4096]).unwrap();
    let mut python = Command::new("python3");
    python.args(["-c", WRITER]).arg(file).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut writer = python.spawn().unwrap();
    BufReader::new(writer.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
    sleep(Duration::from_secs(2));
    pair.pass(Pass::Live, || Ok(())).unwrap();
    writeln!(writer.stdin.take().unwrap()).unwrap();
    assert!(writer.wait().unwrap().success());
    pair.finish();
}

#[test]
fn a_file_that_changes_in_the_last_pass_is_named() {
    let mut pair = Pair::new();
    let file = pair.original.join("log");
    fs::write(&file, vec![1; 1 << 20]).unwrap();
    let error = pair.pass(Pass::Last, || fs::write(&file, "new")).unwrap_err().to_string();
    assert!(error.starts_with("\"/log\": it changed while it was read"), "{error}");
}

#[test]
fn steps_that_lead_out_or_have_a_wrong_digest_are_refused() {
    let pair = Pair::new();
    fs::write(pair.home.path().join("secret"), "kept").unwrap();
    symlink("..", pair.copy.join("up")).unwrap();
    symlink("../secret", pair.copy.join("link")).unwrap();
    let wrong = Step::Write { offset: 0, length: 2, digest: [0; 16] };
    for steps in [
        vec![Step::Enter(b"..")],
        vec![Step::Remove(b"up/secret")],
        vec![Step::Open { name: b"link", is_new: false }],
        vec![Step::Link { name: b"x", first: b"../secret" }],
        vec![Step::Link { name: b"x", first: b"up/secret" }],
        vec![Step::Open { name: b"x", is_new: true }, wrong, Step::Reached(0)],
    ] {
        let batch = Vec::from_iter(steps.iter().flat_map(|step| postcard::to_vec(step).unwrap()));
        assert!(ends(&pair.original, &pair.copy).1.apply(&batch).is_err(), "{batch:?}");
    }
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..2_000 {
        let noise = Vec::from_iter((0..40).map(|_| random.random_range(0..10)));
        drop(Receiver::new(&pair.copy, Digests::for_size(0)).unwrap().apply(&noise));
        drop(Sender::resume(&pair.original, Digests::for_size(0), &noise));
    }
    assert_eq!(fs::read_to_string(pair.home.path().join("secret")).unwrap(), "kept");
}
