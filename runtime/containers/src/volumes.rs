//! A container's volumes. They are claimed when the container is created, mounted while it runs,
//! and released when it is removed.
//!
//! The list of volumes is written to the run-time directory before they are mounted. If a container
//! ends while no daemon is running, the next daemon reads the list and unmounts them. This matters
//! because volume plugins count mounts and unmounts.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use serde::{Deserialize, Serialize};
use shoal_images::Image;
use shoal_volumes::{LOCAL, NewVolume, Volumes, pin, unpin};

use crate::disk::{Dirs, read_json, remove_file, write_json};
use crate::error::{IoContext, RuntimeError};
use crate::info::MountPoint;
use crate::mount::{Mount, VolumeMount};
use crate::spec::ContainerSpec;

/// A volume that is mounted for a container. `volumes.json` has a list of them.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Mounted {
    name: String,
    /// Empty until the volume is mounted.
    path: PathBuf,
}

fn list(dirs: &Dirs) -> PathBuf {
    dirs.bundle.join("volumes.json")
}

/// Directory in which subpaths of volumes and images are mounted.
pub(crate) fn pins(dirs: &Dirs) -> PathBuf {
    dirs.bundle.join("volumes")
}

pub(crate) fn volumes(mounts: &[Mount]) -> impl Iterator<Item = &VolumeMount> {
    mounts.iter().filter_map(|mount| match mount {
        Mount::Volume(volume) => Some(volume),
        _ => None,
    })
}

/// Adds an anonymous volume for each `VOLUME` of the image at whose path nothing is mounted.
pub fn add_image_volumes(spec: &mut ContainerSpec, image: &Image) {
    let config = image.config.config().as_ref();
    for path in config.and_then(|c| c.volumes().as_deref()).unwrap_or_default() {
        let target: PathBuf = Path::new(path).components().collect();
        let below_root = target.is_absolute() && target.parent().is_some();
        let files = spec.files.iter().map(|file| &*file.target);
        if below_root && !files.chain(spec.mounts.iter().map(Mount::target)).any(|t| t == target) {
            let volume = VolumeMount { target, ..VolumeMount::default() };
            spec.mounts.push(Mount::Volume(volume));
        }
    }
}

/// Creates the container's volumes that do not exist, including those that its image declares.
/// Stores their names and drivers in the specification, and removes driver options and labels from
/// it.
pub(crate) fn claim(
    all: &Volumes,
    spec: &mut ContainerSpec,
    image: &Image,
) -> Result<(), RuntimeError> {
    add_image_volumes(spec, image);
    for n in 0..spec.mounts.len() {
        let Mount::Volume(volume) = &mut spec.mounts[n] else { continue };
        let new = NewVolume {
            name: volume.name.clone(),
            driver: volume.driver.clone(),
            options: std::mem::take(&mut volume.options).0,
            labels: std::mem::take(&mut volume.labels),
        };
        match all.claim(new, &spec.id) {
            Ok((name, driver)) => (volume.name, volume.driver) = (name, driver),
            Err(e) => {
                let made = &spec.mounts[..n];
                release(all, &spec.id, made, true);
                return Err(e.into());
            }
        }
    }
    Ok(())
}

/// Removes the container's references to its volumes. With `anonymous`, its own anonymous volumes
/// are deleted.
pub(crate) fn release(all: &Volumes, id: &str, mounts: &[Mount], anonymous: bool) {
    for volume in volumes(mounts) {
        all.release(&volume.name, id, anonymous && !volume.named);
    }
}

