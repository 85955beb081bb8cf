//! Layers that arrive one by one: other operations do not wait for them, and incomplete ones leave
//! no files.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::json;
use sha2::{Digest, Sha256};
use shoal_images::{Cancel, ImageError, ImageStore, Intake, NewImage, Reference, testimage};
use shoal_test_support::timing;
use tempfile::TempDir;

fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

fn store() -> (TempDir, ImageStore) {
    let dir = TempDir::new().unwrap();
    let store = ImageStore::open(&dir.path().join("images")).unwrap();
    (dir, store)
}

fn layer(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(content.len() as u64);
        tar.append_data(&mut header, name, *content).unwrap();
    }
    tar.into_inner().unwrap()
}

fn image(name: &str, layers: &[&str]) -> NewImage {
    let config = json!({ "architecture": "amd64", "os": "linux",
        "rootfs": { "type": "layers", "diff_ids": layers } });
    NewImage {
        config_json: config.to_string().into_bytes(),
        names: vec![Reference::parse(name).unwrap()],
        manifest: None,
        pulled: true,
    }
}

fn count(dir: &TempDir, directory: &str) -> usize {
    fs::read_dir(dir.path().join("images").join(directory)).unwrap().count()
}

/// Returns its bytes, but waits for a message before the last ones.
struct Slow<'a> {
    bytes: &'a [u8],
    resume: Receiver<()>,
}

impl Read for Slow<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.bytes.len() <= 512 {
            let _ = self.resume.recv();
        }
        let most = buf.len().min(512);
        self.bytes.read(&mut buf[..most])
    }
}

#[test]
fn a_slow_layer_does_not_block_other_operations() {
    let (_dir, store) = store();
    let base = layer(&[("base", b"1")]);
    let archive = testimage::docker_archive("base:1", json!({}), &[base]).unwrap();
    store.load(archive.as_slice()).unwrap();
    let coming = layer(&[("a", &[7; 5000]), ("b", b"2")]);
    let id = digest(&coming);
    let (resume, waits) = channel();
    let intake = Intake::new(&store, Cancel::default());
    thread::scope(|scope| {
        let slow = Slow { bytes: &coming, resume: waits };
        let adding = scope.spawn(|| intake.add_layer(&id, slow, "layer"));
        thread::sleep(Duration::from_millis(50));
        let base = store.resolve("base:1").unwrap();
        store.prepare(&base, "c").unwrap();
        store.prepare(&base, "c").unwrap();
        store.unmount("c").unwrap();
        store.release("c").unwrap();
        store.tag("base:1", "other:1").unwrap();
        store.remove("other:1", false).unwrap();
        store.remove("base:1", false).unwrap();
        assert!(!adding.is_finished());
        drop(resume);
        assert_eq!(adding.join().unwrap().unwrap(), 5001);
    });
    intake.finish(vec![image("x", &[&id])]).unwrap();
    drop(intake);
    assert!(store.is_pulled(&Reference::parse("x").unwrap()));
    assert_eq!(store.resolve("x").unwrap().size, 5001);
}

#[test]
fn layers_of_an_image_that_never_came_are_removed_unless_another_needs_them() {
    let (dir, store) = store();
    let (one, two) = (layer(&[("one", b"1")]), layer(&[("two", b"2")]));
    let (first, second) =
        (Intake::new(&store, Cancel::default()), Intake::new(&store, Cancel::default()));
    first.add_layer(&digest(&one), one.as_slice(), "one").unwrap();
    first.add_layer(&digest(&two), two.as_slice(), "two").unwrap();
    assert_eq!(second.has_layer(&digest(&two)).unwrap(), Some(1));
    assert_eq!(second.has_layer("sha256:../../etc").unwrap(), None);
    drop(first);
    assert_eq!(count(&dir, "layers"), 2, "the empty one and two");
    let missing = second.finish(vec![image("x", &[&digest(&one)])]).unwrap_err().to_string();
    assert!(missing.contains("is missing"), "{missing}");
    second.finish(vec![image("x", &[&digest(&two)])]).unwrap();
    drop(second);
    assert_eq!((count(&dir, "layers"), count(&dir, "tmp")), (2, 0));
}

