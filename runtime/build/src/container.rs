//! Adjusts the OCI configuration that Buildah has written for a `RUN`. All of it blocks.
//!
//! After a step, Buildah 1.28 deletes whatever the image had at a mount's target. So Buildah gets only
//! targets below `/dev`, where images have nothing, and the mounts are moved from there.

use crate::{
    context::directory_of,
    dockerfile::{MountKind, RunStep, Script},
    error::{BuildError, IoContext},
    files,
    places::{private_directory, remove},
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use shoal_images::{Cancel, ImageError, Rootfs};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    fs::{self, File, Permissions, TryLockError},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use zeroize::Zeroizing;

/// Interval at which a step tries to get a cache that another build has locked.
const LOCK_INTERVAL: Duration = Duration::from_millis(50);
/// Where a step finds a here-document that begins with `#!`. The directory is BuildKit's.
const PROGRAM: &str = "/dev/pipes/script";

/// Steps by the target of the mount that marks their containers.
pub(crate) type Steps = BTreeMap<String, Arc<RunStep>>;

/// The target that Buildah gets for a mount.
pub(crate) fn parked(name: impl Display) -> String {
    format!("/dev/.shoal-{name}")
}

/// A file name for a cache's id, which may be any text.
pub(crate) fn cache_name(id: &str) -> String {
    let readable = id.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    format!("{:.64}-{:.12}", readable.trim_matches('-'), hex::encode(Sha256::digest(id)))
}

pub(crate) struct Adjuster {
    pub(crate) steps: Steps,
    /// The build's directory on the disk.
    pub(crate) directory: PathBuf,
    /// The build's directory in memory.
    pub(crate) in_memory: PathBuf,
    /// A directory that all builds share.
    pub(crate) locks: PathBuf,
    pub(crate) cancel: Cancel,
}

/// What has to go when a step has ended, before Buildah stores its layer.
pub(crate) struct Leftovers {
    root: Rootfs,
    /// Paths that runc creates in the image to mount on them.
    mount_points: BTreeSet<PathBuf>,
    scratch: PathBuf,
    _locks: Vec<File>,
}

#[derive(Deserialize, Serialize)]
struct Config {
    root: Root,
    process: Process,
    mounts: Vec<OciMount>,
    linux: Linux,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Deserialize, Serialize)]
struct Root {
    path: PathBuf,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Deserialize, Serialize)]
struct Process {
    args: Vec<String>,
    #[serde(default)]
    env: Vec<String>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Deserialize, Serialize)]
struct Linux {
    namespaces: Vec<Value>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct OciMount {
    destination: String,
    #[serde(rename = "type")]
    kind: String,
    source: PathBuf,
    options: Vec<String>,
}

impl Adjuster {
    /// `view` is the root of Buildah's mount namespace. `None`: the step needs no change.
    pub(crate) fn adjust(
        &self,
        view: &Path,
        bundle: &Path,
    ) -> Result<Option<Leftovers>, BuildError> {
        let file = below(view, bundle).join("config.json");
        let text = fs::read(&file).at("read", &file)?;
        let mut config: Config = serde_json::from_slice(&text).at("read", &file)?;
        let marked = config.mounts.iter().find_map(|it| self.steps.get_key_value(&it.destination));
        let Some((marker, step)) = marked else { return Ok(None) };
        config.take_mount(marker);
        let root = Rootfs::open(&below(view, &config.root.path)).at("open", &config.root.path)?;
        for volume in step.volumes.iter().map(|path| Path::new("/").join(path)) {
            let real = root.directory(&volume).unwrap_or_else(|_| volume.clone());
            config.mounts.retain(|it| ![&*volume, &*real].contains(&Path::new(&it.destination)));
        }
        let scratch = self.directory.join("scratch");
        private_directory(&scratch)?;
        for (index, mount) in step.mounts.iter().enumerate() {
            let given = config.take_mount(&parked(index));
            let own = scratch.join(index.to_string());
            let new = self.mount(&mount.kind, given, view, &own, &mut config.process)?;
            if let Some((new, destination)) = new.zip(mount.target.clone()) {
                config.mounts.push(OciMount { destination, ..new });
            }
        }
        if let Some(script) = &step.script {
            config.set_script(script, &scratch).at("write to", &scratch)?;
        }
        if step.is_offline {
            config.linux.namespaces.retain(|namespace| namespace["type"] != "network");
            config.linux.namespaces.push(json!({ "type": "network" }));
        }
        config.mounts.sort_by_key(|mount| Path::new(&mount.destination).components().count());

        // The bundle is on the disk, and the variables may now have secrets.
        let adjusted = self.in_memory.join("config.json");
        let text = Zeroizing::new(serde_json::to_vec(&config).at("write", &adjusted)?);
        fs::write(&adjusted, &*text).at("write", &adjusted)?;
        remove(&file)?;
        symlink(adjusted, &file).at("create", &file)?;

        let targets = step.mounts.iter().flat_map(|mount| &mount.target);
        let paths = targets.flat_map(|target| Path::new(target).ancestors());
        let mount_points = paths.filter(|it| root.find(it).is_err()).map(Path::to_owned).collect();
        Ok(Some(Leftovers { root, mount_points, scratch, _locks: self.lock_caches(step)? }))
    }

