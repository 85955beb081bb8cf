//! File systems in a container besides its root: their specification, and their entries in the OCI
//! configuration.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_options::check_subpath;
use shoal_volumes::within;

use crate::error::RuntimeError;
use crate::late_binds::is_late;
use crate::propagation::Propagation;

/// Time limit for file system operations on a bind's source. A network file system may not respond.
const HOST_TIMEOUT: Duration =
    if cfg!(test) { Duration::from_millis(200) } else { Duration::from_secs(10) };

/// Files in `/proc` that a container may replace by a mount, as with lxcfs (runc's list).
const REPLACEABLE: [&str; 11] = [
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/net/dev",
    "/proc/slabinfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/sys/crypto/fips_enabled",
    "/proc/sys/kernel/ns_last_pid",
    "/proc/uptime",
];

/// A mount in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", tag = "type")]
pub enum Mount {
    /// A file or directory on the host.
    Bind {
        /// Absolute path on the host. It must exist, unless `create_source` is set.
        source: PathBuf,
        /// Absolute path in the container.
        target: PathBuf,
        /// Whether the mount is read-only.
        read_only: bool,
        /// Further options.
        #[serde(default)]
        options: BindOptions,
    },
    /// A tmpfs.
    Tmpfs {
        /// Absolute path in the container.
        target: PathBuf,
        /// Size in bytes; default: half of the memory.
        size: Option<u64>,
        /// Permission bits; default: 1777.
        mode: Option<u32>,
        /// Whether the mount is read-only.
        #[serde(default)]
        read_only: bool,
        /// Whether programs in it may be executed.
        #[serde(default)]
        exec: bool,
        /// Whether mounts in it also appear in mount namespaces that the container creates, and the
        /// other way round.
        #[serde(default)]
        shared: bool,
        /// Further options of the file system, such as `uid=1000`.
        #[serde(default)]
        options: Vec<String>,
    },
    /// A volume.
    Volume(VolumeMount),
    /// The files of an image, read-only.
    Image(ImageMount),
}

/// Options of a bind mount.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BindOptions {
    /// Whether later mounts are propagated between host and container.
    pub propagation: Propagation,
    /// Create the source as a directory if it does not exist.
    pub create_source: bool,
    /// Exclude mounts below the source.
    pub non_recursive: bool,
    /// Make only the source itself read-only, not the mounts below it.
    pub read_only_non_recursive: bool,
}

/// A volume mount. The volume is created with the container, unless it exists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeMount {
    /// Name of the volume; empty for an anonymous volume. `create` fills it in.
    pub name: String,
    /// Absolute path in the container.
    pub target: PathBuf,
    /// Whether the mount is read-only.
    pub read_only: bool,
    /// Do not copy the image's files into an empty volume.
    pub no_copy: bool,
    /// Mount only this path within the volume.
    pub subpath: Option<String>,
    /// Driver of the volume; empty for the existing volume's driver, or `local`. `create` fills it
    /// in.
    pub driver: String,
    /// Whether a user has given the name. Then the volume outlives the container, even if it is
    /// another container's anonymous volume.
    pub named: bool,
    /// Driver options for a new volume. Not stored.
    #[serde(skip)]
    pub options: DriverOptions,
    /// Labels for a new volume. Not stored.
    #[serde(skip)]
    pub labels: BTreeMap<String, String>,
}

/// A mount of an image's files. The container keeps the image as long as it exists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageMount {
    /// Name or id of an image in the store.
    pub image: String,
    /// Id of the image. `create` fills it in.
    pub id: String,
    /// Absolute path in the container.
    pub target: PathBuf,
    /// Mount only this path within the image.
    pub subpath: Option<String>,
}

/// Options of a volume driver. Passwords are masked in debug output.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct DriverOptions(pub BTreeMap<String, String>);

impl fmt::Debug for DriverOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        shoal_volumes::masked(&self.0).fmt(f)
    }
}

impl BindOptions {
    /// Whether read-only also applies to the mounts below the source, as with Docker.
    pub(crate) fn read_only_below(&self) -> bool {
        !self.non_recursive && !self.read_only_non_recursive
    }
}

impl Mount {
    /// A bind mount, including all mounts below the source.
    pub fn bind(source: impl Into<PathBuf>, target: impl Into<PathBuf>, read_only: bool) -> Mount {
        let (source, target) = (source.into(), target.into());
        Mount::Bind { source, target, read_only, options: BindOptions::default() }
    }

