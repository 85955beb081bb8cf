//! What is behind a mount. The rules about data ask this type instead of reading a mount's options.
use crate::docker::{Mount, MountType};
use shoal_labels::{DISPOSABLE, is_on};

const FILE_SERVERS: [&str; 4] = ["nfs", "nfs4", "cifs", "smb3"];

/// The kind of storage that a mount describes. A volume that was created beforehand may have a driver
/// or options that its mount does not show.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StorageKind<'a> {
    /// A named volume in a node's own directory of volumes.
    Volume,
    /// A named volume that is bound to this directory of its host.
    BoundVolume(&'a str),
    /// A named volume with other mount options. Only its node knows whether others can reach it.
    Device,
    /// A volume on an NFS or SMB server.
    FileServer,
    /// A plugin's volume.
    Plugin,
    /// A volume that is labelled as disposable, or that lives in memory.
    Disposable,
    /// A local volume without a name.
    Anonymous,
    /// A directory or file of a host.
    HostPath,
    /// A tmpfs or an image, which keeps nothing for a later task.
    Transient,
}

impl<'a> StorageKind<'a> {
    /// The kind of this mount.
    pub fn of(mount: &'a Mount) -> StorageKind<'a> {
        match mount.typ {
            Some(MountType::BIND) => StorageKind::HostPath,
            // Earlier versions stored a mount without a type as a volume.
            Some(MountType::VOLUME) | None => StorageKind::of_volume(mount),
            Some(_) => StorageKind::Transient,
        }
    }

    fn of_volume(mount: &'a Mount) -> StorageKind<'a> {
        let settings = mount.volume_options.as_ref();
        let driver = settings.and_then(|settings| settings.driver_config.as_ref());
        let options = driver.and_then(|driver| driver.options.as_ref());
        let option = |name: &str| options?.get(name).map(String::as_str);
        let is_bind = option("o")
            .is_some_and(|flags| flags.split(',').any(|flag| matches!(flag, "bind" | "rbind")));
        if settings.is_some_and(|settings| is_on(&settings.labels, DISPOSABLE))
            || option("type") == Some("tmpfs")
        {
            StorageKind::Disposable
        } else if !matches!(
            driver.and_then(|driver| driver.name.as_deref()),
            None | Some("" | "local")
        ) {
            StorageKind::Plugin
        } else if option("type").is_some_and(|file_system| FILE_SERVERS.contains(&file_system)) {
            StorageKind::FileServer
        } else if mount.source.as_deref().is_none_or(str::is_empty) {
            StorageKind::Anonymous
        } else if let Some(directory) = option("device")
            && is_bind
            && directory.starts_with('/')
        {
            StorageKind::BoundVolume(directory)
        } else if options.is_some_and(|options| !options.is_empty()) {
            StorageKind::Device
        } else {
            StorageKind::Volume
        }
    }

    /// Whether other nodes can mount the same files.
    pub fn is_shared(self) -> bool {
        match self {
            StorageKind::FileServer | StorageKind::Plugin => true,
            StorageKind::Volume
            | StorageKind::BoundVolume(_)
            | StorageKind::Device
            | StorageKind::Disposable
            | StorageKind::Anonymous
            | StorageKind::HostPath
            | StorageKind::Transient => false,
        }
    }

    /// Whether a user expects to find again what a task writes there.
    pub fn holds_data(self) -> bool {
        match self {
            StorageKind::Disposable | StorageKind::Transient => false,
            StorageKind::Volume
            | StorageKind::BoundVolume(_)
            | StorageKind::Device
            | StorageKind::FileServer
            | StorageKind::Plugin
            | StorageKind::Anonymous
            | StorageKind::HostPath => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn the_options_of_a_volume_decide_its_kind() {
        let driver = |options: Value| json!({ "DriverConfig": { "Options": options } });
        for (settings, expected) in [
            (json!(null), StorageKind::Volume),
            (json!({ "DriverConfig": { "Name": "local", "Options": {} } }), StorageKind::Volume),
            (driver(json!({ "o": "rw,bind", "device": "/a" })), StorageKind::BoundVolume("/a")),
            (driver(json!({ "o": "rebind", "device": "/dev/sdb" })), StorageKind::Device),
            (driver(json!({ "type": "nfs4", "device": ":/a" })), StorageKind::FileServer),
            (json!({ "DriverConfig": { "Name": "ceph" } }), StorageKind::Plugin),
            (driver(json!({ "type": "tmpfs" })), StorageKind::Disposable),
            (json!({ "Labels": { DISPOSABLE: "true" } }), StorageKind::Disposable),
            (json!({ "Labels": { DISPOSABLE: "false" } }), StorageKind::Volume),
        ] {
            let mount = json!({ "Type": "volume", "Source": "rows", "VolumeOptions": settings });
            let mount: Mount = serde_json::from_value(mount).unwrap();
            assert_eq!(StorageKind::of(&mount), expected, "{settings}");
        }
    }
}
