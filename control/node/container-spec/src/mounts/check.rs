//! What Docker's daemon demands of every mount, in its words.

use crate::error::SpecError;
use shoal_common::clean_path;
use shoal_model::docker::{self, MountType};
use shoal_options::check_subpath;

/// Checks all of a mount that does not depend on a node.
///
/// # Errors
/// If no node could mount it.
pub fn check_mount(mount: &docker::Mount) -> Result<(), SpecError> {
    fields(mount).map_err(|reason| {
        let kind = mount.typ.map(|kind| kind.to_string()).unwrap_or_default();
        SpecError::Invalid(format!("invalid mount config for type {kind:?}: {reason}"))
    })
}

/// Checks the path of a mount in the container.
///
/// # Errors
/// The reason, for the caller's message.
pub fn check_mount_target(target: &str) -> Result<(), String> {
    match target {
        "" => Err("field Target must not be empty".to_owned()),
        _ if !target.starts_with('/') => {
            Err(format!("invalid mount path: '{target}' mount path must be absolute"))
        }
        _ if clean_path(target) == "/" => {
            Err("invalid specification: destination can't be '/'".to_owned())
        }
        _ => Ok(()),
    }
}

fn fields(mount: &docker::Mount) -> Result<(), String> {
    for (of, given, field) in [
        (MountType::BIND, mount.bind_options.is_some(), "BindOptions"),
        (MountType::VOLUME, mount.volume_options.is_some(), "VolumeOptions"),
        (MountType::IMAGE, mount.image_options.is_some(), "ImageOptions"),
        (MountType::TMPFS, mount.tmpfs_options.is_some(), "TmpfsOptions"),
    ] {
        if given && mount.typ != Some(of) {
            return Err(format!("field {field} must not be specified"));
        }
    }
    check_mount_target(mount.target.as_deref().unwrap_or_default())?;
    let source = mount.source.as_deref().unwrap_or_default();
    match mount.typ {
        Some(MountType::BIND | MountType::IMAGE) if source.is_empty() => {
            Err("field Source must not be empty".to_owned())
        }
        Some(MountType::BIND) if !source.starts_with('/') => {
            Err(format!("invalid mount path: '{source}' mount path must be absolute"))
        }
        Some(MountType::BIND) => mount.bind_options.as_ref().map_or(Ok(()), bind),
        Some(MountType::VOLUME) => {
            let subpath = mount.volume_options.as_ref().and_then(|o| o.subpath.as_deref());
            let subpath = subpath.unwrap_or_default();
            if source.is_empty() && !subpath.is_empty() {
                return Err("must not set Subpath when using anonymous volumes".to_owned());
            }
            check_subpath(subpath)
        }
        Some(MountType::TMPFS) if !source.is_empty() => {
            Err("field Source must not be specified".to_owned())
        }
        Some(MountType::TMPFS) => mount.tmpfs_options.as_ref().map_or(Ok(()), tmpfs),
        Some(_) => Ok(()),
        None => Err("mount type unknown".to_owned()),
    }
}

fn bind(options: &docker::MountBindOptions) -> Result<(), String> {
    match (options.read_only_non_recursive, options.read_only_force_recursive) {
        (Some(true), Some(true)) => {
            Err("mount options conflict: ReadOnlyNonRecursive && ReadOnlyForceRecursive".to_owned())
        }
        _ => Ok(()),
    }
}

fn tmpfs(options: &docker::MountTmpfsOptions) -> Result<(), String> {
    if options.size_bytes.is_some_and(|size| size < 0) {
        return Err("TmpfsOptions.SizeBytes cannot be negative".to_owned());
    }
    options.options.iter().flatten().try_for_each(|option| match option.as_slice() {
        [_] | [_, _] if super::tmpfs("/", &option.join("=")).is_ok() => Ok(()),
        [name, ..] => Err(format!("invalid option: {name}")),
        [] => Err("invalid option array length".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn refusal(mount: Value) -> Option<String> {
        check_mount(&serde_json::from_value(mount).unwrap()).err().map(|error| error.to_string())
    }

    #[test]
    fn a_bind_is_read_only_below_its_source_or_is_not() {
        let bind = |forced: bool| {
            let options = json!({ "ReadOnlyNonRecursive": true, "ReadOnlyForceRecursive": forced });
            refusal(
                json!({ "Type": "bind", "Source": "/a", "Target": "/a", "BindOptions": options }),
            )
        };
        assert_eq!(bind(false), None);
        assert!(bind(true).unwrap().contains("mount options conflict"));
    }

    #[test]
    fn a_tmpfs_has_no_negative_size() {
        let sized = |size: i64| {
            refusal(
                json!({ "Type": "tmpfs", "Target": "/a", "TmpfsOptions": { "SizeBytes": size } }),
            )
        };
        assert_eq!(sized(0), None);
        assert!(sized(-1).unwrap().ends_with("SizeBytes cannot be negative"));
    }
}