    /// A tmpfs that all users may write to.
    pub fn tmpfs(target: impl Into<PathBuf>) -> Mount {
        Mount::Tmpfs {
            target: target.into(),
            size: None,
            mode: None,
            read_only: false,
            exec: false,
            shared: false,
            options: Vec::new(),
        }
    }

    /// The mount's path in the container.
    pub fn target(&self) -> &Path {
        match self {
            Mount::Bind { target, .. } | Mount::Tmpfs { target, .. } => target,
            Mount::Volume(volume) => &volume.target,
            Mount::Image(image) => &image.target,
        }
    }
}

/// Checks everything that does not depend on the host.
pub(crate) fn check(mounts: &[Mount]) -> Result<(), RuntimeError> {
    let invalid = |reason: String| Err(RuntimeError::Invalid { field: "mount", reason });
    for mount in mounts {
        let target = mount.target();
        if !target.is_absolute() || target.parent().is_none() {
            return invalid(format!("target {target:?} must be an absolute path below /"));
        }
        // Another container could swap links in it while libcontainer creates the device nodes.
        if matches!(mount, Mount::Volume(volume) if !volume.name.is_empty())
            && target == Path::new("/dev")
        {
            return invalid("a named volume cannot replace /dev: use a bind mount".to_owned());
        }
        if is_inside_proc(target) {
            return invalid(format!("{target:?} cannot be mounted because it is inside /proc"));
        }
        if let Mount::Bind { source, .. } = mount
            && !source.is_absolute()
        {
            return invalid(format!("source {source:?} must be an absolute path"));
        }
        let (kind, subpath) = match mount {
            Mount::Volume(volume) => ("volume", &volume.subpath),
            Mount::Image(image) => ("image", &image.subpath),
            _ => continue,
        };
        check_subpath(subpath.as_deref().unwrap_or_default())
            .map_err(|reason| RuntimeError::Mount { kind, reason })?;
    }
    Ok(())
}

/// Whether a path is in the part of `/proc` that no mount may cover.
pub(crate) fn is_inside_proc(path: &Path) -> bool {
    let proc = Path::new("/proc");
    path != proc
        && path.starts_with(proc)
        && !REPLACEABLE.iter().any(|file| Path::new(file) == path)
}

/// Runs a file system operation on a host path with a time limit. The file system may not respond
/// if its server is down.
pub(crate) fn on_host<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> T + Send + 'static,
) -> Result<T, RuntimeError> {
    within(path, HOST_TIMEOUT, work).ok_or_else(|| {
        let (shown, seconds) = (path.display(), HOST_TIMEOUT.as_secs());
        let reason = format!(
            "no response for {shown} within {seconds} s: check the server of its file system"
        );
        RuntimeError::Mount { kind: "bind", reason }
    })
}

/// Checks that the sources of bind mounts exist, or creates them.
pub(crate) fn check_sources(mounts: &[Mount]) -> Result<(), RuntimeError> {
    let invalid = |reason: String| RuntimeError::Mount { kind: "bind", reason };
    for mount in mounts {
        let Mount::Bind { source, options, .. } = mount else { continue };
        let (make, shown) = (options.create_source, source.display());
        let found = on_host(source, move |path| match fs::metadata(path) {
            Err(_) if make => fs::create_dir_all(path),
            other => other.map(drop),
        });
        match found? {
            Ok(()) => {}
            Err(e) if make => {
                return Err(invalid(format!("cannot create the bind source {shown}: {e}")));
            }
            Err(_) => {
                return Err(invalid(format!("bind source path does not exist: {shown}")));
            }
        }
    }
    Ok(())
}

