//! Checks where a container's mounts end up once symbolic links are followed.
//!
//! libcontainer keeps a target within the root, but lets it cover `/`, `/dev` or parts of `/proc`,
//! which it then trusts while it still has the host's privileges. A link may be in the image or in
//! an earlier mount, so the mounts are traced in their order.

use std::path::{Component, Path, PathBuf};

use rustix::fs::{PROC_SUPER_MAGIC, statfs};
use rustix::io::Errno;
use serde::Deserialize;
use serde_json::Value;

use crate::error::{IoContext, RuntimeError};
use crate::late_binds::LateBind;
use crate::mount::{is_inside_proc, on_host};
use crate::network_files::{MAX_LINKS, link_at};

/// An entry of `mounts` in the OCI configuration.
#[derive(Deserialize)]
struct OciMount {
    destination: PathBuf,
    #[serde(rename = "type")]
    file_system: String,
    source: PathBuf,
}

/// The container's files after some of its mounts.
struct Tree<'a> {
    rootfs: &'a Path,
    /// Their destinations contain no links.
    mounted: Vec<OciMount>,
}

/// Checks the mounts of an OCI configuration, and those that the shim adds.
pub(crate) fn check(rootfs: &Path, config: &Value, late: &[LateBind]) -> Result<(), RuntimeError> {
    let mounts = Vec::<OciMount>::deserialize(&config["mounts"])
        .map_err(|error| RuntimeError::Invalid { field: "mount", reason: error.to_string() })?;
    let late = late.iter().map(|bind| OciMount {
        destination: bind.target.clone(),
        file_system: "bind".to_owned(),
        source: bind.source.clone(),
    });
    let mut tree = Tree { rootfs, mounted: Vec::new() };
    mounts.into_iter().chain(late).try_for_each(|mount| tree.add(mount))
}

impl OciMount {
    fn is_procfs(&self) -> Result<bool, RuntimeError> {
        if self.file_system != "bind" {
            return Ok(self.file_system == "proc");
        }
        let found = on_host(&self.source, |source| statfs(source))?;
        Ok(found.at("inspect", &self.source)?.f_type == PROC_SUPER_MAGIC)
    }
}

impl Tree<'_> {
    fn add(&mut self, mount: OciMount) -> Result<(), RuntimeError> {
        let target = &mount.destination;
        let resolved = self.resolve(target)?;
        if is_inside_proc(&resolved) {
            return Err(rejected(target, "it is inside /proc"));
        }
        let covers_trusted_files = match resolved.to_str() {
            Some("/") => true,
            Some("/dev") => resolved != *target,
            Some("/proc") => resolved != *target || !mount.is_procfs()?,
            _ => false,
        };
        if covers_trusted_files {
            return Err(rejected(target, &format!("it would replace {}", resolved.display())));
        }
        self.mounted.push(OciMount { destination: resolved, ..mount });
        Ok(())
    }

    /// Follows all links in a path. Missing parts count as directories, which libcontainer creates.
    fn resolve(&self, target: &Path) -> Result<PathBuf, RuntimeError> {
        let mut path = target.to_owned();
        'links: for _ in 0..=MAX_LINKS {
            let mut resolved = PathBuf::from("/");
            let mut rest = path.components();
            while let Some(part) = rest.next() {
                match part {
                    // These have links that cannot be read before they are mounted.
                    Component::ParentDir
                        if resolved.starts_with("/proc") || resolved.starts_with("/sys") =>
                    {
                        return Err(rejected(target, "it leads through /proc or /sys"));
                    }
                    Component::ParentDir => {
                        resolved.pop();
                    }
                    Component::Normal(name) => {
                        if let Some(link) = self.link(&resolved.join(name))? {
                            path = resolved.join(link).join(rest.as_path());
                            continue 'links;
                        }
                        resolved.push(name);
                    }
                    _ => {}
                }
            }
            return Ok(resolved);
        }
        Err(rejected(target, "it has too many levels of symbolic links"))
    }

    /// Reads the link at a path whose parent is resolved. `None` if there is no link.
    fn link(&self, path: &Path) -> Result<Option<PathBuf>, RuntimeError> {
        let topmost = self.mounted.iter().rfind(|mount| path.starts_with(&mount.destination));
        let link = match topmost {
            None => link_at(self.rootfs, path),
            Some(mount) if mount.file_system == "bind" && mount.destination != path => {
                let inner: PathBuf = path.iter().skip(mount.destination.iter().count()).collect();
                on_host(&mount.source, move |source| link_at(source, &inner))?
            }
            Some(_) => Ok(None),
        };
        match link {
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
            link => link.at("resolve the mount target", path),
        }
    }
}

fn rejected(target: &Path, cause: &str) -> RuntimeError {
    let reason = format!("{target:?} cannot be mounted because {cause}");
    RuntimeError::Invalid { field: "mount", reason }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::os::unix::fs::symlink;

    /// Mounts a volume at each target. The image and the volume both have `link`.
    fn mount(link: &str, targets: &[&str]) -> Result<(), RuntimeError> {
        let files = tempfile::tempdir().unwrap();
        symlink(link, files.path().join("link")).unwrap();
        let bind =
            |target| json!({ "destination": target, "type": "bind", "source": files.path() });
        check(files.path(), &json!({ "mounts": Vec::from_iter(targets.iter().map(bind)) }), &[])
    }

    #[test]
    fn links_in_the_image_and_in_earlier_mounts_are_followed() {
        for [link, cause] in [
            ["/proc/sys", "inside /proc"],
            ["../../../proc/self/attr", "inside /proc"],
            ["/proc/net/../../sys", "leads through"],
            ["/proc", "replace /proc"],
            ["/dev", "replace /dev"],
            ["..", "replace /"],
            ["link", "too many levels"],
        ] {
            for targets in [&["/link"][..], &["/data", "/data/link"], &["/new/../link"]] {
                let error = mount(link, targets).unwrap_err().to_string();
                assert!(error.contains(cause), "{link} {targets:?}: {error}");
            }
        }
    }

    #[test]
    fn ordinary_links_and_the_files_of_lxcfs_are_accepted() {
        mount("../run", &["/link/secrets", "/proc/meminfo", "/dev/shm", "/sys/fs/cgroup"]).unwrap();
        // The second mount hides the first one's link.
        mount("/proc", &["/a/b", "/a", "/a/b/link"]).unwrap();
    }
}
