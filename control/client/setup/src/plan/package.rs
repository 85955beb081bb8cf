//! Package files, and which one a host gets.
use super::{facts::Facts, version::Version};
use crate::Problem;
use std::path::PathBuf;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub(crate) fn parse(name: &str) -> Option<Architecture> {
        match name {
            "amd64" | "x86_64" => Some(Architecture::Amd64),
            "arm64" | "aarch64" => Some(Architecture::Arm64),
            _ => None,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Source {
    File(PathBuf),
    /// The copy that an earlier installation kept on the manager.
    Manager,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Package {
    /// The file name. It has no character that is special to a shell.
    pub(crate) name: String,
    pub(crate) version: Version,
    architecture: Architecture,
    pub(crate) bytes: u64,
    pub(crate) source: Source,
}

impl Package {
    /// Returns `None` unless `name` is the file name of a Shoal package.
    pub(crate) fn parse(name: &str, bytes: u64, source: Source) -> Option<Package> {
        if !name.chars().all(|c| c.is_ascii_alphanumeric() || "._-~+".contains(c)) {
            return None;
        }
        let (version, architecture) = if let Some(stem) = name.strip_suffix(".rpm") {
            let (rest, architecture) = stem.strip_prefix("shoal-")?.rsplit_once('.')?;
            (rest.rsplit_once('-')?.0, architecture)
        } else {
            let stem = name.strip_suffix(".deb").or_else(|| name.strip_suffix(".tar.xz"))?;
            stem.strip_prefix("shoal_")?.rsplit_once('_')?
        };
        Some(Package {
            name: name.to_owned(),
            version: Version::parse(version)?,
            architecture: Architecture::parse(architecture)?,
            bytes,
            source,
        })
    }
}

/// Chooses among the packages that a host can install. It prefers the `cluster`'s version, then the
/// newest version, then the host's native format, then the first in the list.
pub(crate) fn choose<'a>(
    packages: &'a [Package],
    host: &Facts,
    cluster: Option<&Version>,
) -> Result<&'a Package, Problem> {
    let architecture = host.architecture()?;
    let rank = |package: &Package| {
        host.formats.iter().position(|format| package.name.ends_with(format.as_str()))
    };
    let likeness = |package: &Package| {
        let own = &package.version;
        cluster.map(|cluster| [own.release == cluster.release, own.is_same_build(cluster)])
    };
    let usable = packages.iter().filter(|package| package.architecture == architecture);
    let best = usable.filter(|package| rank(package).is_some()).min_by(|a, b| {
        likeness(b)
            .cmp(&likeness(a))
            .then(b.version.compare(&a.version))
            .then(rank(a).cmp(&rank(b)))
    });
    best.ok_or_else(|| {
        Problem::NoPackage(format!("{} for {}", host.formats.join(" or "), host.machine))
    })
}