/// The entries for the OCI configuration. `volumes` has the path on the host of each volume and
/// image, by its index in `mounts`. Parent directories are mounted before their children,
/// independent of the given order. Mounts that the shim makes itself are absent.
pub(crate) fn oci(mounts: &[Mount], volumes: &BTreeMap<usize, PathBuf>) -> Vec<Value> {
    let mut order: Vec<usize> = (0..mounts.len()).filter(|n| !is_late(&mounts[*n])).collect();
    order.sort_by_key(|n| mounts[*n].target().components().count());
    let entry = |n: &usize| match &mounts[*n] {
        Mount::Bind { source, target, read_only, options } => {
            let mode = match (read_only, options.read_only_below()) {
                (false, _) => "rw",
                (true, true) => "rro",
                (true, false) => "ro",
            };
            let bind = if options.non_recursive { "bind" } else { "rbind" };
            Some(json!({
                "destination": target, "type": "bind", "source": source, "options": [bind, mode],
            }))
        }
        Mount::Volume(VolumeMount { target, read_only, .. }) => {
            let mode = if *read_only { "rro" } else { "rw" };
            let source = volumes.get(n)?;
            Some(json!({
                "destination": target, "type": "bind", "source": source, "options": ["rbind", mode],
            }))
        }
        Mount::Image(ImageMount { target, .. }) => {
            let (source, options) = (volumes.get(n)?, ["rbind", "rro"]);
            Some(json!({
                "destination": target, "type": "bind", "source": source, "options": options,
            }))
        }
        Mount::Tmpfs { target, size, mode, read_only, exec, options: further, .. } => {
            let mut options = vec!["nosuid".to_owned(), "nodev".to_owned()];
            options.extend((!exec).then(|| "noexec".to_owned()));
            options.extend(read_only.then(|| "ro".to_owned()));
            options.push(format!("mode={:o}", mode.unwrap_or(0o1777)));
            options.extend(size.map(|bytes| format!("size={bytes}")));
            options.extend_from_slice(further);
            Some(json!({
                "destination": target, "type": "tmpfs", "source": "tmpfs", "options": options,
            }))
        }
    };
    order.iter().filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::propagation::propagation_changes;
    use crate::spec::ContainerSpec;
    use crate::workdir;
    use shoal_volumes::testserver::Gone;

    #[test]
    fn a_bind_whose_server_is_gone_is_refused_after_a_while() {
        let server = Gone::new().unwrap();
        let options = BindOptions { propagation: Propagation::Rshared, ..BindOptions::default() };
        let (source, target) = (server.path().join("x"), "/mnt".into());
        let mounts = vec![Mount::Bind { source, target, read_only: false, options }];
        let spec = ContainerSpec { mounts: mounts.clone(), ..ContainerSpec::default() };
        for error in [
            check_sources(&mounts).unwrap_err(),
            propagation_changes(&mounts).unwrap_err(),
            workdir::make(&spec, "/mnt/deep", Path::new("/")).unwrap_err(),
        ] {
            assert!(error.to_string().contains("check the server of its file system"), "{error}");
        }
    }

    #[test]
    fn only_some_files_of_proc_can_be_replaced() {
        for target in ["/proc", "/proc/meminfo", "/process", "/sys/fs/cgroup"] {
            check(&[Mount::bind("/srv", target, false)]).unwrap();
        }
        for target in ["/proc/sys", "/proc//self/attr", "/proc/meminfo/x"] {
            let error = check(&[Mount::tmpfs(target)]).unwrap_err().to_string();
            assert!(error.ends_with("cannot be mounted because it is inside /proc"), "{error}");
        }
    }

    #[test]
    fn what_contains_others_is_mounted_first_and_read_only_holds_below() {
        let bind = |target: &str, read_only, options| Mount::Bind {
            source: "/srv".into(),
            target: target.into(),
            read_only,
            options,
        };
        let volume = VolumeMount { target: "/data".into(), read_only: true, ..Default::default() };
        let flat = BindOptions { non_recursive: true, ..BindOptions::default() };
        let mounts = [
            bind("/data/in/deep", true, BindOptions::default()),
            bind("/data/in", true, flat),
            Mount::Volume(volume),
        ];
        let volumes = BTreeMap::from([(2, "/v/_data".into())]);
        let all = oci(&mounts, &volumes);
        let shown: Vec<_> = all.iter().map(|m| (&m["destination"], &m["options"])).collect();
        assert_eq!(
            json!(shown),
            json!([
                ["/data", ["rbind", "rro"]],
                ["/data/in", ["bind", "ro"]],
                ["/data/in/deep", ["rbind", "rro"]],
            ])
        );
    }

    #[test]
    fn mounts_of_older_records_are_read_and_options_are_neither_kept_nor_shown() {
        let old = r#"{"type":"bind","source":"/a","target":"/b","read_only":true}"#;
        let read: Mount = serde_json::from_str(old).unwrap();
        assert!(matches!(read, Mount::Bind { options, .. } if options == BindOptions::default()));
        let old = r#"{"type":"tmpfs","target":"/b","size":null,"mode":null}"#;
        assert!(matches!(serde_json::from_str(old).unwrap(), Mount::Tmpfs { exec: false, .. }));
        let options = BTreeMap::from([("o".to_owned(), "username=me,password=hidden".to_owned())]);
        let options = DriverOptions(options);
        let volume = Mount::Volume(VolumeMount { options, ..VolumeMount::default() });
        assert!(!format!("{volume:?}").contains("hidden"));
        assert!(!serde_json::to_string(&volume).unwrap().contains("hidden"));
    }
}
