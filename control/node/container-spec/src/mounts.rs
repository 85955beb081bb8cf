//! Converts the entries of `Mounts`, which services and single containers have.
mod check;
mod tmpfs;

pub use check::{check_mount, check_mount_target};
pub use tmpfs::tmpfs;

use crate::error::SpecError;
use shoal_common::clean_path;
use shoal_containers::{BindOptions, DriverOptions, ImageMount, Mount, Propagation, VolumeMount};
use shoal_model::docker::{
    self, MountBindOptionsPropagationEnum as Wanted, MountType, MountVolumeOptions,
};
use std::{collections::BTreeMap, path::PathBuf};

/// Converts a mount. [`check_mount`] is apart from this, so that a stored service still runs when a
/// later version checks more.
///
/// # Errors
/// If its type, or an option of a tmpfs, is not supported.
pub fn mount(mount: docker::Mount) -> Result<Mount, SpecError> {
    let target = PathBuf::from(clean_path(&mount.target.unwrap_or_default()));
    let source = mount.source.unwrap_or_default();
    let read_only = mount.read_only.unwrap_or(false);
    match mount.typ {
        Some(MountType::BIND) => {
            let options = mount.bind_options.unwrap_or_default();
            let options = BindOptions {
                propagation: propagation(options.propagation),
                create_source: options.create_mountpoint.unwrap_or(false),
                non_recursive: options.non_recursive.unwrap_or(false),
                // The opposite, ReadOnlyForceRecursive, is the default.
                read_only_non_recursive: options.read_only_non_recursive.unwrap_or(false),
            };
            Ok(Mount::Bind { source: clean_path(&source).into(), target, read_only, options })
        }
        // Earlier versions stored a mount without a type as a volume.
        Some(MountType::VOLUME) | None => {
            let MountVolumeOptions { no_copy, labels, driver_config, subpath } =
                mount.volume_options.unwrap_or_default();
            let driver = driver_config.unwrap_or_default();
            let all = |map: Option<std::collections::HashMap<String, String>>| {
                map.into_iter().flatten().collect::<BTreeMap<_, _>>()
            };
            Ok(Mount::Volume(VolumeMount {
                named: !source.is_empty(),
                name: source,
                target,
                read_only,
                no_copy: no_copy.unwrap_or(false),
                subpath: subpath.filter(|path| !path.is_empty()),
                driver: driver.name.unwrap_or_default(),
                options: DriverOptions(all(driver.options)),
                labels: all(labels),
            }))
        }
        Some(MountType::TMPFS) => {
            let options = mount.tmpfs_options.unwrap_or_default();
            tmpfs::of_mount(&target.to_string_lossy(), read_only, &options)
        }
        Some(MountType::IMAGE) => {
            let subpath = mount.image_options.unwrap_or_default().subpath;
            Ok(Mount::Image(ImageMount { image: source, target, subpath, ..ImageMount::default() }))
        }
        Some(other) => Err(SpecError::MountType(other)),
    }
}

fn propagation(wanted: Option<Wanted>) -> Propagation {
    match wanted {
        None | Some(Wanted::EMPTY) => Propagation::default(),
        Some(Wanted::PRIVATE) => Propagation::Private,
        Some(Wanted::RPRIVATE) => Propagation::Rprivate,
        Some(Wanted::SHARED) => Propagation::Shared,
        Some(Wanted::RSHARED) => Propagation::Rshared,
        Some(Wanted::SLAVE) => Propagation::Slave,
        Some(Wanted::RSLAVE) => Propagation::Rslave,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(mount: serde_json::Value) -> Mount {
        super::mount(serde_json::from_value(mount).unwrap()).unwrap()
    }

    #[test]
    fn paths_are_cleaned_but_names_of_volumes_are_not() {
        let bind = read(json!({ "Type": "bind", "Source": "/srv/old/../a", "Target": "/x/../b" }));
        assert_eq!(bind, Mount::bind("/srv/a", "/b", false));
        let Mount::Volume(volume) = read(json!({ "Source": "share//a/", "Target": "/x/../b" }))
        else {
            panic!("a mount without a type is a volume");
        };
        assert_eq!((&*volume.name, volume.target), ("share//a/", "/b".into()));
    }

    #[test]
    fn all_that_docker_s_clients_send_of_a_mount_arrives() {
        let bind = read(json!({
            "Type": "bind", "Source": "/", "Target": "/host", "ReadOnly": true,
            "BindOptions": { "Propagation": "rslave", "CreateMountpoint": true, "NonRecursive": true,
                "ReadOnlyNonRecursive": true },
        }));
        let options = BindOptions {
            propagation: Propagation::Rslave,
            create_source: true,
            non_recursive: true,
            read_only_non_recursive: true,
        };
        let (source, target) = ("/".into(), "/host".into());
        assert_eq!(bind, Mount::Bind { source, target, read_only: true, options });
        let volume = read(json!({
            "Type": "volume", "Source": "db", "Target": "/data",
            "VolumeOptions": { "NoCopy": true, "Labels": { "a": "b" }, "Subpath": "x",
                "DriverConfig": { "Name": "sshfs", "Options": { "sshcmd": "me@there:" } } },
        }));
        let pair = |key: &str, value: &str| BTreeMap::from([(key.to_owned(), value.to_owned())]);
        assert_eq!(
            volume,
            Mount::Volume(VolumeMount {
                name: "db".to_owned(),
                target: "/data".into(),
                read_only: false,
                no_copy: true,
                subpath: Some("x".to_owned()),
                driver: "sshfs".to_owned(),
                named: true,
                options: DriverOptions(pair("sshcmd", "me@there:")),
                labels: pair("a", "b"),
            })
        );
        let memory = read(json!({
            "Type": "tmpfs", "Target": "/run",
            "TmpfsOptions": { "SizeBytes": 65536, "Mode": 448, "Options": [["noexec"], ["exec"]] },
        }));
        assert_eq!(
            memory,
            Mount::Tmpfs {
                target: "/run".into(),
                size: Some(65536),
                mode: Some(0o700),
                read_only: false,
                exec: true,
                shared: false,
                options: Vec::new(),
            }
        );
    }
}
