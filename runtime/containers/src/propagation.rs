//! Mount propagation of bind mounts: whether mounts that the host or the container makes after the
//! start also appear on the other side.
//!
//! libcontainer always makes the container's mounts slaves of the host's mounts. The shim sets any
//! other propagation after the container is created and before it is started.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use shoal_common::Mounts;

use crate::error::RuntimeError;
use crate::mount::{Mount, on_host};

/// Which mounts that are made after the container's start also appear on the other side. Variants
/// with an `R` also apply to mounts below the source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Propagation {
    /// None.
    Private,
    /// None. Mounts below the source stay mounted while the container runs, even if the host
    /// unmounts them.
    #[default]
    Rprivate,
    /// Mounts of the host and of the container.
    Shared,
    /// Mounts of the host and of the container.
    Rshared,
    /// Mounts of the host.
    Slave,
    /// Mounts of the host.
    Rslave,
}

impl Propagation {
    /// Docker's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Propagation::Private => "private",
            Propagation::Rprivate => "rprivate",
            Propagation::Shared => "shared",
            Propagation::Rshared => "rshared",
            Propagation::Slave => "slave",
            Propagation::Rslave => "rslave",
        }
    }

    /// Whether the container's mounts appear on the host.
    pub(crate) fn is_shared(self) -> bool {
        matches!(self, Propagation::Shared | Propagation::Rshared)
    }
}

/// A bind mount or tmpfs whose propagation the shim must change. Part of `shim.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PropagationChange {
    /// Path on the host; `None` for a tmpfs.
    pub(crate) source: Option<PathBuf>,
    pub(crate) target: PathBuf,
    pub(crate) propagation: Propagation,
    pub(crate) recursive: bool,
    pub(crate) read_only: bool,
    /// Whether read-only also applies to the mounts below the source.
    #[serde(default)]
    pub(crate) read_only_below: bool,
}

/// Makes binds slaves if they contain one of the `runtime` directories or are within one, as Docker
/// does. As private binds they would keep roots and volumes of ended containers mounted, and lack
/// those of later ones.
///
/// # Errors
/// When such a bind has another propagation than `rslave`, `rshared`, or the default, `rprivate`.
pub(crate) fn make_slaves(mounts: &mut [Mount], runtime: &[&Path]) -> Result<(), RuntimeError> {
    for mount in mounts {
        let Mount::Bind { source, options, .. } = mount else { continue };
        if matches!(options.propagation, Propagation::Rslave | Propagation::Rshared) {
            continue;
        }
        let real = on_host(source, |path| path.canonicalize())?;
        let real = real.unwrap_or_else(|_| source.clone());
        if !runtime.iter().any(|own| own.starts_with(&real) || real.starts_with(own)) {
            continue;
        }
        if options.propagation != Propagation::default() {
            let reason = format!(
                "must use either propagation mode \"rslave\" or \"rshared\" when mount source is within the daemon root, bind mount source: {:?}, propagation: {:?}",
                source.display().to_string(),
                options.propagation.as_str()
            );
            return Err(RuntimeError::Mount { kind: "bind", reason });
        }
        options.propagation = Propagation::Rslave;
    }
    Ok(())
}

/// The mounts whose propagation the shim must change, in mount order.
pub(crate) fn propagation_changes(
    mounts: &[Mount],
) -> Result<Vec<PropagationChange>, RuntimeError> {
    let mut all = Vec::new();
    for mount in mounts {
        if let Mount::Tmpfs { target, shared: true, .. } = mount {
            all.push(PropagationChange {
                source: None,
                target: target.clone(),
                propagation: Propagation::Shared,
                recursive: false,
                read_only: false,
                read_only_below: false,
            });
        }
        let Mount::Bind { source, target, read_only, options } = mount else { continue };
        let propagation = options.propagation;
        if matches!(propagation, Propagation::Slave | Propagation::Rslave) {
            continue;
        }
        if propagation.is_shared() && !on_host(source, is_shared)?.unwrap_or(false) {
            let reason = format!(
                "path {} is not on a shared mount, which {} needs; make it one (mount --make-shared)",
                source.display(),
                propagation.as_str()
            );
            return Err(RuntimeError::Mount { kind: "bind", reason });
        }
        let (source, target, read_only) = (Some(source.clone()), target.clone(), *read_only);
        let recursive = !options.non_recursive;
        let read_only_below = options.read_only_below();
        all.push(PropagationChange {
            source,
            target,
            propagation,
            recursive,
            read_only,
            read_only_below,
        });
    }
    all.sort_by_key(|change| change.target.components().count());
    Ok(all)
}

/// Whether the mount that contains this path propagates mounts below it.
fn is_shared(path: &Path) -> io::Result<bool> {
    // `PATH`, since opening a named pipe for reading would block until it has a writer.
    let file = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()))?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"));
    let id = id.and_then(|id| id.trim().parse().ok());
    Ok(Mounts::read()?.iter().any(|mount| Some(mount.id) == id && mount.is_shared))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bind_is_private_unless_the_runtimes_mounts_may_be_in_it() {
        let home = tempfile::tempdir().unwrap();
        let containers = home.path().join("data/containers");
        fs::create_dir_all(&containers).unwrap();
        std::os::unix::fs::symlink(home.path().join("data"), home.path().join("link")).unwrap();
        let sources = ["", "data", "link", "data/containers/x", "data/other"];
        let mut mounts = sources.map(|source| Mount::bind(home.path().join(source), "/mnt", true));
        make_slaves(&mut mounts, &[&containers]).unwrap();
        let words = mounts.iter().map(|mount| match mount {
            Mount::Bind { options, .. } => options.propagation.as_str(),
            _ => "",
        });
        let words: Vec<_> = words.collect();
        assert_eq!(words, ["rslave", "rslave", "rslave", "rslave", "rprivate"]);
    }

    #[test]
    fn a_bind_with_the_runtimes_mounts_cannot_have_any_other_propagation() {
        let home = tempfile::tempdir().unwrap();
        let containers = home.path().join("containers");
        fs::create_dir_all(&containers).unwrap();
        let made = |source: &str, propagation| {
            let mut mount = Mount::bind(home.path().join(source), "/mnt", true);
            let Mount::Bind { options, .. } = &mut mount else { unreachable!("it is a bind") };
            options.propagation = propagation;
            let mut mounts = [mount];
            make_slaves(&mut mounts, &[&containers]).map_err(|error| error.to_string())
        };
        for refused in [Propagation::Private, Propagation::Slave, Propagation::Shared] {
            let error = made("containers", refused).unwrap_err();
            assert!(error.contains("\"rslave\" or \"rshared\""), "{error}");
            assert_eq!(made("other", refused), Ok(()));
        }
        for allowed in [Propagation::Rslave, Propagation::Rshared] {
            assert_eq!(made("containers", allowed), Ok(()));
        }
    }
}
