//! The life of local volumes, on a real disk and with real mounts.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use shoal_volumes::{NewVolume, PluginDirectories, Volumes, VolumesConfig};
use tempfile::TempDir;

fn open(home: &TempDir) -> Volumes {
    let plugins = PluginDirectories::only(vec![home.path().join("plugins")]);
    Volumes::open(VolumesConfig { root: home.path().join("volumes"), plugins }).unwrap()
}

fn named(name: &str, options: &[(&str, &str)]) -> NewVolume {
    let options = options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    NewVolume { name: name.to_owned(), options, ..NewVolume::default() }
}

fn directory(path: &Path) -> OwnedFd {
    fs::File::open(path).unwrap().into()
}

#[test]
fn a_volume_is_kept_while_a_container_uses_it_and_found_again() {
    let home = tempfile::tempdir().unwrap();
    let volumes = open(&home);
    let mut new = named("db", &[]);
    new.labels = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
    let made = volumes.create(new).unwrap();
    assert_eq!(made.mountpoint, home.path().join("volumes/db/_data"));
    assert_eq!(volumes.create(named("db", &[])).unwrap().labels["a"], "b", "it is there already");
    assert_eq!(volumes.claim(named("db", &[]), "c1").unwrap().1, "local");
    let (scratch, _) = volumes.claim(NewVolume::default(), "c1").unwrap();
    assert_eq!(scratch.len(), 64);
    assert_eq!(
        volumes.remove("db", true).unwrap_err().to_string(),
        "remove db: volume is in use - [c1]"
    );
    fs::write(made.mountpoint.join("row"), "1").unwrap();
    drop(volumes);

    let volumes = open(&home);
    volumes.add_user("db", "c1");
    volumes.add_user(&scratch, "c1");
    let held: Vec<String> = volumes.held().into_iter().map(|volume| volume.name).collect();
    assert_eq!(held, ["db"], "anonymous volumes are left out");
    assert_eq!(volumes.prune(|_| true).unwrap().removed, Vec::<String>::new());
    for name in ["db", &scratch] {
        volumes.release(name, "c1", true);
    }
    let listing = volumes.list();
    assert_eq!(listing.volumes.len(), 1, "the one without a name went with its container");
    assert_eq!((listing.volumes[0].containers, &*listing.volumes[0].name), (0, "db"));
    let other = NewVolume { driver: "sshfs".to_owned(), ..named("db", &[]) };
    assert!(volumes.create(other).unwrap_err().to_string().contains("must be unique"));
    let pruned = volumes.prune(|_| true).unwrap();
    assert_eq!((pruned.removed, pruned.bytes), (vec!["db".to_owned()], 1));
    assert_eq!(volumes.remove("db", false).unwrap_err().to_string(), "get db: no such volume");
    volumes.remove("db", true).unwrap();
    assert_eq!(fs::read_dir(home.path().join("volumes")).unwrap().count(), 0);
}

#[test]
fn each_step_of_a_volume_s_life_is_an_event() {
    let home = tempfile::tempdir().unwrap();
    let volumes = open(&home);
    let mut events = volumes.events();
    volumes.create(named("data", &[])).unwrap();
    volumes.create(named("data", &[])).unwrap();
    volumes.mount("data", "c1", None).unwrap();
    volumes.unmount("data", "c1").unwrap();
    volumes.unmount("data", "c1").unwrap();
    volumes.remove("data", false).unwrap();
    let mut seen = Vec::new();
    while let Ok(event) = events.try_recv() {
        assert_eq!((event.name.as_str(), event.driver.as_str()), ("data", "local"));
        seen.push((event.action, event.container.clone()));
    }
    let container = Some("c1".to_owned());
    let steps =
        [("create", None), ("mount", container.clone()), ("unmount", container), ("destroy", None)];
    assert_eq!(seen, steps);
}

#[test]
fn an_empty_volume_gets_the_image_s_content_once() {
    let home = tempfile::tempdir().unwrap();
    let image = home.path().join("image");
    fs::create_dir_all(image.join("sub")).unwrap();
    fs::write(image.join("sub/seed"), "from the image").unwrap();
    chown(&image, Some(999), Some(999)).unwrap();
    fs::set_permissions(&image, fs::Permissions::from_mode(0o700)).unwrap();
    let content = directory(&image);
    let volumes = open(&home);
    volumes.create(named("db", &[])).unwrap();
    let path = volumes.mount("db", "c1", Some(&content)).unwrap();
    assert_eq!(fs::read_to_string(path.join("sub/seed")).unwrap(), "from the image");
    let root = fs::metadata(&path).unwrap();
    assert_eq!((root.uid(), root.mode() & 0o777), (999, 0o700));
    fs::remove_dir_all(path.join("sub")).unwrap();
    fs::write(path.join("own"), "").unwrap();
    volumes.mount("db", "c2", Some(&content)).unwrap();
    assert!(!path.join("sub").exists(), "it has content of its own now");
}

