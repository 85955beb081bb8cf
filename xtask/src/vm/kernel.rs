//! Debian's kernels, unpacked below `target/vm` instead of installed.

use crate::{
    architecture::Architecture,
    packages::{self, Lists},
    process,
};
use anyhow::{Context as _, bail};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Which of the offered kernels is taken.
#[derive(Clone, Copy)]
pub(super) enum Age {
    Oldest,
    Newest,
}

/// An unpacked kernel package.
pub(super) struct Kernel {
    directory: PathBuf,
    pub(super) release: String,
    pub(super) architecture: Architecture,
}

impl Kernel {
    /// Downloads and unpacks the newest matching kernel, unless it is there already.
    pub(super) fn fetch(
        version: &str,
        architecture: Architecture,
        lists: &Lists,
        directory: &Path,
    ) -> anyhow::Result<Self> {
        let prefix = format!("linux-image-{version}.");
        let suffix = format!("-cloud-{}", architecture.name());
        let offered = lists.names(&prefix)?.into_iter().filter(|name| name.ends_with(&suffix));
        let Some(package) = offered.max_by_key(|name| numbers(name)) else {
            bail!(
                "{} offers no package {prefix}*{suffix}: name another version, or add a source \
                 that has it (6.1 is in Debian 12, 6.12 in its backports)",
                packages::distribution()
            );
        };
        Self::unpack(&package, architecture, lists, directory)
    }

    /// The same for a kernel for physical hosts. Cloud kernels lack most cards' drivers.
    pub(super) fn fetch_with_all_drivers(
        age: Age,
        architecture: Architecture,
        lists: &Lists,
        directory: &Path,
    ) -> anyhow::Result<Self> {
        let names = lists.names("linux-image-")?;
        let offered = names.iter().filter(|name| has_no_flavour(name, architecture));
        let package = match age {
            Age::Oldest => offered.min_by_key(|name| numbers(name)),
            Age::Newest => offered.max_by_key(|name| numbers(name)),
        };
        let package = package.context("the package lists have no kernel")?;
        Self::unpack(package, architecture, lists, directory)
    }

    fn unpack(
        package: &str,
        architecture: Architecture,
        lists: &Lists,
        directory: &Path,
    ) -> anyhow::Result<Self> {
        let release = package.trim_start_matches("linux-image-").to_owned();
        let unpacked = directory.join(package);
        if !unpacked.exists() {
            println!("Downloading {package}: it is unpacked below target/vm, not installed.");
            let new = packages::empty(&directory.join("new"))?;
            let offered = lists.names("linux-")?;
            // Debian 14 splits a kernel into four packages.
            for part in ["image", "base", "binary", "modules"] {
                let name = format!("linux-{part}-{release}");
                if offered.contains(&name) {
                    lists.unpack(&name, &new)?;
                }
            }
            fs::rename(&new, &unpacked)?;
        }
        Ok(Self { directory: unpacked, release, architecture })
    }

    pub(super) fn image(&self) -> PathBuf {
        let with_modules =
            self.directory.join("usr/lib/modules").join(&self.release).join("vmlinuz");
        if with_modules.is_file() {
            return with_modules;
        }
        self.directory.join("boot").join(format!("vmlinuz-{}", self.release))
    }

    /// Copies the modules into a root file system.
    pub(super) fn copy_modules(&self, root: &Path) -> anyhow::Result<()> {
        // Debian 13 moved the modules to /usr.
        let places = ["lib/modules", "usr/lib/modules"].map(|p| self.directory.join(p));
        let place = places.iter().find(|p| p.is_dir()).unwrap_or(&places[0]);
        let to = root.join("lib/modules");
        fs::create_dir_all(&to)?;
        process::run(Command::new("cp").arg("-a").arg(place.join(&self.release)).arg(to))?;
        process::run(Command::new("/usr/sbin/depmod").arg("-b").arg(root).arg(&self.release))
    }
}

/// Whether the architecture follows the version directly, without `-cloud` or `-rt`.
fn has_no_flavour(package: &str, architecture: Architecture) -> bool {
    let before = package.strip_suffix(&format!("-{}", architecture.name()));
    before.is_some_and(|before| before.ends_with(|c: char| c.is_ascii_digit()))
}

/// Returns the numbers in a package's name, which order its versions.
fn numbers(name: &str) -> Vec<u64> {
    name.split(|c: char| !c.is_ascii_digit()).filter_map(|part| part.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_for_physical_hosts_has_no_flavour() {
        let is_plain = |rest| has_no_flavour(&format!("linux-image-{rest}"), Architecture::Amd64);
        for rest in ["6.1.0-59-amd64", "7.2.13+deb14-amd64"] {
            assert!(is_plain(rest), "{rest}");
        }
        for rest in ["amd64", "6.1.0-59-rt-amd64", "6.1.0-59-amd64-dbg", "7.2.13+deb14-cloud-amd64"]
        {
            assert!(!is_plain(rest), "{rest}");
        }
    }

    #[test]
    fn the_newest_kernel_is_the_one_with_the_greatest_numbers() {
        let mut names = [
            "linux-image-6.1.0-56-cloud-amd64",
            "linux-image-6.1.0-9-cloud-amd64",
            "linux-image-6.1.0-47-cloud-amd64",
        ];
        names.sort_by_key(|name| numbers(name));
        assert_eq!(names[2], "linux-image-6.1.0-56-cloud-amd64");
        let backports = "linux-image-6.12.117+deb12-cloud-amd64";
        assert!(numbers(backports) > numbers("linux-image-6.12.9+deb12-cloud-amd64"));
    }
}
