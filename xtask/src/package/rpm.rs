//! The RPM package. rpmbuild packs the tarball's files with `xtask/packaging/shoal.spec`.

use super::{Packer, SETTINGS, debian_root, packaging, set_modes, write};
use crate::{architecture::Architecture, docker, process};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The compression of a published package, in rpm's notation.
pub(super) const XZ: &str = "w6.xzdio";
const UNCOMPRESSED: &str = "w0.gzdio";

/// Returns the package's file name. rpm sorts the `~` in a version as dpkg does.
pub(crate) fn file_name(version: &str, architecture: Architecture) -> String {
    format!("shoal-{version}-1.{}.rpm", architecture.machine())
}

/// Packs a tree, and returns the package.
pub(super) fn pack(packer: &Packer, tree: &Path, compression: &str) -> anyhow::Result<PathBuf> {
    set_modes(tree)?;
    let work = packer.empty("rpmbuild")?;
    let name = file_name(&packer.version, packer.architecture);
    let mut rpmbuild = Command::new("rpmbuild");
    // Another home directory keeps the user's ~/.rpmmacros out of the package.
    rpmbuild.env("HOME", &work).env("SOURCE_DATE_EPOCH", &packer.time);
    rpmbuild.args(["-bb", "--nodeps", "--target"]);
    rpmbuild.arg(format!("{}-linux", packer.architecture.machine()));
    for definition in [
        format!("shoal_version {}", packer.version),
        format!("shoal_tree {}", tree.display()),
        format!("_topdir {}", work.display()),
        format!("_tmppath {}", work.display()),
        format!("_rpmdir {}", packer.directory.display()),
        format!("_rpmfilename {name}"),
        format!("_binary_payload {compression}"),
    ] {
        rpmbuild.arg("--define").arg(definition);
    }
    process::output(rpmbuild.arg(packaging().join("shoal.spec")))?;
    fs::remove_dir_all(work)?;
    Ok(packer.directory.join(name))
}

/// Runs `check.sh` on the package, in a Debian root with rpm and systemd. `tree` is changed into
/// the earlier version.
pub(super) fn check(packer: &Packer, tree: &Path, package: &Path) -> anyhow::Result<()> {
    let directory = packer.empty("earlier-rpm")?;
    let earlier = Packer { directory, version: "0.0.0".to_owned(), ..packer.clone() };
    // rpm only considers replacing an edited file if the two packages differ in it.
    write(&tree.join(SETTINGS), "{ }\n")?;
    let earlier = pack(&earlier, tree, UNCOMPRESSED)?;
    let root = debian_root("with-rpm", "bookworm", packer.architecture, &["rpm"])?;
    let mut check = process::as_root(Path::new("/bin/bash"), &[])?;
    check.arg(packaging().join("check.sh")).arg(root).arg(earlier).arg(package);
    process::run(check.arg(packer.file("shoal", "tar.xz")).arg(docker::client()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        package::{COMPLETIONS, FILES, read, relative_files},
        packages,
    };

    fn scratch(name: &str) -> PathBuf {
        let name = format!("shoal-rpm-{name}-{}", std::process::id());
        packages::empty(&std::env::temp_dir().join(name)).unwrap()
    }

    /// Makes a package in which every file contains the version.
    fn sample(directory: &Path, version: &str, architecture: Architecture) -> PathBuf {
        let packer = Packer {
            directory: directory.to_owned(),
            version: version.to_owned(),
            architecture,
            time: "1700000000".to_owned(),
        };
        let tree = packer.empty("tree").unwrap();
        for (_, installed) in FILES.iter().chain(&COMPLETIONS) {
            write(&tree.join(installed), version).unwrap();
        }
        pack(&packer, &tree, XZ).unwrap()
    }

    #[test]
    fn the_same_files_give_the_same_package_in_any_directory() {
        let directory = scratch("same");
        let first = sample(&directory.join("first"), "0.5.0", Architecture::Arm64);
        let second = sample(&directory.join("second"), "0.5.0", Architecture::Arm64);
        assert!(fs::read(&first).unwrap() == fs::read(second).unwrap());
        let mut rpm = Command::new("rpm");
        rpm.arg("--dbpath").arg(&directory).args(["--query", "--package"]).arg(first);
        rpm.args(["--queryformat", "%{NEVRA} %{BUILDHOST} %{BUILDTIME} %{FILEMTIMES}"]);
        let fields = process::output(&mut rpm).unwrap();
        assert_eq!(fields, "shoal-0.5.0-1.aarch64 reproducible 1700000000 1700000000");
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn edited_settings_survive_an_upgrade_and_a_removal() {
        let directory = scratch("upgrade");
        let root = packages::empty(&directory.join("root")).unwrap();
        let rpm = |action: &str, package: &Path| {
            let mut rpm = Command::new("rpm");
            rpm.arg("--root").arg(&root).args(["--dbpath=/db", "--noplugins"]);
            // The root has no shell. `package --check` runs the scriptlets.
            process::output(rpm.args([action, "--nodeps", "--noscripts"]).arg(package)).unwrap()
        };
        let native = Architecture::or_native(None).unwrap();
        rpm("--install", &sample(&directory, "0.5.0~dev.17+ab", native));
        assert_eq!(rpm("--verify", Path::new("shoal")), "");

        write(&root.join(SETTINGS), "edited").unwrap();
        rpm("--upgrade", &sample(&directory, "0.5.0", native));
        for (_, installed) in FILES {
            let expected = if installed == SETTINGS { "edited" } else { "0.5.0" };
            assert_eq!(read(&root.join(installed)).unwrap(), expected);
        }

        rpm("--erase", Path::new("shoal"));
        assert_eq!(read(&root.join(format!("{SETTINGS}.rpmsave"))).unwrap(), "edited");
        assert!(relative_files(&root.join("usr")).unwrap().is_empty());
        fs::remove_dir_all(directory).unwrap();
    }
}
