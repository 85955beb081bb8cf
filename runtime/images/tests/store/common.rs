//! A store for a test.

use std::fs;
use std::path::Path;
use std::process::Command;

use shoal_images::ImageStore;
use tempfile::TempDir;

/// A directory whose overlay mounts are unmounted with it, also when a test fails.
pub(crate) struct Home(TempDir);

impl Home {
    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let Ok(snapshots) = fs::read_dir(self.path().join("images/snapshots")) else { return };
        for entry in snapshots.flatten() {
            let flags = rustix::mount::UnmountFlags::DETACH;
            let _ = rustix::mount::unmount(entry.path().join("merged"), flags);
        }
    }
}

/// Compresses by the host's bzip2, with which the store also decompresses.
pub(crate) fn bzip2(bytes: &[u8]) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), bytes).unwrap();
    let packed = Command::new("bzip2").arg("-c").arg(file.path()).output();
    let packed = packed.expect("bzip2 is missing: apt-get install bzip2");
    assert!(packed.status.success());
    packed.stdout
}

pub(crate) fn store() -> (Home, ImageStore) {
    let dir = TempDir::new().unwrap();
    let store = ImageStore::open(&dir.path().join("images")).unwrap();
    (Home(dir), store)
}