#[test]
fn a_power_cut_takes_images_that_were_not_synced_and_a_killed_daemon_none() {
    let add = |store: &ImageStore, name: &str, early: bool| {
        let tar = layer(&[(name, b"1")]);
        let intake = Intake::new(store, Cancel::default());
        intake.add_layer(&digest(&tar), tar.as_slice(), name).unwrap();
        let images = vec![image(name, &[&digest(&tar)])];
        if early { intake.finish_early(images) } else { intake.finish(images) }.unwrap();
    };
    let names = |store: &ImageStore| -> Vec<String> {
        store.list().unwrap().into_iter().flat_map(|image| image.repo_tags).collect()
    };
    let (dir, first) = store();
    let (root, index) = (dir.path().join("images"), dir.path().join("images/index.json"));
    add(&first, "synced", false);
    add(&first, "early", true);
    drop(first);
    let of_this_boot = fs::read_to_string(&index).unwrap();
    let second = ImageStore::open(&root).unwrap();
    assert_eq!(names(&second).len(), 2, "the kernel has all that the daemon has written");
    assert!(!fs::read_to_string(&index).unwrap().contains("unsynced"), "it is synced now");
    drop(second);
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    assert!(of_this_boot.contains(boot.trim()));
    fs::write(&index, of_this_boot.replace(boot.trim(), "an-earlier-boot")).unwrap();
    let third = ImageStore::open(&root).unwrap();
    assert_eq!(names(&third), ["synced:latest"]);
    assert_eq!(count(&dir, "layers"), 2, "the empty one and the synced one");
}

#[test]
fn a_layer_with_another_digest_or_for_a_client_that_has_gone_leaves_nothing() {
    let (dir, store) = store();
    let tar = layer(&[("a", &[1; 100_000])]);
    let cancel = Cancel::default();
    let intake = Intake::new(&store, cancel.clone());
    let text = intake.add_layer(&digest(b""), tar.as_slice(), "layer").unwrap_err().to_string();
    assert!(text.contains("expected sha256:"), "{text}");
    cancel.cancel();
    let gone = intake.add_layer(&digest(&tar), tar.as_slice(), "layer").unwrap_err();
    assert!(matches!(gone, ImageError::Cancelled), "{gone}");
    drop(intake);
    assert_eq!((count(&dir, "layers"), count(&dir, "tmp")), (1, 0));
}

/// A tar with one sparse file that claims `size` bytes and has one block of them.
fn sparse(size: u64) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::GNUSparse);
    header.set_path("hole").unwrap();
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(512);
    let gnu = header.as_gnu_mut().unwrap();
    gnu.sparse[0].set_offset(size - 512);
    gnu.sparse[0].set_length(512);
    gnu.set_real_size(size);
    header.set_cksum();
    let mut tar = tar::Builder::new(Vec::new());
    tar.append(&header, [9; 512].as_slice()).unwrap();
    tar.into_inner().unwrap()
}

fn allocated_bytes(path: &Path) -> u64 {
    let metadata = fs::symlink_metadata(path).unwrap();
    if !metadata.is_dir() {
        return metadata.blocks() * 512;
    }
    fs::read_dir(path).unwrap().map(|entry| allocated_bytes(&entry.unwrap().path())).sum()
}

#[test]
fn holes_take_no_space_and_their_size_is_bounded() {
    let (dir, store) = store();
    let intake = Intake::new(&store, Cancel::default());
    let tar = sparse(1 << 30);
    assert_eq!(intake.add_layer(&digest(&tar), tar.as_slice(), "layer").unwrap(), 1 << 30);
    assert!(allocated_bytes(dir.path()) < 512 << 20, "holes were written out");
    intake.finish(vec![image("x", &[&digest(&tar)])]).unwrap();
    let mut back = Vec::new();
    store.export_layer(&digest(&tar)).unwrap().read_to_end(&mut back).unwrap();
    assert!(back == tar);
    let start = Instant::now();
    let huge = sparse(1 << 50);
    let text = intake.add_layer(&digest(&huge), huge.as_slice(), "layer").unwrap_err().to_string();
    assert!(text.contains("more than 68719476736 bytes"), "{text}");
    timing::at_most(start.elapsed(), Duration::from_secs(5), "rejecting a huge hole");
}

