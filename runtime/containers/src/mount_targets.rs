//! Checks where a container's mounts end up once symbolic links are followed.
//!
//! libcontainer keeps a target within the root, but lets it cover `/`, `/dev` or parts of `/proc`,
//! which it then trusts while it still has the host's privileges. A link may be in the image or in
//! an earlier mount, so the mounts are traced in their order.
//!
//! A running container that shares a volume can add a link to it after this check. So libcontainer
//! gets only resolved targets, and none that is inside a volume or bind mount. Those become a [`Nest`].

use std::path::{Component, Path, PathBuf};

use rustix::fs::{PROC_SUPER_MAGIC, statfs};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{IoContext, RuntimeError};
use crate::late_binds::LateBind;
use crate::mount::{is_inside_proc, on_host};
use crate::network_files::{MAX_LINKS, link_at};

/// Directory of the bundle in which the shim assembles the nests.
pub(crate) const NESTS: &str = "nests";

/// An entry of `mounts` in the OCI configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OciMount {
    pub(crate) destination: PathBuf,
    #[serde(rename = "type")]
    file_system: String,
    source: PathBuf,
    options: Option<Vec<String>>,
}

/// A volume or bind mount with further mounts inside it. Part of `shim.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Nest {
    /// Its destination is relative to [`NESTS`].
    pub(crate) outer: OciMount,
    /// Their destinations have the outer mount as their root.
    pub(crate) inner: Vec<OciMount>,
}

/// The container's files after some of its mounts.
struct Tree<'a> {
    rootfs: &'a Path,
    /// Their destinations contain no links.
    mounted: Vec<OciMount>,
}

/// Checks the mounts of an OCI configuration, and those that the shim adds. Rewrites the
/// configuration so that no later link can redirect a mount, and returns the nests that it needs.
pub(crate) fn secure(
    rootfs: &Path,
    bundle: &Path,
    config: &mut Value,
    late: &[LateBind],
) -> Result<Vec<Nest>, RuntimeError> {
    let invalid = |error: serde_json::Error| RuntimeError::Invalid {
        field: "mount",
        reason: error.to_string(),
    };
    let mut tree = Tree { rootfs, mounted: Vec::new() };
    for mount in Vec::<OciMount>::deserialize(&config["mounts"]).map_err(invalid)? {
        tree.add(mount)?;
    }
    let mut mounts = Vec::new();
    let mut nests = Vec::new();
    for mut nest in group(&tree.mounted) {
        if nest.inner.is_empty() {
            mounts.push(nest.outer);
            continue;
        }
        let name = PathBuf::from(nests.len().to_string());
        let source = bundle.join(NESTS).join(&name);
        mounts.push(OciMount::bind(source, std::mem::replace(&mut nest.outer.destination, name)));
        nests.push(nest);
    }
    for bind in late {
        tree.add(OciMount::bind(bind.source.clone(), bind.target.clone()))?;
    }
    config["mounts"] = serde_json::to_value(mounts).map_err(invalid)?;
    Ok(nests)
}

/// Puts each mount into the outermost volume or bind mount that contains its resolved target.
fn group(mounts: &[OciMount]) -> Vec<Nest> {
    let mut nests: Vec<Nest> = Vec::new();
    for mount in mounts {
        let target = &mount.destination;
        match nests.iter_mut().rfind(|nest| target.starts_with(&nest.outer.destination)) {
            Some(Nest { outer, inner })
                if outer.file_system == "bind" && outer.destination != *target =>
            {
                let mut destination = PathBuf::from("/");
                destination.extend(target.iter().skip(outer.destination.iter().count()));
                inner.push(OciMount { destination, ..mount.clone() });
            }
            _ => nests.push(Nest { outer: mount.clone(), inner: Vec::new() }),
        }
    }
    nests
}

impl OciMount {
    /// A recursive bind mount that keeps the flags of its source's mounts.
    fn bind(source: PathBuf, destination: PathBuf) -> OciMount {
        let options = Some(vec!["rbind".to_owned()]);
        OciMount { destination, file_system: "bind".to_owned(), source, options }
    }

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
        let mut config = json!({ "mounts": Vec::from_iter(targets.iter().map(bind)) });
        secure(files.path(), Path::new("/bundle"), &mut config, &[]).map(drop)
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