#[test]
fn a_failed_copy_leaves_nothing_and_files_that_are_restored_after_it_stay() {
    let home = tempfile::tempdir().unwrap();
    let image = home.path().join("image");
    fs::create_dir(&image).unwrap();
    (0..8).for_each(|n| fs::write(image.join(n.to_string()), vec![1; 256 << 10]).unwrap());
    let (content, volumes) = (directory(&image), open(&home));
    let data = volumes.create(named("db", &[])).unwrap().mountpoint;
    mount("tmpfs", &data, "tmpfs", MountFlags::empty(), Some(c"size=1m")).unwrap();
    let names =
        || fs::read_dir(&data).unwrap().flatten().map(|e| e.file_name()).collect::<Vec<_>>();
    let (failed, left) = (volumes.mount("db", "c1", Some(&content)), names());
    let restored = fs::write(data.join("restored"), "");
    let (again, kept) = (volumes.mount("db", "c1", Some(&content)), names());
    unmount(&data, UnmountFlags::DETACH).unwrap();
    let error = shoal_common::chain(&failed.unwrap_err());
    assert!(error.contains("No space left"), "{error}");
    assert!(left.is_empty(), "{left:?}");
    restored.unwrap();
    again.unwrap();
    assert_eq!(kept, ["restored"]);
}

#[test]
fn the_mark_of_an_earlier_version_s_copy_deletes_nothing() {
    let home = tempfile::tempdir().unwrap();
    let image = home.path().join("image");
    fs::create_dir(&image).unwrap();
    fs::write(image.join("seed"), "").unwrap();
    let volumes = open(&home);
    let data = volumes.create(named("db", &[])).unwrap().mountpoint;
    let mark = data.with_file_name(".copying");
    fs::write(&mark, "").unwrap();
    fs::write(data.join("own"), "").unwrap();
    volumes.mount("db", "c1", Some(&directory(&image))).unwrap();
    assert!(data.join("own").exists() && !data.join("seed").exists() && !mark.exists());
}

#[test]
fn other_accounts_cannot_enter_a_volume_also_where_an_earlier_version_let_them() {
    let home = tempfile::tempdir().unwrap();
    let data = open(&home).create(named("db", &[])).unwrap().mountpoint;
    let nobody_enters = || {
        let mut look = Command::new("test");
        look.arg("-e").arg(&data).uid(65_534).gid(65_534).status().unwrap().success()
    };
    let set_mode = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o711));
    set_mode(home.path()).unwrap();
    assert!(!nobody_enters());
    set_mode(&home.path().join("volumes")).unwrap();
    assert!(nobody_enters(), "as an earlier version has left it");
    open(&home);
    assert!(!nobody_enters());
}

#[test]
fn a_device_is_mounted_for_the_first_and_unmounted_after_the_last() {
    let home = tempfile::tempdir().unwrap();
    let source = home.path().join("source");
    fs::create_dir(&source).unwrap();
    fs::write(source.join("kept"), "").unwrap();
    let volumes = open(&home);
    let options = [("type", "none"), ("o", "bind"), ("device", source.to_str().unwrap())];
    let made = volumes.create(named("share", &options)).unwrap();
    assert_eq!(made.options["o"], "bind");
    let shown = || made.mountpoint.join("kept").exists();
    assert!(!shown());
    volumes.mount("share", "c1", None).unwrap();
    volumes.mount("share", "c2", None).unwrap();
    volumes.unmount("share", "c1").unwrap();
    assert!(shown());
    // Another daemon finds a container that uses it, and then one that has ended meanwhile.
    let next = open(&home);
    next.adopt("share", "c2", &made.mountpoint);
    next.unmount_unused();
    assert!(shown());
    next.unmount("share", "c2").unwrap();
    assert!(!shown());
    next.mount("share", "c3", None).unwrap();
    open(&home).unmount_unused();
    assert!(!shown(), "no container uses it");
    next.mount("share", "c4", None).unwrap();
    next.remove("share", false).unwrap();
    assert!(source.join("kept").exists(), "what was mounted is not the volume's to delete");
}

#[test]
fn what_cannot_be_mounted_says_why_without_passwords() {
    let home = tempfile::tempdir().unwrap();
    let volumes = open(&home);
    let o = "size=1m,colour=red,password=hidden";
    let options = [("type", "tmpfs"), ("device", "tmpfs"), ("o", o)];
    let made = volumes.create(named("odd", &options)).unwrap();
    assert!(!format!("{made:?}").contains("hidden"));
    let error = volumes.mount("odd", "c1", None).unwrap_err().to_string();
    assert!(error.contains("failed to mount local volume") && error.contains("colour"), "{error}");
    assert!(!error.contains("hidden"), "{error}");
    volumes.remove("odd", false).unwrap();
}

#[test]
fn a_volume_of_any_depth_is_removed() {
    use rustix::fs::{Mode, OFlags, mkdirat, openat};
    // A disk may take milliseconds for each directory.
    let home = tempfile::tempdir_in("/dev/shm").unwrap();
    let volumes = open(&home);
    let mut here = directory(&volumes.create(named("deep", &[])).unwrap().mountpoint);
    for _ in 0..20_000 {
        mkdirat(&here, "d", Mode::RWXU).unwrap();
        here = openat(&here, "d", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).unwrap();
    }
    drop(here);
    volumes.remove("deep", false).unwrap();
    assert_eq!(fs::read_dir(home.path().join("volumes")).unwrap().count(), 0);
}
