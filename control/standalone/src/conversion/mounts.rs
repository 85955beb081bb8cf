//! The mounts of a container, from the five fields in which clients give them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use shoal_common::clean_path;
use shoal_containers::{
    BindOptions, ContainerSpec, DriverOptions, ImageMount, Mount, Propagation, VolumeMount,
};
use shoal_model::docker::{
    self, MountBindOptionsPropagationEnum as Wanted, MountType, MountVolumeOptions,
};
use shoal_options::check_subpath;

use super::binds::{self, check_target};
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
        add(&mut own, self::mount(mount.clone())?)?;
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
        check_target(path).map_err(StandaloneError::Invalid)?;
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

/// An entry of `HostConfig.Mounts` (`docker run --mount`).
fn mount(mount: docker::Mount) -> Result<Mount, StandaloneError> {
    let kind = mount.typ.map(|kind| kind.to_string()).unwrap_or_default();
    let refuse =
        |reason: &str| invalid(format!("invalid mount config for type {kind:?}: {reason}"));
    let others = [
        (MountType::BIND, mount.bind_options.is_some(), "BindOptions"),
        (MountType::VOLUME, mount.volume_options.is_some(), "VolumeOptions"),
        (MountType::IMAGE, mount.image_options.is_some(), "ImageOptions"),
        (MountType::TMPFS, mount.tmpfs_options.is_some(), "TmpfsOptions"),
    ];
    if let Some((_, _, field)) =
        others.iter().find(|(of, given, _)| *given && mount.typ != Some(*of))
    {
        return refuse(&format!("field {field} must not be specified"));
    }
    let target = mount.target.unwrap_or_default();
    if let Err(reason) = check_target(&target) {
        return refuse(&reason);
    }
    let target = PathBuf::from(clean_path(&target));
    let source = mount.source.unwrap_or_default();
    let read_only = mount.read_only == Some(true);
    match mount.typ {
        Some(MountType::BIND) if source.is_empty() => refuse("field Source must not be empty"),
        Some(MountType::BIND) if !source.starts_with('/') => {
            refuse(&format!("invalid mount path: '{source}' mount path must be absolute"))
        }
        Some(MountType::BIND) => {
            let options = bind_options(mount.bind_options.unwrap_or_default());
            Ok(Mount::Bind { source: clean_path(&source).into(), target, read_only, options })
        }
        Some(MountType::VOLUME) => {
            let options = mount.volume_options.unwrap_or_default();
            if source.is_empty() && options.subpath.as_ref().is_some_and(|path| !path.is_empty()) {
                return refuse("must not set Subpath when using anonymous volumes");
            }
            if let Err(reason) = check_subpath(options.subpath.as_deref().unwrap_or_default()) {
                return refuse(&reason);
            }
            Ok(Mount::Volume(volume(source, target, read_only, options)))
        }
        Some(MountType::IMAGE) if source.is_empty() => refuse("field Source must not be empty"),
        Some(MountType::IMAGE) => {
            let subpath = mount.image_options.unwrap_or_default().subpath;
            Ok(Mount::Image(ImageMount { image: source, target, subpath, ..ImageMount::default() }))
        }
        Some(MountType::TMPFS) if !source.is_empty() => {
            refuse("field Source must not be specified")
        }
        Some(MountType::TMPFS) => {
            let options = mount.tmpfs_options.unwrap_or_default();
            let mut exec = false;
            for option in options.options.iter().flatten() {
                match option.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
                    ["exec"] => exec = true,
                    ["noexec"] => exec = false,
                    [other, ..] => return refuse(&format!("invalid option: {other}")),
                    [] => return refuse("invalid option array length"),
                }
            }
            let size = options.size_bytes.and_then(|n| u64::try_from(n).ok()).filter(|n| *n > 0);
            let mode = options.mode.and_then(|n| u32::try_from(n).ok()).filter(|n| *n > 0);
            let options = Vec::new();
            Ok(Mount::Tmpfs { target, size, mode, read_only, exec, shared: false, options })
        }
        Some(other) => unsupported(&format!("a mount of type {:?}", other.to_string())),
        None => refuse("mount type unknown"),
    }
}

fn bind_options(options: docker::MountBindOptions) -> BindOptions {
    let propagation = match options.propagation {
        None | Some(Wanted::EMPTY) => Propagation::default(),
        Some(Wanted::PRIVATE) => Propagation::Private,
        Some(Wanted::RPRIVATE) => Propagation::Rprivate,
        Some(Wanted::SHARED) => Propagation::Shared,
        Some(Wanted::RSHARED) => Propagation::Rshared,
        Some(Wanted::SLAVE) => Propagation::Slave,
        Some(Wanted::RSLAVE) => Propagation::Rslave,
    };
    BindOptions {
        propagation,
        create_source: options.create_mountpoint == Some(true),
        non_recursive: options.non_recursive == Some(true),
        // The opposite, ReadOnlyForceRecursive, is the default.
        read_only_non_recursive: options.read_only_non_recursive == Some(true),
    }
}

fn volume(
    name: String,
    target: PathBuf,
    read_only: bool,
    options: MountVolumeOptions,
) -> VolumeMount {
    let driver = options.driver_config.unwrap_or_default();
    VolumeMount {
        named: !name.is_empty(),
        name,
        target,
        read_only,
        no_copy: options.no_copy == Some(true),
        subpath: options.subpath.filter(|path| !path.is_empty()),
        driver: driver.name.unwrap_or_default(),
        options: DriverOptions(driver.options.into_iter().flatten().collect()),
        labels: options.labels.into_iter().flatten().collect(),
    }
}

/// An entry of `HostConfig.Tmpfs` (`docker run --tmpfs`): a path, and options of mount(8).
fn tmpfs(target: &str, options: &str) -> Result<Mount, StandaloneError> {
    check_target(target).map_err(StandaloneError::Invalid)?;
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
