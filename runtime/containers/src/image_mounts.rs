//! Files of other images in a container (`docker run --mount type=image`).
//!
//! Each of these mounts has a snapshot of its own in the image store, like the container's root.
//! The snapshot keeps the image until the container is removed. It is mounted while the container
//! runs.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use shoal_images::ImageStore;
use shoal_volumes::pin;

use crate::disk::Dirs;
use crate::error::{IoContext, RuntimeError};
use crate::mount::{ImageMount, Mount};
use crate::spec::ContainerSpec;
use crate::volumes;

/// Finds the images, whose names may be given to others later.
pub(crate) fn resolve(images: &ImageStore, mounts: &mut [Mount]) -> Result<(), RuntimeError> {
    for mount in mounts {
        let Mount::Image(mount) = mount else { continue };
        // A mount that was taken from another container has its image already.
        let image = if mount.id.is_empty() {
            images.resolve(&mount.image)?
        } else {
            images.resolve_held(&mount.id)?
        };
        mount.id = image.id;
    }
    Ok(())
}

/// Keeps the images for a new container.
pub(crate) fn hold(images: &ImageStore, spec: &ContainerSpec) -> Result<(), RuntimeError> {
    for (n, mount) in image_mounts(&spec.mounts) {
        images.hold(&mount.id, &snapshot(&spec.id, n))?;
    }
    Ok(())
}

/// Mounts the images. Returns the path of each on the host, by index in the mounts. After an error,
/// the caller must call [`volumes::detach`] and [`unmount`].
pub(crate) fn attach(
    images: &ImageStore,
    dirs: &Dirs,
    spec: &ContainerSpec,
) -> Result<BTreeMap<usize, PathBuf>, RuntimeError> {
    let mut paths = BTreeMap::new();
    for (n, mount) in image_mounts(&spec.mounts) {
        let image = images.resolve_held(&mount.id)?;
        let mut path = images.prepare_files(&image, &snapshot(&spec.id, n))?;
        if let Some(subpath) = mount.subpath.as_deref().filter(|path| !path.is_empty()) {
            let pins = volumes::pins(dirs);
            fs::create_dir_all(&pins).at("create", &pins)?;
            let part = pins.join(n.to_string());
            pin(&format!("image {}", mount.image), &path, subpath, &part)?;
            path = part;
        }
        paths.insert(n, path);
    }
    Ok(paths)
}

/// Unmounts a container's images. Idempotent.
pub(crate) fn unmount(images: &ImageStore, id: &str, mounts: &[Mount]) -> Result<(), RuntimeError> {
    for (n, _) in image_mounts(mounts) {
        images.unmount(&snapshot(id, n))?;
    }
    Ok(())
}

/// Unmounts a container's images and no longer keeps them. Idempotent.
pub(crate) fn release(images: &ImageStore, id: &str, mounts: &[Mount]) -> Result<(), RuntimeError> {
    for (n, _) in image_mounts(mounts) {
        images.release(&snapshot(id, n))?;
    }
    Ok(())
}

/// The mounts of images, with their indices.
fn image_mounts(mounts: &[Mount]) -> impl Iterator<Item = (usize, &ImageMount)> {
    mounts.iter().enumerate().filter_map(|(n, mount)| match mount {
        Mount::Image(image) => Some((n, image)),
        _ => None,
    })
}

/// Name of a mount's snapshot. It begins with the container's id, which is then in the image store's
/// error when the image cannot be removed.
fn snapshot(id: &str, n: usize) -> String {
    format!("{id}.{n}")
}