/// A tmpfs of the given size, unmounted on drop.
struct Small(TempDir);

impl Small {
    fn new(size: &str) -> Small {
        let directory = TempDir::new().unwrap();
        let options = std::ffi::CString::new(format!("size={size}")).unwrap();
        let flags = rustix::mount::MountFlags::empty();
        let options = Some(options.as_c_str());
        rustix::mount::mount("tmpfs", directory.path(), "tmpfs", flags, options).unwrap();
        Small(directory)
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(self.0.path(), rustix::mount::UnmountFlags::DETACH);
    }
}

#[test]
fn a_full_disk_does_not_prevent_a_prune() {
    let disk = Small::new("24m");
    let root = disk.0.path().join("images");
    let store = ImageStore::open(&root).unwrap();
    for name in ["kept:1", "pruned:1"] {
        let layers = [layer(&[("name", name.as_bytes())])];
        let archive = testimage::docker_archive(name, json!({}), &layers).unwrap();
        store.load(archive.as_slice()).unwrap();
    }
    store.sync().unwrap();
    fs::write(disk.0.path().join("filler"), vec![1; 24 << 20]).unwrap_err();
    store.prune(|image| image.repo_tags == ["pruned:1"]).unwrap();
    drop(store);
    let left = ImageStore::open(&root).unwrap().list().unwrap();
    assert_eq!(Vec::from_iter(left.into_iter().flat_map(|image| image.repo_tags)), ["kept:1"]);
}

#[test]
fn a_full_disk_is_reported_and_keeps_no_partial_layers() {
    let disk = Small::new("24m");
    let store = ImageStore::open(&disk.0.path().join("images")).unwrap();
    let used = |directory: &str| {
        fs::read_dir(disk.0.path().join("images").join(directory)).unwrap().count()
    };
    let large = layer(&[("a", &[1; 40 << 20])]);
    let intake = Intake::new(&store, Cancel::default());
    let text =
        intake.add_layer(&digest(&large), large.as_slice(), "layer").unwrap_err().to_string();
    assert!(text.contains("not enough space") && text.contains("remove images"), "{text}");
    let archive = testimage::docker_archive("l:1", json!({}), &[large]).unwrap();
    let text = store.load(archive.as_slice()).unwrap_err().to_string();
    assert!(text.contains("not enough space"), "{text}");
    assert_eq!((used("layers"), used("tmp")), (1, 0));
    let small = layer(&[("a", &[1; 1 << 20])]);
    intake.add_layer(&digest(&small), small.as_slice(), "layer").unwrap();
}

/// One entry: kind, name, content, header format.
type Odd = (u8, String, Vec<u8>, bool);

