//! The directories of builds, and the settings that keep Buildah in them. All of it blocks.

use crate::error::{BuildError, IoContext};
use rustix::{
    fs::{statvfs, syncfs},
    mount::{MountFlags, UnmountFlags, mount, unmount},
};
use serde_json::json;
use shoal_common::{Durability, remove_tree, replace_file};
use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, symlink},
    path::{Path, PathBuf},
};

/// Space that builds leave free, as images do: at most these bytes, and one n-th of a small disk.
const MAX_RESERVE: u64 = 256 << 20;
const RESERVE_PART: u64 = 50;
/// How the names of Buildah's directories for `RUN --mount=type=cache` begin.
const CACHE_MOUNTS: &str = "buildah-cache";
/// Written last to the tmpfs.
const POLICY: &str = "policy.json";

#[derive(Clone, Debug)]
pub(crate) struct Places {
    pub(crate) data: PathBuf,
    pub(crate) run: PathBuf,
    /// The cgroup above all builds, as a path in each hierarchy.
    pub(crate) cgroup: String,
}

impl Places {
    pub(crate) fn store(&self) -> PathBuf {
        self.data.join("store")
    }

    pub(crate) fn tmp(&self) -> PathBuf {
        self.data.join("tmp")
    }

    pub(crate) fn jobs(&self) -> PathBuf {
        self.data.join("jobs")
    }

    pub(crate) fn contexts(&self) -> PathBuf {
        self.data.join("contexts")
    }

    pub(crate) fn policy(&self) -> PathBuf {
        self.run.join(POLICY)
    }

    fn busy(&self) -> PathBuf {
        self.data.join("busy")
    }

    /// Other users of the host must not reach the set-uid programs of contexts and layers.
    pub(crate) fn create(&self) -> Result<(), BuildError> {
        private_directory(&self.data)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.policy().exists()
    }

    /// Makes the store ready for Buildah, unless it is.
    pub(crate) fn open(&self) -> Result<(), BuildError> {
        if self.is_open() {
            return Ok(());
        }
        self.recover()?;
        let (store, run) = (self.store(), &self.run);
        [&store, &self.tmp(), run].into_iter().try_for_each(|path| private_directory(path))?;
        replace_file(&self.busy(), b"", Durability::PowerCut).at("write", &self.busy())?;
        mount("tmpfs", run, "tmpfs", MountFlags::empty(), c"mode=700").at("mount", run)?;
        // Buildah copies secrets to the directory of a step's container, so that is in memory.
        let (containers, link) = (run.join("containers"), store.join("overlay-containers"));
        private_directory(&containers)?;
        remove(&link)?;
        symlink(containers, &link).at("create", &link)?;
        // Buildah insists on finding this program, though it sets up no network here.
        symlink("/bin/false", run.join("netavark")).at("write to", run)?;
        // A string of JSON is one of TOML.
        let (store, state, own) = (
            json!(store.to_string_lossy()),
            json!(run.join("state").to_string_lossy()),
            json!(run.to_string_lossy()),
        );
        let storage =
            format!("[storage]\ndriver = \"overlay\"\ngraphroot = {store}\nrunroot = {state}\n");
        let containers = format!(
            "[containers]\ndefault_capabilities = {CAPABILITIES}\n\
             [network]\nnetwork_backend = \"netavark\"\nnetwork_config_dir = {own}\n\
             [engine]\ncgroup_manager = \"cgroupfs\"\nhelper_binaries_dir = [{own}]\n"
        );
        // Only images of the node's own store get to Buildah.
        let policy = json!({ "default": [{ "type": "insecureAcceptAnything" }] }).to_string();
        for (name, text) in
            [("storage.conf", storage), ("containers.conf", containers), (POLICY, policy)]
        {
            fs::write(run.join(name), text).at("write to", run)?;
        }
        Ok(())
    }

    /// Deletes the cache if the host went down in a build: its layers may lack files.
    pub(crate) fn recover(&self) -> Result<(), BuildError> {
        if !self.is_open() && self.busy().exists() {
            tracing::warn!("deleting the build cache, as the host went down while it was written");
            self.delete_layers()?;
            remove(&self.tmp())?;
            self.close()?;
        }
        Ok(())
    }

    /// Writes the cache to the disk.
    pub(crate) fn sync(&self) -> Result<(), BuildError> {
        syncfs(File::open(&self.data).at("open", &self.data)?).at("sync", &self.data)
    }

    /// Unmounts the tmpfs. No build may run, and the cache must be on the disk.
    pub(crate) fn close(&self) -> Result<(), BuildError> {
        remove(&self.busy())?;
        // Fails if it is not mounted.
        let _ = unmount(&self.run, UnmountFlags::DETACH);
        Ok(())
    }

    /// Whether Buildah has left containers, as it does when it is killed.
    pub(crate) fn has_containers(&self) -> bool {
        entries(&self.run.join("containers")).any(|path| path.is_dir())
    }

    /// The directories of `RUN --mount=type=cache`.
    pub(crate) fn cache_mounts(&self) -> Vec<PathBuf> {
        let parents = entries(&self.tmp()).filter(|path| is_of_cache_mounts(path));
        parents.flat_map(|parent| entries(&parent)).filter(|path| path.is_dir()).collect()
    }

    /// Deletes the temporary files of builds that were killed.
    pub(crate) fn delete_temporary(&self) -> Result<(), BuildError> {
        entries(&self.tmp()).filter(|path| !is_of_cache_mounts(path)).try_for_each(|it| remove(&it))
    }

    /// Deletes Buildah's store, and with it the tmpfs that has records of it.
    pub(crate) fn delete_layers(&self) -> Result<(), BuildError> {
        // If this is interrupted, `recover` completes it.
        let _ = File::create(self.busy());
        let _ = unmount(&self.run, UnmountFlags::DETACH);
        remove(&self.store())?;
        self.close()
    }

    /// Bytes that are free on the disk, and those that builds must leave free.
    pub(crate) fn space(&self) -> (u64, u64) {
        statvfs(&self.data).map_or((u64::MAX, 0), |disk| {
            let reserve = (disk.f_blocks * disk.f_frsize / RESERVE_PART).min(MAX_RESERVE);
            (disk.f_bavail * disk.f_frsize, reserve)
        })
    }
}

/// Docker's default for containers, which Dockerfiles are written for.
const CAPABILITIES: &str = r#"["AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL",
    "MKNOD", "NET_BIND_SERVICE", "NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"]"#;

fn is_of_cache_mounts(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(CACHE_MOUNTS))
}

/// The paths in a directory; none if it cannot be read.
pub(crate) fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

pub(crate) fn private_directory(path: &Path) -> Result<(), BuildError> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).at("create", path)
}

/// Deletes a file or a directory with its content, if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), BuildError> {
    let removed = fs::symlink_metadata(path)
        .and_then(|found| if found.is_dir() { remove_tree(path) } else { fs::remove_file(path) });
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.at("delete", path),
    }
}
