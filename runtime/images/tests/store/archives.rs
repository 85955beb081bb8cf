//! Loading of archives, and the errors for damaged or malicious ones.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;

use crate::common::{Home, bzip2, store};
use serde_json::json;
use sha2::{Digest, Sha256};
use shoal_images::{ImageError, ImageStore, Recovery, Removed, testimage};
use tempfile::TempDir;

const BUSYBOX: &str = "/bin/busybox";

fn busybox() -> Vec<u8> {
    let extra: &[(&str, &[u8], u32)] = &[("etc/motd", b"ahoy\n", 0o640)];
    testimage::busybox_archive(Path::new(BUSYBOX), "bb:1", &["sh"], extra).unwrap()
}

/// A tar made of raw entries, without the tar crate's own checks on names.
fn layer(entries: &[(&str, tar::EntryType, &str, &[u8])]) -> Vec<u8> {
    let mut out = tar::Builder::new(Vec::new());
    for (name, kind, link, content) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1_000_000);
        header.set_size(content.len() as u64);
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        if matches!(kind, tar::EntryType::Char) {
            header.set_device_major(1).unwrap();
            header.set_device_minor(3).unwrap();
        }
        header.set_cksum();
        out.append(&header, *content).unwrap();
    }
    out.into_inner().unwrap()
}

fn load_layers(store: &ImageStore, layers: &[Vec<u8>]) -> Result<String, ImageError> {
    let archive = testimage::docker_archive("l:1", json!({}), layers).unwrap();
    store.load(archive.as_slice()).map(|l| l[0].id.clone())
}

/// All files in the store except its fixed directories: what an unfinished load would leave behind.
fn leftovers(dir: &Home) -> Vec<String> {
    let mut found = Vec::new();
    for sub in ["tmp", "layers", "configs", "snapshots"] {
        for e in fs::read_dir(dir.path().join("images").join(sub)).unwrap() {
            found.push(format!("{sub}/{}", e.unwrap().file_name().to_string_lossy()));
        }
    }
    found.retain(|f| f != "layers/empty");
    found
}

fn refusal(archive: &[u8]) -> String {
    let (dir, store) = store();
    let error = store.load(archive).unwrap_err().to_string();
    assert_eq!(leftovers(&dir), Vec::<String>::new(), "left behind by: {error}");
    assert!(store.list().unwrap().is_empty());
    error
}

#[test]
fn a_docker_archive_loads_and_its_files_are_mounted_with_owner_mode_and_time() {
    use std::os::unix::fs::MetadataExt;
    let (_dir, store) = store();
    let loaded = store.load(busybox().as_slice()).unwrap();
    assert_eq!(loaded[0].repo_tags, ["bb:1"]);
    let image = store.resolve("bb:1").unwrap();
    assert_eq!(image.id, loaded[0].id);
    assert!(image.size > 500_000);
    let root = store.prepare(&image, "c1").unwrap();
    assert_eq!(root, store.prepare(&image, "c1").unwrap(), "idempotent");
    let motd = fs::metadata(root.join("etc/motd")).unwrap();
    assert_eq!((motd.mode() & 0o7777, motd.uid()), (0o640, 0));
    assert_eq!(fs::metadata(root.join("tmp")).unwrap().mode() & 0o7777, 0o1777);
    assert_eq!(
        fs::metadata(root.join("bin")).unwrap().mtime(),
        1_767_225_600,
        "directory times last"
    );
    assert_eq!(fs::read_link(root.join("bin/sh")).unwrap(), Path::new("busybox"));
    fs::write(root.join("etc/new"), "x").unwrap();
    store.unmount("c1").unwrap();
    assert!(!root.join("etc").exists());
    assert!(store.prepare(&image, "c1").unwrap().join("etc/new").exists(), "writes are kept");
    store.release("c1").unwrap();
    store.release("c1").unwrap();
    assert!(!root.exists());
}

#[test]
fn only_a_containers_own_root_has_dockers_mark() {
    let (_dir, store) = store();
    store.load(busybox().as_slice()).unwrap();
    let image = store.resolve("bb:1").unwrap();
    let root = store.prepare(&image, "c1").unwrap();
    assert_eq!(fs::read(root.join(".dockerenv")).unwrap(), b"");
    let files = store.prepare_files(&image, "c1.0").unwrap();
    assert!(files.join("etc/motd").exists() && !files.join(".dockerenv").exists());
    store.release("c1").unwrap();
    store.release("c1.0").unwrap();
}

