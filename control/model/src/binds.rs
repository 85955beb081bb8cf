//! Host paths, project files and kept anonymous volumes, as they appear in a service's specification.
//!
//! A host path that keeps tasks on its node is claimed like a volume. Its name is the path itself,
//! which no local volume can have.
use crate::docker::{self, MountType};
use serde::{Deserialize, Serialize};
use shoal_labels::{BINDS_IN_PLACE, LabelMap};
use std::{collections::BTreeMap, fmt, path::Path};

/// The value of the seed label if the project has no files for the volume.
pub const NO_SEED: &str = "none";

/// Directories whose whole content belongs to the operating system.
const SYSTEM_TREES: &str = "/bin /boot /dev /etc/ca-certificates /etc/pki /etc/ssl/certs /lib /lib64 \
    /proc /run /sbin /sys /tmp/.X11-unix /usr/bin /usr/lib /usr/lib64 /usr/sbin /usr/share/zoneinfo \
    /var/lib/docker/containers /var/log/journal /var/run";
/// Paths of the operating system below which applications may have their own data.
const SYSTEM_PATHS: &str = "/ /etc /etc/group /etc/hostname /etc/hosts /etc/localtime /etc/machine-id \
    /etc/os-release /etc/passwd /etc/resolv.conf /etc/timezone /tmp /usr /usr/src /var /var/lib/docker \
    /var/lib/docker/volumes /var/lib/shoal /var/log";
/// Desktops mount removable disks here.
const REMOVABLE_DISKS: &str = "/run/media";

/// Whether a path is a directory or lies below it.
pub fn is_within(path: &str, directory: &str) -> bool {
    Path::new(path).starts_with(directory)
}

/// Whether one of two paths contains the other.
pub fn overlap(one: &str, other: &str) -> bool {
    is_within(one, other) || is_within(other, one)
}

/// Whether every host has its own version of this path, so that it holds no application's data.
pub fn is_system_path(path: &str) -> bool {
    let is_in_tree = SYSTEM_TREES.split_whitespace().any(|tree| is_within(path, tree));
    is_in_tree && !is_within(path, REMOVABLE_DISKS)
        || SYSTEM_PATHS.split_whitespace().any(|system| Path::new(system) == Path::new(path))
        || path.ends_with(".sock")
}

/// The mounts of a task.
pub fn mounts_of(template: &docker::TaskSpec) -> &[docker::Mount] {
    let container = template.container_spec.as_ref();
    container.and_then(|container| container.mounts.as_deref()).unwrap_or_default()
}

/// The source of a bind mount. `None` for other mounts.
pub fn bind_source(mount: &docker::Mount) -> Option<&str> {
    mount.source.as_deref().filter(|_| mount.typ == Some(MountType::BIND))
}

/// The seed label of a volume mount.
pub fn seed_of(mount: &docker::Mount) -> Option<&str> {
    mount.volume_options.as_ref()?.labels.as_ref()?.get(shoal_labels::SEED).map(String::as_str)
}

/// The read-only project files that tasks on the project's node mount from the host.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FilesInPlace {
    /// Id of the node.
    pub node: String,
    /// By the mount's target.
    pub originals: BTreeMap<String, Original>,
}

/// The host path of which an image is a copy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Original {
    /// The path on the node.
    pub path: String,
    /// The name of the image. A mount of another one comes from a rollback or from another checkout.
    pub image: String,
}

impl FilesInPlace {
    /// Reads a service's labels. `None` without a valid label, since the copies then still work.
    pub fn of(labels: &impl LabelMap) -> Option<FilesInPlace> {
        serde_json::from_str(labels.value(BINDS_IN_PLACE)?).ok()
    }

    /// The host path that takes the place of this mount of an image.
    pub fn path_for(&self, target: &str, image: &str) -> Option<&str> {
        let original = self.originals.get(target)?;
        (original.image == image).then_some(&original.path)
    }
}

/// The name of an image with project files: `STACK_files-CONTENT:ID`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FilesImage {
    /// Depends on the stack and on the files, but not on their modification times.
    pub repository: String,
    /// The image's id in hexadecimal digits. Nodes fetch the image by it, never from a registry.
    pub id: String,
}

impl FilesImage {
    const INFIX: &str = "_files-";
    const ID_DIGITS: usize = 64;

    /// The repository for a stack's files with this digest.
    pub fn repository(stack: &str, digest: &str) -> String {
        format!("{}{}{digest:.24}", stack.to_lowercase(), Self::INFIX)
    }

    /// `None` if this is the name of another kind of image.
    pub fn parse(name: &str) -> Option<FilesImage> {
        let (repository, id) = name.split_once(':')?;
        let is_id = id.len() == Self::ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_files = repository.contains(Self::INFIX) && !repository.contains(['/', '{', '@']);
        (is_id && is_files).then(|| FilesImage { repository: repository.into(), id: id.into() })
    }

    /// The name of the image that a mount shows, or that seeds its volume. It may be invalid.
    pub fn named_by(mount: &docker::Mount) -> Option<&str> {
        if mount.typ == Some(MountType::IMAGE) {
            Some(mount.source.as_deref().unwrap_or_default())
        } else {
            seed_of(mount).filter(|seed| *seed != NO_SEED)
        }
    }

    /// The images that a service needs now, and then the ones that its rollback needs.
    pub fn of_service(service: &crate::Service) -> impl Iterator<Item = FilesImage> {
        let specs = [&service.spec].into_iter().chain(&service.previous_spec);
        let mounts = specs.flat_map(|spec| &spec.task_template).flat_map(mounts_of);
        mounts.filter_map(|mount| FilesImage::parse(FilesImage::named_by(mount)?))
    }

    /// The id as the image store writes it.
    pub fn image_id(&self) -> String {
        format!("sha256:{}", self.id)
    }
}

impl fmt::Display for FilesImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.repository, self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_below_a_system_directory_is_not_a_system_path() {
        for path in ["/", "/etc/localtime", "/var/run/docker.sock", "/lib/modules", "/var/log/"] {
            assert!(is_system_path(path), "{path}");
        }
        for path in ["/etc/pihole", "/var/lib/mysql", "/library", "/run/media/disk", "/tmp/db"] {
            assert!(!is_system_path(path), "{path}");
        }
    }
}
