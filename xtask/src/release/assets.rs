//! The files of a release's page: those of all architectures in one directory, with their checksums.

use crate::{architecture::Architecture, package, packages, process, releases, workspace};
use anyhow::{Context as _, bail};
use clap::ValueEnum as _;
use semver::Version;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

const DIRECTORY: &str = "target/assets";
const CHECKSUMS: &str = "SHA256SUMS";

/// Gathers what the steps before have packed.
pub(super) fn run() -> anyhow::Result<()> {
    let to = workspace::root().join(DIRECTORY);
    gather(&releases::product_version()?, package::directory, &to)?;
    print!("{}", fs::read_to_string(to.join(CHECKSUMS))?);
    Ok(())
}

/// Writes the checksums last, and only if no file is missing.
fn gather(
    version: &Version,
    from: impl Fn(Architecture) -> PathBuf,
    to: &Path,
) -> anyhow::Result<()> {
    packages::empty(to)?;
    let mut names = Vec::new();
    for architecture in Architecture::value_variants() {
        let from = from(*architecture);
        let packed = packed(version, &from)?;
        let end = format!("{packed}_{}", architecture.name());
        let packages = [
            format!("shoal_{end}.deb"),
            format!("shoal-dbgsym_{end}.deb"),
            format!("shoal_{end}.tar.xz"),
            package::rpm::file_name(&packed, *architecture),
        ];
        let bill = (from.join(package::BILL), format!("shoal_{end}.cdx.json"));
        for (file, name) in packages.map(|name| (from.join(&name), name)).into_iter().chain([bill])
        {
            // GitHub renames a file with special characters, and its checksum would then name no file.
            let name = name.replace(['~', '+'], ".");
            fs::copy(&file, to.join(&name))
                .with_context(|| format!("cannot copy {}", file.display()))?;
            names.push(name);
        }
    }
    names.sort();
    let sums = process::output(Command::new("sha256sum").current_dir(to).args(names))?;
    Ok(fs::write(to.join(CHECKSUMS), sums)?)
}

/// Returns Debian's version of the package of `version` in a directory, which may also have one of an
/// earlier release.
fn packed(version: &Version, directory: &Path) -> anyhow::Result<String> {
    let found = fs::read_dir(directory).into_iter().flatten().flatten().filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let (its, _) = name.strip_prefix("shoal_")?.strip_suffix(".deb")?.split_once('_')?;
        package::is_build_of(its, version).then(|| its.to_owned())
    });
    match &found.collect::<Vec<_>>()[..] {
        [one] => Ok(one.clone()),
        all => bail!(
            "{} has {} packages of {version} instead of one: run the steps packages and arm64",
            directory.display(),
            all.len()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gathers packages of Debian's version `packed`, without those whose names end with `missing`.
    /// Returns what `sha256sum --check` says of the result.
    fn checked(version: &str, packed: &str, missing: Option<&str>) -> anyhow::Result<String> {
        let own = format!("shoal-assets-{}-{:?}", std::process::id(), std::thread::current().id());
        let root = packages::empty(&std::env::temp_dir().join(own))?;
        for (architecture, machine) in [("amd64", "x86_64"), ("arm64", "aarch64")] {
            let directory = packages::empty(&root.join(architecture))?;
            let rpm = format!("shoal-{packed}-1.{machine}.rpm");
            for name in [&rpm, "shoal_*.deb", "shoal_*.tar.xz", "shoal-dbgsym_*.deb", package::BILL]
            {
                let name = name.replace('*', &format!("{packed}_{architecture}"));
                if !missing.is_some_and(|end| name.ends_with(end)) {
                    fs::write(directory.join(&name), name)?;
                }
            }
        }
        fs::write(root.join("amd64/shoal_0.3.0_amd64.deb"), "the earlier release")?;
        let to = root.join("assets");
        let said = gather(&version.parse()?, |one| root.join(one.name()), &to).and_then(|()| {
            process::output(Command::new("sha256sum").current_dir(&to).args(["--check", CHECKSUMS]))
        });
        fs::remove_dir_all(root)?;
        said
    }

    #[test]
    fn each_file_of_each_architecture_has_a_name_and_a_checksum_of_its_own() {
        let expected = "shoal-V-1.aarch64.rpm: OK\nshoal-V-1.x86_64.rpm: OK\n\
            shoal-dbgsym_V_amd64.deb: OK\nshoal-dbgsym_V_arm64.deb: OK\n\
            shoal_V_amd64.cdx.json: OK\nshoal_V_amd64.deb: OK\nshoal_V_amd64.tar.xz: OK\n\
            shoal_V_arm64.cdx.json: OK\nshoal_V_arm64.deb: OK\nshoal_V_arm64.tar.xz: OK\n";
        assert_eq!(checked("0.4.0", "0.4.0", None).unwrap(), expected.replace('V', "0.4.0"));
        let candidate = checked("0.4.0-rc.1", "0.4.0~rc.1.17+ab", None).unwrap();
        assert_eq!(candidate, expected.replace('V', "0.4.0.rc.1.17.ab"));
    }

    #[test]
    fn a_missing_file_and_a_package_of_another_version_are_refused() {
        for (packed, missing, words) in [
            ("0.4.0", Some("arm64.tar.xz"), "shoal_0.4.0_arm64.tar.xz"),
            ("0.4.0", Some(".json"), package::BILL),
            ("0.4.0~dev.17+ab", None, "has 0 packages of 0.4.0"),
        ] {
            let error = checked("0.4.0", packed, missing).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }
}
