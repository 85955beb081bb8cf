use super::*;
use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::PathBuf,
};
use tempfile::TempDir;

/// A project directory with `a.conf` and `sub/b.conf`, which was deployed to a volume.
struct Deployed {
    project: TempDir,
    volume: TempDir,
}

impl Deployed {
    fn new() -> Deployed {
        let it = Deployed { project: TempDir::new().unwrap(), volume: TempDir::new().unwrap() };
        fs::create_dir(it.local("sub")).unwrap();
        fs::write(it.local("a.conf"), "a1").unwrap();
        fs::write(it.local("sub/b.conf"), "b1").unwrap();
        assert!(it.deploy().is_empty());
        it
    }

    fn local(&self, path: &str) -> PathBuf {
        self.project.path().join(path)
    }

    fn remote(&self, path: &str) -> PathBuf {
        self.volume.path().join(ROOT).join(path)
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.remote(path)).unwrap()
    }

    fn lacking(&self) -> Vec<String> {
        let tree = scan(self.project.path(), &mut Budget::default()).unwrap();
        SeededVolume::open(self.volume.path()).unwrap().preview(&tree).unwrap().lacking
    }

    fn settle(&self, settlement: &Settlement) {
        SeededVolume::open(self.volume.path()).unwrap().settle(settlement).unwrap();
    }

    fn allow_deletions(&self, seed: &str) {
        let delete = self.lacking().into_iter().collect();
        self.settle(&Settlement { seed: seed.into(), delete, ..Settlement::default() });
    }

    fn deploy(&self) -> Vec<String> {
        let mut volume = SeededVolume::open(self.volume.path()).unwrap();
        volume.apply("web", "seed", self.project.path()).unwrap()
    }
}

#[test]
fn edits_modes_and_deletions_arrive_beside_what_a_task_wrote() {
    let it = Deployed::new();
    fs::write(it.remote("sub/row"), "task").unwrap();
    fs::write(it.local("a.conf"), "a2").unwrap();
    fs::set_permissions(it.local("a.conf"), fs::Permissions::from_mode(0o750)).unwrap();
    fs::remove_dir_all(it.local("sub")).unwrap();
    it.allow_deletions("seed");
    assert!(it.deploy().is_empty());
    assert_eq!([it.read("a.conf"), it.read("sub/row")], ["a2", "task"]);
    assert_eq!(it.remote("a.conf").metadata().unwrap().permissions().mode() & 0o777, 0o750);
    assert!(!it.remote("sub/b.conf").exists());
}

#[test]
fn a_conflict_keeps_the_task_s_version_until_it_is_resolved() {
    let it = Deployed::new();
    fs::write(it.remote("a.conf"), "task").unwrap();
    fs::write(it.local("a.conf"), "a2").unwrap();
    for _ in 0..2 {
        assert_eq!(it.deploy(), ["content/a.conf"]);
        assert_eq!(it.read("a.conf"), "task");
    }
    fs::remove_file(it.remote("a.conf")).unwrap();
    assert!(it.deploy().is_empty());
    assert_eq!(it.read("a.conf"), "a2");
}

#[test]
fn a_checkout_without_the_data_deletes_nothing() {
    let it = Deployed { project: TempDir::new().unwrap(), ..Deployed::new() };
    fs::write(it.local(".gitkeep"), "").unwrap();
    assert!(it.deploy().is_empty());
    assert_eq!(it.read("sub/b.conf"), "b1");
}

#[test]
fn a_link_that_a_task_has_planted_is_not_followed() {
    let it = Deployed::new();
    let host = TempDir::new().unwrap();
    fs::remove_dir_all(it.remote("sub")).unwrap();
    symlink(host.path(), it.remote("sub")).unwrap();
    fs::write(it.local("sub/new"), "x").unwrap();
    assert_eq!(it.deploy(), ["content/sub/new"]);
    SeededVolume::open(it.volume.path()).unwrap().create_missing("content/sub/more").unwrap();
    assert_eq!(host.path().read_dir().unwrap().count(), 0);
}

#[test]
fn a_file_and_a_directory_can_replace_each_other() {
    let it = Deployed::new();
    fs::rename(it.local("sub"), it.local("was-sub")).unwrap();
    fs::rename(it.local("a.conf"), it.local("sub")).unwrap();
    fs::rename(it.local("was-sub"), it.local("a.conf")).unwrap();
    it.allow_deletions("seed");
    assert!(it.deploy().is_empty());
    assert_eq!([it.read("sub"), it.read("a.conf/b.conf")], ["a1", "b1"]);
}

#[test]
fn a_restored_archive_with_another_layout_is_not_taken_for_an_empty_volume() {
    let volume = TempDir::new().unwrap();
    fs::write(volume.path().join("PG_VERSION"), "17").unwrap();
    assert!(matches!(SeededVolume::open(volume.path()), Err(SeedError::Layout)));
}

#[test]
fn no_file_is_deleted_or_emptied_without_consent_for_that_seed() {
    let project = Deployed::new();
    fs::create_dir(project.local("sub/empty")).unwrap();
    project.deploy();
    fs::remove_dir_all(project.local("sub")).unwrap();
    fs::write(project.local("a.conf"), "").unwrap();
    project.allow_deletions("another seed");
    assert!(project.deploy().is_empty());
    assert_eq!([project.read("a.conf"), project.read("sub/b.conf")], ["a1", "b1"]);
    assert!(project.remote("sub/empty").is_dir());
    assert_eq!(project.lacking(), ["content/a.conf", "content/sub/b.conf"]);
}

#[test]
fn a_kept_file_is_not_asked_about_again_after_a_full_checkout_has_deployed() {
    let project = Deployed::new();
    fs::remove_file(project.local("a.conf")).unwrap();
    let keep = project.lacking().into_iter().collect();
    project.settle(&Settlement { keep, ..Settlement::default() });
    project.deploy();
    fs::write(project.local("a.conf"), "a2").unwrap();
    assert!(project.deploy().is_empty());
    fs::remove_file(project.local("a.conf")).unwrap();
    assert!(project.lacking().is_empty());
    project.deploy();
    assert_eq!(project.read("a.conf"), "a2");
}

#[test]
fn a_record_without_decisions_opens() {
    let project = Deployed::new();
    let base = scan(project.project.path(), &mut Budget::default()).unwrap();
    let record = serde_json::json!({ "base": base, "applied": { "web": "seed" } });
    fs::write(project.volume.path().join(RECORD), record.to_string()).unwrap();
    fs::remove_file(project.local("a.conf")).unwrap();
    assert_eq!(project.lacking(), ["content/a.conf"]);
}
