//! Checks the mounts of a service: first by SwarmKit's rules, then by those for all containers.
use super::{Verdict, check, unsupported};
use crate::error::invalid;
use shoal_common::clean_path;
use shoal_container_spec::check_mount;
use shoal_model::{
    binds::FilesImage,
    docker::{self, MountType},
};
use shoal_volumes::{LOCAL, check_name, check_options, check_plugin_name};
use std::collections::BTreeSet;

/// Checks all mounts of a container.
pub(super) fn all(mounts: &[docker::Mount]) -> Verdict {
    let mut targets = BTreeSet::new();
    for mount in mounts {
        self::mount(mount)?;
        let target = mount.target.as_deref().unwrap_or_default();
        // "/data/" and "/data" are the same path.
        let path = clean_path(target);
        check(targets.insert(path), format!("ContainerSpec: duplicate mount point: {target}"))?;
    }
    Ok(())
}

fn mount(mount: &docker::Mount) -> Verdict {
    let target = mount.target.as_deref().unwrap_or_default();
    let source = mount.source.as_deref().unwrap_or_default();
    check(
        target.starts_with('/'),
        format!("invalid mount target, must be an absolute path: {target}"),
    )?;
    let kind = mount.typ.unwrap_or(MountType::VOLUME);
    match kind {
        MountType::BIND => check(
            source.starts_with('/'),
            format!("invalid bind mount source, must be an absolute path: {source}"),
        ),
        MountType::VOLUME => volume(source, mount),
        MountType::TMPFS => check(source.is_empty(), "invalid tmpfs source, source must be empty"),
        MountType::IMAGE if FilesImage::parse(source).is_some() => Ok(()),
        MountType::NPIPE | MountType::CLUSTER | MountType::IMAGE => {
            unsupported(true, &format!("the type \"{kind}\" of the mount at {target}"))
        }
    }?;
    check_mount(&docker::Mount { typ: Some(kind), ..mount.clone() }).map_err(invalid)
}

fn volume(source: &str, mount: &docker::Mount) -> Verdict {
    check(
        !source.starts_with('/'),
        format!("invalid volume mount source, must not be an absolute path: {source}"),
    )?;
    check(
        FilesImage::named_by(mount).is_none_or(|seed| FilesImage::parse(seed).is_some()),
        format!("the label {} of volume {source} specifies no project files", shoal_labels::SEED),
    )?;
    let options = mount.volume_options.clone().unwrap_or_default();
    let driver = options.driver_config.unwrap_or_default();
    let is_local = ["", LOCAL].contains(&driver.name.as_deref().unwrap_or_default());
    match source {
        "" => {}
        name if is_local => check_name(name).map_err(invalid)?,
        name => check_plugin_name(name).map_err(invalid)?,
    }
    if is_local {
        let options = driver.options.into_iter().flatten().collect();
        check_options(source, &options).map_err(invalid)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn verdict_of(mounts: Value) -> Result<(), String> {
        let mounts: Vec<docker::Mount> = serde_json::from_value(mounts).unwrap();
        all(&mounts).map_err(|e| e.message)
    }

    #[test]
    fn mounts_of_stack_files_are_taken() {
        verdict_of(json!([
            { "Type": "volume", "Source": "stack_db", "Target": "/data",
              "VolumeOptions": { "Labels": { "com.docker.stack.namespace": "stack" } } },
            { "Type": "volume", "Target": "/scratch" },
            { "Type": "volume", "Target": "/frozen", "ReadOnly": true },
            { "Type": "volume", "Source": "share", "Target": "/share", "ReadOnly": true,
              "VolumeOptions": { "NoCopy": true, "Subpath": "a/../b", "DriverConfig": { "Options":
                { "type": "nfs", "o": "addr=10.0.0.1,ro", "device": ":/srv" } } } },
            { "Type": "volume", "Source": "share/part", "Target": "/part",
              "VolumeOptions": { "DriverConfig": { "Name": "glusterfs" } } },
            { "Type": "bind", "Source": "/", "Target": "/rootfs", "ReadOnly": true,
              "BindOptions": { "Propagation": "rslave" } },
            { "Type": "tmpfs", "Target": "/tmp", "TmpfsOptions": { "Options": [["exec"]] } },
        ]))
        .unwrap();
    }

    #[test]
    fn what_no_node_could_mount_is_refused_by_name() {
        let options = |options: Value| json!({ "DriverConfig": { "Options": options } });
        for (mount, words) in [
            (json!({ "Type": "npipe", "Source": "a", "Target": "/a" }), "type \"npipe\""),
            (json!({ "Type": "cluster", "Source": "a", "Target": "/a" }), "type \"cluster\""),
            (json!({ "Type": "image", "Source": "a", "Target": "/a" }), "type \"image\""),
            (json!({ "Type": "volume", "Source": "a", "Target": "a" }), "must be an absolute path"),
            (json!({ "Type": "volume", "Source": "ab", "Target": "//" }), "can't be '/'"),
            (json!({ "Type": "volume", "Source": "ab", "Target": "/a/.." }), "can't be '/'"),
            (
                json!({ "Type": "volume", "Source": "/srv", "Target": "/a" }),
                "must not be an absolute",
            ),
            (json!({ "Type": "volume", "Source": "a b", "Target": "/a" }), "invalid characters"),
            (
                json!({ "Type": "volume", "Target": "/a", "VolumeOptions": { "Subpath": "b" } }),
                "anonymous volumes",
            ),
            (
                json!({ "Type": "volume", "Source": "ab", "Target": "/a",
                "VolumeOptions": { "Subpath": "x/../../y" } }),
                "within the volume",
            ),
            (
                json!({ "Type": "volume", "Source": "ab", "Target": "/a",
                "VolumeOptions": options(json!({ "typ": "nfs" })) }),
                "invalid option: \"typ\"",
            ),
            (
                json!({ "Type": "volume", "Source": "ab", "Target": "/a",
                "BindOptions": { "Propagation": "shared" } }),
                "field BindOptions",
            ),
            (
                json!({ "Type": "tmpfs", "Target": "/a", "TmpfsOptions": { "Options": [["uid", "me"]] } }),
                "invalid option",
            ),
        ] {
            let error = verdict_of(json!([mount])).unwrap_err();
            assert!(error.contains(words), "{mount}: {error}");
        }
        for same in ["/a/", "/b/../a"] {
            let twice = ["/a", same].map(|target| json!({ "Type": "volume", "Target": target }));
            assert!(verdict_of(json!(twice)).unwrap_err().contains("duplicate mount point"));
        }
    }
}
