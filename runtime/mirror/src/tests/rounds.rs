//! Rounds, with the receiver killed at each step.
use super::{archive, change};
use crate::{Clones, Digests, Pass, Receiver, Replica, Sender, inventory};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{fs, os::unix::fs::FileExt, path::Path, process::Command};

/// Returns the batches of a round's passes, and the archive of its moment.
fn round(home: &Path, sender: &mut Sender, random: &mut StdRng) -> ([Vec<Vec<u8>>; 3], Vec<u8>) {
    let (original, mut passes) = (home.join("original"), <[Vec<Vec<u8>>; 3]>::default());
    let mut write = || {
        (0..20).for_each(|_| drop(change(&original, random)));
        let table = fs::File::options().write(true).open(original.join("base/table")).unwrap();
        table.set_len(random.random_range(1 << 20..2 << 20)).unwrap();
        table.write_all_at(&[random.random(); 100_000], random.random_range(0..2 << 20)).unwrap();
    };
    let [mut live, mut last, mut cloned] = passes.each_mut().map(|pass| {
        |batch| {
            pass.push(batch);
            Ok(())
        }
    });
    sender.pass(Pass::Live, &mut live).unwrap();
    write();
    let mut clones = Clones::prepare(sender, home).unwrap();
    sender.pass_with_clones(&mut clones, &mut last).unwrap();
    let moment = archive(&original);
    write();
    sender.pass_over_clones(clones, &mut cloned).unwrap();
    (passes, moment)
}

/// Returns whether content came from clones.
fn the_copy_is_always_one_round(home: &Path) -> bool {
    let [original, copy, own] = ["original", "copy", "own"].map(|name| home.join(name));
    [&original.join("base"), &copy, &own].iter().for_each(|path| fs::create_dir_all(path).unwrap());
    fs::write(original.join("base/table"), "").unwrap();
    let (replica, digests) =
        (Replica::new(own.clone(), vec![copy.clone()]), [Digests::for_size(0)]);
    let (mut random, mut moments, mut has_cloned, mut kept) =
        (StdRng::seed_from_u64(62), Vec::new(), false, None);
    for number in 0..16_u8 {
        let mut sender = kept.take().unwrap_or_else(|| {
            let held = inventory(&copy, &digests[0], &|| Ok(())).unwrap();
            Sender::resume(&original, digests[0].clone(), &held).unwrap()
        });
        let (passes, moment) = round(home, &mut sender, &mut random);
        has_cloned |= passes[2].concat().len() > 50_000;
        moments.push(moment);
        // Three passes are received, the round is committed, and three passes are applied.
        let (steps, mut intake) = (7 - usize::from(number % 8), replica.begin(&digests).unwrap());
        for pass in passes.iter().take(steps) {
            pass.iter()
                .try_for_each(|batch| intake.push(0, batch))
                .and_then(|()| intake.end_pass())
                .unwrap();
        }
        if let Some(applied) = steps.checked_sub(4) {
            intake.commit(&[number]).unwrap();
            (0..applied).for_each(|_| drop(replica.apply_next()));
            if let Some(pass) = passes.get(applied).map(|batches| batches.concat()) {
                let part = &pass[..random.random_range(0..=pass.len())];
                drop(Receiver::new(&copy, digests[0].clone()).unwrap().apply(part));
            }
            kept = Some(sender);
        }
        replica.settle().unwrap();
        let last = number.min(number / 8 * 8 + 3);
        assert_eq!(Replica::note(&own), Some(vec![last]));
        assert!(archive(&copy) == moments[usize::from(last)], "round {number}");
    }
    has_cloned
}

/// The disk is mounted in a namespace that ends with this process, and reached through `/proc`.
pub(crate) fn on_disk(kind: &str, test: fn(&Path) -> bool) -> Option<bool> {
    let home = tempfile::tempdir().unwrap();
    let script = format!(
        "truncate -s 320M image; /sbin/mkfs.{kind} -q image >&2; mkdir disk; mount -o loop image disk; cd disk; echo; exec cat"
    );
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "sh", "-ec", &script]).current_dir(&home);
    let mut shell = shell
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let is_mounted = std::io::Read::read_exact(shell.stdout.as_mut().unwrap(), &mut [0]).is_ok();
    let outcome = is_mounted.then(|| test(Path::new(&format!("/proc/{}/cwd/.", shell.id()))));
    shell.wait().unwrap();
    outcome
}

#[test]
fn on_ext4_a_round_counts_whole_or_not_at_all() {
    assert_eq!(on_disk("ext4", the_copy_is_always_one_round), Some(false));
}

#[test]
fn with_reflinks_large_files_are_read_after_the_moment_and_are_still_of_it() {
    assert_eq!(
        ["xfs", "btrfs"].map(|kind| on_disk(kind, the_copy_is_always_one_round)),
        [Some(true); 2]
    );
}