/// Mounts a container's volumes. `rootfs` is the container's mounted root. Returns the path of each
/// volume on the host, by index in the mounts. After an error, the caller must call [`detach`].
pub(crate) fn attach(
    all: &Volumes,
    dirs: &Dirs,
    spec: &ContainerSpec,
    rootfs: &Path,
) -> Result<BTreeMap<usize, PathBuf>, RuntimeError> {
    let unmounted = |v: &VolumeMount| Mounted { name: v.name.clone(), path: PathBuf::new() };
    let mut mounted: Vec<Mounted> = volumes(&spec.mounts).map(unmounted).collect();
    if mounted.is_empty() {
        return Ok(BTreeMap::new());
    }
    detach(all, dirs, &spec.id)?;
    write_json(&list(dirs), &mounted)?;
    let mut paths = BTreeMap::new();
    for (n, mount) in spec.mounts.iter().enumerate() {
        let Mount::Volume(volume) = mount else { continue };
        let subpath = volume.subpath.as_deref().filter(|s| !s.is_empty());
        let copies = !volume.no_copy;
        let content = copies.then(|| content(rootfs, &volume.target)).transpose()?.flatten();
        let whole = content.as_ref().filter(|_| subpath.is_none());
        let mut path = all.mount(&volume.name, &spec.id, whole)?;
        mounted[paths.len()].path.clone_from(&path);
        if let Some(subpath) = subpath {
            let pins = pins(dirs);
            std::fs::create_dir_all(&pins).at("create", &pins)?;
            let part = pins.join(n.to_string());
            pin(&format!("volume {}", volume.name), &path, subpath, &part)?;
            if let Some(content) = &content {
                all.fill_part(&volume.name, &part, content)?;
            }
            path = part;
        }
        paths.insert(n, path);
    }
    write_json(&list(dirs), &mounted)?;
    Ok(paths)
}

/// Opens the image's directory at a volume's target; `None` if that is not a directory.
fn content(rootfs: &Path, target: &Path) -> Result<Option<OwnedFd>, RuntimeError> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(rootfs, flags, Mode::empty()).at("open", rootfs)?;
    Ok(openat2(&root, target, flags, Mode::empty(), ResolveFlags::IN_ROOT).ok())
}

/// Unmounts a container's volumes. Idempotent. Returns an error only if a subpath of a volume stays
/// mounted: deleting the run-time directory would then delete the volume's files.
pub(crate) fn detach(all: &Volumes, dirs: &Dirs, id: &str) -> Result<(), RuntimeError> {
    let pins = pins(dirs);
    if pins.exists() {
        unpin(&pins)?;
        std::fs::remove_dir_all(&pins).at("delete", &pins)?;
    }
    let mounted: Option<Vec<Mounted>> = read_json(&list(dirs))?;
    for volume in mounted.into_iter().flatten() {
        if let Err(error) = all.unmount(&volume.name, id) {
            tracing::warn!(container = id, %error, "cannot unmount a container's volume");
        }
    }
    remove_file(&list(dirs))
}

/// Registers the volumes of a container that an earlier daemon created. Returns whether any is
/// mounted.
pub(crate) fn adopt(all: &Volumes, dirs: &Dirs, spec: &ContainerSpec) -> bool {
    volumes(&spec.mounts).for_each(|volume| all.add_user(&volume.name, &spec.id));
    let mounted = read_json::<Vec<Mounted>>(&list(dirs)).unwrap_or_else(|error| {
        tracing::warn!(
            container = spec.id, %error,
            "cannot read which volumes a container has mounted: they may stay mounted"
        );
        None
    });
    let mounted = mounted.unwrap_or_default();
    mounted.iter().for_each(|volume| all.adopt(&volume.name, &spec.id, &volume.path));
    !mounted.is_empty()
}

/// The mounts as `inspect` shows them.
pub(crate) fn mount_points(all: &Volumes, mounts: &[Mount]) -> Vec<MountPoint> {
    let shown = mounts.iter().map(|mount| match mount {
        Mount::Bind { source, target, read_only, options } => MountPoint {
            kind: "bind",
            source: source.clone(),
            propagation: options.propagation.as_str(),
            ..MountPoint::at(target, *read_only)
        },
        Mount::Tmpfs { target, read_only, .. } => {
            MountPoint { kind: "tmpfs", ..MountPoint::at(target, *read_only) }
        }
        Mount::Volume(volume) => {
            let found = all.driver_and_path(&volume.name);
            let (driver, source) = found.unwrap_or_else(|| (volume.driver.clone(), PathBuf::new()));
            MountPoint {
                kind: "volume",
                name: volume.name.clone(),
                source,
                // Docker's flag for content that containers share under SELinux.
                mode: if driver == LOCAL { "z" } else { "" },
                driver,
                ..MountPoint::at(&volume.target, volume.read_only)
            }
        }
        Mount::Image(image) => MountPoint {
            kind: "image",
            name: image.image.clone(),
            ..MountPoint::at(&image.target, true)
        },
    });
    shown.collect()
}
