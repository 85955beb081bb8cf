//! Builds the program for the packages, and separates it from its symbols.

use super::read;
use crate::{object, process, setup, workspace};
use anyhow::{Context as _, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Debian packages of the libraries that are part of the static program, and whose licence (LGPL)
/// is passed on with it.
const STATIC_LIBRARIES: [&str; 2] = ["libc6-dev", "libseccomp-dev"];
const LGPL: &str = "/usr/share/common-licenses/LGPL-2.1";

/// How the program gets glibc and libseccomp.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Linking {
    /// From the host, whose updates then apply to it.
    Dynamic,
    /// They are part of it, so it runs with any C library or none.
    Static,
}

/// Builds the program in a target directory of its own, as other paths in it would make cargo
/// compile everything again. Both kinds share all crates but the last, and the returned path.
pub(super) fn build(directory: &Path, linking: Linking) -> anyhow::Result<PathBuf> {
    setup::run(setup::Purpose::Build)?;
    object::provide()?;
    let mut sysroot = Command::new("rustc");
    sysroot.current_dir(workspace::root()).args(["--print", "sysroot"]);
    let sysroot = process::output(&mut sysroot)?;
    let target = directory.join("build");
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .current_dir(workspace::root())
        .args(["rustc", "--release", "--locked", "--package", "shoal", "--bin", "shoal"])
        .arg("--target-dir")
        .arg(&target)
        .arg("--config")
        .arg(workspace::remap_paths(Path::new(sysroot.trim()), &[workspace::root()])?)
        // They would replace the flags above.
        .env_remove("RUSTFLAGS")
        .env_remove("CARGO_ENCODED_RUSTFLAGS");
    if linking == Linking::Static {
        cargo.args(["--", "-Ctarget-feature=+crt-static", "-Crelocation-model=static", "-L"]);
        cargo.arg(static_libseccomp(directory)?);
    }
    process::run(&mut cargo)?;
    let program = target.join("release/shoal");
    let needs = process::output(Command::new("readelf").arg("--dynamic").arg(&program))?;
    ensure!(
        linking == Linking::Dynamic || !needs.contains("(NEEDED)"),
        "the static program needs libraries:\n{needs}"
    );
    Ok(program)
}

/// Returns a directory with libseccomp's archive alone. The linker prefers a shared library that is
/// in the same directory.
fn static_libseccomp(directory: &Path) -> anyhow::Result<PathBuf> {
    let found = process::output(Command::new("cc").arg("-print-file-name=libseccomp.a"))?;
    let alone = directory.join("static-libraries");
    fs::create_dir_all(&alone)?;
    fs::copy(found.trim(), alone.join("libseccomp.a"))
        .context("cannot copy libseccomp.a, which is in the package libseccomp-dev")?;
    Ok(alone)
}

/// Returns versions, authors and licence of the libraries in the static program.
pub(super) fn licences_of_static_libraries() -> anyhow::Result<String> {
    let mut text = "The program contains these libraries, as Debian builds them from the named \
        source packages.\n`cargo xtask package` in Shoal's sources links it with other versions.\n"
        .to_owned();
    for package in STATIC_LIBRARIES {
        let format = "--showformat=\\n${source:Package} ${source:Version}\\n\\n";
        text += &process::output(Command::new("dpkg-query").args(["--show", format, package]))?;
        text += &read(&Path::new("/usr/share/doc").join(package).join("copyright"))?;
    }
    Ok(text + "\n" + &read(Path::new(LGPL))?)
}

/// Puts the program without symbols into a tree. Returns its size.
pub(super) fn strip(program: &Path, tree: &Path) -> anyhow::Result<u64> {
    let stripped = tree.join("usr/bin/shoal");
    objcopy("--strip-all", program, &stripped)?;
    Ok(stripped.metadata()?.len())
}

/// Puts the program's symbols into a tree, where debuggers and profilers look for them.
pub(super) fn keep_symbols(program: &Path, tree: &Path) -> anyhow::Result<()> {
    let notes = process::output(Command::new("readelf").arg("--notes").arg(program))?;
    let id = notes.lines().find_map(|line| line.trim().strip_prefix("Build ID: "));
    let (first, rest) = id.context("the linker gave the program no build id")?.split_at(2);
    let symbols = tree.join(format!("usr/lib/debug/.build-id/{first}/{rest}.debug"));
    objcopy("--only-keep-debug", program, &symbols)
}

fn objcopy(mode: &str, program: &Path, to: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(to.parent().context("a file is in a directory")?)?;
    process::run(Command::new("objcopy").arg(mode).arg(program).arg(to))
}
