//! The files of a container's networks: `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`.
//!
//! They are mounted after the volumes, since one of these may be at `/etc`. In the place of a file,
//! an image or a volume may have a symbolic link, such as that of systemd-resolved, whose target is
//! missing in the container. libcontainer refuses to mount there. So the links are followed here, and
//! the file is mounted at the target, as in Docker.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags, open, openat2, readlinkat};
use rustix::io::Errno;
use shoal_images::cleaned;

use crate::error::RuntimeError;
use crate::mount::{Mount, on_host};
use crate::spec::ContainerSpec;

/// Maximum number of links that are followed from one path (the kernel's limit).
pub(crate) const MAX_LINKS: usize = 40;

/// Paths of the files on the host, in the directory `data`, and in the container. `rootfs` is the
/// container's mounted root. `volumes` has the path of each volume and image, by its index in the
/// mounts. A file is left out if the user has mounted another one, or if it is missing in a
/// read-only mount, where libcontainer cannot create it.
///
/// # Errors
/// When the file system of a mount does not respond.
pub(crate) fn network_files(
    spec: &ContainerSpec,
    data: &Path,
    rootfs: &Path,
    volumes: &BTreeMap<usize, PathBuf>,
) -> Result<Vec<(PathBuf, PathBuf)>, RuntimeError> {
    let resolv_conf = spec.resolv_conf.as_ref().map(|_| "resolv.conf");
    let mut files = Vec::new();
    for name in ["hosts", "hostname"].into_iter().chain(resolv_conf) {
        let target = target(&spec.mounts, rootfs, volumes, Path::new("/etc").join(name))?;
        files.extend(target.map(|target| (data.join(name), target)));
    }
    Ok(files)
}

/// Follows the links at a path. `None` if no file can be mounted there.
fn target(
    mounts: &[Mount],
    rootfs: &Path,
    volumes: &BTreeMap<usize, PathBuf>,
    mut path: PathBuf,
) -> Result<Option<PathBuf>, RuntimeError> {
    for _ in 0..MAX_LINKS {
        let over = mounts.iter().enumerate().filter(|(_, mount)| path.starts_with(mount.target()));
        let over = over.max_by_key(|(_, mount)| mount.target().components().count());
        let (source, read_only) = match over {
            None => (None, false),
            Some((_, mount)) if mount.target() == path => return Ok(None),
            Some((_, Mount::Bind { source, read_only, .. })) => (Some(source), *read_only),
            Some((n, Mount::Volume(volume))) => (volumes.get(&n), volume.read_only),
            Some((n, Mount::Image(_))) => (volumes.get(&n), true),
            Some((_, Mount::Tmpfs { read_only, .. })) => (None, *read_only),
        };
        let below = over.map_or(Path::new("/"), |(_, mount)| mount.target());
        let inner = path.strip_prefix(below).unwrap_or(&path).to_owned();
        let link = match source {
            Some(source) => on_host(source, move |source| link_at(source, &inner))?,
            None if over.is_none() => link_at(rootfs, &inner),
            None => Err(Errno::NOENT), // a new tmpfs
        };
        match link {
            Ok(Some(link)) => path = cleaned(&path.parent().unwrap_or(below).join(link)),
            Err(Errno::NOENT) if read_only => return Ok(None),
            _ => break,
        }
    }
    Ok(Some(path))
}

/// The content of the symbolic link at a path below `root`. Other links in the path are resolved
/// within `root`. `None` if another kind of file is there.
pub(crate) fn link_at(root: &Path, path: &Path) -> Result<Option<PathBuf>, Errno> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let root = open(root, flags | OFlags::DIRECTORY, Mode::empty())?;
    let flags = flags | OFlags::NOFOLLOW;
    let found = openat2(&root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT)?;
    match readlinkat(&found, "", Vec::new()) {
        Ok(link) => Ok(Some(PathBuf::from(OsStr::from_bytes(link.to_bytes())))),
        // The kernel's answer for other kinds of files.
        Err(Errno::NOENT | Errno::INVAL) => Ok(None),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    /// Where `hosts`, `hostname` and `resolv.conf` are mounted in a container with these mounts.
    fn targets(rootfs: &Path, mounts: Vec<Mount>) -> Vec<String> {
        let spec =
            ContainerSpec { mounts, resolv_conf: Some(String::new()), ..ContainerSpec::default() };
        let files = network_files(&spec, Path::new("/data"), rootfs, &BTreeMap::new()).unwrap();
        files.into_iter().map(|(_, target)| target.display().to_string()).collect()
    }

    #[test]
    fn files_are_mounted_where_links_lead_and_a_users_own_file_stays() {
        let home = tempfile::tempdir().unwrap();
        let (root, other) = (home.path().join("root"), home.path().join("other"));
        fs::create_dir_all(root.join("etc")).unwrap();
        fs::create_dir(&other).unwrap();
        let all = ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf"];
        assert_eq!(targets(&root, Vec::new()), all);
        assert_eq!(targets(&root, vec![Mount::tmpfs("/etc")]), all);
        assert_eq!(targets(&root, vec![Mount::bind("/own", "/etc/hosts", false)]), all[1..]);

        symlink("../run/resolve/stub.conf", root.join("etc/resolv.conf")).unwrap();
        assert_eq!(targets(&root, Vec::new()), [all[0], all[1], "/run/resolve/stub.conf"]);

        // Of a read-only mount, only the files that are there can be covered.
        fs::write(other.join("hostname"), "").unwrap();
        symlink("/run/resolve/stub.conf", other.join("resolv.conf")).unwrap();
        let etc = |read_only| vec![Mount::bind(&other, "/etc", read_only)];
        assert_eq!(targets(&root, etc(true)), [all[1], "/run/resolve/stub.conf"]);
        assert_eq!(targets(&root, etc(false)), [all[0], all[1], "/run/resolve/stub.conf"]);
    }
}