#[test]
fn what_a_temporary_container_writes_lasts_until_the_host_goes_down() {
    let (dir, store) = store();
    store.load(busybox().as_slice()).unwrap();
    let image = store.resolve("bb:1").unwrap();
    let root = store.prepare_temporary(&image, "c1").unwrap();
    fs::write(root.join("etc/new"), "x").unwrap();
    store.unmount("c1").unwrap();
    assert!(store.prepare_temporary(&image, "c1").unwrap().join("etc/new").exists());
    store.unmount("c1").unwrap();
    assert!(store.prepare(&image, "c1").unwrap().join("etc/new").exists(), "for a copy");
    store.unmount("c1").unwrap();
    let mark = dir.path().join("images/snapshots/c1/unsynced");
    fs::write(mark, "an-earlier-boot").unwrap();
    let root = store.prepare_temporary(&image, "c1").unwrap();
    assert!(root.join("etc/motd").exists() && !root.join("etc/new").exists());
    store.release("c1").unwrap();
}

#[test]
fn an_oci_layout_loads_as_tar_compressed_and_as_a_directory() {
    let layer = testimage::busybox_layer(Path::new(BUSYBOX), &[]).unwrap();
    let plain = testimage::oci_archive("reg.test/bb:2", json!({"Cmd": ["sh"]}), &[layer]).unwrap();
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&plain).unwrap();
    let zstd = zstd::encode_all(plain.as_slice(), 1).unwrap();
    let mut ids = Vec::new();
    for archive in [plain.clone(), gzip.finish().unwrap(), zstd, bzip2(&plain)] {
        let (_dir, store) = store();
        ids.push(store.load(archive.as_slice()).unwrap()[0].id.clone());
        let image = store.resolve("reg.test/bb:2").unwrap();
        assert_eq!(image.repo_digests.len(), 1);
        assert_eq!(store.resolve(&image.repo_digests[0]).unwrap().id, image.id);
    }
    let directory = TempDir::new().unwrap();
    tar::Archive::new(plain.as_slice()).unpack(directory.path()).unwrap();
    let (_dir, store) = store();
    ids.push(store.load_layout(directory.path()).unwrap()[0].id.clone());
    // Some tools write an index within the index, and name no platform.
    let inner = fs::read(directory.path().join("index.json")).unwrap();
    let digest = hex::encode(Sha256::digest(&inner));
    let kind = "application/vnd.oci.image.index.v1+json";
    let descriptor = json!({
        "mediaType": kind, "digest": format!("sha256:{digest}"), "size": inner.len(),
    });
    let outer = json!({ "schemaVersion": 2, "mediaType": kind, "manifests": [descriptor] });
    fs::write(directory.path().join("blobs/sha256").join(digest), inner).unwrap();
    fs::write(directory.path().join("index.json"), outer.to_string()).unwrap();
    ids.push(store.load_layout(directory.path()).unwrap()[0].id.clone());
    assert!(ids.windows(2).all(|w| w[0] == w[1]), "{ids:?}");
}

#[test]
fn whiteouts_opaque_directories_devices_and_hard_links_come_out_as_the_specification_says() {
    use std::os::unix::fs::{FileTypeExt, MetadataExt};
    use tar::EntryType::{Char, Directory, Link, Regular, Symlink};
    let (_dir, store) = store();
    let lower = layer(&[
        ("d/", Directory, "", b""),
        ("d/gone", Regular, "", b"1"),
        ("d/stays", Regular, "", b"2"),
        ("o/", Directory, "", b""),
        ("o/hidden", Regular, "", b"3"),
        ("abs", Symlink, "/d", b""),
    ]);
    let upper = layer(&[
        ("d/.wh.gone", Regular, "", b""),
        ("o/.wh..wh..opq", Regular, "", b""),
        ("o/new", Regular, "", b"4"),
        ("o/same", Link, "o/new", b""),
        ("null", Char, "", b""),
    ]);
    load_layers(&store, &[lower, upper]).unwrap();
    let root = store.prepare(&store.resolve("l:1").unwrap(), "c2").unwrap();
    assert!(!root.join("d/gone").exists() && root.join("d/stays").exists());
    assert!(!root.join("o/hidden").exists() && root.join("o/new").exists());
    let ino = |p: &str| fs::metadata(root.join(p)).unwrap().ino();
    assert_eq!(ino("o/new"), ino("o/same"));
    assert!(fs::metadata(root.join("null")).unwrap().file_type().is_char_device());
    store.release("c2").unwrap();
}

