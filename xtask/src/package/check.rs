//! Installs the packages in bare Debian roots, with an upgrade from an earlier version and back.

use super::{Packer, copy_files, directory, packaging, packed_program, program, version};
use crate::{
    architecture::Architecture,
    docker,
    earlier::{self, Earlier},
    packages::{self, Package},
    process,
};
use anyhow::ensure;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Debian releases in which the package is checked.
const RELEASES: [&str; 2] = ["bookworm", "trixie"];

/// Directories in which commits have the files of their packages.
const PACKAGING: [&str; 2] = ["xtask/packaging", "packaging"];

/// Runs `check.sh` in each root. Without `earlier` the same files stand in for an earlier version.
pub(super) fn run(packer: &Packer, earlier: Option<&Earlier>) -> anyhow::Result<()> {
    packages::install(&[
        Package::new("busybox-static", "the image of the first service is made of it"),
        Package::new("iproute2", "connects the host with an outside client"),
    ])?;
    let old = match earlier {
        Some(earlier) => installable(packer, earlier, Earlier::program)?,
        None => pack(packer, &packed_program(), &packaging(), "0.0.0")?,
    };
    let docker = docker::client()?;
    for release in RELEASES {
        let root = debian_root(release, release, packer.architecture, &[])?;
        let mut check = process::as_root(Path::new("/bin/bash"), &[])?;
        check.arg(packaging().join("check.sh")).arg(root).arg(&old);
        check.arg(packer.file("shoal", "deb")).arg(packer.file("shoal", "tar.xz"));
        process::run(check.arg(&docker))?;
    }
    Ok(())
}

/// Makes the package from which a trial upgrades to `program`, below `directory`.
pub(crate) fn make_earlier_for_trial(
    earlier: &Earlier,
    program: &Path,
    directory: &Path,
) -> anyhow::Result<PathBuf> {
    let packer = Packer::new(program, Architecture::or_native(None)?, directory.to_owned())?;
    installable(&packer, earlier, Earlier::optimised_program)
}

/// Returns the package of an earlier version, or its program if it had no package. A commit's
/// program is packed with that commit's units and scripts, and a given program with today's.
fn installable(
    packer: &Packer,
    earlier: &Earlier,
    build: fn(&Earlier) -> anyhow::Result<PathBuf>,
) -> anyhow::Result<PathBuf> {
    let files = match earlier {
        Earlier::Package(package) => return Ok(package.clone()),
        Earlier::Program(_) => Some(packaging()),
        Earlier::Commit(commit) => {
            let sources = earlier::sources(commit)?;
            PACKAGING.iter().map(|name| sources.join(name)).find(|files| files.is_dir())
        }
    };
    let program = build(earlier)?;
    let Some(files) = files else { return Ok(program) };
    pack(packer, &program, &files, &version::of_program(Command::new(&program), "0")?)
}

/// Packs a program as an earlier version, apart from the packages that are published.
fn pack(packer: &Packer, program: &Path, files: &Path, version: &str) -> anyhow::Result<PathBuf> {
    ensure!(
        version::rises(version, &packer.version),
        "the earlier version, {version}, is not below {}",
        packer.version
    );
    let directory = packer.empty("earlier")?;
    let old = Packer { directory, version: version.to_owned(), ..packer.clone() };
    let tree = old.empty("tree")?;
    program::strip(packer.architecture, program, &tree)?;
    copy_files(files, &tree)?;
    old.pack(&tree, files, "zstd")
}

/// Returns the archive of a bare Debian root with systemd and some packages. It is made once for
/// each `name`, and again if the packages change.
pub(crate) fn debian_root(
    name: &str,
    release: &str,
    architecture: Architecture,
    more: &[&str],
) -> anyhow::Result<PathBuf> {
    let root = directory(architecture).join(name).with_extension("tar");
    let included = [&["systemd-sysv", "ca-certificates"], more].concat().join(",");
    let list = root.with_extension("packages");
    if !root.exists() || !fs::read_to_string(&list).is_ok_and(|made| made == included) {
        let mut tools = vec![Package::new("mmdebstrap", "makes bare Debian roots")];
        if !architecture.is_native() {
            tools.push(Package::new("arch-test", "tells it which programs qemu runs here"));
        }
        packages::install(&tools)?;
        println!("Making a bare Debian root ({release}): some minutes.");
        fs::create_dir_all(directory(architecture))?;
        let incomplete = root.with_extension("incomplete");
        let mut make = process::as_root(Path::new("/usr/bin/mmdebstrap"), &[])?;
        make.args(["--quiet", "--variant=minbase", "--format=tar"])
            .arg(format!("--architectures={}", architecture.name()))
            .arg(format!("--include={included}"))
            .arg(release)
            .arg(&incomplete);
        process::run(&mut make)?;
        fs::rename(incomplete, &root)?;
        fs::write(list, included)?;
    }
    Ok(root)
}
