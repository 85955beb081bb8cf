//! The mounts of a container, from the five fields in which clients give them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use shoal_common::clean_path;
use shoal_container_spec::{check_mount, check_mount_target, tmpfs};
use shoal_containers::{ContainerSpec, Mount, VolumeMount};

use super::binds;
use crate::error::{StandaloneError, invalid};
use crate::request::Request;

/// All mounts of a request. Those of other containers (`VolumesFrom`) are overridden by the
/// container's own at the same path. `Volumes` only counts where nothing else is mounted.
pub(super) fn convert(
    request: &Request,
    container: &dyn Fn(&str) -> Option<ContainerSpec>,
) -> Result<Vec<Mount>, StandaloneError> {
    let host = &request.host_config;
    let driver = host.volume_driver.as_deref().unwrap_or_default();
    let mut inherited: BTreeMap<PathBuf, Mount> = BTreeMap::new();
    for reference in host.volumes_from.iter().flatten() {
        let mounts = mounts_of(reference, container)?;
        inherited.extend(mounts.into_iter().map(|mount| (mount.target().to_owned(), mount)));
    }
    let mut own = BTreeMap::new();
    for bind in host.binds.iter().flatten() {
        add(&mut own, binds::parse(bind, driver)?)?;
    }
    for mount in host.mounts.iter().flatten() {
        check_mount(mount)?;
        add(&mut own, shoal_container_spec::mount(mount.clone())?)?;
    }
    if request.flat_read_only {
        for mount in own.values_mut() {
            if let Mount::Bind { options, .. } = mount {
                options.read_only_non_recursive = true;
            }
        }
    }
    for (target, options) in host.tmpfs.iter().flatten() {
        check_mount_target(target).map_err(StandaloneError::Invalid)?;
        add(&mut own, tmpfs(target, options)?)?;
    }
    inherited.extend(own);
    for path in request.config.volumes.iter().flatten() {
        check_mount_target(path).map_err(StandaloneError::Invalid)?;
        let target = PathBuf::from(clean_path(path));
        let (key, driver) = (target.clone(), driver.to_owned());
        let volume = || Mount::Volume(VolumeMount { target, driver, ..VolumeMount::default() });
        inherited.entry(key).or_insert_with(volume);
    }
    Ok(inherited.into_values().collect())
}

fn add(all: &mut BTreeMap<PathBuf, Mount>, mount: Mount) -> Result<(), StandaloneError> {
    let target = mount.target().to_owned();
    let shown = target.display().to_string();
    match all.insert(target, mount) {
        None => Ok(()),
        Some(_) => invalid(format!("Duplicate mount point: {shown}")),
    }
}

/// The mounts of another container, given as `NAME[:ro]`.
fn mounts_of(
    reference: &str,
    container: &dyn Fn(&str) -> Option<ContainerSpec>,
) -> Result<Vec<Mount>, StandaloneError> {
    if reference.is_empty() {
        return invalid("volumes-from specification cannot be an empty string");
    }
    let (name, options) = reference.split_once(':').unwrap_or((reference, ""));
    let modes = binds::modes(options).filter(|m| m.propagation.is_none() && !m.no_copy);
    let Some(modes) = modes else { return invalid(format!("invalid mode: {options}")) };
    let Some(other) = container(name) else {
        return invalid(format!("No such container: {name}"));
    };
    let mut mounts = other.mounts;
    for mount in &mut mounts {
        match mount {
            Mount::Bind { read_only, .. } | Mount::Tmpfs { read_only, .. } => {
                *read_only |= modes.read_only;
            }
            Mount::Volume(volume) => {
                volume.read_only |= modes.read_only;
                volume.no_copy = true;
            }
            Mount::Image(_) => {}
        }
    }
    Ok(mounts)
}