#[test]
fn a_layer_may_have_new_files_with_the_names_of_those_it_deletes() {
    use tar::EntryType::{Directory, Regular};
    let (_dir, store) = store();
    let lower = layer(&[
        ("file", Regular, "", b"old"),
        ("a/old", Regular, "", b""),
        ("b/old", Regular, "", b""),
        ("c/old", Regular, "", b""),
    ]);
    let upper = layer(&[
        (".wh.file", Regular, "", b""),
        ("file", Regular, "", b"new"),
        (".wh.a", Regular, "", b""),
        ("a/", Directory, "", b""),
        ("a/new", Regular, "", b"1"),
        (".wh.b", Regular, "", b""),
        ("b/new", Regular, "", b"2"),
        ("c/new", Regular, "", b"3"),
        (".wh.c", Regular, "", b""),
        ("last", Regular, "", b"4"),
        (".wh.last", Regular, "", b""),
    ]);
    load_layers(&store, &[lower, upper.clone()]).unwrap();
    let image = store.resolve("l:1").unwrap();
    let root = store.prepare(&image, "c").unwrap();
    assert_eq!(fs::read(root.join("file")).unwrap(), b"new");
    for directory in ["a", "b", "c"] {
        let names = fs::read_dir(root.join(directory)).unwrap();
        let names: Vec<_> = names.map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["new"], "{directory}");
    }
    assert!(root.join("last").exists());
    // Other nodes and registries can get it.
    let mut again = Vec::new();
    store.export_layer(&image.layers[1]).unwrap().read_to_end(&mut again).unwrap();
    assert!(again == upper);
    store.release("c").unwrap();
}

#[test]
fn extended_attributes_have_any_bytes_and_those_that_a_file_cannot_have_are_left_out() {
    let (_dir, store) = store();
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    header.set_size(0);
    let mut tar = tar::Builder::new(Vec::new());
    tar.append_pax_extensions([("SCHILY.xattr.trusted.note", &b"two\nlines"[..])]).unwrap();
    tar.append_data(&mut header, "file", std::io::empty()).unwrap();
    tar.append_pax_extensions([("SCHILY.xattr.user.note", &b"on a link"[..])]).unwrap();
    header.set_entry_type(tar::EntryType::Symlink);
    tar.append_link(&mut header, "link", "file").unwrap();
    load_layers(&store, &[tar.into_inner().unwrap()]).unwrap();
    let root = store.prepare(&store.resolve("l:1").unwrap(), "c").unwrap();
    let mut value = [0; 16];
    let length = rustix::fs::getxattr(root.join("file"), "trusted.note", &mut value).unwrap();
    assert_eq!(&value[..length], b"two\nlines");
    assert_eq!(fs::read_link(root.join("link")).unwrap(), Path::new("file"));
    store.release("c").unwrap();
}

#[test]
fn an_image_without_layers_and_one_with_a_layer_twice_can_be_mounted() {
    let (_dir, store) = store();
    load_layers(&store, &[]).unwrap();
    store.prepare(&store.resolve("l:1").unwrap(), "none").unwrap();
    let a = layer(&[("a", tar::EntryType::Regular, "", b"a")]);
    let b = layer(&[(".wh.a", tar::EntryType::Regular, "", b"")]);
    load_layers(&store, &[a.clone(), b, a]).unwrap();
    let root = store.prepare(&store.resolve("l:1").unwrap(), "twice").unwrap();
    assert!(root.join("a").exists());
    store.release("none").unwrap();
    store.release("twice").unwrap();
}

#[test]
fn a_symlink_in_a_layer_cannot_lead_a_later_entry_out_of_it() {
    use tar::EntryType::{Regular, Symlink};
    let outside = TempDir::new().unwrap();
    let target = outside.path().to_str().unwrap();
    for link in [target, "../../../../../../../../../../tmp"] {
        let (dir, store) = store();
        let name = format!("shoal-escape-{}", std::process::id());
        let evil =
            layer(&[("out", Symlink, link, b""), (&format!("out/{name}"), Regular, "", b"x")]);
        // Resolved inside the layer, as in a chroot: either made there or refused.
        let result = load_layers(&store, &[evil]);
        assert!(!outside.path().join(&name).exists() && !Path::new("/tmp").join(&name).exists());
        if result.is_err() {
            assert_eq!(leftovers(&dir), Vec::<String>::new());
        }
    }
}

