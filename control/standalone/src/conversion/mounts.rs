//! The mounts of a container, from the five fields in which clients give them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use shoal_common::clean_path;
use shoal_containers::{ContainerSpec, Mount, VolumeMount};
use shoal_spec::{check_mount, check_mount_target};

use super::binds;
use crate::error::{StandaloneError, invalid, unsupported};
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
        add(&mut own, shoal_spec::mount(mount.clone())?)?;
    }
    if request.flat_read_only {
        for mount in own.values_mut() {
            if let Mount::Bind { options, .. } = mount {
                options.read_only_non_recursive = true;
            }
        }
    }
    for (target, options) in host.tmpfs.iter().flatten() {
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

/// An entry of `HostConfig.Tmpfs` (`docker run --tmpfs`): a path, and options of mount(8).
fn tmpfs(target: &str, options: &str) -> Result<Mount, StandaloneError> {
    check_mount_target(target).map_err(StandaloneError::Invalid)?;
    let (mut size, mut mode, mut read_only, mut exec) = (None, None, false, false);
    let (mut shared, mut further) = (false, Vec::new());
    for option in options.split(',').filter(|option| !option.is_empty()) {
        let wrong = || invalid(format!("invalid tmpfs option {option:?}"));
        match option.split_once('=').unwrap_or((option, "")) {
            ("rw", "") => read_only = false,
            ("ro", "") => read_only = true,
            ("exec", "") => exec = true,
            ("noexec", "") => exec = false,
            // Always set.
            ("nosuid" | "nodev", "") => {}
            ("shared" | "rshared", "") => shared = true,
            // A new file system has no other mounts from which or to which these could propagate.
            ("private" | "rprivate" | "slave" | "rslave", "") => shared = false,
            // A part of the host's memory.
            ("size", text) if text.strip_suffix('%').is_some_and(|n| n.parse::<u8>().is_ok()) => {
                further.push(option.to_owned());
            }
            ("size", text) => match bytes(text) {
                Some(0) => size = None,
                Some(bytes) => size = Some(bytes),
                None => return wrong(),
            },
            ("mode", text) => match u32::from_str_radix(text, 8) {
                Ok(bits @ 0..=0o7777) => mode = Some(bits),
                _ => return wrong(),
            },
            ("uid" | "gid", text) => match text.parse::<u32>() {
                Ok(_) => further.push(option.to_owned()),
                Err(_) => return wrong(),
            },
            ("nr_inodes" | "nr_blocks", text) => match bytes(text) {
                Some(_) => further.push(option.to_owned()),
                None => return wrong(),
            },
            (name, _) => return unsupported(&format!("the tmpfs option {name:?}")),
        }
    }
    let target = clean_path(target).into();
    Ok(Mount::Tmpfs { target, size, mode, read_only, exec, shared, options: further })
}

/// A size as the kernel reads it: bytes, or with the unit `k`, `m` or `g` of 1024, 1024² or 1024³.
fn bytes(text: &str) -> Option<u64> {
    let shift = match text.chars().next_back()? {
        'k' | 'K' => 10,
        'm' | 'M' => 20,
        'g' | 'G' => 30,
        _ => 0,
    };
    let number = if shift == 0 { text } else { &text[..text.len() - 1] };
    number.parse::<u64>().ok()?.checked_mul(1 << shift)
}