    /// `given` is what Buildah has mounted for it: nothing for an optional secret that is missing.
    fn mount(
        &self,
        kind: &MountKind,
        given: Option<OciMount>,
        view: &Path,
        scratch: &Path,
        process: &mut Process,
    ) -> Result<Option<OciMount>, BuildError> {
        match kind {
            MountKind::Bind { from, path, is_writable } => {
                let root = directory_of(&self.directory, *from).or(given.map(|it| it.source));
                let root = root.ok_or(io::ErrorKind::NotFound).at("mount", Path::new(path))?;
                let source = root.join(files::source(&below(view, &root), Path::new(path))?);
                if *is_writable {
                    return writable(view, &source, scratch).map(Some).at("mount", Path::new(path));
                }
                Ok(Some(OciMount::bind(source, "ro")))
            }
            MountKind::Tmpfs { size } => {
                // The kernel takes `64m`, but not `64mb` or `64MiB`.
                let size = size.iter().map(|it| it.trim_end_matches(['b', 'B', 'i']));
                let options = size.map(|size| format!("size={size}")).chain(["nosuid".to_owned()]);
                Ok(Some(OciMount::of_kind("tmpfs", options.collect())))
            }
            MountKind::Secret { id, variable: Some(name), .. } => {
                let Some(mount) = given else { return Ok(None) };
                let value = fs::read_to_string(below(view, &mount.source)).map(Zeroizing::new);
                // runc would print a value that it rejects.
                let value = value.ok().filter(|value| !value.contains('\0')).ok_or_else(|| {
                    BuildError::Invalid(format!("secret {id} is not text: mount it as a file"))
                })?;
                process.env.retain(|entry| entry.split('=').next() != Some(name));
                process.env.push(format!("{name}={}", *value));
                Ok(Some(mount))
            }
            MountKind::Secret { .. } | MountKind::Cache { .. } => Ok(given),
        }
    }

    /// Buildah 1.28 releases only one lock of a step, and the next step then waits for ever.
    fn lock_caches(&self, step: &RunStep) -> Result<Vec<File>, BuildError> {
        let names = step.mounts.iter().filter_map(|mount| match &mount.kind {
            MountKind::Cache { id, is_locked: true, .. } => Some(cache_name(id)),
            _ => None,
        });
        // All builds lock in the same order, so none waits for one that waits for it.
        BTreeSet::from_iter(names).iter().map(|name| self.lock(name)).collect()
    }

    fn lock(&self, name: &str) -> Result<File, BuildError> {
        let path = self.locks.join(format!("{name}.lock"));
        let file = File::create(&path).at("create", &path)?;
        while !self.cancel.is_cancelled() {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_INTERVAL),
                Err(TryLockError::Error(error)) => return Err(error).at("lock", &path),
            }
        }
        Err(ImageError::Cancelled.into())
    }
}

impl Leftovers {
    pub(crate) fn remove(self) -> Result<(), BuildError> {
        for path in self.mount_points.iter().rev() {
            let Ok(found) = self.root.find(path) else { continue };
            let real = below(&self.root.path(), &found.path);
            if found.metadata.is_dir() {
                // It fails if the step has put files beside the mount, and these stay.
                let _ = fs::remove_dir(real);
            } else if found.metadata.len() == 0 {
                fs::remove_file(real).at("delete", path)?;
            }
        }
        remove(&self.scratch)
    }
}

impl Config {
    fn take_mount(&mut self, target: &str) -> Option<OciMount> {
        let index = self.mounts.iter().position(|mount| mount.destination == target)?;
        Some(self.mounts.remove(index))
    }

    /// Replaces the last argument of the stage's shell.
    fn set_script(&mut self, script: &Script, scratch: &Path) -> io::Result<()> {
        let command = match script {
            Script::Shell(text) => text,
            Script::Program(text) => {
                let file = scratch.join("script");
                fs::write(&file, text)?;
                fs::set_permissions(&file, Permissions::from_mode(0o755))?;
                let destination = PROGRAM.to_owned();
                self.mounts.push(OciMount { destination, ..OciMount::bind(file, "ro") });
                PROGRAM
            }
        };
        self.process.args.pop();
        self.process.args.push(command.to_owned());
        Ok(())
    }
}

impl OciMount {
    fn of_kind(kind: &str, options: Vec<String>) -> OciMount {
        OciMount { kind: kind.to_owned(), source: kind.into(), options, ..OciMount::default() }
    }

    fn bind(source: PathBuf, access: &str) -> OciMount {
        OciMount { source, ..OciMount::of_kind("bind", vec!["rbind".into(), access.into()]) }
    }
}

/// A mount whose changes go to `scratch`, so that no later step sees them.
fn writable(view: &Path, source: &Path, scratch: &Path) -> io::Result<OciMount> {
    let found = fs::metadata(below(view, source))?;
    if found.is_file() {
        fs::copy(below(view, source), scratch)?;
        files::set_attributes(scratch, &found, found.mode())?;
        return Ok(OciMount::bind(scratch.to_owned(), "rw"));
    }
    fs::create_dir_all(scratch.join("work"))?;
    fs::create_dir(scratch.join("upper"))?;
    files::set_attributes(&scratch.join("upper"), &found, found.mode())?;
    // The source's name may have commas and colons, which separate options.
    symlink(source, scratch.join("lower"))?;
    let option = |name| format!("{name}dir={}", scratch.join(name).display());
    Ok(OciMount::of_kind("overlay", ["lower", "upper", "work"].map(option).into()))
}

fn below(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}