#[test]
fn hostile_entries_are_refused_by_name() {
    use tar::EntryType::{Link, Regular};
    for (entries, words) in [
        (layer(&[("../evil", Regular, "", b"x")]), "leaves the image"),
        (layer(&[("a", Link, "../../etc/passwd", b"")]), "leaves the layer"),
        (layer(&[("a", Link, "nothing", b"")]), "not in this layer"),
        (layer(&[("d/.wh...", Regular, "", b"")]), "names no file"),
        (layer(&[("a", tar::EntryType::new(b'Z'), "", b"")]), "unknown kind"),
    ] {
        let archive = testimage::docker_archive("l:1", json!({}), &[entries]).unwrap();
        let error = refusal(&archive);
        assert!(error.contains("layer sha256:") && error.contains(words), "{error}");
        assert!(error.contains("do not use it"), "{error}");
    }
    let outer = refusal(&layer(&[("../manifest.json", Regular, "", b"[]")]));
    assert!(outer.contains("leaves the archive"), "{outer}");
    let outer = refusal(&layer(&[("manifest.json", tar::EntryType::Symlink, "/etc/shadow", b"")]));
    assert!(outer.contains("links to a path outside"), "{outer}");
}

#[test]
fn the_error_for_a_damaged_archive_names_part_reason_and_remedy() {
    let good = busybox();
    let text = refusal(b"this is no archive, however long it may be");
    assert!(text.contains("docker save"), "{text}");
    let text = refusal(&[]);
    assert!(text.contains("it holds no files") && text.contains("docker save"), "{text}");
    let text = refusal(&vec![b'x'; 4096]);
    assert!(text.contains("not a readable tar"), "{text}");
    let text = refusal(&good[..good.len() / 2]);
    assert!(text.contains("truncated") && text.contains("copy the image again"), "{text}");
    let text = refusal(&layer(&[("readme", tar::EntryType::Regular, "", b"hi")]));
    assert!(text.contains("neither manifest.json"), "{text}");
    let text = refusal(&layer(&[("manifest.json", tar::EntryType::Regular, "", b"{nope")]));
    assert!(text.contains("manifest.json: not valid"), "{text}");
    let text = refusal(&layer(&[("manifest.json", tar::EntryType::Regular, "", b"[]")]));
    assert!(text.contains("lists no image"), "{text}");

    // One flipped byte in the layer.
    let mut flipped = good.clone();
    let at = flipped.windows(5).position(|w| w == b"ahoy\n").unwrap();
    flipped[at] = b'A';
    let text = refusal(&flipped);
    assert!(text.contains("layer sha256:") && text.contains("expected sha256:"), "{text}");

    // One flipped byte in the configuration.
    let mut flipped = good;
    let at = flipped.windows(6).position(|w| w == b"\"Cmd\":").unwrap();
    flipped[at + 1] = b'X';
    let text = refusal(&flipped);
    assert!(text.contains("configuration blobs/sha256/"), "{text}");
}

/// An archive of one image without layers, whose configuration and manifest are as given.
fn bare(config: &str, manifest: &str) -> Vec<u8> {
    layer(&[
        ("c", tar::EntryType::Regular, "", config.as_bytes()),
        ("manifest.json", tar::EntryType::Regular, "", manifest.as_bytes()),
    ])
}

