//! An independent volume plugin: `rclone serve docker`, over a directory of this machine.

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};

use shoal_test_support::eventually;
use shoal_volumes::{NewVolume, PluginDirectories, Volumes, VolumesConfig};

/// The program that `SHOAL_RCLONE` names, else the one in `PATH`.
fn rclone() -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let named = env::var_os("SHOAL_RCLONE").map(PathBuf::from);
    named.or_else(|| env::split_paths(&path).map(|p| p.join("rclone")).find(|p| p.is_file()))
}

struct Ended(Child);

impl Drop for Ended {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn rclone_mounts_a_directory_as_a_volume() {
    let rclone = rclone().expect("rclone is installed: apt-get install rclone fuse3");
    let home = tempfile::tempdir().unwrap();
    let at = |path: &str| home.path().join(path);
    for directory in ["plugins", "mounts", "far", "cache"] {
        fs::create_dir(at(directory)).unwrap();
    }
    fs::write(at("far/note"), "from afar").unwrap();
    let _plugin = Ended(
        Command::new(rclone)
            .args(["serve", "docker", "--config", "/dev/null", "--vfs-cache-mode", "writes"])
            .args(["--vfs-write-back", "0s"])
            .arg("--cache-dir")
            .arg(at("cache"))
            .arg("--base-dir")
            .arg(at("mounts"))
            .arg("--socket-addr")
            .arg(at("plugins/rclone.sock"))
            .spawn()
            .unwrap(),
    );
    let plugins = PluginDirectories::only(vec![at("plugins")]);
    let volumes = Volumes::open(VolumesConfig { root: at("volumes"), plugins }).unwrap();
    let options = BTreeMap::from([("remote".to_owned(), at("far").display().to_string())]);
    let (name, driver) = ("notes".to_owned(), "rclone".to_owned());
    let new = NewVolume { name, driver, options, ..NewVolume::default() };
    // It may just be starting.
    volumes.claim(new, "c1").unwrap();
    assert!(volumes.drivers().contains("rclone"));
    let path = volumes.mount("notes", "c1", None).unwrap();
    assert_eq!(fs::read_to_string(path.join("note")).unwrap(), "from afar");
    fs::write(path.join("answer"), "from here").unwrap();
    eventually("the written file arrives", || at("far/answer").exists());
    volumes.mount("notes", "c2", None).unwrap();
    volumes.unmount("notes", "c1").unwrap();
    assert!(path.join("note").exists(), "another container still uses it");
    volumes.unmount("notes", "c2").unwrap();
    assert!(!path.join("note").exists());
    assert_eq!(volumes.list().volumes[0].name, "notes");
    volumes.release("notes", "c1", false);
    volumes.remove("notes", false).unwrap();
    assert!(at("far/note").exists(), "the files are not the volume's to delete");
}