fn odd_tar(entries: &[Odd], trailing: usize) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    let mut files: Vec<String> = Vec::new();
    for (number, (kind, name, content, gnu)) in entries.iter().enumerate() {
        let mut header = if *gnu { tar::Header::new_gnu() } else { tar::Header::new_ustar() };
        header.set_mode(0o640);
        header.set_uid(number as u64);
        header.set_gid(7);
        header.set_mtime(1_700_000_000 + number as u64);
        header.set_size(0);
        let path = format!("d{}/{name}-{number}", number % 3);
        match (kind, files.last()) {
            (0, _) => {
                header.set_entry_type(tar::EntryType::Directory);
                tar.append_data(&mut header, &path, io::empty()).unwrap();
            }
            (1, _) => {
                header.set_entry_type(tar::EntryType::Symlink);
                tar.append_link(&mut header, &path, "../somewhere").unwrap();
            }
            (2, Some(target)) => {
                header.set_entry_type(tar::EntryType::Link);
                tar.append_link(&mut header, &path, target).unwrap();
            }
            (3, _) => {
                let path = format!("d{}/.wh.{name}-{number}", number % 3);
                tar.append_data(&mut header, &path, io::empty()).unwrap();
            }
            _ => {
                if number % 2 == 0 {
                    let time = format!("{number}.123456789");
                    tar.append_pax_extensions([("mtime", time.as_bytes())]).unwrap();
                }
                header.set_size(content.len() as u64);
                tar.append_data(&mut header, &path, content.as_slice()).unwrap();
                files.push(path);
            }
        }
    }
    let mut bytes = tar.into_inner().unwrap();
    bytes.resize(bytes.len() + trailing, 0);
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Whatever a layer's tar is made of, the same bytes come out again.
    #[test]
    fn a_layer_is_given_away_byte_for_byte_as_it_came(
        entries in vec((0u8..9, "[a-z]{1,80}", vec(0u8..3, 0..9000), any::<bool>()), 0..12),
        trailing in 0usize..3000,
        zipped in any::<bool>(),
    ) {
        let tar = odd_tar(&entries, trailing);
        let id = digest(&tar);
        let (dir, store) = store();
        let intake = Intake::new(&store, Cancel::default());
        let sent = if zipped { zstd::encode_all(tar.as_slice(), 1).unwrap() } else { tar.clone() };
        intake.add_layer(&id, sent.as_slice(), "layer").unwrap();
        let mut exported = store.export_layer(&id).unwrap();
        prop_assert_eq!(exported.size(), tar.len() as u64);
        let mut back = Vec::new();
        exported.read_to_end(&mut back).unwrap();
        prop_assert!(back == tar);
        drop(dir);
    }
}

#[test]
fn files_longer_than_the_buffers_between_them_and_the_network_are_stored_whole() {
    let (dir, store) = store();
    let intake = Intake::new(&store, Cancel::default());
    let long: Vec<u8> = (0..200_000_u32).flat_map(u32::to_le_bytes).collect();
    let tar = layer(&[("first", b"1"), ("long", long.as_slice()), ("last", b"2")]);
    let id = digest(&tar);
    intake.add_layer(&id, tar.as_slice(), "layer").unwrap();
    let diff = dir.path().join("images/layers").join(id.trim_start_matches("sha256:")).join("diff");
    assert!(fs::read(diff.join("long")).unwrap() == long);
    assert_eq!(fs::read(diff.join("last")).unwrap(), b"2");
}

#[test]
fn a_layer_that_cannot_be_made_again_says_so() {
    let (dir, store) = store();
    let intake = Intake::new(&store, Cancel::default());
    let twice = layer(&[("a", b"first"), ("a", b"second")]);
    intake.add_layer(&digest(&twice), twice.as_slice(), "layer").unwrap();
    let text = store.export_layer(&digest(&twice)).err().unwrap().to_string();
    assert!(text.contains("one of its files twice") && text.contains("pull or load"), "{text}");
    let directory =
        dir.path().join("images/layers").join(digest(&twice).trim_start_matches("sha256:"));
    assert_eq!(fs::read(directory.join("diff/a")).unwrap(), b"second");
    let missing = store.export_layer(&digest(b"none")).err().unwrap();
    assert!(matches!(missing, ImageError::NotFound { .. }), "{missing}");
    // The store was modified from outside.
    let fine = layer(&[("a", b"first")]);
    let id = digest(&fine);
    intake.add_layer(&id, fine.as_slice(), "layer").unwrap();
    let directory = dir.path().join("images/layers").join(id.trim_start_matches("sha256:"));
    fs::write(directory.join("diff/a"), "longer than it was").unwrap();
    let read = store.export_layer(&id).unwrap().read_to_end(&mut Vec::new());
    assert!(read.unwrap_err().to_string().contains("has changed"));
}
