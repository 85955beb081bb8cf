//! Creates a container's working directory if it does not exist, as Docker does.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags, fchmod, mkdirat, openat, openat2};
use rustix::io::Errno;
use rustix::process::fchdir;

use crate::error::{IoContext, RuntimeError};
use crate::mount::{Mount, VolumeMount, on_host};
use crate::spec::ContainerSpec;

/// Symbolic links are resolved within the container's root. Those in `/proc` that lead to a process's
/// files are refused, as they may lead out of it (CVE-2024-21626).
const INSIDE: ResolveFlags = ResolveFlags::IN_ROOT.union(ResolveFlags::NO_MAGICLINKS);

/// Creates a missing working directory, in the image or in the bind mount that contains it. Returns
/// the path if the directory is on a volume or tmpfs: it can then only be created inside the
/// container.
pub(crate) fn make(
    spec: &ContainerSpec,
    cwd: &str,
    rootfs: &Path,
) -> Result<Option<PathBuf>, RuntimeError> {
    let cwd = Path::new(cwd);
    let over = spec.mounts.iter().filter(|mount| cwd.starts_with(mount.target()));
    let over = over.max_by_key(|mount| mount.target().components().count());
    let (root, below) = match over {
        None => (rootfs, Path::new("/")),
        Some(mount) if mount.target() == cwd => return Ok(None),
        Some(Mount::Bind { source, target, read_only: false, .. }) => {
            (source.as_path(), target.as_path())
        }
        Some(Mount::Tmpfs { .. } | Mount::Volume(VolumeMount { read_only: false, .. })) => {
            return Ok(Some(cwd.to_owned()));
        }
        // A read-only mount. If the directory does not exist there, the start reports it.
        Some(_) => return Ok(None),
    };
    let inner = cwd.strip_prefix(below).unwrap_or(cwd).to_owned();
    match on_host(root, move |root| directories(root, &inner))? {
        Err(Errno::NOTDIR | Errno::EXIST) => {
            let reason =
                format!("cannot create {}: a part of the path is not a directory", cwd.display());
            Err(RuntimeError::Invalid { field: "working directory", reason })
        }
        other => other.map(|_| None).at("create the working directory in", root),
    }
}

/// Creates and enters a working directory from inside the container. libcontainer checks only the
/// directory that it enters itself.
pub(crate) fn enter(cwd: &Path) -> io::Result<()> {
    Ok(fchdir(directories(Path::new("/"), cwd)?)?)
}

/// Creates the missing directories of a path below `root`, and opens the last one.
fn directories(root: &Path, inner: &Path) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(root, flags, Mode::empty())?;
    let find = |path: &Path| openat2(&root, path, flags, Mode::empty(), INSIDE);
    let mut parent = find(Path::new("."))?;
    let mut path = PathBuf::new();
    for part in inner.components() {
        path.push(part);
        parent = match find(&path) {
            Err(Errno::NOENT) => {
                let mode = Mode::from_raw_mode(0o755);
                match mkdirat(&parent, part.as_os_str(), mode) {
                    // Another replica has just created it. For a link without a target, the error stays.
                    Err(Errno::EXIST) => {
                        parent = find(&path).map_err(|_| Errno::EXIST)?;
                        continue;
                    }
                    made => made?,
                }
                // Another container may write to the directory above, and could put a link to a file
                // of the host in this one's place. So it is opened without following links.
                let new = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let made = openat(&parent, part.as_os_str(), new, Mode::empty())?;
                // `mkdirat` applies this process's umask, `fchmod` does not.
                fchmod(&made, mode)?;
                made
            }
            other => other?,
        };
    }
    Ok(parent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    #[test]
    fn directories_are_created_within_the_root_and_existing_ones_stay() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("srv")).unwrap();
        symlink("/srv", root.join("app")).unwrap();
        symlink("/../../outside", root.join("away")).unwrap();
        fs::write(root.join("file"), "").unwrap();
        let spec = ContainerSpec::default();
        assert!(make(&spec, "/app/one/two", &root).unwrap().is_none());
        let made = fs::metadata(root.join("srv/one/two")).unwrap();
        assert!(made.is_dir() && made.permissions().mode() & 0o777 == 0o755);
        make(&spec, "/", &root).unwrap();
        assert!(make(&spec, "/away/x", &root).is_err(), "the link's target does not exist");
        assert!(!dir.path().join("outside").exists());
        let error = make(&spec, "/file/x", &root).unwrap_err().to_string();
        assert!(error.contains("cannot create /file/x"), "{error}");
    }

    #[test]
    fn the_directory_is_created_on_the_mount_that_contains_it() {
        let dir = tempfile::tempdir().unwrap();
        let (root, data) = (dir.path().join("root"), dir.path().join("data"));
        fs::create_dir(&root).unwrap();
        fs::create_dir(&data).unwrap();
        let bind = Mount::bind(&data, "/data", false);
        let memory = Mount::tmpfs("/cache");
        let spec = ContainerSpec { mounts: vec![bind, memory], ..ContainerSpec::default() };
        assert!(make(&spec, "/data/app", &root).unwrap().is_none());
        assert!(data.join("app").is_dir() && !root.join("data").exists());
        assert_eq!(make(&spec, "/cache/app", &root).unwrap(), Some("/cache/app".into()));
        assert_eq!(make(&spec, "/cache", &root).unwrap(), None);
    }
}