#[test]
fn an_image_for_another_operating_system_is_refused_by_name() {
    let config = r#"{"architecture":"amd64","os":"windows","rootfs":{"type":"layers"}}"#;
    let text = refusal(&bare(config, r#"[{"Config":"c","RepoTags":["x:1"],"Layers":[]}]"#));
    assert!(text.contains("for windows, this host is linux"), "{text}");
}

#[test]
fn what_docker_writes_and_takes_is_taken() {
    let other = if cfg!(target_arch = "x86_64") { "s390x" } else { "amd64" };
    for architecture in [other, std::env::consts::ARCH] {
        for manifest in [
            r#"[{"Config":"c","RepoTags":null,"Layers":null}]"#,
            r#"[{"Config":"c","RepoTags":["x:1"],"Layers":[]}]"#,
        ] {
            let config = format!(
                r#"{{"architecture":"{architecture}","os":"linux","config":null,"rootfs":{{"type":"layers"}}}}"#
            );
            let (_dir, store) = store();
            let loaded = store.load(bare(&config, manifest).as_slice()).unwrap();
            let image = store.resolve(&loaded[0].id).unwrap();
            assert_eq!((image.size, image.layers.len()), (0, 0));
            assert_eq!(image.repo_tags, loaded[0].repo_tags);
        }
    }
}

#[test]
fn names_move_and_the_last_one_takes_the_image_with_it() {
    let (dir, store) = store();
    let id = store.load(busybox().as_slice()).unwrap()[0].id.clone();
    store.tag("bb:1", "other:x").unwrap();
    assert_eq!(store.resolve("other:x").unwrap().repo_tags, ["bb:1", "other:x"]);
    assert_eq!(store.resolve(&id[7..19]).unwrap().id, id);
    let by_id = store.remove(&id, false).unwrap_err().to_string();
    assert!(by_id.contains("bb:1, other:x"), "{by_id}");
    assert_eq!(store.remove("bb:1", false).unwrap(), [Removed::Untagged("bb:1".into())]);
    assert_eq!(store.resolve("bb:1").unwrap_err().to_string(), "No such image: bb:1");
    let image = store.resolve("other:x").unwrap();
    store.prepare(&image, "user").unwrap();
    let used = store.remove("other:x", false).unwrap_err().to_string();
    assert!(used.contains("container user is using its referenced image"), "{used}");
    store.release("user").unwrap();
    assert_eq!(store.remove("other:x", false).unwrap().last(), Some(&Removed::Deleted(id)));
    assert_eq!(leftovers(&dir), Vec::<String>::new());
    assert_eq!(store.resolve("x").unwrap_err().to_string(), "No such image: x:latest");
}

#[test]
fn force_takes_an_image_with_all_its_names_but_not_from_under_what_runs() {
    let (dir, store) = store();
    let id = store.load(busybox().as_slice()).unwrap()[0].id.clone();
    store.tag("bb:1", "other:x").unwrap();
    let image = store.resolve(&id).unwrap();
    store.prepare(&image, "user").unwrap();
    for force in [false, true] {
        let text = store.remove(&id, force).unwrap_err().to_string();
        let reason = "(cannot be forced) - image is being used by running container user";
        assert!(text.contains(reason), "{text}");
    }
    assert_eq!(store.remove("bb:1", true).unwrap(), [Removed::Untagged("bb:1".into())]);
    assert_eq!(store.remove("other:x", true).unwrap(), [Removed::Untagged("other:x".into())]);
    assert_eq!(store.resolve(&id).unwrap().repo_tags, [""; 0]);
    store.unmount("user").unwrap();
    let text = store.remove(&id, false).unwrap_err().to_string();
    let reason = "(must be forced) - image is being used by stopped container user";
    assert!(text.contains(reason), "{text}");
    assert_eq!(store.remove(&id, true).unwrap(), [Removed::Deleted(id)]);
    store.release("user").unwrap();
    assert_eq!(leftovers(&dir), Vec::<String>::new());
}

/// Loads busybox, gives it to stopped containers, and removes it by force. Returns its id.
fn remove_from_under(store: &ImageStore, containers: &[&str]) -> String {
    let id = store.load(busybox().as_slice()).unwrap()[0].id.clone();
    for container in containers {
        store.hold(&id, container).unwrap();
    }
    assert_eq!(store.remove("bb:1", true).unwrap().last(), Some(&Removed::Deleted(id.clone())));
    id
}

#[test]
fn a_removed_image_keeps_its_files_until_its_last_container_is_released() {
    let (dir, store) = store();
    let root = dir.path().join("images");
    let id = remove_from_under(&store, &["first", "second"]);
    assert_eq!(store.prune(|_| true).unwrap().reclaimed, 0);
    store.release("first").unwrap();
    drop(store);
    for is_damaged in [false, true] {
        if is_damaged {
            fs::write(root.join("index.json"), "{").unwrap();
        }
        let store = ImageStore::open(&root).unwrap();
        assert!(store.resolve(&id).is_err() && store.list().unwrap().is_empty());
        let files = store.prepare(&store.resolve_held(&id).unwrap(), "second").unwrap();
        assert_eq!(fs::read(files.join("etc/motd")).unwrap(), b"ahoy\n");
        store.unmount("second").unwrap();
    }
    let store = ImageStore::open(&root).unwrap();
    store.release("second").unwrap();
    assert!(store.resolve_held(&id).is_err());
    assert_eq!(leftovers(&dir), Vec::<String>::new());
}

#[test]
fn a_removed_image_that_is_loaded_again_outlives_its_container() {
    let (_dir, store) = store();
    let id = remove_from_under(&store, &["user"]);
    store.load(busybox().as_slice()).unwrap();
    store.release("user").unwrap();
    assert!(store.has_layer(&store.resolve(&id).unwrap().layers[0]));
}

#[test]
fn a_removed_image_is_deleted_after_a_crash_during_the_release_of_its_container() {
    let (dir, store) = store();
    remove_from_under(&store, &["user"]);
    drop(store);
    fs::remove_dir_all(dir.path().join("images/snapshots/user")).unwrap();
    ImageStore::open(&dir.path().join("images")).unwrap();
    assert_eq!(leftovers(&dir), Vec::<String>::new());
}

#[test]
fn a_digest_s_algorithm_is_no_name() {
    let (_dir, store) = store();
    store.load(busybox().as_slice()).unwrap();
    let text = store.tag("bb:1", "sha256:abc").unwrap_err().to_string();
    assert!(text.contains("using digest algorithm as name"), "{text}");
}

#[test]
fn a_store_opened_again_has_its_images_and_none_of_an_unfinished_load() {
    use std::os::unix::fs::PermissionsExt;
    let (dir, store) = store();
    store.load(busybox().as_slice()).unwrap();
    let root = dir.path().join("images");
    let orphan = root.join("layers").join("a".repeat(64));
    fs::create_dir_all(orphan.join("diff")).unwrap();
    fs::write(root.join("tmp/half"), "x").unwrap();
    drop(store);
    let again = ImageStore::open(&root).unwrap();
    assert!(again.resolve("bb:1").is_ok());
    assert!(!orphan.exists() && !root.join("tmp/half").exists());
    assert_eq!(fs::metadata(&root).unwrap().permissions().mode() & 0o777, 0o710);
}

#[test]
fn a_lost_or_damaged_index_costs_no_image() {
    let (dir, store) = store();
    let id = store.load(busybox().as_slice()).unwrap()[0].id.clone();
    let unlike = load_layers(&store, &[layer(&[("a", tar::EntryType::Regular, "", b"a")])]);
    let (root, unlike) = (dir.path().join("images"), unlike.unwrap());
    drop(store);
    let [index, copy] = ["index.json", "index.copy.json"].map(|name| root.join(name));
    for damage in [Some("{"), Some(""), None] {
        match damage {
            Some(text) => fs::write(&index, text).unwrap(),
            None => fs::remove_file(&index).unwrap(),
        }
        let store = ImageStore::open(&root).unwrap();
        assert_eq!(store.recovery(), Some(Recovery::Complete), "{damage:?}");
        assert_eq!(
            (store.resolve("bb:1").unwrap().id, store.list().unwrap().len()),
            (id.clone(), 2)
        );
        drop(store);
        assert_eq!(ImageStore::open(&root).unwrap().recovery(), None);
    }
    // Without the copy the names are lost. An image whose own files are damaged is lost, too.
    fs::write(root.join(format!("configs/{}.json", &unlike["sha256:".len()..])), "{}").unwrap();
    fs::remove_file(&index).unwrap();
    fs::remove_file(&copy).unwrap();
    let store = ImageStore::open(&root).unwrap();
    assert_eq!(store.recovery(), Some(Recovery::WithoutNames));
    let left = store.list().unwrap();
    assert!(left.len() == 1 && left[0].id == id && left[0].repo_tags.is_empty(), "{left:?}");
    let mounted = store.prepare(&left[0], "user").unwrap();
    assert_eq!(fs::read(mounted.join("etc/motd")).unwrap(), b"ahoy\n");
    store.release("user").unwrap();
    fs::remove_file(root.join(format!("configs/{}.json", &id["sha256:".len()..]))).unwrap();
    assert!(store.list().unwrap().is_empty() && store.resolve(&id).is_err());
}
